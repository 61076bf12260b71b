//! The notices of incidents that are shown now. `incidents/notices.rs` posts them.

use crate::zone::Zone;
use ashlar_controlplane_core::state::Key;
use ashlar_controlplane_core::state::incident::record::{IncidentRecord, NoticeRecord};
use ashlar_proto::v1;
use std::collections::BTreeSet;

/// The notices that may still be shown. Every member has them, so that they also reach users while there is no leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NoticeBoard(Vec<PostedNotice>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct PostedNotice {
    notice: v1::IncidentNotice,
    until_millis: u64,
    /// `None`: all.
    projects: Option<BTreeSet<String>>,
}

impl NoticeBoard {
    /// The newest notice for a project, or for anybody.
    #[must_use]
    pub fn newest(&self, project: Option<&str>, at_millis: u64) -> Option<&v1::IncidentNotice> {
        let is_meant = |one: &&PostedNotice| {
            at_millis < one.until_millis
                && one.projects.as_ref().zip(project).is_none_or(|(all, own)| all.contains(own))
        };
        self.0.iter().filter(is_meant).map(|one| &one.notice).max_by_key(|one| one.at_unix_millis)
    }
}

impl Zone {
    pub(crate) fn incident_id(&self, number: u64) -> String {
        format!("inc-{}-{number:x}", self.options.zone)
    }

    pub(crate) fn shown_notice(
        &self,
        incident: &IncidentRecord,
        notice: &NoticeRecord,
    ) -> v1::IncidentNotice {
        v1::IncidentNotice {
            at_unix_millis: notice.at_millis,
            text: notice.text.clone(),
            incident: self.incident_id(incident.number),
        }
    }

    pub(crate) fn may_change_notices(&self, key: &Key) -> bool {
        IncidentRecord::has_key(key) && self.state.incidents().any(|one| !one.notices.is_empty())
    }

    pub(crate) fn notice_board(&self) -> NoticeBoard {
        let posted = |incident: &IncidentRecord| {
            let last = incident.notices.last()?;
            let until_millis = if incident.is_open { u64::MAX } else { last.until_millis };
            (self.state.clock_millis() < until_millis).then(|| PostedNotice {
                notice: self.shown_notice(incident, last),
                until_millis,
                projects: (!last.is_for_all).then(|| incident.projects.keys().cloned().collect()),
            })
        };
        NoticeBoard(self.state.incidents().filter_map(posted).collect())
    }
}

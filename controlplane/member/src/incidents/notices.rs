//! `PostNotice`, and who sees which notice.

use crate::calls::cluster::throttles::check_lines;
use crate::calls::{self, CallStep};
use crate::errors::api_error;
use crate::methods::TokenNumber;
use crate::{Member, Now, Reply};
use ashlar_controlplane_core::state::Key;
use ashlar_controlplane_core::state::apply::CommandResult;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::incident::record::{
    IncidentChange, IncidentRecord, NoticeRecord,
};
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1;
use ashlar_types::level::Feature;
use prost::Message;
use std::collections::BTreeSet;

const SHOWN_MILLIS_MAX: u64 = 7 * 24 * 3_600_000;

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

impl Member {
    pub(super) fn shown_notice(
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

    pub(crate) fn post_notice(
        &mut self,
        now: Now,
        request: &v1::PostNoticeRequest,
    ) -> Result<CallStep, ApiError> {
        let reply = |member: &Self, _, result| {
            let incident = match result {
                CommandResult::Operation { number } => member.incident_id(number),
                _ => String::new(),
            };
            Reply::PostNotice(v1::PostNoticeResponse { incident, revision: None })
        };
        let token = calls::token(
            &request.client_token,
            TokenNumber::PostNotice,
            &[&request.encode_to_vec()],
        )?;
        if let Some(result) = self.replayed(token.as_ref())? {
            return Ok(CallStep::Done(reply(self, now, result)));
        }
        self.check_feature(Feature::Incidents)?;
        check_lines([("text", &request.text)])?;
        if request.text.trim().is_empty() {
            return Err(api_error::invalid("text", "it is required"));
        }
        if request.for_millis > SHOWN_MILLIS_MAX {
            return Err(api_error::invalid("for_millis", "at most a week"));
        }
        let incident = match request.incident.as_str() {
            "" => self.state.open_incident(),
            id => Some(self.find_incident(now, id, None)?),
        };
        // Whoever has had a notice gets its updates.
        let is_for_all = request.all_projects
            || incident.is_some_and(|one| one.notices.iter().any(|it| it.is_for_all));
        let (notice_to, at_millis) = (incident.map(|one| one.number), self.zone_millis(now));
        if notice_to.is_none() && !is_for_all {
            let why = "no incident is open: name an earlier one with --incident, or open one with --all-projects";
            return Err(ErrorReason::IncidentNotFound.error(why));
        }
        if request.dry_run {
            let result = notice_to
                .map_or(CommandResult::Done {}, |number| CommandResult::Operation { number });
            return Ok(CallStep::Done(reply(self, now, result)));
        }
        let (text, until_millis) = (request.text.clone(), at_millis + request.for_millis);
        let change = IncidentChange {
            trouble: notice_to.is_none().then(|| (at_millis..at_millis).into()),
            notice: Some(NoticeRecord { text, at_millis, until_millis, is_for_all }),
            notice_to,
            ..Default::default()
        };
        Ok(CallStep::commit(ZoneAction::RecordIncident { token, change }, reply))
    }
}

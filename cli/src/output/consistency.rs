//! The `--stale` option, and warnings about stale answers.

use ashlar_proto::v1;
use serde::Serialize;

use crate::output::failure;

/// Options of all commands that read the state of zones.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub(crate) struct ReadOptions {
    /// Read from any member, even if the zone has no leader. The result may be stale; a warning shows its age.
    #[arg(long)]
    stale: bool,
}

impl ReadOptions {
    /// The consistency to request.
    pub(crate) fn consistency(self) -> i32 {
        let wanted =
            if self.stale { v1::Consistency::Stale } else { v1::Consistency::Linearizable };
        wanted.into()
    }
}

/// Which state of a zone an answer reflects.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct RevisionView {
    zone: String,
    /// Last log entry included in the answer.
    index: u64,
    /// Changes committed within this many milliseconds before the answer may be missing; absent:
    /// none are missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    behind_millis: Option<u64>,
}

impl From<&v1::Revision> for RevisionView {
    fn from(revision: &v1::Revision) -> Self {
        let v1::Revision { zone, index, behind_millis } = revision.clone();
        Self { zone, index, behind_millis }
    }
}

/// Converts revisions for printing, and warns on standard error about stale ones.
pub(crate) fn views<'a>(
    revisions: impl IntoIterator<Item = &'a v1::Revision>,
) -> Vec<RevisionView> {
    let views: Vec<RevisionView> = revisions.into_iter().map(RevisionView::from).collect();
    for view in &views {
        if let Some(millis) = view.behind_millis {
            failure::warn(&format!(
                "the answer of zone {} is stale: changes of the last {} s may be missing",
                view.zone,
                millis.div_ceil(1_000)
            ));
        }
    }
    views
}

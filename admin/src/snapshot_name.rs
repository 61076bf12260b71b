//! Makes the look-ups for `client/src/snapshot_name.rs`, which decides what the name of a snapshot means.

use crate::connect::{from_status, unix_millis};
use crate::snapshots::qualified;
use crate::{Admin, ErrorReason, Failure, FailureKind, failure, v1};
use ashlar_client::snapshot_name::{
    LookupFault, SnapshotName, SnapshotSources, SnapshotUse, resolve,
};
use std::time::Duration;

/// A backup is needed most when its zone is down, so that zone is not waited for longer.
const OPTIONAL_LOOKUP_WITHIN: Duration = Duration::from_secs(3);

/// The snapshots of a region, through its members.
pub(crate) struct RegionSnapshots<'a> {
    pub(crate) admin: &'a Admin,
    /// The work that needs the snapshot, for errors.
    pub(crate) what: &'a str,
}

impl RegionSnapshots<'_> {
    pub(crate) fn parse<'a>(&self, snapshot: &'a str) -> Result<SnapshotName<'a>, Failure> {
        SnapshotName::parse(snapshot)
            .map_err(|why| self.refusal(ErrorReason::InvalidParameter, why))
    }
}

impl SnapshotSources for RegionSnapshots<'_> {
    type Error = Failure;

    async fn backup(&self, name: &SnapshotName<'_>) -> Result<v1::Snapshot, Failure> {
        let (zone, request) =
            (&self.admin.control, v1::GetSnapshotRequest { snapshot: name.text.to_owned() });
        let answer = zone.call(self.what, zone.within(), &request).await;
        // Otherwise the worker has checked the time, by the clock that dates backups.
        if answer.as_ref().is_err_and(Failure::is_without_repository) {
            name.check_not_future(unix_millis())
                .map_err(|why| self.refusal(ErrorReason::InvalidParameter, why))?;
        }
        Ok(answer?.snapshot.unwrap_or_default())
    }

    async fn local(&self, volume: &str, is_optional: bool) -> Result<Vec<v1::Snapshot>, Failure> {
        let within = self.admin.control.within();
        let within = if is_optional { within.min(OPTIONAL_LOOKUP_WITHIN) } else { within };
        self.admin.clone().timeout(within).local_snapshots(volume).await
    }

    fn fault(&self, failure: &Failure) -> LookupFault {
        // Members of a release without snapshots do not know the call.
        if failure.is_without_repository() || failure.is_unknown_call {
            return LookupFault::WithoutRepository;
        }
        if failure.kind() == FailureKind::NotFound {
            return LookupFault::Absent;
        }
        let reason = failure.exact_reason().unwrap_or(ErrorReason::NoQuorum);
        LookupFault::Unanswered(reason, failure.outermost_cause())
    }

    fn refusal(&self, reason: ErrorReason, why: String) -> Failure {
        from_status(self.what, &reason.error(why).into())
    }
}

impl Admin {
    /// The snapshot of either kind that a name means for this purpose. Warns of what the name has passed over.
    #[doc(hidden)]
    pub async fn resolve_snapshot(
        &self,
        what: &str,
        snapshot: &str,
        purpose: SnapshotUse,
    ) -> Result<v1::Snapshot, Failure> {
        let sources = RegionSnapshots { admin: self, what };
        let snapshot = qualified(&self.control, snapshot).await;
        let found = Box::pin(resolve(&sources, &sources.parse(&snapshot)?, purpose)).await?;
        found.warnings.iter().for_each(|warning| failure::warn(warning));
        Ok(found)
    }

    /// The snapshot of either kind that a volume is to be overwritten with. A name that could mean two is refused.
    #[doc(hidden)]
    pub async fn find_any_snapshot(
        &self,
        what: &str,
        snapshot: &str,
    ) -> Result<v1::Snapshot, Failure> {
        self.resolve_snapshot(what, snapshot, SnapshotUse::Revert).await
    }
}

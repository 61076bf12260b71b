//! Keeps a zone of an earlier release from taking a schedule for another: it ignores the fields that it does not know.

use crate::{Admin, Failure, FailureKind, v1};

impl Admin {
    /// Refuses a schedule whose kind or time of day the zone would ignore.
    pub(crate) async fn check_knows_schedule(
        &self,
        what: &str,
        request: &v1::SetSnapshotScheduleRequest,
    ) -> Result<(), Failure> {
        let is_new = |schedule: &v1::SnapshotSchedule| {
            schedule.local || schedule.time_of_day_millis.is_some()
        };
        if !request.schedule.as_ref().is_some_and(is_new) {
            return Ok(());
        }
        let trial = v1::SetSnapshotScheduleRequest { dry_run: true, ..request.clone() };
        if self.control.request(what, &trial).await?.schedule.as_ref().is_some_and(is_new) {
            return Ok(());
        }
        Err(Failure::new(FailureKind::Conflict, what)
            .because("the zone's release has no schedules of local snapshots, and none with a time of day")
            .try_next("upgrade the zone, then run `ashlar upgrade finalize`"))
    }
}

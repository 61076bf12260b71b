//! Whether an attachment that still runs on this host has ended in its zone.

use std::time::Duration;

use ashlar_admin::{Failure, FailureKind};
use ashlar_client::daemon::DaemonStatus;
use ashlar_client::snapshot_reader::names_snapshot;
use ashlar_proto::reason::Reason;
use ashlar_proto::v1;

use crate::Host;

/// Commands that have nothing else to do must also work without a control plane, so they do not wait long for it.
const LOOK_UP_WITHIN: Duration = Duration::from_secs(3);

/// The zone's record of a volume, if it answers soon.
pub(crate) fn look_up(host: &Host, what: &str, volume: &str) -> Result<v1::Volume, Failure> {
    let request = v1::GetVolumeRequest { volume: volume.to_owned(), ..Default::default() };
    let zone = host.zone()?.with_timeout(host.timeout.min(LOOK_UP_WITHIN));
    Ok(zone.ask(what, &request)?.volume.unwrap_or_default())
}

/// Refuses a reader or a standby whose volume has been renamed, because the name that has led to it may be another
/// volume's now. No other attachment outlives a rename.
pub(crate) fn check_not_renamed(
    host: &Host,
    what: &str,
    status: &DaemonStatus,
) -> Result<(), Failure> {
    if status.generation != 0 || names_snapshot(&status.volume) {
        return Ok(());
    }
    look_up(host, what, &status.volume).map_or(Ok(()), |found| check_name(what, status, &found))
}

fn check_name(what: &str, status: &DaemonStatus, found: &v1::Volume) -> Result<(), Failure> {
    let (old, new) = (&status.name, &found.name);
    if status.generation != 0 || old == new {
        return Ok(());
    }
    Err(Failure::new(FailureKind::Conflict, what)
        .with_reason("ALREADY_ATTACHED")
        .because(format!("the volume that this host reads as {old} has been renamed to {new}"))
        .try_next(format!(
            "unmount it, run `ashlar detach {}`, then repeat this command",
            found.id
        )))
}

impl Host {
    /// Refuses an attachment whose requests fail or wait, because of what has happened to it in its zone. An idle
    /// daemon learns that only after some seconds, so this also asks the zone. `what` names the operation in a
    /// failure, and `fenced` makes the failure from the cause.
    ///
    /// # Errors
    /// If the attachment is fenced, or its zone does not know the volume, or not by that name.
    pub fn check_is_current(
        &self,
        what: &str,
        status: &DaemonStatus,
        fenced: impl FnOnce(&str) -> Failure,
    ) -> Result<(), Failure> {
        if status.fenced.is_some() || names_snapshot(&status.volume) {
            return status.fenced.as_deref().map(fenced).map_or(Ok(()), Err);
        }
        // Readers and standbys have no generation.
        let is_overtaken = |found: &v1::Volume| (1..found.generation).contains(&status.generation);
        match look_up(self, what, &status.volume) {
            Ok(found) if is_overtaken(&found) => {
                Err(fenced("another client has taken over the volume, or it was detached"))
            }
            // Only the daemon can tell a deletion from a rescue, after which its pending writes must not be given up.
            Err(failure) if failure.has_reason(Reason::VolumeNotFound) => Err(failure
                .only_because("it is attached to this host, but its zone does not know the volume")
                .try_next(
                    "see `ashlar health`: after a rescue, `ashlar volume adopt` brings the volume back. If the \
                     volume was deleted, this command says so within half a minute",
                )),
            Ok(found) => check_name(what, status, &found),
            Err(_) => Ok(()),
        }
    }
}

//! Keeps the name of an attached snapshot from leading to other data than the name means now.
//!
//! An attachment outlives its mount, and is found by name. Meanwhile the name may have passed to another snapshot: a
//! script has taken `nightly` anew, or the volume was deleted and created again.

use ashlar_admin::{Failure, FailureKind};
use ashlar_client::daemon;
use ashlar_client::snapshot_name::SnapshotUse;
use ashlar_client::snapshot_reader::names_snapshot;

use crate::{Host, connect};

/// The id of the local snapshot that the name means now.
pub(crate) fn current_id(host: &Host, what: &str, name: &str) -> Result<String, Failure> {
    let admin = host.zone()?.admin();
    Ok(connect::block_on(admin.resolve_snapshot(what, name, SnapshotUse::LocalOnly))?.id)
}

/// The id of the snapshot that is attached here under this name.
fn attached_id(host: &Host, name: &str) -> Option<String> {
    let folder = daemon::find(&host.attachments, name)?;
    let (_, id, known_as) =
        daemon::list(&host.attachments).into_iter().find(|(listed, ..)| *listed == folder)?;
    // Without a name, the daemon is still attaching, and looks the name up itself.
    (!known_as.is_empty()).then_some(id)
}

impl Host {
    /// The id of a snapshot that is attached here under a name that now means another one.
    ///
    /// # Errors
    /// If the name no longer means any snapshot.
    pub fn outdated_snapshot(&self, name: &str) -> Result<Option<String>, Failure> {
        let Some(attached) = names_snapshot(name).then(|| attached_id(self, name)).flatten() else {
            return Ok(None);
        };
        match current_id(self, &format!("attach snapshot {name}"), name) {
            Ok(current) => Ok((current != attached).then_some(attached)),
            Err(failure) if failure.kind() == FailureKind::NotFound => Err(failure.try_next(format!(
                "`ashlar detach {attached}` ends the attachment of the snapshot that had this name"
            ))),
            // A saved attachment needs no control plane.
            Err(failure) => {
                ashlar_admin::internal::warn(&format!(
                    "{name} is taken to be {attached}, which is attached here; the name could not be checked: {}",
                    failure.outermost_cause()
                ));
                Ok(None)
            }
        }
    }

    /// Ends the attachments of snapshots that no longer have this name.
    ///
    /// # Errors
    /// If the name no longer means any snapshot, or such an attachment is in use.
    pub fn end_outdated_snapshots(&self, name: &str) -> Result<(), Failure> {
        while let Some(outdated) = self.outdated_snapshot(name)? {
            let is_read = daemon::find(&self.attachments, &outdated)
                .and_then(|folder| daemon::report(&folder).ok())
                .is_some_and(|report| report.nbd_connections > 0);
            let ended = match is_read {
                // A detach does not wait for clients that only read, but nobody has asked to end these.
                true => Err("an NBD client reads it".to_owned()),
                false => self.detach(&outdated, false).map_err(|failure| failure.outermost_cause()),
            };
            ended.map_err(|why| {
                Failure::new(FailureKind::Conflict, format!("attach snapshot {name}"))
                    .because(format!(
                        "an earlier snapshot of this name, {outdated}, is still attached to this host"
                    ))
                    .because(why)
                    .try_next(format!("unmount it, and run `ashlar detach {outdated}`"))
            })?;
        }
        Ok(())
    }
}

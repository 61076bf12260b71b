//! Ends the attachment of a volume.
//!
//! Without force, the daemon first completes pending requests; if it cannot, it reports what is blocked and nothing
//! changes. With force, the attachment ends within a bounded time even if the volume is stuck or in use. If there is no
//! daemon, this process removes mounts and loop devices.

use std::io;
use std::path::{Path, PathBuf};

use ashlar_admin::internal::quoted;
use ashlar_admin::{Failure, FailureKind};
use ashlar_client::daemon::{self, DaemonError, Ended};
use ashlar_client::snapshot_reader::names_snapshot;
use ashlar_client::{holder, mount};
use ashlar_host_base::describe::held;
use ashlar_host_base::failures::from_daemon;
use ashlar_proto::reason::Reason;
use ashlar_proto::v1;

use crate::{Host, attach, connect};

/// How to detach a volume. The fields are the options of `ashlar detach`.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct DetachOptions {
    volume: String,
    /// End and fence the attachment on any host, even if the volume is stuck or in use.
    pub force: bool,
    /// Check whether the volume could be detached, but change nothing.
    pub dry_run: bool,
}

impl DetachOptions {
    /// The defaults for the volume with this id or name.
    pub fn new(volume: impl Into<String>) -> Self {
        Self { volume: volume.into(), ..Self::default() }
    }
}

impl Host {
    /// Ends the volume's attachment on this host, if there is one; never that of another host. With `force` it is
    /// unmounted, and unacknowledged writes fail.
    ///
    /// # Errors
    /// If its file is in use, requests are blocked, or the control plane rejects the call.
    pub fn detach(&self, volume: &str, force: bool) -> Result<Ended, Failure> {
        let Some(folder) = daemon::find(&self.attachments, volume) else {
            return Ok(Ended::default());
        };
        end_here(&format!("detach volume {volume}"), &folder, force, self).map_err(|failure| {
            match mounts_in_the_way(&failure, &folder).filter(|_| !force) {
                Some(unmount) => {
                    failure.try_next(format!("{unmount}, then ashlar detach {volume}"))
                }
                None => advise(failure, volume),
            }
        })
    }

    /// Ends the volume's attachment on this host, or with `force` on any. Returns `None` if no host has it attached.
    ///
    /// # Errors
    /// As [`Host::detach`], and without `force` if another host has it attached, or may have.
    pub fn detach_anywhere(&self, options: &DetachOptions) -> Result<Option<Ended>, Failure> {
        let DetachOptions { ref volume, force, dry_run } = *options;
        let what = format!("detach volume {volume}");
        // `mount db@latest` has attached the snapshot under its own name.
        let is_unknown_snapshot =
            names_snapshot(volume) && daemon::find(&self.attachments, volume).is_none();
        let id =
            is_unknown_snapshot.then(|| attach::snapshot::current_id(self, &what, volume).ok());
        let volume = id.as_ref().and_then(Option::as_deref).unwrap_or(volume);
        match daemon::find(&self.attachments, volume) {
            Some(folder) if dry_run => {
                dry_run_detach(&what, &folder, force).map(|()| Some(Ended::default()))
            }
            Some(folder) => {
                let unit = attach::scope::restarting_unit(&folder);
                let is_reader = daemon::status(&folder).is_ok_and(|it| it.generation == 0);
                let ended = self.detach(volume, force)?;
                if force && is_reader {
                    warn_of_writer(self, &what, volume);
                }
                if let Some(unit) = unit {
                    attach::scope::stop_unit(&what, &unit)?;
                    // The unit restarts its daemon after a second, which may have passed.
                    self.detach(volume, force)?;
                }
                Ok(Some(ended))
            }
            None if is_unknown_snapshot => {
                let names = daemon::list(&self.attachments).into_iter().map(|(_, _, name)| name);
                let others: Vec<String> = names.filter(|name| names_snapshot(name)).collect();
                let failure = Failure::new(FailureKind::NotFound, what)
                    .because("it is not attached on this host");
                Err(match others.is_empty() {
                    true => failure,
                    false => failure.try_next(format!("one of these: {}", others.join(", "))),
                })
            }
            None if force => {
                let (volume, client_token) = (volume.to_owned(), connect::client_token());
                let request =
                    v1::DetachVolumeRequest { volume, generation: 0, force, client_token, dry_run };
                match self.zone()?.ask(&what, &request) {
                    Ok(_) => Ok(Some(Ended::default())),
                    Err(failure) if failure.has_reason(Reason::IncorrectState) => {
                        check_detached(self, &what, &request.volume).map(|()| None).or(Err(failure))
                    }
                    Err(failure) => Err(failure),
                }
            }
            None => check_detached(self, &what, volume).map(|()| None),
        }
    }
}

/// A forced detach that has found a reader on this host ends only that, although its user may have meant the writer.
fn warn_of_writer(host: &Host, what: &str, volume: &str) {
    if !names_snapshot(volume)
        && let Ok(v1::Volume { attachment: Some(writer), .. }) =
            attach::outdated::look_up(host, what, volume)
    {
        ashlar_admin::internal::warn(&format!(
            "only this host's reader has ended, and {volume} is still attached to {}; to fence that client, repeat this command",
            writer.client_name
        ));
    }
}

/// The commands that unmount a volume whose detach was refused only because it is mounted.
fn mounts_in_the_way(failure: &Failure, folder: &Path) -> Option<String> {
    if failure.kind() != FailureKind::Conflict || failure.reason().is_some() {
        return None;
    }
    unmount_commands(&daemon::status(folder).ok()?.mounts)
}

fn unmount_commands(mounts: &[PathBuf]) -> Option<String> {
    let command = |place: &PathBuf| format!("ashlar umount {}", quoted(&place.to_string_lossy()));
    mounts.iter().map(command).reduce(|all, next| format!("{all} && {next}"))
}

/// Succeeds if the zone confirms that no host has the volume attached.
fn check_detached(host: &Host, what: &str, volume: &str) -> Result<(), Failure> {
    let not_here =
        Failure::new(FailureKind::NotFound, what).because("it is not attached on this host");
    match attach::outdated::look_up(host, what, volume) {
        Ok(v1::Volume { attachment: Some(other), .. }) => Err(not_here
            .with_reason(Reason::VolumeInUse.text())
            .because(format!("it is attached to {}", other.client_name))
            .try_next(format!(
                "run `ashlar detach {volume}` there; if that host is lost, add --force here"
            ))),
        Ok(_) => Ok(()),
        Err(failure)
            if !matches!(
                failure.kind(),
                FailureKind::Unavailable | FailureKind::Timeout | FailureKind::Usage
            ) =>
        {
            Err(failure)
        }
        Err(failure) => Err(not_here
            .with_reason(Reason::ZoneUnreachable.text())
            .because(format!(
                "whether another host has it is unknown: {}",
                failure.outermost_cause()
            ))
            .try_next(format!("ashlar volume show {volume}"))),
    }
}

/// Whether a detach would be refused now.
fn dry_run_detach(what: &str, folder: &Path, force: bool) -> Result<(), Failure> {
    match daemon::report(folder) {
        Ok(report)
            if !force
                && let Some(bind) = report
                    .status
                    .fuse_file
                    .iter()
                    .flat_map(|file| mount::device_binds_of(file))
                    .next() =>
        {
            Err(Failure::new(FailureKind::Conflict, what)
                .because(format!("it is published at {}", bind.display())))
        }
        Ok(report) if !force && !report.status.mounts.is_empty() => {
            let places: Vec<_> =
                report.status.mounts.iter().map(|dir| dir.display().to_string()).collect();
            Err(Failure::new(FailureKind::Conflict, what)
                .because(format!("it is mounted on {}", places.join(", ")))
                .try_next(unmount_commands(&report.status.mounts).unwrap_or_default()))
        }
        Ok(report) if !force && report.writing_clients() > 0 && report.status.fenced.is_none() => {
            Err(Failure::new(FailureKind::Conflict, what)
                .because(daemon::used_by_nbd(report.writing_clients(), &report.nbd_clients)))
        }
        Ok(_) | Err(DaemonError::Ask { .. }) => Ok(()),
        Err(error) => Err(from_daemon(what, &error)),
    }
}

/// Adds the next step to the error of a failed detach.
fn advise(failure: Failure, volume: &str) -> Failure {
    if failure.has_reason(Reason::VolumeInUse) {
        return failure;
    }
    if failure.kind() == FailureKind::Unavailable {
        return failure
            .try_next(format!("ashlar detach {volume}, when the control plane answers again"));
    }
    failure.try_next(format!(
        "ashlar volume status {volume} shows the cause; ashlar detach {volume} --force unmounts it, and \
         unacknowledged writes fail"
    ))
}

/// Ends the local attachment in `folder`.
fn end_here(what: &str, folder: &Path, force: bool, host: &Host) -> Result<Ended, Failure> {
    let asked = if force {
        daemon::stop_by_force(folder)
    } else {
        daemon::stop(folder, true).map(|()| Ended::default())
    };
    match asked {
        Ok(ended) => Ok(ended),
        // The daemon may still process the request, and reject it because the volume is in use.
        Err(error) if !force && is_silent(&error) => {
            Err(Failure::new(FailureKind::Timeout, what).because(error))
        }
        // I/O is blocked until the daemon restarts, and an unmount would block too. Restart the daemon, then stop it.
        Err(DaemonError::Ask { .. }) if !force && is_kept(folder) => {
            attach::follow(folder)?;
            daemon::stop(folder, true)
                .map(|()| Ended::default())
                .map_err(|error| from_daemon(what, &error))
        }
        Err(DaemonError::Ask { .. }) => end_kept(what, folder, force, host),
        Err(error @ DaemonError::Refused(_)) => {
            // Programs have the volume's file open directly, not through a file system.
            let failure = from_daemon(what, &error);
            Err(match folder.canonicalize() {
                Ok(folder) => crate::mount::used_by(failure, &folder.join("fuse")),
                Err(_) => failure,
            })
        }
        Err(error) => Err(from_daemon(what, &error)),
    }
}

/// Whether the daemon is alive but timed out.
fn is_silent(error: &DaemonError) -> bool {
    use io::ErrorKind::{TimedOut, WouldBlock};
    matches!(error, DaemonError::Ask { cause, .. } if matches!(cause.kind(), TimedOut | WouldBlock))
}

/// Whether a holder is keeping a dead daemon's file alive for a restart.
fn is_kept(folder: &Path) -> bool {
    matches!(holder::status(folder), Ok(Some(_)))
}

/// Ends the attachment of a dead daemon, after removing its mounts and loop devices.
fn end_kept(what: &str, folder: &Path, force: bool, host: &Host) -> Result<Ended, Failure> {
    let file = folder
        .canonicalize()
        .unwrap_or_else(|_| folder.into())
        .join("fuse")
        .join(ashlar_client::export::fuse::FILE_NAME);
    let mut ended = Ended::default();
    if force {
        let failed =
            |error: io::Error| Failure::new(FailureKind::Error, what.to_owned()).because(error);
        // Stop the holder first, because it would restart the daemon.
        holder::let_go(folder).map_err(failed)?;
        ended.held = mount::abandon(&file);
        daemon::kill_silent(folder).map_err(failed)?;
        mount::abandon_ublk(&file);
    } else {
        mount::release(&file)
            .map_err(|error| Failure::new(FailureKind::Conflict, what.to_owned()).because(error))?;
        // The file of a daemon that died with its holder.
        if std::fs::File::open(&file)
            .is_err_and(|error| error.kind() == io::ErrorKind::NotConnected)
        {
            ended.held = mount::abandon(&file);
        }
    }
    let zone = host.zone()?;
    let within = host.timeout;
    let runtime = connect::runtime()?;
    let detached = if force {
        runtime.block_on(daemon::detach_kept_by_force(folder, zone.endpoints(), within))
    } else {
        runtime.block_on(daemon::detach_kept(folder, zone.endpoints(), within))
    };
    detached.map_err(|error| from_daemon(what, &error))?;
    Ok(ended)
}

/// Ends the attachment that a volume's file belongs to; for `ashlar umount --force`.
///
/// # Errors
/// As [`Host::detach`].
pub(crate) fn by_force(what: &str, file: &Path, host: &Host) -> Result<(), Failure> {
    let folder = folder_of(file)
        .ok_or_else(|| Failure::new(FailureKind::NotFound, what).because("it has no attachment"))?;
    let ended = end_here(what, &folder, true, host)
        .map_err(|failure| advise(failure, &attach::volume_of(&folder)))?;
    for device in ended.held {
        ashlar_admin::internal::warn(&held(&device));
    }
    Ok(())
}

/// The error for an unmount that has stalled for the given time because the volume's requests are blocked.
pub(crate) fn stuck(what: &str, file: &Path, seconds: u64) -> Failure {
    let failure = Failure::new(FailureKind::Conflict, what)
        .with_reason("VOLUME_STUCK")
        .because(format!("its last writes have made no progress for {seconds} s"));
    let Some(folder) = folder_of(file) else { return failure };
    let name = attach::volume_of(&folder);
    let failure = match daemon::status(&folder) {
        Ok(status) => failure.because(daemon::Waits::of(&status)),
        Err(error) => failure.because(error),
    };
    failure.try_next(format!(
        "ashlar volume status {name} shows the cause; --force unmounts and detaches it, and unacknowledged \
         writes fail"
    ))
}

/// The attachment's folder, from the path of its file (`FOLDER/fuse/volume`). None for a file whose FUSE mount is
/// gone.
pub(crate) fn folder_of(file: &Path) -> Option<PathBuf> {
    Some(file.parent()?.parent()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::os::unix::net::UnixStream;
    use std::time::Duration;

    #[test]
    fn a_daemon_that_does_not_answer_in_time_is_not_taken_for_dead() {
        let (mut here, there) = UnixStream::pair().unwrap();
        here.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
        let mut lives = || {
            let cause = here.read_exact(&mut [0]).unwrap_err();
            is_silent(&DaemonError::Ask { socket: PathBuf::new(), cause })
        };
        assert!(lives());
        // Dropping it would not do: a process that another test is starting may have a copy.
        there.shutdown(std::net::Shutdown::Both).unwrap();
        assert!(!lives(), "it has ended");
    }
}

//! `ashlar detach`: ends the attachment of a volume.
//!
//! Without `--force`, the daemon first completes pending requests; if it cannot, it reports what is blocked and nothing
//! changes. With `--force`, the attachment ends within a bounded time even if the volume is stuck or in use; this
//! command reports what was lost, and what to do if the control plane did not respond. If there is no daemon, the
//! command itself removes mounts and loop devices.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ashlar_client::daemon::{self, DaemonError, Ended};
use ashlar_client::{holder, mount};
use ashlar_proto::reason::Reason;
use ashlar_proto::v1;
use serde::Serialize;

use crate::attach::{AttachFolder, from_daemon};
use crate::connect::{self, ZoneClient, client_token};
use crate::failure::{Failure, FailureKind};
use crate::global::GlobalArgs;
use crate::render::{Renderer, Show};
use crate::{attach, completion, process};

/// Arguments of `ashlar detach`.
#[derive(Debug, clap::Args)]
pub(crate) struct DetachArgs {
    /// Id or name of the volume.
    #[arg(add = completion::volumes())]
    volume: String,
    #[command(flatten)]
    place: AttachFolder,
    /// End and fence the attachment, on any host. On this host it takes at most 10 s, even if the volume is stuck or in
    /// use: the volume is unmounted and unacknowledged writes fail.
    #[arg(long)]
    force: bool,
    /// Check whether the volume could be detached, but change nothing.
    #[arg(long)]
    dry_run: bool,
}

/// Detaches a volume.
///
/// # Errors
/// If its file is in use, requests are blocked, or the control plane rejects the call.
pub(crate) fn detach(
    arguments: &DetachArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    process::end_on_broken_pipe();
    let what = format!("detach volume {}", arguments.volume);
    let mut view = DetachView {
        volume: arguments.volume.clone(),
        dry_run: arguments.dry_run,
        ended: Ended::default(),
    };
    if let Some(folder) = daemon::find(&arguments.place.root(global), &arguments.volume) {
        if arguments.dry_run {
            return dry_run_detach(&what, &folder, arguments.force)
                .and_then(|()| output.show(&view));
        }
        view.ended = end_here(&what, &folder, arguments.force, global)
            .map_err(|failure| advise(failure, &arguments.volume))?;
        return output.show(&view);
    }
    if !arguments.force {
        return Err(Failure::new(FailureKind::NotFound, what)
            .because("it is not attached on this host")
            .try_next("ashlar volume show, and --force to detach it from any host"));
    }
    let zone = ZoneClient::find(global)?;
    let request = v1::DetachVolumeRequest {
        volume: arguments.volume.clone(),
        generation: 0,
        force: true,
        client_token: client_token(),
        dry_run: arguments.dry_run,
    };
    zone.ask(&what, &request)?;
    output.show(&view)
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

/// For `--dry-run`: whether a detach would be refused now.
fn dry_run_detach(what: &str, folder: &Path, force: bool) -> Result<(), Failure> {
    match daemon::report(folder) {
        Ok(report) if !force && !report.status.mounts.is_empty() => {
            let places: Vec<_> =
                report.status.mounts.iter().map(|dir| dir.display().to_string()).collect();
            Err(Failure::new(FailureKind::Conflict, what)
                .because(format!("it is mounted on {}", places.join(", ")))
                .try_next(format!("ashlar umount {}", places.join(" "))))
        }
        Ok(report) if !force && report.writing_clients() > 0 && report.status.fenced.is_none() => {
            Err(Failure::new(FailureKind::Conflict, what)
                .because(daemon::used_by_nbd(report.writing_clients(), &report.nbd_clients)))
        }
        Ok(_) | Err(DaemonError::Ask { .. }) => Ok(()),
        Err(error) => Err(from_daemon(what, &error)),
    }
}

/// Ends the local attachment in `folder`.
fn end_here(what: &str, folder: &Path, force: bool, global: &GlobalArgs) -> Result<Ended, Failure> {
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
        Err(DaemonError::Ask { .. }) => end_kept(what, folder, force, global),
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
fn end_kept(what: &str, folder: &Path, force: bool, global: &GlobalArgs) -> Result<Ended, Failure> {
    let file = folder.join("fuse").join(ashlar_client::export::fuse::FILE_NAME);
    let mut ended = Ended::default();
    if force {
        let failed =
            |error: io::Error| Failure::new(FailureKind::Error, what.to_owned()).because(error);
        // Stop the holder first, because it would restart the daemon.
        holder::let_go(folder).map_err(failed)?;
        ended.held = mount::abandon(&file);
        daemon::kill_silent(folder).map_err(failed)?;
    } else {
        mount::release(&file)
            .map_err(|error| Failure::new(FailureKind::Conflict, what.to_owned()).because(error))?;
    }
    let zone = ZoneClient::find(global)?;
    let within = Duration::from_secs(global.timeout);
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
/// As [`detach`].
pub(crate) fn by_force(what: &str, file: &Path, global: &GlobalArgs) -> Result<(), Failure> {
    let folder = folder_of(file)
        .ok_or_else(|| Failure::new(FailureKind::NotFound, what).because("it has no attachment"))?;
    let ended = end_here(what, &folder, true, global)
        .map_err(|failure| advise(failure, &attach::volume_of(&folder)))?;
    for device in ended.held {
        crate::failure::warn(&held(&device));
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

fn held(device: &Path) -> String {
    format!(
        "{} is still open in a program; it is freed when the program closes it",
        device.display()
    )
}

#[derive(Debug, Serialize)]
struct DetachView {
    volume: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
    #[serde(flatten)]
    ended: Ended,
}

impl Show for DetachView {
    fn table(&self) -> String {
        if self.dry_run {
            return format!("{} would be detached", self.volume);
        }
        let mut text = format!("detached {}", self.volume);
        if self.ended.given_up > 0 {
            text.push_str(&format!("; {} pending requests have failed", self.ended.given_up));
        }
        for device in &self.ended.held {
            text.push_str(&format!("\n{}", held(device)));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;
    use std::os::unix::net::UnixStream;

    #[test]
    fn a_daemon_that_does_not_answer_in_time_is_not_taken_for_dead() {
        let (mut here, there) = UnixStream::pair().unwrap();
        here.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
        let mut lives = || {
            let cause = here.read_exact(&mut [0]).unwrap_err();
            is_silent(&DaemonError::Ask { socket: PathBuf::new(), cause })
        };
        assert!(lives());
        drop(there);
        assert!(!lives(), "it has ended");
    }
}

//! For commands: finds and stops the attach daemons of this host.

use super::owner;
use super::state::{self, SavedAttach, StateDir};
use super::timeouts::{CHECK_EVERY, FORCED_WITHIN};
use crate::control::{ControlError, ControlPlane};
use crate::daemon_api::client;
use crate::daemon_api::error::{DaemonError, StateError};
use crate::daemon_api::protocol::{
    ANSWER_WITHIN, CONTROL_SOCKET, ControlReply, ControlRequest, IS_ENDING,
};
use crate::daemon_api::status::Ended;
use crate::origin::Provenance;
use crate::snapshot_reader::names_snapshot;
use crate::volume::client_token;
use ashlar_types::Generation;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Timeout of the liveness probe that precedes a time-limited forced stop.
const RUNS_WITHIN: Duration = Duration::from_secs(2);
/// How long [`stop`] waits for a daemon that is shutting down. Flushing mounted file systems can take minutes; its
/// service has the same timeout (docs/start/install.md).
const ENDS_WITHIN: Duration = Duration::from_secs(600);

/// Whether a daemon has locked this folder, even if it does not answer yet.
#[must_use]
pub fn is_locked(state_dir: &Path) -> bool {
    // `StateDir::open` would create the folder.
    state_dir.is_dir() && matches!(StateDir::open(state_dir), Err(StateError::Locked(_)))
}

/// Whether this folder has no daemon, and holds a copy of an attachment's state, which only `force` replaces.
#[doc(hidden)]
#[must_use]
pub fn is_copy(state_dir: &Path) -> bool {
    let Ok(Some(kept)) = state::load(state_dir) else { return false };
    StateDir::open(state_dir)
        .is_ok_and(|state| matches!(owner::provenance(&state, &kept), Provenance::Copy(_)))
}

/// Stops this folder's daemon, and with `detach` ends the attachment. Returns when its exports are gone.
///
/// # Errors
/// There is no daemon, it does not answer, its file is in use, or requests are pending. If the daemon is shutting down
/// after a signal, this waits for it, then reports that there is none; the attachment is kept. If that shutdown hangs,
/// the error says that the daemon is ending.
pub fn stop(state_dir: &Path, detach: bool) -> Result<(), DaemonError> {
    stop_within(state_dir, detach, ENDS_WITHIN)
}

/// The same with a custom timeout for a daemon that is shutting down.
fn stop_within(state_dir: &Path, detach: bool, ends_within: Duration) -> Result<(), DaemonError> {
    let until = Instant::now() + ends_within;
    loop {
        let question = ControlRequest::Stop { detach, force: false };
        match request_stop(state_dir, question, ANSWER_WITHIN) {
            // It exits when its last writes are done or stuck.
            Err(DaemonError::Refused(reason)) if reason == IS_ENDING && Instant::now() < until => {
                std::thread::sleep(CHECK_EVERY);
            }
            outcome => return outcome.map(drop),
        }
    }
}

/// Ends this folder's daemon and the attachment within [`FORCED_WITHIN`], even if requests are pending or the volume is
/// in use. Unacknowledged requests fail.
///
/// # Errors
/// There is no daemon, it does not answer, or the control plane did not end the attachment.
pub fn stop_by_force(state_dir: &Path) -> Result<Ended, DaemonError> {
    client::runs(&state_dir.join(CONTROL_SOCKET), RUNS_WITHIN)?;
    // The daemon may first have to finish an ordinary stop.
    let within = FORCED_WITHIN * 2;
    request_stop(state_dir, ControlRequest::Stop { detach: true, force: true }, within)
}

fn request_stop(
    state_dir: &Path,
    question: ControlRequest,
    within: Duration,
) -> Result<Ended, DaemonError> {
    match client::ask(&state_dir.join(CONTROL_SOCKET), question, within)? {
        ControlReply::Ended(ended) => Ok(ended),
        ControlReply::Stuck(waits) => Err(DaemonError::Stuck(waits)),
        ControlReply::NotFenced(why) => Err(DaemonError::NotFenced(why)),
        ControlReply::Failed(reason) => Err(DaemonError::Refused(reason)),
        ControlReply::Status(_)
        | ControlReply::Counts(_)
        | ControlReply::Machine(_)
        | ControlReply::Content(_)
        | ControlReply::Device(_) => Err(DaemonError::Refused("unexpected reply type".to_owned())),
    }
}

/// Ends an attachment whose daemon is gone: for `ashlar detach` when [`stop`] finds none.
///
/// # Errors
/// There is a daemon after all, the folder is a copy of one whose attachment is in force, or the control plane refuses.
pub async fn detach_kept(
    state_dir: &Path,
    endpoints: &[String],
    within: Duration,
) -> Result<(), DaemonError> {
    detach_saved(state_dir, endpoints, within, false).await
}

async fn detach_saved(
    state_dir: &Path,
    endpoints: &[String],
    within: Duration,
    force: bool,
) -> Result<(), DaemonError> {
    let state = state::take_over(state_dir).await?;
    if let Some(saved) = state.load()?
        && let Some(mut kept) = saved.attached.clone()
        && !kept.is_readers()
    {
        let mut control = ControlPlane::new(endpoints)?;
        // `endpoints` may belong to another cluster, which does not know the volume.
        control.learn(&state.load_map(&mut kept)?.members);
        if !force {
            owner::check_detach(&state, &saved, &mut control, within).await?;
        }
        let generation = Generation(kept.generation);
        control.detach(&kept.volume, generation, &client_token(), within).await?;
    }
    Ok(state.forget()?)
}

/// As [`detach_kept`], also from a copy of the folder. If none of the attachment's known members answers, the
/// endpoints decide: if they have no such volume, its control plane is assumed gone, and only the
/// folder's state is removed.
///
/// # Errors
/// As for [`detach_kept`].
pub async fn detach_kept_by_force(
    state_dir: &Path,
    endpoints: &[String],
    within: Duration,
) -> Result<(), DaemonError> {
    match detach_saved(state_dir, endpoints, within, true).await {
        Err(DaemonError::Control(ControlError::Unreachable { .. })) => {}
        Err(DaemonError::Control(error))
            if error.reason() == Some(ashlar_proto::reason::Reason::ZoneUnreachable) => {}
        decided => return decided,
    }
    let state = state::take_over(state_dir).await?;
    if let Some(SavedAttach { attached: Some(kept), .. }) = state.load()? {
        let generation = Generation(kept.generation);
        let mut control = ControlPlane::new(endpoints)?;
        control.detach(&kept.volume, generation, &client_token(), within).await?;
    }
    Ok(state.forget()?)
}

/// Folders below `root` with a saved attachment: folder, volume (id if known, else as requested), name.
#[must_use]
pub fn list(root: &Path) -> Vec<(PathBuf, String, String)> {
    let Ok(entries) = std::fs::read_dir(root) else { return Vec::new() };
    let mut found: Vec<_> = entries
        .filter_map(|entry| {
            let dir = entry.ok()?.path();
            let kept = state::load(&dir).ok()??;
            let (volume, name) = match kept.attached {
                Some(attached) => (attached.id(), attached.name),
                None => (kept.requested, String::new()),
            };
            Some((dir, volume, name))
        })
        .collect();
    found.sort();
    found
}

/// Whether the folder has what a reader needs to start without a control plane.
#[must_use]
pub fn has_saved_reader(state_dir: &Path) -> bool {
    let attached = state::load(state_dir).ok().flatten().and_then(|kept| kept.attached);
    attached.is_some_and(|attached| attached.is_readers())
}

/// The folder below `root` with a saved attachment of this volume, given by id or name.
#[must_use]
pub fn find(root: &Path, volume: &str) -> Option<PathBuf> {
    // A snapshot has more names than `list` returns.
    let was_requested = |dir: &Path| {
        names_snapshot(volume)
            && state::load(dir).is_ok_and(|kept| kept.is_some_and(|kept| kept.is(volume)))
    };
    let found = list(root)
        .into_iter()
        .find(|(dir, id, name)| state::names_volume(volume, id, name) || was_requested(dir));
    found.map(|(dir, _, _)| dir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader, Write};
    use std::os::unix::net::UnixListener;

    /// The result of a stop with timeout `ends_within`, against a daemon that replies `answers` times that it is ending
    /// and then exits.
    fn stopped(ends_within: Duration, answers: usize) -> Result<(), DaemonError> {
        let folder = tempfile::tempdir().unwrap();
        let daemon = UnixListener::bind(folder.path().join(CONTROL_SOCKET)).unwrap();
        std::thread::scope(|threads| {
            let stops = threads.spawn(|| stop_within(folder.path(), true, ends_within));
            for _ in 0..answers {
                let mut caller = BufReader::new(daemon.accept().unwrap().0);
                caller.read_line(&mut String::new()).unwrap();
                let answer = ControlReply::Failed(IS_ENDING.to_owned());
                let answer = serde_json::to_string(&answer).unwrap();
                writeln!(caller.get_mut(), "{answer}").unwrap();
            }
            drop(daemon);
            stops.join().unwrap()
        })
    }

    #[test]
    fn a_daemon_that_is_ending_after_a_signal_is_waited_for_unless_it_hangs() {
        let ended = stopped(ENDS_WITHIN, 2);
        assert!(matches!(ended, Err(DaemonError::Ask { .. })), "{ended:?}");
        let hangs = stopped(Duration::ZERO, 1);
        assert!(matches!(&hangs, Err(DaemonError::Refused(why)) if why == IS_ENDING), "{hangs:?}");
    }
}

//! Asks the attach daemons of this host for their status, and explains why one does not answer.

use std::io::ErrorKind;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use ashlar_client::daemon::{self, DaemonError, DaemonReport};
use ashlar_client::holder::{self, HolderStatus};
use ashlar_client::mount;
use ashlar_env::printable::quoted;
use serde::Serialize;

/// In a Kubernetes pod, this variable names the folder of the host that new attach daemons get as their root.
pub const DAEMON_ROOT_VARIABLE: &str = "ASHLAR_DAEMON_ROOT";

/// Maximum concurrent status requests. Daemons usually hang together, and each takes seconds to time out.
const ASKED_MAX: usize = 64;

/// Whether an unresponsive daemon may respond soon: it is busy, has just started, or is being restarted by its holder.
pub fn is_starting(folder: &Path) -> bool {
    let starts_again = |holder: Option<HolderStatus>| holder.is_some_and(|it| it.starts_again);
    daemon::is_locked(folder) || holder::status(folder).is_ok_and(starts_again)
}

/// Describes an attachment whose daemon does not answer.
pub fn unserved(folder: &Path, error: &DaemonError) -> String {
    let Ok(Some(holder)) = holder::status(folder) else {
        return match error {
            DaemonError::Ask { cause, .. }
                if matches!(cause.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) =>
            {
                "its daemon is not running".to_owned()
            }
            _ => error.to_string(),
        };
    };
    let seconds = Duration::from_millis(holder.waiting_millis).as_secs_f64();
    let next = match (holder.is_served, holder.starts_again) {
        (true, _) => return error.to_string(),
        (false, true) => format!("which is restarting the daemon (attempt {})", holder.tries),
        (false, false) => "which does not restart the daemon".to_owned(),
    };
    format!(
        "its daemon has exited; I/O on its file has been blocked for {seconds:.1} s; the file is held open by \
         process {}, {next}",
        holder.pid
    )
}

/// What is wrong and what to do, if the mount of the volume `name`, which is attached in `folder`, has lost its daemon.
pub fn dead_mount(folder: &Path, name: &str) -> Option<(String, String)> {
    let dir = mount::last_place_of(folder)?;
    // The kernel knows that the mount is dead only once a new daemon has replaced the volume's file.
    let is_abandoned = || {
        let file = mount::find(&dir).map(|mounted| mounted.file);
        file.zip(folder.canonicalize().ok()).is_some_and(|(file, folder)| file.starts_with(folder))
            && matches!(holder::status(folder), Ok(None))
            && !daemon::is_locked(folder)
    };
    if !mount::is_dead(&dir) && !is_abandoned() {
        return None;
    }
    let dir = dir.to_string_lossy();
    let found = format!("its mount at {dir} has lost its daemon, and all I/O there fails");
    let remedy = format!(
        "stop the programs that use the mount, then run `ashlar mount {name} {}` with the options that it had",
        quoted(&dir)
    );
    Some((found, remedy))
}

/// An attachment of this host whose daemon does not answer.
#[derive(Debug, Serialize)]
pub struct SilentDaemon {
    /// Name of the volume, or else its id.
    pub name: String,
    /// What is known about the daemon.
    pub cause: String,
}

/// The status of each attachment under `root`, and the attachments whose daemons do not respond.
pub fn below(root: &Path) -> (Vec<DaemonReport>, Vec<SilentDaemon>) {
    let ask = |(folder, volume, name): &(PathBuf, String, String)| {
        daemon::report(folder).map_err(|error| {
            let name = if name.is_empty() { volume } else { name };
            SilentDaemon { name: name.clone(), cause: unserved(folder, &error) }
        })
    };
    let (mut answers, mut silent) = (Vec::new(), Vec::new());
    for some in daemon::list(root).chunks(ASKED_MAX) {
        thread::scope(|threads| {
            let asked: Vec<_> = some.iter().map(|kept| threads.spawn(move || ask(kept))).collect();
            for one in asked {
                match one.join().unwrap_or_else(|panic| resume_unwind(panic)) {
                    Ok(report) => answers.push(report),
                    Err(one) => silent.push(one),
                }
            }
        });
    }
    (answers, silent)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_client::daemon::DaemonStatus;
    use std::fs;
    use std::io::{BufRead, BufReader, Write};
    use std::os::unix::net::UnixListener;

    #[test]
    fn a_daemon_that_has_stopped_or_died_is_not_running() {
        let folder = tempfile::tempdir().unwrap();
        let cause = || unserved(folder.path(), &daemon::report(folder.path()).unwrap_err());
        assert_eq!(cause(), "its daemon is not running");
        // Like a socket that was left behind, it refuses connections.
        fs::write(folder.path().join("control.sock"), "").unwrap();
        assert_eq!(cause(), "its daemon is not running");
    }

    #[test]
    fn an_attachment_that_stands_still_holds_up_no_other() {
        let root = tempfile::tempdir().unwrap();
        let daemons = ["one", "other"].map(|name| {
            let folder = root.path().join(name);
            fs::create_dir(&folder).unwrap();
            let kept = serde_json::json!({
                "version": 1, "requested": name, "client_token": "", "read_only": false,
            });
            fs::write(folder.join("attachment.json"), kept.to_string()).unwrap();
            UnixListener::bind(folder.join("control.sock")).unwrap()
        });
        thread::spawn(move || {
            // Each daemon responds only after the other one has received its request too.
            let callers = daemons.map(|daemon| BufReader::new(daemon.accept().unwrap().0));
            for mut caller in callers {
                caller.read_line(&mut String::new()).unwrap();
                let status = serde_json::json!({ "status": DaemonStatus::default() });
                writeln!(caller.get_mut(), "{status}").unwrap();
            }
        });
        let (answers, silent) = below(root.path());
        assert_eq!((answers.len(), silent.len()), (2, 0), "{silent:?}");
    }
}

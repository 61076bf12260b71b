//! Waits until the device of a volume on this host has the volume's new size.

use std::path::Path;
use std::time::{Duration, Instant};

use ashlar_admin::{Failure, FailureKind};
use ashlar_client::{daemon, mount};
use ashlar_proto::v1;

use crate::daemons::is_starting;

/// Timeout for the local device to pick up the new size. Its daemon polls the size every 5 s.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(30);
/// Polling interval during that wait.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Waits until the local device also has the new size, because a script may run `resize2fs` next. Returns false if the
/// volume is not served from the folder `attachments`.
///
/// # Errors
/// If that takes too long.
pub fn wait_local_resize(
    what: &str,
    volume: &v1::Volume,
    attachments: &Path,
) -> Result<bool, Failure> {
    let size_bytes = volume.geometry.unwrap_or_default().size_bytes;
    let kept = daemon::list(attachments).into_iter().find(|(_, id, _)| *id == volume.id);
    let Some((folder, _, _)) = kept else { return Ok(false) };
    wait_attachment_resize(what, &folder, size_bytes)
}

/// Like `wait_local_resize`, for the attachment in `folder`.
fn wait_attachment_resize(what: &str, folder: &Path, size_bytes: u64) -> Result<bool, Failure> {
    let until = Instant::now() + FOLLOWS_WITHIN;
    loop {
        match daemon::status(folder) {
            Ok(status) if status.fenced.is_some() => return Ok(false),
            Ok(status) => {
                let file = status.fuse_file.as_deref();
                if status.size_bytes >= size_bytes
                    && file.is_none_or(|file| mount::has_grown(file, size_bytes))
                {
                    return Ok(true);
                }
            }
            Err(_) if is_starting(folder) => {}
            Err(_) => return Ok(false),
        }
        if Instant::now() >= until {
            return Err(Failure::new(FailureKind::Timeout, what)
                .because("the volume has grown, but its device on this host has not yet")
                .try_next("ashlar doctor, and grow the file system later"));
        }
        std::thread::sleep(CHECK_EVERY);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_client::daemon::DaemonStatus;
    use std::io::{BufRead, BufReader, Write};
    use std::os::unix::net::UnixListener;

    #[test]
    fn a_daemon_that_does_not_answer_at_once_serves_the_volume_all_the_same() {
        let folder = tempfile::tempdir().unwrap();
        let lock = std::fs::File::create(folder.path().join("lock")).unwrap();
        let daemon = UnixListener::bind(folder.path().join("control.sock")).unwrap();
        lock.lock().unwrap();
        std::thread::spawn(move || {
            drop(daemon.accept().unwrap());
            let mut caller = BufReader::new(daemon.accept().unwrap().0);
            caller.read_line(&mut String::new()).unwrap();
            let status = DaemonStatus { size_bytes: 7, ..Default::default() };
            writeln!(caller.get_mut(), "{}", serde_json::json!({ "status": status })).unwrap();
        });
        assert!(wait_attachment_resize("grow", folder.path(), 7).unwrap());
        drop(lock);
        assert!(!wait_attachment_resize("grow", folder.path(), 7).unwrap(), "there is no daemon");
    }
}

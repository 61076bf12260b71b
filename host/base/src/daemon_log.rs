//! Log rotation for a background daemon.
//!
//! The daemon, its holder and restarted daemons share one open file, so rotation copies and truncates it instead of
//! renaming it. A line written during rotation may be lost.

use std::convert::Infallible;
use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// File name of the log, in the attachment's folder.
pub const LOG: &str = "daemon.log";
/// Its former part.
const FORMER: &str = "daemon.log.1";
/// Size above which the log is rotated.
const BYTES_MAX: u64 = 8 << 20;
/// Interval between size checks. Logging is rate-limited.
const CHECK_EVERY: Duration = Duration::from_secs(60);

/// Rotates the log periodically while the daemon runs. `at_once` runs the first check immediately; otherwise it is
/// deferred, because the command that started the daemon may still be reading the log.
pub async fn rotate_periodically(folder: PathBuf, at_once: bool) -> Infallible {
    let mut wait = if at_once { Duration::ZERO } else { CHECK_EVERY };
    loop {
        tokio::time::sleep(wait).await;
        wait = CHECK_EVERY;
        let folder = folder.clone();
        let shortened = tokio::task::spawn_blocking(move || rotate_if_large(&folder)).await;
        if let Ok(Err(error)) = shortened {
            tracing::warn!(%error, "cannot rotate the log");
        }
    }
}

/// Rotates the log if it is too large, replacing the previous rotated log.
///
/// # Errors
/// Any I/O error, such as a full disk. The log is then unchanged.
pub fn rotate_if_large(folder: &Path) -> io::Result<()> {
    let (log, former) = (folder.join(LOG), folder.join(FORMER));
    match fs::metadata(&log) {
        Ok(metadata) if metadata.len() > BYTES_MAX => {}
        Ok(_) => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    }
    if let Err(error) = fs::copy(&log, &former) {
        // A partial copy would only waste space.
        fs::remove_file(&former).ok();
        return Err(error);
    }
    OpenOptions::new().write(true).open(&log)?.set_len(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn a_log_that_is_too_long_is_shortened_while_processes_write_to_it() {
        let folder = tempfile::tempdir().unwrap();
        rotate_if_large(folder.path()).unwrap();
        let path = folder.path().join(LOG);
        let mut log = OpenOptions::new().create(true).append(true).open(&path).unwrap();
        log.write_all(b"first\n").unwrap();
        rotate_if_large(folder.path()).unwrap();
        assert!(!folder.path().join(FORMER).exists());
        for round in 1..=3_u8 {
            log.set_len(BYTES_MAX).unwrap();
            log.write_all(&[round]).unwrap();
            rotate_if_large(folder.path()).unwrap();
            log.write_all(b"next\n").unwrap();
            assert_eq!(fs::read(&path).unwrap(), b"next\n");
            let former = fs::read(folder.path().join(FORMER)).unwrap();
            assert_eq!(former.last(), Some(&round));
        }
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2, "one former part is kept");
    }
}

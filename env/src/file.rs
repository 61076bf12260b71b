//! Reads a small file within limits, and replaces one durably: readers, and a start after a crash, find the old content
//! or the new.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use ashlar_types::ByteSize;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};

/// How long a pipe may be silent. Its writer may first ask for a password.
const SILENCE_MAX_MILLIS: u16 = 30_000;

/// Reads a file that a user has named, and which may be a disk image, a device or a pipe.
///
/// # Errors
/// It cannot be read, has more than `bytes_max`, or is a pipe that nobody writes to.
pub fn read_at_most(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    read_within(path, bytes_max, SILENCE_MAX_MILLIS)
}

fn read_within(path: &Path, bytes_max: u64, silence_millis: u16) -> io::Result<Vec<u8>> {
    let too_large = || {
        let why = format!("it is over the limit of {}; is it the right file?", ByteSize(bytes_max));
        io::Error::new(io::ErrorKind::FileTooLarge, why)
    };
    // Otherwise opening a pipe waits for its writer.
    let file = File::options().read(true).custom_flags(libc::O_NONBLOCK).open(path)?;
    let found = file.metadata()?;
    if found.is_dir() {
        return Err(io::Error::new(io::ErrorKind::IsADirectory, "it is a folder; name a file"));
    }
    if found.len() > bytes_max {
        return Err(too_large());
    }
    let (mut bytes, mut rest) = (Vec::new(), (&file).take(bytes_max.saturating_add(1)));
    bytes.try_reserve_exact(usize::try_from(found.len()).unwrap_or(0))?;
    loop {
        match poll(&mut [PollFd::new(file.as_fd(), PollFlags::POLLIN)], silence_millis) {
            Ok(0) => {
                let why = format!("nothing was written to it for {} s", silence_millis / 1_000);
                return Err(io::Error::new(io::ErrorKind::TimedOut, why));
            }
            Err(Errno::EINTR) => continue,
            ready => ready?,
        };
        match rest.read_to_end(&mut bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Ok(_) if rest.limit() == 0 => return Err(too_large()),
            read => return read.map(|_| bytes),
        }
    }
}

/// Replaces a file that has one writer at a time. Its draft has a fixed name, so crashes leave at most one.
///
/// # Errors
/// The disk has failed.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    replace_through(&path.with_added_extension("new"), path, 0o666, |draft| {
        draft.write_all(content)
    })
}

/// The same through a draft in the same folder, which is created with `mode` less the umask, and which `fill` writes.
///
/// # Errors
/// `fill` or the disk has failed.
pub fn replace_through(
    draft: &Path,
    path: &Path,
    mode: u32,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    // An old draft may have another mode, or be a link.
    fs::remove_file(draft).ok();
    let mut file = File::options().write(true).create_new(true).mode(mode).open(draft)?;
    let renamed =
        fill(&mut file).and_then(|()| file.sync_all()).and_then(|()| fs::rename(draft, path));
    renamed.inspect_err(|_| drop(fs::remove_file(draft)))?;
    File::open(path.with_file_name("."))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipe_is_read_up_to_the_limit_and_a_silent_one_is_given_up() {
        let folder = tempfile::tempdir().unwrap();
        let pipe = folder.path().join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
        assert_eq!(read_within(&pipe, 4, 1).unwrap_err().kind(), io::ErrorKind::TimedOut);
        let through = |text: &str| {
            std::thread::scope(|scope| {
                scope.spawn(|| fs::write(&pipe, text).unwrap());
                read_at_most(&pipe, 4)
            })
        };
        assert_eq!(through("four").unwrap(), b"four");
        assert_eq!(through("four!").unwrap_err().kind(), io::ErrorKind::FileTooLarge);
    }

    #[test]
    fn a_failure_leaves_the_old_content_and_an_old_draft_is_not_followed() {
        let folder = tempfile::tempdir().unwrap();
        let [path, draft, other] = ["a", "a.new", "other"].map(|name| folder.path().join(name));
        std::os::unix::fs::symlink(&other, &draft).unwrap();
        replace(&path, b"old").unwrap();
        replace_through(&draft, &path, 0o600, |_| Err(io::Error::other("full"))).unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert!(!draft.exists() && !other.exists());
    }
}

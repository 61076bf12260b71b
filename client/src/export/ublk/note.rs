//! Finds the ublk device of a volume's file, and the file of a device.
//!
//! The kernel does not connect the two, so each device has a note in `/run`. Device numbers are reused: a note counts
//! only while the kernel has its random mark. Call these in the user's mount namespace.

use super::control;
use ashlar_env::mounts;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

const NOTES: &str = "/run/ashlar/ublk";

#[derive(Clone, Debug)]
pub(crate) struct UblkNote {
    pub(crate) number: u32,
    pub(crate) file: PathBuf,
    /// The volume and the generation whose content its file system has cached.
    pub(crate) attachment: String,
    pub(crate) is_started: bool,
}

impl UblkNote {
    /// Creates a device, and its note.
    pub(crate) fn add(file: &Path, attachment: &str) -> io::Result<u32> {
        let mark = uuid::Uuid::new_v4().as_u64_pair().1;
        fs::create_dir_all(NOTES)?;
        let number = control::add(mark)?;
        let note = format!("{}\n{attachment}\n{mark}", file.display());
        let written = fs::write(format!("{NOTES}/ublkb{number}"), note);
        written.map(|()| number).inspect_err(|_| drop(control::delete(number)))
    }

    pub(crate) fn of_device(device: &Path) -> Option<Self> {
        let name = device.file_name()?.to_str()?;
        let number = name.strip_prefix("ublkb")?.parse().ok()?;
        let note = fs::read_to_string(Path::new(NOTES).join(name)).ok()?;
        let (mark, is_started) = control::look_up(number).ok()?;
        let (file, attachment) = note.strip_suffix(&format!("\n{mark}"))?.rsplit_once('\n')?;
        Some(Self { number, file: file.into(), attachment: attachment.to_owned(), is_started })
    }

    /// Stopped ones stay until they are unmounted.
    pub(crate) fn of_file(file: &Path) -> Vec<Self> {
        let start = format!("{}\n", file.display());
        let notes = fs::read_dir(NOTES).into_iter().flatten().flatten().map(|entry| entry.path());
        let ours =
            notes.filter(|note| fs::read_to_string(note).is_ok_and(|it| it.starts_with(&start)));
        ours.filter_map(|note| Self::of_device(&note)).collect()
    }

    pub(crate) fn started(file: &Path) -> Option<Self> {
        Self::of_file(file).into_iter().find(|note| note.is_started)
    }

    pub(crate) fn device(&self) -> PathBuf {
        format!("/dev/ublkb{}", self.number).into()
    }

    /// Whether a file system has it, in any mount namespace.
    pub(crate) fn is_in_use(&self) -> bool {
        let opened = File::options().read(true).custom_flags(libc::O_EXCL).open(self.device());
        self.is_started && opened.is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy)
    }

    /// Fails all I/O of the device, and deletes it unless it is mounted: its mount must still be recognised.
    pub(crate) fn end(&self) {
        let ended = control::stop(self.number).and_then(|()| {
            let device = self.device();
            if mounts::of_process("/proc/self").iter().any(|mount| mount.source == device) {
                return Ok(());
            }
            fs::remove_file(format!("{NOTES}/ublkb{}", self.number))?;
            control::delete(self.number)
        });
        if let Err(error) = ended {
            tracing::warn!(%error, number = self.number, "cannot end a ublk device");
        }
    }
}

pub(crate) fn is_in_use(file: &Path) -> bool {
    UblkNote::started(file).is_some_and(|note| note.is_in_use())
}

/// For when no daemon will serve the file again.
pub(crate) fn end(file: &Path) {
    UblkNote::of_file(file).iter().for_each(UblkNote::end);
}

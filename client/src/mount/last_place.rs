//! Remembers where a volume was mounted last. Once its daemon and the holder have died, the kernel still lists the
//! mount, but no longer says whose it is.

use super::attachment_of;
use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

/// The file in the attachment's folder.
pub(crate) const FILE: &str = "mounted-at";

/// Only reports depend on the file, so a mount does not fail with it.
pub(super) fn note(file: &Path, dir: &Path) {
    if let Err(error) = fs::write(attachment_of(file).join(FILE), dir.as_os_str().as_bytes()) {
        tracing::debug!(%error, "cannot note where the volume is mounted");
    }
}

/// Another volume may be mounted there next.
pub(super) fn forget(file: &Path) {
    fs::remove_file(attachment_of(file).join(FILE)).ok();
}

/// Where the volume that is attached in `folder` was mounted last. It may have been unmounted by other means since.
#[must_use]
pub fn last_place_of(folder: &Path) -> Option<PathBuf> {
    Some(PathBuf::from(OsString::from_vec(fs::read(folder.join(FILE)).ok()?)))
}

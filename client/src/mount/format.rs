//! Formats a volume before it is mounted (`--mkfs`). Without `--overwrite` only an empty volume is formatted.

use super::filesystem::{self, FileSystem, FormatTarget};
use super::image::Image;
use super::loopdev::HeldLoopDevice;
use super::superblock::DeviceContent;
use super::{MountFailure, attachment_of, clients, content, elsewhere};
use std::fs::File;
use std::path::Path;

/// Content without a magic number.
#[doc(hidden)]
pub const UNKNOWN_CONTENT: &str = "data of an unknown kind, or of an interrupted format";

/// The file system that a volume is to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MkfsOptions {
    /// Its type.
    pub file_system: FileSystem,
    /// Whether existing content is erased. Otherwise a volume must never have been written, or have nothing but
    /// zeros.
    pub overwrite: bool,
}

impl From<FileSystem> for MkfsOptions {
    fn from(file_system: FileSystem) -> Self {
        Self { file_system, overwrite: false }
    }
}

/// Decides which file system is mounted, and whether it must be created first.
pub(super) fn decide(
    found: DeviceContent,
    make: Option<MkfsOptions>,
) -> Result<(FileSystem, Option<MkfsOptions>), MountFailure> {
    match (found, make) {
        (_, Some(make @ MkfsOptions { overwrite: true, .. }))
        | (DeviceContent::Nothing, Some(make)) => Ok((make.file_system, Some(make))),
        (DeviceContent::Mountable(kind), None) => Ok((kind, None)),
        (DeviceContent::Mountable(kind), Some(_)) => {
            Err(MountFailure::HasContent { what: kind.name(), at: kind.mark().0 as u64 })
        }
        (DeviceContent::Other { what, at }, Some(_)) => Err(MountFailure::HasContent { what, at }),
        (DeviceContent::Other { what, .. }, None) => Err(MountFailure::Foreign(what)),
        (DeviceContent::Nothing, None) => Err(MountFailure::Empty),
    }
}

/// Creates a file system on the volume, or completes one whose format was interrupted.
pub(super) fn format(
    file: &Path,
    turn: &File,
    device: &HeldLoopDevice,
    make: MkfsOptions,
) -> Result<(), MountFailure> {
    let MkfsOptions { file_system: kind, overwrite } = make;
    if let Some(place) = elsewhere::mounts_of(device.as_ref()).into_iter().next() {
        return Err(MountFailure::MountedElsewhere(place));
    }
    let size = std::fs::metadata(file).map(|metadata| metadata.len());
    let size = size.map_err(|cause| MountFailure::File { path: file.to_owned(), cause })?;
    let folder = attachment_of(file);
    let image = match Image::left(folder, kind, size) {
        Some(left) => Some(left),
        None => {
            if !overwrite {
                refuse_content(file, None)?;
            }
            Image::make(folder, kind, size, turn)?
        }
    };
    if !overwrite {
        return write(file, turn, device, kind, image.as_ref());
    }
    // mkfs may have taken long, and clients may have connected since.
    clients::wait_none(file)?;
    filesystem::wipe(device.as_ref()).map_err(|cause| device.not_written(cause))?;
    write(file, turn, device, kind, image.as_ref()).map_err(|error| match error {
        MountFailure::HasContent { at, .. } => MountFailure::Wiped { at },
        error => error,
    })
}

/// Writes a new file system to an empty volume.
fn write(
    file: &Path,
    turn: &File,
    device: &HeldLoopDevice,
    kind: FileSystem,
    image: Option<&Image>,
) -> Result<(), MountFailure> {
    // Other clients may have connected, written, and left again.
    let look_again = || {
        clients::wait_none(file)?;
        refuse_content(file, image)
    };
    // Writes to the loop device are seen in the file after a flush.
    device.write_out()?;
    look_again()?;
    match image {
        Some(image) => image.write(file, device.as_ref(), look_again),
        // The host's file system does not support a file as large as the volume.
        None => filesystem::make(kind, FormatTarget::Device(device), turn),
    }
}

/// Refuses a volume with any content that is not from the image `ours`. Content need not have a known magic number:
/// every byte that is not zero counts.
fn refuse_content(file: &Path, ours: Option<&Image>) -> Result<(), MountFailure> {
    let foreign = match ours {
        Some(image) => image.first_foreign(file)?,
        None => content::first_byte(file, 0)?,
    };
    match foreign {
        None => Ok(()),
        Some(at) => Err(MountFailure::HasContent { what: UNKNOWN_CONTENT, at }),
    }
}

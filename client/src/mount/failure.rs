//! Why a volume cannot be mounted or unmounted, in full detail. The released functions convert it (`error.rs`).

use super::{FileSystem, ForeignMount, Partition, partition};
use crate::daemon_api::status::connections;
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use thiserror::Error;

/// Why a volume cannot be mounted or unmounted.
#[derive(Debug, Error)]
pub enum MountFailure {
    /// Mounting needs root.
    #[error("mounting needs root")]
    NotRoot,
    /// A file cannot be opened or created.
    #[error("cannot open {}: {cause}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The OS error.
        cause: io::Error,
    },
    /// The host has no usable loop device.
    #[error("no loop device is available: {0}")]
    NoLoop(io::Error),
    /// The kernel does not use direct I/O on the file. Without it the device would keep a second cache and cost
    /// four times as much.
    #[error("loop device {} does not use direct I/O, which a mounted volume needs", .0.display())]
    NoDirectIo(PathBuf),
    /// A loop device cannot be detached from its file.
    #[error("cannot detach loop device {}: {cause}", device.display())]
    Detach {
        /// The device.
        device: PathBuf,
        /// The OS error.
        cause: io::Error,
    },
    /// The cache of a loop device cannot be written to the volume.
    #[error("cannot flush loop device {}: {cause}", device.display())]
    WriteOut {
        /// The device.
        device: PathBuf,
        /// The OS error.
        cause: io::Error,
    },
    /// syncfs(2) failed: data that the file system has in memory is not on the volume.
    #[error("cannot sync {}: {cause}", dir.display())]
    Sync {
        /// Where it is mounted.
        dir: PathBuf,
        /// The OS error.
        cause: io::Error,
    },
    /// The folder is unmounted, and data that was written there last is not on the volume.
    #[error("{} is unmounted, but its last writes failed: {cause}", dir.display())]
    LastWrites {
        /// Where it was mounted.
        dir: PathBuf,
        /// The OS error.
        cause: io::Error,
    },
    /// Another use of the volume's loop device does not allow this one.
    #[error("loop device {} already uses the volume, and {why}", device.display())]
    NotShared {
        /// The device.
        device: PathBuf,
        /// The conflict.
        why: &'static str,
    },
    /// It is unknown whether the volume has content.
    #[error("cannot determine whether the volume is empty: {0}")]
    NotSeen(String),
    /// `--mkfs` on a volume that has content.
    #[error("the volume is not empty: {what} at byte {at}; it was not formatted")]
    HasContent {
        /// The content, as far as it is known.
        what: &'static str,
        /// Its first byte, or the place of its magic number.
        at: u64,
    },
    /// With `--overwrite`: another program wrote to the volume after it was wiped.
    #[error(
        "another program wrote to the volume (byte {at}) while it was being formatted: its former content is \
         erased, and it has no file system"
    )]
    Wiped {
        /// The first byte that was found.
        at: u64,
    },
    /// A read-only mount cannot create a file system.
    #[error(
        "a read-only mount cannot create a file system ({0}); mount the volume once without --read-only"
    )]
    ReadOnlyFormat(FileSystem),
    /// The volume is mounted in another mount namespace, with other options or while it is to be formatted.
    #[error("the volume is mounted on {0}")]
    MountedElsewhere(ForeignMount),
    /// NBD clients may write to the volume.
    #[error(
        "NBD clients have the volume open for writing ({}), and two writers would corrupt its file system; disconnect \
         them first, or mount it with --read-only",
        connections(*count, clients)
    )]
    UsedByNbd {
        /// Connections that may write.
        count: usize,
        /// Their peers, if the daemon reports them.
        clients: Vec<String>,
    },
    /// A program has the volume's FUSE file open for writing, a virtual machine for example.
    #[error(
        "a program has {} open for writing, and two writers would corrupt its file system; close it first, or \
         mount the volume with --read-only",
        .0.display()
    )]
    UsedAsFile(PathBuf),
    /// The attach daemon does not report its number of NBD clients.
    #[error("cannot determine whether NBD clients use the volume: {0}")]
    UsersNotSeen(String),
    /// The volume is empty or has content of an unknown kind, and `--mkfs` was not given.
    #[error(
        "the volume has no file system that this command recognises; if it is new, pass --mkfs ext4 or \
         --mkfs xfs to make one"
    )]
    Empty,
    /// The volume has content that cannot be mounted here.
    #[error("the volume contains {0}, and this command mounts ext4 and XFS only")]
    Foreign(&'static str),
    /// A partition has content that cannot be mounted here.
    #[error("partition {number} contains {what}, and this command mounts ext4 and XFS only")]
    ForeignPartition {
        /// The partition.
        number: u32,
        /// Its content, as far as it is known.
        what: &'static str,
    },
    /// The volume has the content of a whole disk: these partitions.
    #[error("the volume has partitions; mount one of them with --partition NUMBER ({})", partition::list(.0))]
    Partitions(Vec<Partition>),
    /// The volume lacks this partition, or has only part of it, as with a truncated image.
    #[error(
        "the volume has no partition {number}, or that partition is truncated; its complete partitions: {}",
        partition::list(found)
    )]
    NoPartition {
        /// The partition that was to be mounted.
        number: u32,
        /// The partitions that the volume has.
        found: Vec<Partition>,
    },
    /// The host has too little disk space for the image of a new file system.
    #[error(
        "the new file system is prepared in {}, which needs {needed_mib} MiB of free space and has {free_mib} MiB",
        folder.display()
    )]
    NoSpace {
        /// The attachment's folder.
        folder: PathBuf,
        /// MiB that are needed.
        needed_mib: u64,
        /// MiB that are free.
        free_mib: u64,
    },
    /// `mkfs` cannot be run.
    #[error("cannot run {program}: {cause}")]
    NoProgram {
        /// The program.
        program: &'static str,
        /// The OS error.
        cause: io::Error,
    },
    /// `mkfs` failed.
    #[error("{program} on {} failed ({status}): {said}", place.display())]
    Program {
        /// The program.
        program: &'static str,
        /// The folder of its file, or its device.
        place: PathBuf,
        /// Exit status.
        status: String,
        /// Its error output.
        said: String,
    },
    /// mount(2) failed.
    #[error("cannot mount {} as {kind} at {}: {cause}", device.display(), dir.display())]
    Mount {
        /// File system.
        kind: &'static str,
        /// Device.
        device: PathBuf,
        /// Folder.
        dir: PathBuf,
        /// The OS error.
        cause: io::Error,
    },
    /// The folder is a mount point already, or the volume is mounted in another folder.
    #[error("{} is already mounted at {}", .0.display(), .1.display())]
    Mounted(PathBuf, PathBuf),
    /// Another command has the lock for mounting this volume.
    #[error("another `ashlar mount` of this volume is still running after {0:?}")]
    NoTurn(Duration),
    /// Programs use the mounted file system.
    #[error("{} is in use; close what uses it and try again", .0.display())]
    InUse(PathBuf),
    /// umount(2) failed.
    #[error("cannot unmount {}: {cause}", dir.display())]
    Unmount {
        /// Folder.
        dir: PathBuf,
        /// The OS error.
        cause: io::Error,
    },
    /// No Ashlar volume is mounted at the folder.
    #[error("no volume is mounted at {}", .0.display())]
    NotMounted(PathBuf),
    /// The mount point does not exist.
    #[error("cannot mount on {}: {cause}", dir.display())]
    Folder {
        /// Folder.
        dir: PathBuf,
        /// The OS error.
        cause: io::Error,
    },
}

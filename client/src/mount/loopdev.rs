//! Loop devices: the volume's FUSE file as a block device, with direct I/O.
//!
//! A file has at most one loop device on a host: two would be two caches of one volume, and neither would see the
//! other's writes. The kernel frees a device (autoclear) when its last user, such as a mount, closes it. A bind mount
//! of the device's node is no user to the kernel, so such a device is kept: its number would go to another volume.
//!
//! Direct I/O is required. Without it a loop device costs four times as much, and keeps a second cache that hides
//! what is durable.

mod lookup;

use super::{MountFailure, elsewhere};
use ashlar_env::mounts::{self, MountEntry};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub(super) use lookup::{devices_over, is_on_file_system_of, open_abandoned, open_loop_devices};

/// Allocates loop devices.
const CONTROL: &str = "/dev/loop-control";
const LOOP_CTL_GET_FREE: libc::Ioctl = 0x4c82;
const LOOP_CONFIGURE: libc::Ioctl = 0x4c0a;
const LOOP_CLR_FD: libc::Ioctl = 0x4c01;
const LOOP_SET_STATUS64: libc::Ioctl = 0x4c04;
const LOOP_GET_STATUS64: libc::Ioctl = 0x4c05;
const LOOP_SET_CAPACITY: libc::Ioctl = 0x4c07;
/// Drops the page cache of a block device (`linux/fs.h`).
const BLKFLSBUF: libc::Ioctl = 0x1261;
const LO_FLAGS_READ_ONLY: u32 = 1;
/// The kernel frees the device when its last user closes it.
const LO_FLAGS_AUTOCLEAR: u32 = 4;
const LO_FLAGS_DIRECT_IO: u32 = 16;
/// Takes the place of the file's name in the status of a device that is used without a mount.
const RAW_MARK: &[u8] = b"ashlar raw block volume\0";
/// Longest trim that a device forwards in one piece. The kernel blocks other writes to the file until it completes, and
/// during an export the whole range is copied first.
const TRIM_BYTES_MAX: u64 = 64 << 20;
/// How long udev or blkid may keep a device open after its unmount.
const DETACH_WITHIN: Duration = Duration::from_secs(5);
/// Interval between checks whether a device is free.
const CHECK_EVERY: Duration = Duration::from_millis(10);
/// Attempts to allocate a device, because another process may take the free one first.
const TRIES_MAX: u32 = 16;

/// `struct loop_info64` of `linux/loop.h`.
#[derive(Debug)]
#[repr(C)]
struct LoopInfo {
    device: u64,
    inode: u64,
    rdevice: u64,
    offset: u64,
    size_limit: u64,
    number: u32,
    encrypt_type: u32,
    encrypt_key_size: u32,
    flags: u32,
    file_name: [u8; 64],
    crypt_name: [u8; 64],
    encrypt_key: [u8; 32],
    init: [u64; 2],
}

/// `struct loop_config` of `linux/loop.h`.
#[repr(C)]
struct LoopConfig {
    fd: u32,
    block_size: u32,
    info: LoopInfo,
    reserved: [u64; 8],
}

const _: () = assert!(size_of::<LoopInfo>() == 232 && size_of::<LoopConfig>() == 304);

impl LoopInfo {
    const ZERO: Self = Self {
        device: 0,
        inode: 0,
        rdevice: 0,
        offset: 0,
        size_limit: 0,
        number: 0,
        encrypt_type: 0,
        encrypt_key_size: 0,
        flags: 0,
        file_name: [0; 64],
        crypt_name: [0; 64],
        encrypt_key: [0; 32],
        init: [0; 2],
    };

    fn is_raw(&self) -> bool {
        self.file_name.starts_with(RAW_MARK)
    }
}

/// The range of its file that a loop device maps, and its sector size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LoopRange {
    /// Its first byte.
    pub(super) offset: u64,
    /// Its length; 0: to the end of the file.
    pub(super) size_limit: u64,
    /// Size of the device's sectors.
    pub(super) sector_bytes: u32,
}

/// The loop device of `file`: the existing one, whichever mount namespace uses it, or a new one. The kernel frees it
/// when its last user closes it; the returned value counts as a user. `turn` is the caller's open, locked descriptor of
/// the file.
///
/// # Errors
/// No loop devices or no permission to use them; a device that cannot be shared; a program that writes the file; a
/// kernel that does not enable direct I/O (nothing is left behind then).
pub(super) fn attach(
    file: &Path,
    turn: &File,
    part: LoopRange,
    read_only: bool,
) -> Result<HeldLoopDevice, MountFailure> {
    if let Some(held) = lookup::open_sole_loop_device(file, turn)? {
        held.share(part, read_only)?;
        return Ok(held);
    }
    if !read_only {
        lookup::refuse_writers(file, turn)?;
    }
    let backing = OpenOptions::new()
        .read(true)
        .write(!read_only)
        .custom_flags(libc::O_DIRECT)
        .open(file)
        .map_err(|cause| MountFailure::File { path: file.to_owned(), cause })?;
    let control = OpenOptions::new()
        .read(true)
        .write(true)
        .open(CONTROL)
        .map_err(|error| no_device(Path::new(CONTROL), &error))?;
    let mut last = io::Error::from(io::ErrorKind::ResourceBusy);
    for _ in 0..TRIES_MAX {
        let number = ioctl(&control, LOOP_CTL_GET_FREE, 0).map_err(MountFailure::NoLoop)?;
        let device = PathBuf::from(format!("/dev/loop{number}"));
        let opened = OpenOptions::new().read(true).write(!read_only).open(&device);
        // The kernel has allocated it, but the /dev of a container may lack it.
        let opened = opened.map_err(|error| no_device(&device, &error))?;
        match configure(&opened, &backing, file, part, read_only) {
            Ok(()) if direct_io(&device) => {
                limit_trim_size(&device);
                return Ok(HeldLoopDevice { device, opened });
            }
            Ok(()) => return Err(MountFailure::NoDirectIo(device)),
            // Another process took the free device first.
            Err(error) if error.raw_os_error() == Some(libc::EBUSY) => last = error,
            Err(error) => return Err(no_device(&device, &error)),
        }
    }
    Err(MountFailure::NoLoop(last))
}

/// An error that names its device.
fn no_device(device: &Path, error: &io::Error) -> MountFailure {
    let why = format!("{}: {error}", device.display());
    MountFailure::NoLoop(io::Error::new(error.kind(), why))
}

fn configure(
    device: &File,
    backing: &File,
    file: &Path,
    part: LoopRange,
    read_only: bool,
) -> io::Result<()> {
    let mut flags = LO_FLAGS_DIRECT_IO | LO_FLAGS_AUTOCLEAR;
    if read_only {
        flags |= LO_FLAGS_READ_ONLY;
    }
    let mut file_name = [0; 64];
    let name = file.as_os_str().as_encoded_bytes();
    for (to, from) in file_name.iter_mut().take(63).zip(name) {
        *to = *from;
    }
    let config = LoopConfig {
        fd: u32::try_from(backing.as_raw_fd()).unwrap_or(u32::MAX),
        block_size: part.sector_bytes,
        info: LoopInfo {
            offset: part.offset,
            size_limit: part.size_limit,
            flags,
            file_name,
            ..LoopInfo::ZERO
        },
        reserved: [0; 8],
    };
    #[allow(unsafe_code, reason = "loop devices are configured by ioctl")]
    // SAFETY: the request takes a pointer to a `struct loop_config`, whose layout is checked
    // above; both descriptors stay open during the call, and the kernel only reads.
    let done = unsafe { libc::ioctl(device.as_raw_fd(), LOOP_CONFIGURE, &raw const config) };
    if done < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

fn ioctl(file: &File, request: libc::Ioctl, argument: libc::c_ulong) -> io::Result<i32> {
    #[allow(unsafe_code, reason = "loop devices are managed by ioctl")]
    // SAFETY: the requests used here take a number, not a pointer; the descriptor is open.
    let done = unsafe { libc::ioctl(file.as_raw_fd(), request, argument) };
    if done < 0 { Err(io::Error::last_os_error()) } else { Ok(done) }
}

/// `LOOP_GET_STATUS64`.
fn status(device: &File) -> io::Result<LoopInfo> {
    let mut info = LoopInfo::ZERO;
    #[allow(unsafe_code, reason = "loop devices are managed by ioctl")]
    // SAFETY: the request writes one `struct loop_info64`, whose layout is checked above, into a value
    // that lives until the call returns.
    let done = unsafe { libc::ioctl(device.as_raw_fd(), LOOP_GET_STATUS64, &raw mut info) };
    if done < 0 { Err(io::Error::last_os_error()) } else { Ok(info) }
}

/// With autoclear, the kernel frees the device when its last user closes it.
fn set_autoclear(device: &File, info: LoopInfo, is_on: bool) -> io::Result<()> {
    let flags = info.flags & !LO_FLAGS_AUTOCLEAR | if is_on { LO_FLAGS_AUTOCLEAR } else { 0 };
    let info = LoopInfo { flags, ..info };
    #[allow(unsafe_code, reason = "loop devices are managed by ioctl")]
    // SAFETY: the request reads one `struct loop_info64`, which lives until the call returns.
    let done = unsafe { libc::ioctl(device.as_raw_fd(), LOOP_SET_STATUS64, &raw const info) };
    if done < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

fn attribute(device: &Path, name: &str) -> Option<String> {
    let folder = Path::new("/sys/block").join(device.file_name()?).join("loop");
    std::fs::read_to_string(folder.join(name)).ok().map(|text| text.trim().to_owned())
}

/// Makes the kernel split trims at [`TRIM_BYTES_MAX`]. Without that, as in a container that may not write `/sys`,
/// everything works, but a long trim can abort an export.
fn limit_trim_size(device: &Path) {
    let Some(name) = device.file_name() else { return };
    let limit = Path::new("/sys/block").join(name).join("queue/discard_max_bytes");
    if let Err(error) = std::fs::write(limit, TRIM_BYTES_MAX.to_string()) {
        tracing::debug!(device = %device.display(), %error, "cannot limit the length of trims");
    }
}

/// Whether the device uses direct I/O on its backing file.
pub(super) fn direct_io(device: &Path) -> bool {
    attribute(device, "dio").as_deref() == Some("1")
}

/// The backing file of a loop device; none if the device is free, or is no loop device.
pub(super) fn backing_file(device: &Path) -> Option<PathBuf> {
    let name = attribute(device, "backing_file")?;
    // The kernel adds this when the file's directory entry is gone from its cache, as for the file of a dead
    // daemon.
    Some(name.strip_suffix(" (deleted)").unwrap_or(&name).into())
}

/// Whether a device outlives its users, and its node is bound as a file in any mount namespace.
fn is_bound(device: &Path) -> bool {
    let binds = |mount: &MountEntry| mount.bound_device().is_some_and(|bound| bound == device);
    attribute(device, "autoclear").as_deref() == Some("0")
        && (mounts::of_process("/proc/self").iter().any(binds)
            || !elsewhere::matching(binds).is_empty())
}

/// Whether the device ends at the end of its file, rather than of a partition.
pub(super) fn is_over_whole_file(device: &Path) -> bool {
    attribute(device, "sizelimit").as_deref() == Some("0")
}

/// Where in its file a loop device begins, in bytes.
pub(super) fn offset(device: &Path) -> Option<u64> {
    attribute(device, "offset")?.parse().ok()
}

/// The size of a device.
pub(super) fn size_bytes(device: &Path) -> Option<u64> {
    let sectors = Path::new("/sys/block").join(device.file_name()?).join("size");
    std::fs::read_to_string(sectors).ok()?.trim().parse::<u64>().ok()?.checked_mul(512)
}

/// The size of a device's sectors.
fn sector_bytes(device: &Path) -> Option<u32> {
    let size = Path::new("/sys/block").join(device.file_name()?).join("queue/logical_block_size");
    std::fs::read_to_string(size).ok()?.trim().parse().ok()
}

/// Sets the size of a loop device to that of its backing file (`losetup --set-capacity`).
pub(super) fn refresh_capacity(device: &Path) -> io::Result<()> {
    let opened = OpenOptions::new().read(true).open(device)?;
    ioctl(&opened, LOOP_SET_CAPACITY, 0).map(|_| ())
}

/// An open loop device. While it is open the kernel cannot reuse it for another file, so that its name cannot come
/// to mean another volume's device.
#[derive(Debug)]
pub(super) struct HeldLoopDevice {
    device: PathBuf,
    opened: File,
}

/// Opens a loop device, whatever its backing file is.
///
/// # Errors
/// It cannot be opened.
pub(super) fn hold(device: PathBuf) -> Result<HeldLoopDevice, MountFailure> {
    match File::open(&device) {
        Ok(opened) => Ok(HeldLoopDevice { device, opened }),
        Err(cause) => Err(MountFailure::Detach { device, cause }),
    }
}

/// A loop device that the kernel frees as soon as it is unused.
#[derive(Debug)]
pub(super) struct ReleasedLoopDevice {
    device: PathBuf,
    /// Its backing file as the kernel names it now: the name changes when the file's own mount is unmounted.
    file: Option<PathBuf>,
}

impl AsRef<Path> for HeldLoopDevice {
    fn as_ref(&self) -> &Path {
        &self.device
    }
}

impl HeldLoopDevice {
    pub(super) fn refuse<T>(&self, why: &'static str) -> Result<T, MountFailure> {
        Err(MountFailure::NotShared { device: self.device.clone(), why })
    }

    /// Checks that a device created by another process (`losetup`, a mount in another namespace) also suits this mount.
    fn share(&self, part: LoopRange, read_only: bool) -> Result<(), MountFailure> {
        let info = self.info()?;
        if (info.offset, info.size_limit) != (part.offset, part.size_limit) {
            return self.refuse("maps another part of it; unmount that first");
        }
        if sector_bytes(&self.device).is_some_and(|bytes| bytes > part.sector_bytes) {
            return self.refuse("has larger sectors than its file system");
        }
        if info.flags & LO_FLAGS_READ_ONLY != 0 && !read_only {
            return self.refuse("is read-only");
        }
        if !direct_io(&self.device) {
            return self.refuse("does not use direct I/O");
        }
        if info.flags & LO_FLAGS_AUTOCLEAR == 0 && !info.is_raw() {
            let failed = |cause| MountFailure::Detach { device: self.device.clone(), cause };
            set_autoclear(&self.opened, info, true).map_err(failed)?;
        }
        Ok(())
    }

    /// Lets the device outlive its users, as that of a raw block volume.
    pub(super) fn keep(self) -> Result<PathBuf, MountFailure> {
        let mut info = self.info()?;
        info.file_name.iter_mut().zip(RAW_MARK).for_each(|(to, from)| *to = *from);
        set_autoclear(&self.opened, info, false).map_err(MountFailure::NoLoop)?;
        Ok(self.device)
    }

    /// Refuses to mount what a workload uses as a raw block volume.
    pub(super) fn unless_raw(self) -> Result<Self, MountFailure> {
        if self.info()?.is_raw() {
            self.refuse("serves it to containers as a raw block volume")
        } else {
            Ok(self)
        }
    }

    /// Whether the device itself refuses writes, not only the mount.
    pub(super) fn is_read_only(&self) -> Result<bool, MountFailure> {
        Ok(self.info()?.flags & LO_FLAGS_READ_ONLY != 0)
    }

    fn info(&self) -> Result<LoopInfo, MountFailure> {
        status(&self.opened)
            .map_err(|cause| MountFailure::Detach { device: self.device.clone(), cause })
    }

    /// Flushes and drops the device's page cache: the volume may have been written by another path since it was
    /// read.
    pub(super) fn write_out(&self) -> Result<(), MountFailure> {
        // BLKFLSBUF flushes too, but reports no errors.
        let forget = || ioctl(&self.opened, BLKFLSBUF, 0).map(drop);
        self.sync().and_then(|()| forget()).map_err(|cause| self.not_written(cause))
    }

    /// Flushes the device's page cache.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.opened.sync_all()
    }

    pub(super) fn not_written(&self, cause: io::Error) -> MountFailure {
        MountFailure::WriteOut { device: self.device.clone(), cause }
    }

    /// Another descriptor, for a program that may outlive this process.
    pub(super) fn keep_open(&self) -> io::Result<File> {
        self.opened.try_clone()
    }

    /// Detaches the device from its file: at once, or when its last user closes it. One that is bound stays.
    pub(super) fn release(self) -> Result<ReleasedLoopDevice, MountFailure> {
        let Self { device, opened } = self;
        let cleared = (!is_bound(&device)).then(|| ioctl(&opened, LOOP_CLR_FD, 0));
        match cleared.transpose() {
            Err(cause) if cause.raw_os_error() != Some(libc::ENXIO) => {
                Err(MountFailure::Detach { device, cause })
            }
            Ok(_) | Err(_) => Ok(ReleasedLoopDevice { file: backing_file(&device), device }),
        }
    }

    /// Detaches the device and waits until it is free; returns it if it is still in use after some seconds.
    pub(super) fn free(self) -> Option<PathBuf> {
        let device = self.device.clone();
        match self.release() {
            Ok(given) => wait_free(vec![given], DETACH_WITHIN).pop(),
            Err(error) => {
                tracing::warn!(%error, "cannot free the loop device");
                Some(device)
            }
        }
    }

    /// Detaches the device and waits until it is free.
    ///
    /// # Errors
    /// It is still in use after some seconds.
    pub(super) fn detach(self) -> Result<(), MountFailure> {
        let in_use = wait_free(vec![self.release()?], DETACH_WITHIN);
        in_use.into_iter().next().map_or(Ok(()), |device| {
            Err(MountFailure::Detach { device, cause: io::ErrorKind::ResourceBusy.into() })
        })
    }
}

/// Waits until devices are free; returns those that are still in use after `within`.
pub(super) fn wait_free(mut left: Vec<ReleasedLoopDevice>, within: Duration) -> Vec<PathBuf> {
    let until = Instant::now() + within;
    loop {
        // With another backing file it was freed and belongs to another process now.
        left.retain(|given| given.file.is_some() && backing_file(&given.device) == given.file);
        if left.is_empty() || Instant::now() >= until {
            return left.into_iter().map(|given| given.device).collect();
        }
        std::thread::sleep(CHECK_EVERY);
    }
}

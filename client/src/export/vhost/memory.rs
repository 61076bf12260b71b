//! A guest's memory. Every access is checked, and during a migration every write is logged for the front end.

use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicU8, Ordering};
use vhost::vhost_user::message::VhostUserMemoryRegion;
use vm_memory::{
    Bytes, FileOffset, GuestAddress, GuestMemoryMmap, GuestRegionMmap, MmapRegion, VolatileMemory,
};

/// The log has one bit for so many bytes.
const LOG_PAGE: u64 = 4096;

#[derive(Debug, Default)]
pub(super) struct GuestRam {
    pub(super) mapped: GuestMemoryMmap,
    /// Of each region: its address in the front end, its address in the guest, and its size.
    regions: Vec<[u64; 3]>,
    pub(super) log: Option<MmapRegion>,
    pub(super) is_logging: bool,
}

/// Maps a part of a file of the front end.
pub(super) fn map(file: File, offset: u64, bytes: u64) -> io::Result<MmapRegion> {
    // An access beyond its end would kill this process.
    let found = file.metadata()?;
    if found.is_file() && offset.checked_add(bytes).is_none_or(|end| end > found.len()) {
        return Err(io::Error::other("the shared memory is shorter than its region"));
    }
    let bytes = usize::try_from(bytes).map_err(io::Error::other)?;
    let region = MmapRegion::from_file(FileOffset::new(file, offset), bytes);
    let region = region.map_err(io::Error::other)?;
    #[allow(unsafe_code, reason = "the daemon locks its own memory, but must not lock a guest's")]
    // SAFETY: the range was just mapped, and unlocking it changes no content.
    unsafe {
        libc::munlock(region.as_ptr().cast(), bytes)
    };
    Ok(region)
}

impl GuestRam {
    pub(super) fn add(&mut self, region: &VhostUserMemoryRegion, file: File) -> io::Result<()> {
        let (guest, bytes) = (region.guest_phys_addr, region.memory_size);
        let mapped =
            GuestRegionMmap::new(map(file, region.mmap_offset, bytes)?, GuestAddress(guest));
        let mapped = mapped.ok_or(io::ErrorKind::InvalidInput)?;
        self.mapped = self.mapped.insert_region(mapped.into()).map_err(io::Error::other)?;
        self.regions.push([region.user_addr, guest, bytes]);
        Ok(())
    }

    pub(super) fn remove(&mut self, guest: u64, bytes: u64) -> io::Result<()> {
        let rest = self.mapped.remove_region(GuestAddress(guest), bytes);
        self.mapped = rest.map_err(io::Error::other)?.0;
        self.regions.retain(|[_, other, _]| *other != guest);
        Ok(())
    }

    pub(super) fn clear(&mut self) {
        (self.mapped, self.regions) = Default::default();
    }

    /// The guest's address for one of the front end.
    pub(super) fn translate(&self, address: u64) -> Option<u64> {
        self.regions.iter().find_map(|[user, guest, bytes]| {
            address.checked_sub(*user).filter(|within| within < bytes).map(|within| guest + within)
        })
    }

    pub(super) fn read(&self, into: &mut [u8], at: u64) -> Option<()> {
        self.mapped.read_slice(into, GuestAddress(at)).ok()
    }

    pub(super) fn write(&self, bytes: &[u8], at: u64) -> Option<()> {
        self.mapped.write_slice(bytes, GuestAddress(at)).ok()?;
        self.note_written(at, bytes.len() as u64)
    }

    pub(super) fn load(&self, at: u64) -> Option<u16> {
        self.mapped.load(GuestAddress(at), Ordering::Acquire).ok().map(u16::from_le)
    }

    pub(super) fn store(&self, value: u16, at: u64) -> Option<()> {
        self.mapped.store(value.to_le(), GuestAddress(at), Ordering::Release).ok()?;
        self.note_written(at, 2)
    }

    fn note_written(&self, at: u64, bytes: u64) -> Option<()> {
        let Some(log) = self.log.as_ref().filter(|_| self.is_logging) else { return Some(()) };
        for page in at / LOG_PAGE..(at + bytes).div_ceil(LOG_PAGE) {
            let byte = log.get_atomic_ref::<AtomicU8>(usize::try_from(page / 8).ok()?).ok()?;
            byte.fetch_or(1 << (page % 8), Ordering::Release);
        }
        Some(())
    }
}

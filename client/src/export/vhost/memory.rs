//! A guest's memory. Every access is checked, and during a migration every write is logged for the front end.

use super::mapping::{GuardedMapping, is_any_lost};
use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicU8, Ordering};
use vhost::vhost_user::message::VhostUserMemoryRegion;
use vm_memory::{Bytes, GuestAddress, GuestMemoryMmap, GuestRegionMmap, VolatileMemory};

/// The log has one bit for so many bytes.
const LOG_PAGE: u64 = 4096;

#[derive(Debug, Default)]
pub(super) struct GuestRam {
    pub(super) mapped: GuestMemoryMmap,
    /// Of each region: its address in the front end, its address in the guest, and its size.
    regions: Vec<([u64; 3], GuardedMapping)>,
    pub(super) log: Option<GuardedMapping>,
    pub(super) is_logging: bool,
}

impl GuestRam {
    pub(super) fn add(&mut self, region: &VhostUserMemoryRegion, file: File) -> io::Result<()> {
        let (guest, bytes) = (region.guest_phys_addr, region.memory_size);
        let mapping = GuardedMapping::new(file, region.mmap_offset, bytes)?;
        let mapped = GuestRegionMmap::with_arc(mapping.region.clone(), GuestAddress(guest));
        let mapped = mapped.ok_or(io::ErrorKind::InvalidInput)?;
        self.mapped = self.mapped.insert_region(mapped.into()).map_err(io::Error::other)?;
        self.regions.push(([region.user_addr, guest, bytes], mapping));
        Ok(())
    }

    pub(super) fn remove(&mut self, guest: u64, bytes: u64) -> io::Result<()> {
        let rest = self.mapped.remove_region(GuestAddress(guest), bytes);
        self.mapped = rest.map_err(io::Error::other)?.0;
        self.regions.retain(|([_, other, _], _)| *other != guest);
        Ok(())
    }

    pub(super) fn clear(&mut self) {
        (self.mapped, self.regions) = Default::default();
    }

    /// The guest's address for one of the front end.
    pub(super) fn translate(&self, address: u64) -> Option<u64> {
        self.regions.iter().find_map(|([user, guest, bytes], _)| {
            address.checked_sub(*user).filter(|within| within < bytes).map(|within| guest + within)
        })
    }

    /// The outcome of an access. The zeros that stand in for truncated memory must never reach the volume.
    fn checked<T, E>(&self, outcome: Result<T, E>) -> Option<T> {
        outcome.ok().filter(|_| !is_any_lost(self.regions.iter().map(|(_, mapping)| mapping)))
    }

    pub(super) fn read(&self, into: &mut [u8], at: u64) -> Option<()> {
        self.checked(self.mapped.read_slice(into, GuestAddress(at)))
    }

    pub(super) fn write(&self, bytes: &[u8], at: u64) -> Option<()> {
        self.write_logged_at(bytes, at, at)
    }

    pub(super) fn write_logged_at(&self, bytes: &[u8], at: u64, logged: u64) -> Option<()> {
        self.checked(self.mapped.write_slice(bytes, GuestAddress(at)))?;
        self.note_written(logged, bytes.len() as u64)
    }

    pub(super) fn load(&self, at: u64) -> Option<u16> {
        self.checked(self.mapped.load(GuestAddress(at), Ordering::Acquire)).map(u16::from_le)
    }

    pub(super) fn store_logged_at(&self, value: u16, at: u64, logged: u64) -> Option<()> {
        self.checked(self.mapped.store(value.to_le(), GuestAddress(at), Ordering::Release))?;
        self.note_written(logged, 2)
    }

    fn note_written(&self, at: u64, bytes: u64) -> Option<()> {
        let Some(log) = self.log.as_ref().filter(|_| self.is_logging) else { return Some(()) };
        for page in at / LOG_PAGE..(at + bytes).div_ceil(LOG_PAGE) {
            let byte =
                log.region.get_atomic_ref::<AtomicU8>(usize::try_from(page / 8).ok()?).ok()?;
            byte.fetch_or(1 << (page % 8), Ordering::Release);
        }
        Some(())
    }
}

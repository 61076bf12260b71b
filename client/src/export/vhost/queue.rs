//! A split virtqueue (virtio 1.2, section 2.7). `None` means that the guest has broken its rules.
//!
//! Requests complete in any order, so after a crash the rings do not tell which are unanswered. The front end therefore
//! keeps a shared table for us, with a mark for each descriptor that heads a request. `virtio-queue` cannot take a
//! request by its head, which that needs.

use super::mapping::GuardedMapping;
use super::memory::GuestRam;
use smallvec::SmallVec;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering, fence};
use vm_memory::VolatileMemory;

pub(super) const SIZE_MAX: u16 = 1024;

const NEXT: u16 = 1;
const WRITABLE: u16 = 2;
const INDIRECT: u16 = 4;
const NO_INTERRUPT: u16 = 1;

/// Marks. Beside the second is the position that the answer gets in the used ring.
const TAKEN: u32 = 1 << 16;
const ANSWERING: u32 = 2 << 16;

/// Addresses and lengths.
pub(super) type GuestBuffers = SmallVec<(u64, u32), 2>;

#[derive(Debug, Default)]
pub(super) struct VirtQueue {
    pub(super) size: u16,
    /// The guest's addresses of its three parts.
    pub(super) descriptors: u64,
    pub(super) available: u64,
    pub(super) used: u64,
    /// The address at which the front end wants the used ring logged, if it has named one.
    pub(super) used_log: Option<u64>,
    pub(super) next_available: u16,
    next_used: u16,
    /// The table, and the index of this queue's first mark.
    marks: Option<(Arc<GuardedMapping>, usize)>,
    /// Requests that an earlier session has left unanswered.
    left: Vec<u16>,
}

impl VirtQueue {
    pub(super) fn start(
        &mut self,
        ram: &GuestRam,
        marks: Option<(Arc<GuardedMapping>, usize)>,
    ) -> Option<()> {
        (self.next_used, self.marks) = (ram.load(self.used + 2)?, marks);
        self.left.clear();
        if self.marks.is_none() {
            return Some(());
        }
        for head in 0..self.size {
            let mark = self.mark(head)?.load(Ordering::Acquire);
            let is_left = mark == TAKEN || mark == ANSWERING | u32::from(self.next_used);
            self.set_mark(head, if is_left { TAKEN } else { 0 });
            self.left.extend(is_left.then_some(head));
        }
        self.next_available = self.next_used.wrapping_add(u16::try_from(self.left.len()).ok()?);
        Some(())
    }

    fn mark(&self, head: u16) -> Option<&AtomicU32> {
        let (table, first) = self.marks.as_ref()?;
        table.region.get_atomic_ref((first + usize::from(head)) * 4).ok()
    }

    fn set_mark(&self, head: u16, mark: u32) {
        self.mark(head).inspect(|place| place.store(mark, Ordering::SeqCst));
    }

    pub(super) fn has_left(&self) -> bool {
        !self.left.is_empty()
    }

    /// The head of the next request, if there is one.
    pub(super) fn take(&mut self, ram: &GuestRam) -> Option<Option<u16>> {
        if let Some(head) = self.left.pop() {
            return Some(Some(head));
        }
        match ram.load(self.available + 2)?.wrapping_sub(self.next_available) {
            0 => return Some(None),
            waiting if waiting > self.size => return None,
            _ => {}
        }
        let place = self.available + 4 + 2 * u64::from(self.next_available % self.size);
        let head = ram.load(place).filter(|head| *head < self.size)?;
        self.set_mark(head, TAKEN);
        self.next_available = self.next_available.wrapping_add(1);
        Some(Some(head))
    }

    /// The buffers of a request: those to read, and those to write.
    pub(super) fn buffers(&self, ram: &GuestRam, head: u16) -> Option<[GuestBuffers; 2]> {
        let (mut readable, mut writable) = (GuestBuffers::new(), GuestBuffers::new());
        let (mut table, mut count, mut index) = (self.descriptors, u32::from(self.size), head);
        for _ in 0..=SIZE_MAX {
            let mut bytes = [0; 16];
            ram.read(&mut bytes, table.checked_add(16 * u64::from(index))?)?;
            let [address @ .., a, b, c, d, e, f, g, h] = bytes;
            let (address, len) = (u64::from_le_bytes(address), u32::from_le_bytes([a, b, c, d]));
            let (flags, next) = (u16::from_le_bytes([e, f]), u16::from_le_bytes([g, h]));
            address.checked_add(u64::from(len)).filter(|_| u32::from(index) < count)?;
            if flags & INDIRECT != 0 {
                (table, count, index) = (address, len / 16, 0);
                continue;
            }
            if flags & WRITABLE == 0 { &mut readable } else { &mut writable }.push((address, len));
            if flags & NEXT == 0 {
                return Some([readable, writable]);
            }
            index = next;
        }
        None
    }

    pub(super) fn answer(&mut self, ram: &GuestRam, head: u16, written: u32) -> Option<()> {
        let element = u64::from(head) | u64::from(written) << 32;
        let (place, log) =
            (4 + 8 * u64::from(self.next_used % self.size), self.used_log.unwrap_or(self.used));
        ram.write_logged_at(&element.to_le_bytes(), self.used + place, log + place)?;
        self.set_mark(head, ANSWERING | u32::from(self.next_used));
        self.next_used = self.next_used.wrapping_add(1);
        ram.store_logged_at(self.next_used, self.used + 2, log + 2)?;
        self.set_mark(head, 0);
        Some(())
    }

    pub(super) fn wants_interrupt(&self, ram: &GuestRam) -> bool {
        // The guest clears the flag and then looks for answers: one of the two sees the other.
        fence(Ordering::SeqCst);
        ram.load(self.available).is_none_or(|flags| flags & NO_INTERRUPT == 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_memory::{GuestAddress, GuestMemoryMmap};

    fn page() -> GuardedMapping {
        let file = tempfile::tempfile().unwrap();
        file.set_len(4096).unwrap();
        GuardedMapping::new(file, 0, 4096).unwrap()
    }

    fn started(ram: &GuestRam, marks: &Arc<GuardedMapping>) -> VirtQueue {
        let mut queue = VirtQueue { size: 8, available: 1024, used: 4096, ..VirtQueue::default() };
        queue.start(ram, Some((marks.clone(), 8))).unwrap();
        queue
    }

    fn offering(heads: &[u16]) -> (GuestRam, Arc<GuardedMapping>) {
        let mut ram = GuestRam::default();
        ram.mapped = GuestMemoryMmap::from_ranges(&[(GuestAddress(0), 1 << 16)]).unwrap();
        for (head, place) in heads.iter().zip(1..) {
            ram.store_logged_at(*head, 1026 + 2 * u64::from(place), 0);
            ram.store_logged_at(place, 1026, 0);
        }
        (ram, Arc::new(page()))
    }

    #[test]
    fn the_next_session_takes_exactly_the_unanswered_requests() {
        for (mark_of_5, expected) in [(0, vec![1, 3, 7]), (ANSWERING, vec![1, 3, 7])] {
            let (ram, marks) = offering(&[3, 5, 1, 7]);
            let mut queue = started(&ram, &marks);
            assert_eq!([(); 3].map(|()| queue.take(&ram).unwrap().unwrap()), [3, 5, 1]);
            queue.answer(&ram, 5, 0).unwrap();
            // Killed before it cleared the mark of 5, or before it published the answer to 1.
            queue.set_mark(5, mark_of_5);
            queue.set_mark(1, if mark_of_5 == 0 { ANSWERING | 1 } else { TAKEN });
            let mut next = started(&ram, &marks);
            let mut heads: Vec<_> = std::iter::from_fn(|| next.take(&ram).unwrap()).collect();
            heads.sort_unstable();
            assert_eq!(heads, expected);
        }
    }

    #[test]
    fn a_chain_without_an_end_and_a_head_outside_the_table_are_refused() {
        let (ram, marks) = offering(&[0, 8]);
        let mut queue = started(&ram, &marks);
        assert_eq!([queue.take(&ram), queue.take(&ram)], [Some(Some(0)), None]);
        ram.store_logged_at(16, 8, 0);
        for flags in [NEXT, INDIRECT] {
            ram.store_logged_at(flags, 12, 0);
            assert_eq!(queue.buffers(&ram, 0), None);
        }
    }

    #[test]
    fn answers_are_logged_for_a_migration() {
        let (mut ram, marks) = offering(&[0]);
        (ram.log, ram.is_logging) = (Some(page()), true);
        started(&ram, &marks).answer(&ram, 0, 0).unwrap();
        ram.write(&[1; 2], 4 * 4096 - 1).unwrap();
        assert_eq!(ram.log.unwrap().region.get_ref::<u8>(0).unwrap().load(), 0b1_1010);
    }
}

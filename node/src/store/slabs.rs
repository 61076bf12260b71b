//! The memory of journalled content, which stays until the next checkpoint.
//!
//! Small content arrives as a slice of a receive buffer, and would keep all of that allocated: with the requests around
//! it, and the content of other stores. So it is copied once, into slabs that the store fills in order. There it is
//! aligned, as the journal requires.

use ashlar_env::disk::IO_ALIGN;
use ashlar_env::memory::HugeBuf;
use ashlar_proto::frame::LARGE_BYTES;
use bytes::{Buf, Bytes, BytesMut};

/// Size of a slab, unless the content is larger. Aligning it wastes up to a page.
const SLAB_BYTES: usize = 256 << 10;

/// The free rest of a store's newest slab. A slab is freed with the last content in it.
#[derive(Debug, Default)]
pub(crate) struct ContentSlabs {
    huge: Option<HugeBuf>,
    /// For when no huge page is ready.
    heap: BytesMut,
}

impl ContentSlabs {
    /// Makes whole blocks fit to be kept: aligned, and either large or in a slab.
    pub(crate) fn adopt(&mut self, blocks: &mut Bytes) {
        let has_own_buffer =
            blocks.len() >= LARGE_BYTES && blocks.as_ptr().addr().is_multiple_of(IO_ALIGN);
        if has_own_buffer || blocks.is_empty() {
            return;
        }
        let room = self.huge.as_ref().map_or(self.heap.capacity(), |slab| slab.as_ref().len());
        if room < blocks.len() {
            *self = Self::of(SLAB_BYTES.max(blocks.len()));
        }
        if let Some(mut place) = self.huge.as_mut().and_then(|slab| slab.split_to(blocks.len())) {
            place.as_mut().copy_from_slice(blocks);
            *blocks = Bytes::from_owner(place);
        } else {
            self.heap.extend_from_slice(blocks);
            *blocks = self.heap.split().freeze();
        }
    }

    fn of(bytes: usize) -> Self {
        let (huge, mut heap) = (HugeBuf::take(bytes), BytesMut::new());
        if huge.is_none() {
            heap = BytesMut::with_capacity(bytes + IO_ALIGN);
            let padding = heap.as_ptr().addr().wrapping_neg() % IO_ALIGN;
            heap.resize(padding, 0);
            heap.advance(padding);
        }
        Self { huge, heap }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_env::disk::AlignedBuf;

    #[test]
    fn content_is_aligned_and_packed_and_only_large_aligned_content_stays_where_it_is() {
        let received: Vec<u8> = (0..=250).cycle().take(2 * SLAB_BYTES).collect();
        let received = Bytes::from_owner(AlignedBuf::copied(&received));
        let mut slabs = ContentSlabs::default();
        let mut adopted = |from: usize, len: usize| {
            let mut blocks = received.slice(from..from + len);
            slabs.adopt(&mut blocks);
            assert!(blocks == received[from..from + len]);
            assert!(blocks.as_ptr().addr().is_multiple_of(IO_ALIGN));
            (blocks.as_ptr() != received[from..].as_ptr(), blocks)
        };
        let small: Vec<Bytes> = (0..200).map(|nth| adopted(nth, IO_ALIGN).1).collect();
        let slabs_used = small.chunk_by(|a, b| a.as_ptr_range().end == b.as_ptr()).count();
        // Slabs in a huge page may adjoin.
        assert!(slabs_used <= (200 * IO_ALIGN).div_ceil(SLAB_BYTES));
        let cases = [(0, IO_ALIGN), (0, LARGE_BYTES), (1, LARGE_BYTES), (1, SLAB_BYTES + IO_ALIGN)];
        assert_eq!(cases.map(|(from, len)| adopted(from, len).0), [true, false, true, true]);
    }
}

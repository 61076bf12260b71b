//! The bitmap of a volume that is being restored: one bit per part, set while the part is absent.
//!
//! It lies in hidden blocks after the volume's end, as ordinary replicated and fenced data. Part `n` is bit `n % 8` of
//! byte `n / 8`. Unused bits are 0, so the blocks of a finished restore are zeros, which a growth may expose.
//!
//! From feature level 4, one more block follows: the *header*, which names the restore. It is written first, and zeroed
//! last. So the volume itself tells whether those blocks are a bitmap, whatever a control plane believes.

use crate::{BLOCK_SIZE, Geometry, GeometryError, VolumeId, codec};
use alloc::vec::Vec;
use core::ops::Range;

/// The unit that is absent or present. A volume's last part may be shorter.
pub const PART_BYTES: u64 = 1 << 20;
/// Begins a header, with the format version as its last byte.
const HEADER_MAGIC: [u8; 8] = *b"ASHRSTR\x01";

/// Which parts of a volume are absent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bitmap {
    parts: u64,
    absent: u64,
    bytes: Vec<u8>,
}

#[allow(clippy::cast_possible_truncation, reason = "the largest volume has a bitmap of 8 MiB")]
impl Bitmap {
    /// Where the bitmap of a volume of this visible size is stored, in bytes.
    #[must_use]
    pub const fn location(size_bytes: u64) -> Range<u64> {
        let len = size_bytes.div_ceil(PART_BYTES).div_ceil(8).next_multiple_of(BLOCK_SIZE as u64);
        size_bytes..size_bytes.saturating_add(len)
    }

    /// The geometry of a volume together with its bitmap.
    ///
    /// # Errors
    /// That is larger than a volume may be.
    pub fn stored_geometry(visible: Geometry) -> Result<Geometry, GeometryError> {
        Geometry::new(Self::location(visible.size_bytes()).end, visible.chunk_bytes())
    }

    /// Where its header is stored, if it has one.
    #[doc(hidden)]
    #[must_use]
    pub const fn header_location(size_bytes: u64) -> Range<u64> {
        let start = Self::location(size_bytes).end;
        start..start.saturating_add(BLOCK_SIZE as u64)
    }

    /// The size of a volume together with its hidden blocks.
    #[doc(hidden)]
    #[must_use]
    pub const fn stored_bytes(size_bytes: u64, has_header: bool) -> u64 {
        let header = Self::header_location(size_bytes);
        if has_header { header.end } else { header.start }
    }

    /// How the header of a volume's restore begins; zeros follow. Without the volume: how that of any volume does.
    #[doc(hidden)]
    #[must_use]
    pub fn header(size_bytes: u64, volume: Option<VolumeId>) -> Vec<u8> {
        let volume = volume.as_ref().map(codec::encode).unwrap_or_default();
        [&HEADER_MAGIC[..], &size_bytes.to_le_bytes(), &volume].concat()
    }

    /// From the hidden blocks, if they still are the bitmap of a restore with this header. Otherwise the restore has
    /// finished, and they may hold a user's data. Without a header, only unused bits that are set show that.
    #[doc(hidden)]
    #[must_use]
    pub fn from_stored(size_bytes: u64, stored: &[u8], header: Option<&[u8]>) -> Option<Self> {
        let len = Self::location(size_bytes).end - size_bytes;
        let (bits, rest) = stored.split_at_checked(len as usize)?;
        let bitmap = Self::new(size_bytes, bits.to_vec());
        header.map_or(bitmap.bytes == bits, |header| rest.starts_with(header)).then_some(bitmap)
    }

    /// From the bytes at [`Self::location`]. Missing bytes count as zeros.
    #[must_use]
    pub fn new(size_bytes: u64, mut bytes: Vec<u8>) -> Self {
        let len = Self::location(size_bytes).end - size_bytes;
        bytes.resize(len as usize, 0);
        let absent = bytes.iter().map(|byte| u64::from(byte.count_ones())).sum();
        let mut bitmap = Self { parts: size_bytes.div_ceil(PART_BYTES), absent, bytes };
        bitmap.clear(bitmap.parts..len * 8);
        bitmap
    }

    /// Every part is absent.
    #[must_use]
    pub fn all_absent(size_bytes: u64) -> Self {
        let len = Self::location(size_bytes).end - size_bytes;
        Self::new(size_bytes, alloc::vec![0xff; len as usize])
    }

    /// The bytes to store.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Whether a part is absent.
    #[must_use]
    pub fn is_absent(&self, part: u64) -> bool {
        self.bytes.get((part / 8) as usize).is_some_and(|byte| byte >> (part % 8) & 1 == 1)
    }

    /// The first absent one of these parts.
    #[must_use]
    pub fn first_absent(&self, parts: Range<u64>) -> Option<u64> {
        let mut part = parts.start;
        while self.absent > 0 && part < parts.end.min(self.parts) {
            if self.is_absent(part) {
                return Some(part);
            }
            let is_empty = self.bytes.get((part / 8) as usize) == Some(&0);
            part = if is_empty { (part / 8 + 1) * 8 } else { part + 1 };
        }
        None
    }

    /// The number of absent parts.
    #[must_use]
    pub const fn count_absent(&self) -> u64 {
        self.absent
    }

    /// Marks parts as present.
    pub fn clear(&mut self, parts: Range<u64>) {
        for part in parts {
            if let Some(byte) = self.bytes.get_mut((part / 8) as usize) {
                self.absent -= u64::from(*byte >> (part % 8) & 1);
                *byte &= !(1 << (part % 8));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bitmap_has_a_bit_per_part_and_ends_as_zeros() {
        let size = 10 * PART_BYTES + 4_096;
        assert_eq!(Bitmap::location(size), size..size + 4_096);
        assert_eq!(Bitmap::location(1 << 40).end - (1 << 40), 128 << 10);
        let mut bitmap = Bitmap::all_absent(size);
        assert_eq!((&bitmap.bytes()[..3], bitmap.count_absent()), (&[0xff, 0x07, 0][..], 11));
        bitmap.clear(0..9);
        assert_eq!((bitmap.first_absent(1..99), bitmap.first_absent(1..9)), (Some(9), None));
        bitmap.clear(9..11);
        assert_eq!(bitmap.bytes(), [0; 4_096]);
    }
}

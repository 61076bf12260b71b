//! The checksums of a run of blocks. They travel with the blocks through every layer, so they are cheap to clone and
//! to split.

use crate::codec::{BufMut, CodecError, Reader, Wire};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::ops::{Deref, Range};

/// One CRC32C for each block of a run. Clones and parts share the list.
#[derive(Clone)]
pub struct Checksums(ChecksumStorage);

#[derive(Clone)]
enum ChecksumStorage {
    /// The most frequent case needs no allocation.
    One(u32),
    /// These entries of a list.
    Many(Arc<[u32]>, Range<u32>),
}

impl Checksums {
    /// The checksums of `count` blocks after the first `skip`; `None` if there are fewer.
    #[must_use]
    #[inline]
    pub fn part(&self, skip: u32, count: u32) -> Option<Self> {
        let part = self.get(skip as usize..)?.get(..count as usize)?;
        Some(match &self.0 {
            ChecksumStorage::Many(all, Range { start, .. }) if count > 1 => {
                Self(ChecksumStorage::Many(Arc::clone(all), start + skip..start + skip + count))
            }
            _short => part.iter().copied().collect(),
        })
    }
}

impl FromIterator<u32> for Checksums {
    fn from_iter<I: IntoIterator<Item = u32>>(sums: I) -> Self {
        let mut sums = sums.into_iter().fuse();
        Self(match (sums.next(), sums.next()) {
            (Some(one), None) => ChecksumStorage::One(one),
            (first, second) => {
                let all: Arc<[u32]> = first.into_iter().chain(second).chain(sums).collect();
                let Ok(count) = u32::try_from(all.len()) else {
                    unreachable!("more checksums than a chunk has blocks")
                };
                ChecksumStorage::Many(all, 0..count)
            }
        })
    }
}

impl From<&[u32]> for Checksums {
    fn from(sums: &[u32]) -> Self {
        sums.iter().copied().collect()
    }
}

impl From<Vec<u32>> for Checksums {
    fn from(sums: Vec<u32>) -> Self {
        sums.into_iter().collect()
    }
}

impl Deref for Checksums {
    type Target = [u32];

    #[inline]
    fn deref(&self) -> &[u32] {
        match &self.0 {
            ChecksumStorage::One(sum) => core::slice::from_ref(sum),
            ChecksumStorage::Many(all, range) => {
                all.split_at(range.end as usize).0.split_at(range.start as usize).1
            }
        }
    }
}

impl PartialEq for Checksums {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for Checksums {}

impl fmt::Debug for Checksums {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

/// Encoded like a `Vec<u32>`.
impl Wire for Checksums {
    fn put(&self, out: &mut impl BufMut) {
        u32::try_from(self.len()).unwrap_or(u32::MAX).put(out);
        self.iter().for_each(|sum| sum.put(out));
    }

    #[inline]
    fn get(from: &mut Reader<'_>) -> Result<Self, CodecError> {
        let bytes = (u32::get(from)? as usize).saturating_mul(size_of::<u32>());
        Ok(from.take(bytes)?.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode, encode};

    #[test]
    fn parts_of_parts_are_those_of_a_slice() {
        for len in 0..6 {
            let plain: Vec<u32> = (10..12 + len).collect();
            let sums = Checksums::from(&plain[..]).part(1, len).unwrap();
            for (skip, count) in (0..8).flat_map(|skip| (0..8).map(move |count| (skip, count))) {
                let expected = plain[1..=len as usize].get(skip as usize..(skip + count) as usize);
                assert_eq!(sums.part(skip, count).as_deref(), expected, "{skip}+{count} of {len}");
            }
            assert_eq!(sums.part(u32::MAX, u32::MAX), None);
        }
    }

    /// Stores and peers of earlier releases have this encoding.
    #[test]
    fn the_encoding_is_that_of_a_list_and_a_false_length_is_refused() {
        for len in 0..4 {
            let plain: Vec<u32> = (0..len).map(|nth| 0x0102_0304 << nth).collect();
            let (sums, mut bytes) = (Checksums::from(&plain[..]), encode(&plain));
            assert_eq!((encode(&sums), decode(&bytes)), (bytes.clone(), Ok(sums)));
            bytes[3] = 0xff;
            assert_eq!(decode::<Checksums>(&bytes), Err(CodecError::Short));
        }
    }
}

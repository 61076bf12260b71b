//! The volatile write cache of a disk: unflushed writes are in memory, and are lost with the server process.
//!
//! A real disk persists unflushed writes at any time and in any order. So some reach the image at once, whole or as
//! single sectors, and the others only on the next flush.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use ashlar_env::rng::{Rng, SeededRng};
use bytes::Bytes;
use nix::fcntl::{FallocateFlags, fallocate};

/// The unit of atomic writes.
const SECTOR_BYTES: usize = 512;

/// The cache is flushed when it reaches this many writes or bytes.
const WRITES_MAX: usize = 4_096;
const BYTES_MAX: usize = 64 << 20;

/// An image with its unflushed writes.
#[derive(Debug)]
pub(super) struct WriteCache {
    image: File,
    /// In write order, with their offsets.
    unflushed: Vec<(u64, Bytes)>,
    bytes: usize,
    rng: SeededRng,
}

impl WriteCache {
    pub(super) const fn new(image: File, rng: SeededRng) -> Self {
        Self { image, unflushed: Vec::new(), bytes: 0, rng }
    }

    /// Reads the latest data, flushed or not.
    pub(super) fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut content = vec![0; len];
        self.image.read_exact_at(&mut content, offset)?;
        let distance = |from: u64, to| usize::try_from(to - from.min(to)).unwrap_or(usize::MAX);
        for (at, data) in &self.unflushed {
            let to = content.get_mut(distance(offset, *at)..).unwrap_or_default();
            let from = data.get(distance(*at, offset)..).unwrap_or_default();
            let common = to.len().min(from.len());
            to.split_at_mut(common).0.copy_from_slice(from.split_at(common).0);
        }
        Ok(content)
    }

    pub(super) fn write(&mut self, offset: u64, data: Bytes) -> io::Result<()> {
        match self.rng.below(4) {
            0 => self.image.write_all_at(&data, offset)?,
            1 => self.tear(offset, &data)?,
            _later => {}
        }
        self.bytes += data.len();
        self.unflushed.push((offset, data));
        if self.unflushed.len() >= WRITES_MAX || self.bytes >= BYTES_MAX {
            self.store_all()?;
        }
        Ok(())
    }

    /// Stores about half of the sectors of a write.
    fn tear(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        for (sector, at) in data.chunks(SECTOR_BYTES).zip((offset..).step_by(SECTOR_BYTES)) {
            if self.rng.below(2) == 0 {
                self.image.write_all_at(sector, at)?;
            }
        }
        Ok(())
    }

    /// Zeroes a range, and returns its space to the host.
    pub(super) fn zero(&mut self, offset: u64, len: u64) -> io::Result<()> {
        self.store_all()?;
        let hole = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
        Ok(fallocate(&self.image, hole, offset.cast_signed(), len.cast_signed())?)
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.store_all()?;
        self.image.sync_data()
    }

    fn store_all(&mut self) -> io::Result<()> {
        self.unflushed.iter().try_for_each(|(at, data)| self.image.write_all_at(data, *at))?;
        self.unflushed.clear();
        self.bytes = 0;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    const BLOCK: usize = 4_096;
    const BLOCKS: usize = 64;

    fn cache() -> WriteCache {
        let image = tempfile::tempfile().unwrap();
        image.set_len((BLOCKS * BLOCK) as u64).unwrap();
        WriteCache::new(image, SeededRng::new(1))
    }

    /// The content after a power cut.
    fn stored(cache: &WriteCache) -> Vec<u8> {
        let again = WriteCache::new(cache.image.try_clone().unwrap(), SeededRng::new(1));
        again.read(0, BLOCKS * BLOCK).unwrap()
    }

    #[test]
    fn reads_show_every_write_and_a_flush_stores_them() {
        let (mut cache, mut plain) = (cache(), vec![0; BLOCKS * BLOCK]);
        let mut rng = SeededRng::new(2);
        let mut range = || {
            let [first, len] =
                [200_000, 20_000].map(|most| usize::try_from(rng.below(most)).unwrap());
            first..first + len + 1
        };
        for step in 1..=255 {
            let (written, read) = (range(), range());
            let (offset, len) = (written.start as u64, written.len());
            if step % 50 == 0 {
                plain[written].fill(0);
                cache.zero(offset, len as u64).unwrap();
            } else {
                plain[written].fill(step);
                cache.write(offset, vec![step; len].into()).unwrap();
            }
            assert!(cache.read(read.start as u64, read.len()).unwrap() == plain[read]);
        }
        cache.flush().unwrap();
        assert!(stored(&cache) == plain);
    }

    #[test]
    fn writes_that_were_not_flushed_are_lost_torn_or_there() {
        let mut cache = cache();
        for block in 0..BLOCKS {
            cache.write((block * BLOCK) as u64, vec![1; BLOCK].into()).unwrap();
        }
        let stored = stored(&cache);
        let is_whole = |sector: &[u8]| sector.iter().all(|byte| *byte == sector[0]);
        assert!(stored.chunks(SECTOR_BYTES).all(is_whole));
        let has = |block: &[u8]| (block.contains(&0), block.contains(&1));
        let kinds: BTreeSet<_> = stored.chunks(BLOCK).map(has).collect();
        assert_eq!(kinds, [(true, false), (true, true), (false, true)].into());
    }
}

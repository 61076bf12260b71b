//! A map and a set of chunks that group adjacent chunks of a volume in pages.
//!
//! A tree with an entry for each of a node's hundred thousand chunks does not fit into the CPU caches, and every
//! request and message searches it. A tree of pages does fit. A chunk without neighbours on this node takes a whole
//! page.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use ashlar_types::{ChunkId, ChunkIndex};
use core::ops::{Bound, RangeBounds};

/// Chunks per page: one for each bit of a [`ChunkSet`] word.
const PAGE: u32 = u32::BITS;

/// The first chunk of a chunk's page, and its index in the page.
const fn place(chunk: ChunkId) -> (ChunkId, u32) {
    let at = chunk.index.0 % PAGE;
    (ChunkId { volume: chunk.volume, index: ChunkIndex(chunk.index.0 - at) }, at)
}

/// The chunk at an index of a page.
const fn chunk_at(first: ChunkId, at: u32) -> ChunkId {
    ChunkId { volume: first.volume, index: ChunkIndex(first.index.0 + at) }
}

/// The pages that a range of chunks touches.
fn pages_of(chunks: &impl RangeBounds<ChunkId>) -> (Bound<ChunkId>, Bound<ChunkId>) {
    let page = |bound: Bound<&ChunkId>| match bound {
        Bound::Included(chunk) | Bound::Excluded(chunk) => Bound::Included(place(*chunk).0),
        Bound::Unbounded => Bound::Unbounded,
    };
    (page(chunks.start_bound()), page(chunks.end_bound()))
}

/// An ordered map keyed by chunk. Values are boxed, so that empty entries are small.
#[derive(Debug)]
pub(crate) struct ChunkMap<V> {
    /// No page is empty.
    pages: BTreeMap<ChunkId, Box<[Option<Box<V>>; PAGE as usize]>>,
    len: usize,
}

impl<V> Default for ChunkMap<V> {
    fn default() -> Self {
        Self { pages: BTreeMap::new(), len: 0 }
    }
}

impl<V> ChunkMap<V> {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn contains(&self, chunk: &ChunkId) -> bool {
        self.get(chunk).is_some()
    }

    pub(crate) fn get(&self, chunk: &ChunkId) -> Option<&V> {
        let (first, at) = place(*chunk);
        self.pages.get(&first)?.get(at as usize)?.as_deref()
    }

    pub(crate) fn get_mut(&mut self, chunk: &ChunkId) -> Option<&mut V> {
        let (first, at) = place(*chunk);
        self.pages.get_mut(&first)?.get_mut(at as usize)?.as_deref_mut()
    }

    pub(crate) fn insert(&mut self, chunk: ChunkId, value: V) {
        let (first, at) = place(chunk);
        let Some(slot) = self.pages.entry(first).or_default().get_mut(at as usize) else {
            unreachable!("{chunk}: slot index is outside its page")
        };
        self.len += usize::from(slot.replace(Box::new(value)).is_none());
    }

    pub(crate) fn remove(&mut self, chunk: &ChunkId) -> Option<Box<V>> {
        let (first, at) = place(*chunk);
        let page = self.pages.get_mut(&first)?;
        let removed = page.get_mut(at as usize)?.take()?;
        if page.iter().all(Option::is_none) {
            self.pages.remove(&first);
        }
        self.len -= 1;
        Some(removed)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.range_mut(..)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ChunkId, &V)> {
        self.range(..)
    }

    pub(crate) fn range(
        &self,
        chunks: impl RangeBounds<ChunkId>,
    ) -> impl Iterator<Item = (ChunkId, &V)> {
        let all = self.pages.range(pages_of(&chunks)).flat_map(|(first, page)| {
            let places = page.iter().zip(0..);
            places.filter_map(|(value, at)| Some((chunk_at(*first, at), value.as_deref()?)))
        });
        all.filter(move |(chunk, _)| chunks.contains(chunk))
    }

    pub(crate) fn range_mut(
        &mut self,
        chunks: impl RangeBounds<ChunkId>,
    ) -> impl Iterator<Item = &mut V> {
        let all = self.pages.range_mut(pages_of(&chunks)).flat_map(|(first, page)| {
            let places = page.iter_mut().zip(0..);
            places.filter_map(|(value, at)| Some((chunk_at(*first, at), value.as_deref_mut()?)))
        });
        all.filter_map(move |(chunk, value)| chunks.contains(&chunk).then_some(value))
    }
}

/// An ordered set of chunks.
#[derive(Debug, Default)]
pub(crate) struct ChunkSet {
    /// No page is 0.
    pages: BTreeMap<ChunkId, u32>,
    len: usize,
}

impl ChunkSet {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn insert(&mut self, chunk: ChunkId) {
        let (first, at) = place(chunk);
        let page = self.pages.entry(first).or_default();
        self.len += usize::from(*page & (1 << at) == 0);
        *page |= 1 << at;
    }

    pub(crate) fn remove(&mut self, chunk: ChunkId) {
        let (first, at) = place(chunk);
        let Entry::Occupied(mut page) = self.pages.entry(first) else { return };
        self.len -= usize::from(page.get() & (1 << at) != 0);
        *page.get_mut() &= !(1 << at);
        if *page.get() == 0 {
            page.remove();
        }
    }

    pub(crate) fn pop_first(&mut self) -> Option<ChunkId> {
        let (first, page) = self.pages.first_key_value()?;
        let chunk = chunk_at(*first, page.trailing_zeros());
        self.remove(chunk);
        Some(chunk)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = ChunkId> {
        self.pages.iter().flat_map(|(first, page)| {
            (0..PAGE).filter(move |at| page & (1 << at) != 0).map(|at| chunk_at(*first, at))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use ashlar_types::VolumeId;

    /// Chunks of three volumes: at page boundaries, and the highest that a message can name.
    fn chunks() -> Vec<ChunkId> {
        let indices = [0, 1, PAGE - 1, PAGE, PAGE + 1, 5 * PAGE + 7, u32::MAX];
        let of = |uuid| {
            let volume = VolumeId { zone: "a".parse().unwrap(), uuid };
            indices.map(|index| ChunkId { volume, index: ChunkIndex(index) })
        };
        (1..=3).flat_map(of).collect()
    }

    #[test]
    fn both_answer_as_a_plain_tree_does_and_keep_nothing_of_what_is_gone() {
        let chunks = chunks();
        let (mut map, mut set, mut plain) =
            (ChunkMap::default(), ChunkSet::default(), BTreeMap::new());
        for step in 0..200_usize {
            let chunk = chunks[step * step / 3 % chunks.len()];
            if step % 5 < 3 {
                map.insert(chunk, step);
                set.insert(chunk);
                plain.insert(chunk, step);
            } else {
                assert_eq!(map.remove(&chunk).map(|value| *value), plain.remove(&chunk));
                set.remove(chunk);
            }
            assert_eq!((map.len(), set.len()), (plain.len(), plain.len()));
            assert!(set.iter().eq(plain.keys().copied()) && map.values().eq(plain.values()));
            for (from, to) in chunks.iter().zip(&chunks[step % 9..]) {
                assert_eq!(map.get(from), plain.get(from));
                let range = (Bound::Excluded(*from), Bound::Included(*to));
                assert!(map.range(range).eq(plain.range(range).map(|(id, value)| (*id, value))));
                let values = plain.range_mut(*from..*to).map(|(_, value)| value);
                assert!(map.range_mut(*from..*to).eq(values));
            }
        }
        assert!(plain.len() > 3);
        for chunk in plain.into_keys() {
            assert_eq!(set.pop_first(), Some(chunk));
            assert!(map.remove(&chunk).is_some());
        }
        assert!(map.pages.is_empty() && set.pages.is_empty());
    }
}

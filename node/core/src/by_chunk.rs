//! A copy-on-write map keyed by chunk, cheap to clone at any size. A clone shares every volume's table, and a change
//! first copies that table, but not the values. So a snapshot can be written out, and compared with an earlier one,
//! while the map keeps changing.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use ashlar_types::{ChunkId, ChunkIndex, VolumeId};

type Table<V> = BTreeMap<ChunkIndex, Arc<V>>;

/// A copy-on-write map keyed by chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ByChunk<V> {
    /// None of the tables is empty.
    volumes: BTreeMap<VolumeId, Arc<Table<V>>>,
    len: usize,
}

impl<V> Default for ByChunk<V> {
    fn default() -> Self {
        Self { volumes: BTreeMap::new(), len: 0 }
    }
}

impl<V: Clone> ByChunk<V> {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, chunk: ChunkId) -> Option<&V> {
        self.volumes.get(&chunk.volume)?.get(&chunk.index).map(Arc::as_ref)
    }

    /// Mutable access; copies whatever is shared with clones.
    pub(crate) fn get_mut(&mut self, chunk: ChunkId) -> Option<&mut V> {
        let table = self.volumes.get_mut(&chunk.volume)?;
        if !table.contains_key(&chunk.index) {
            return None;
        }
        Arc::make_mut(table).get_mut(&chunk.index).map(Arc::make_mut)
    }

    pub(crate) fn insert(&mut self, chunk: ChunkId, value: V) {
        let table = Arc::make_mut(self.volumes.entry(chunk.volume).or_default());
        if table.insert(chunk.index, Arc::new(value)).is_none() {
            self.len += 1;
        }
    }

    pub(crate) fn remove(&mut self, chunk: ChunkId) -> Option<V> {
        let table = self.volumes.get_mut(&chunk.volume)?;
        if !table.contains_key(&chunk.index) {
            return None;
        }
        let removed = Arc::make_mut(table).remove(&chunk.index)?;
        if table.is_empty() {
            self.volumes.remove(&chunk.volume);
        }
        self.len -= 1;
        Some(Arc::unwrap_or_clone(removed))
    }

    /// All values, by chunk.
    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.volumes.values().flat_map(|table| table.values()).map(Arc::as_ref)
    }

    /// The differences from an earlier clone: the current values, and `None` for chunks that only the clone has.
    /// Unchanged volumes cost nothing.
    pub(crate) fn changes<'a>(
        &'a self,
        before: &'a Self,
    ) -> impl Iterator<Item = (ChunkId, Option<&'a V>)> {
        let volumes = |of: &'a Self| of.volumes.iter().map(|(volume, table)| (*volume, table));
        let changed = differences(volumes(self), volumes(before), Arc::ptr_eq);
        changed.flat_map(|(volume, now, before)| {
            let entries = |table: Option<&'a Arc<Table<V>>>| {
                let entries = table.into_iter().flat_map(|table| table.iter());
                entries.map(|(index, value)| (*index, value))
            };
            let changed = differences(entries(now), entries(before), Arc::ptr_eq);
            changed.map(move |(index, now, _)| (ChunkId { volume, index }, now.map(Arc::as_ref)))
        })
    }
}

/// The keys of two sorted sequences whose values are not the `same`, with the values of both.
pub(crate) fn differences<K: Ord + Copy, V: Copy>(
    now: impl Iterator<Item = (K, V)>,
    before: impl Iterator<Item = (K, V)>,
    same: fn(V, V) -> bool,
) -> impl Iterator<Item = (K, Option<V>, Option<V>)> {
    let (mut now, mut before) = (now.peekable(), before.peekable());
    core::iter::from_fn(move || {
        loop {
            let key = match (now.peek(), before.peek()) {
                (Some((new, _)), Some((old, _))) => *new.min(old),
                (Some((key, _)), None) | (None, Some((key, _))) => *key,
                (None, None) => return None,
            };
            let new = now.next_if(|(of, _)| *of == key).map(|(_, value)| value);
            let old = before.next_if(|(of, _)| *of == key).map(|(_, value)| value);
            if !new.zip(old).is_some_and(|(new, old)| same(new, old)) {
                return Some((key, new, old));
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    fn chunk(volume: u128, index: u32) -> ChunkId {
        let volume = VolumeId { zone: "a".parse().unwrap(), uuid: volume };
        ChunkId { volume, index: ChunkIndex(index) }
    }

    #[test]
    fn a_clone_stays_and_names_what_has_changed_since() {
        let mut map = ByChunk::default();
        for volume in 0..4 {
            (0..3).for_each(|index| map.insert(chunk(volume, index), index));
        }
        let before = map.clone();
        assert_eq!(map.changes(&before).count(), 0);
        *map.get_mut(chunk(1, 2)).unwrap() = 7;
        map.insert(chunk(1, 5), 8);
        map.insert(chunk(9, 0), 9);
        assert_eq!(map.remove(chunk(2, 1)), Some(1));
        assert_eq!((map.remove(chunk(2, 1)), map.get_mut(chunk(2, 1))), (None, None));
        (0..3).for_each(|index| assert_eq!(map.remove(chunk(3, index)), Some(index)));
        let changes: Vec<_> = map.changes(&before).map(|(id, now)| (id, now.copied())).collect();
        let gone = |volume, index| (chunk(volume, index), None);
        let expected = [
            (chunk(1, 2), Some(7)),
            (chunk(1, 5), Some(8)),
            gone(2, 1),
            gone(3, 0),
            gone(3, 1),
            gone(3, 2),
            (chunk(9, 0), Some(9)),
        ];
        assert_eq!(changes, expected);
        assert_eq!((before.len(), map.len()), (12, 10));
        assert_eq!(before.get(chunk(1, 2)), Some(&2));
        assert_eq!(map.values().count(), 10);
        assert_eq!(map.values().sum::<u32>(), 30);
    }
}

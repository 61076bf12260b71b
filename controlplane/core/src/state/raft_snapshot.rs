//! Snapshot encoding: all entries of the state in key order, each key and value length-prefixed.
//!
//! Encoding a large state takes a quarter of a second, during which no call would be answered. So the numerous entries
//! (chunks, tokens, erasures) can be written a few thousand at a time while the state keeps changing. Entries that
//! changed after being written are written again at the end. They are merged in without access to the state, on another
//! thread if there is one.

use crate::state::key::Key;
use crate::state::{SNAPSHOT_VERSION, ZoneState};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use ashlar_types::codec::{Reader, Wire};

/// A partly written snapshot.
#[derive(Clone, Debug, Default)]
pub struct SnapshotDraft {
    /// The numerous entries written so far, in key order.
    many: Vec<u8>,
    /// The last of them.
    last: Option<Key>,
    /// Keys up to that one whose entries have changed since they were written, or are new.
    changed: BTreeSet<Key>,
}

/// A complete snapshot that still has some entries twice.
#[derive(Clone, Debug)]
pub struct SnapshotParts {
    /// The entries that sort before the numerous ones.
    head: Vec<u8>,
    many: Vec<u8>,
    /// Newer versions of numerous entries, each with its key. A deleted entry has no bytes.
    newer: Vec<(Vec<u8>, Vec<u8>)>,
    /// What comes after them.
    tail: Vec<u8>,
}

impl SnapshotDraft {
    /// Writes the next batch of entries. True once all numerous entries are written.
    pub fn write_more(&mut self, state: &ZoneState, count: usize) -> bool {
        let (last, mut written) = (self.last.clone(), 0);
        for key in state.bulk_keys_after(last.as_ref()).take(count) {
            put_entry(&mut self.many, state, &key);
            self.last = Some(key);
            written += 1;
        }
        written < count
    }

    /// Records changed entries. Must be called for every change of the state.
    pub fn on_changed(&mut self, changed: &BTreeSet<Key>) {
        let Some(last) = &self.last else { return };
        let is_written = |key: &&Key| key.is_bulk_kind() && *key <= last;
        self.changed.extend(changed.iter().filter(is_written).cloned());
    }

    /// The snapshot of the present state.
    #[must_use]
    pub fn finish(mut self, state: &ZoneState) -> SnapshotParts {
        self.write_more(state, usize::MAX);
        let entries = |out: &mut Vec<u8>, keys: &mut dyn Iterator<Item = Key>| {
            keys.for_each(|key| put_entry(out, state, &key));
        };
        let (mut head, mut tail) = (Vec::new(), Vec::new());
        SNAPSHOT_VERSION.put(&mut head);
        entries(&mut head, &mut state.first_keys());
        entries(&mut tail, &mut state.last_keys());
        let newer = |key: &Key| {
            let mut entry = Vec::new();
            put_entry(&mut entry, state, key);
            (key.encode(), entry)
        };
        let newer = self.changed.iter().map(newer).collect();
        SnapshotParts { head, many: self.many, newer, tail }
    }
}

impl SnapshotParts {
    /// Merges the parts, keeping the newest entry of each key.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        let Self { head: mut out, many, newer, tail } = self;
        out.reserve(many.len() + tail.len());
        let mut newer = newer.into_iter().peekable();
        let mut rest = many.as_slice();
        while let Some((key, entry)) = take_entry(&mut rest) {
            while let Some((_, new)) = newer.next_if(|(other, _)| other.as_slice() < key) {
                out.extend(new);
            }
            match newer.next_if(|(same, _)| same == key) {
                Some((_, new)) => out.extend(new),
                None => out.extend_from_slice(entry),
            }
        }
        newer.for_each(|(_, new)| out.extend(new));
        out.extend(tail);
        out
    }
}

/// Appends an entry; nothing, if there is none.
fn put_entry(out: &mut Vec<u8>, state: &ZoneState, key: &Key) {
    let (at, mut is_there) = (out.len(), false);
    put_part(out, |out| key.put(out));
    put_part(out, |out| is_there = state.put_value(key, out));
    if !is_there {
        out.truncate(at);
    }
}

/// Appends a length-prefixed key or value.
fn put_part(out: &mut Vec<u8>, part: impl FnOnce(&mut Vec<u8>)) {
    let at = out.len();
    0_u32.put(out);
    let begin = out.len();
    part(out);
    let len = u32::try_from(out.len() - begin).unwrap_or(u32::MAX);
    if let Some(place) = out.get_mut(at..begin) {
        place.copy_from_slice(&len.to_le_bytes());
    }
}

/// Takes the first of several entries: its key, and all of its bytes.
fn take_entry<'a>(entries: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let all = *entries;
    let mut reader = Reader::new(all);
    let mut part = || {
        let len = u32::get(&mut reader).ok()?;
        reader.take(len as usize).ok()
    };
    let (key, _value) = (part()?, part()?);
    let (entry, rest) = all.split_at_checked(all.len() - reader.left())?;
    *entries = rest;
    Some((key, entry))
}

//! A member's on-disk state: opening, rebuilding, persisting and compacting.
//!
//! The metadata store is a cache: if it is damaged, it is rebuilt from the newest snapshot and the log. It is flushed
//! before the log is compacted. It holds only small states, and only up to a limited number of changes, because it
//! grows with every change and keeps each in memory until the process exits. Any other state is only in the snapshots
//! and the log.

use crate::fatal::MemberError;
use crate::options::MemberOptions;
use crate::raft::{LogSize, SharedRaft};
use ashlar_controlplane_core::state::raft_snapshot::SnapshotDraft;
use ashlar_controlplane_core::state::{Key, ZoneState, ZoneStateError};
use ashlar_env::disk::Disk;
use ashlar_env::meta::{MetaBatch, MetaError, MetaStore};
use ashlar_types::ZoneId;
use ashlar_zone_raft::PersistentState;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Key for the index of the last entry applied to the store: 8 bytes little-endian, written with that entry's effects.
/// The store's own index cannot decrease, but this one must when a damaged store is rebuilt from an older snapshot. No
/// entry kind ([`Key::KINDS`]) has this prefix.
const APPLIED: [u8; 1] = [0x10];
const _: () = assert!(
    APPLIED[0] > *Key::KINDS.end(),
    "the key of the applied index collides with an entry kind"
);

/// Maximum entries of a state that the metadata store holds. Small in tests, so that they cover both cases.
const STORED_ENTRIES_MAX: usize = if cfg!(test) { 60 } else { 10_000 };
/// Maximum changes written to the store between restarts. Each costs 1.5 KB of memory.
const STORED_CHANGES_MAX: usize = if cfg!(test) { 2_000 } else { 20_000 };
/// Log size in bytes that triggers a snapshot, however few the entries: they are held in memory and replayed on
/// restart.
const LOG_BYTES_MAX: usize = 64 << 20;
/// A state kept only in snapshots gets a new one after this many changes per entry, since a restart replays them.
const CHANGES_PER_ENTRY: usize = 4;

/// Entries written to a snapshot per step: a few milliseconds of work. Calls are answered between steps.
const SNAPSHOT_ENTRIES_PER_STEP: usize = if cfg!(test) { 20 } else { 20_000 };

/// The disks of a member, each a folder of its own.
#[derive(Clone, Debug)]
pub struct MemberDisks {
    /// Raft's log.
    pub log: Arc<dyn Disk>,
    /// Snapshot files.
    pub snapshots: Arc<dyn Disk>,
    /// Applied state.
    pub meta: Arc<dyn MetaStore>,
}

/// How much of the applied state is in the metadata store and in snapshots.
#[derive(Debug)]
pub(crate) struct StateStorage {
    meta: Arc<dyn MetaStore>,
    raft: SharedRaft,
    /// See [`MemberOptions::compact_after`].
    compact_after: usize,
    /// See [`MemberOptions::keep_entries`].
    keep_entries: u64,
    /// Index that the metadata store had when it was opened: no batch has a lower one.
    meta_floor: u64,
    /// Whether the metadata store holds the whole state. If not, the next start loads a snapshot.
    is_stored: bool,
    /// Changes written to the store since startup.
    stored: usize,
    /// Changes to state entries since the last snapshot.
    changes: usize,
    /// The snapshot in progress.
    draft: Option<SnapshotDraft>,
}

impl StateStorage {
    pub(crate) fn new(
        options: &MemberOptions,
        meta: Arc<dyn MetaStore>,
        raft: SharedRaft,
        is_stored: bool,
    ) -> Self {
        let meta_floor = meta.applied_index().unwrap_or(0);
        let MemberOptions { compact_after, keep_entries, .. } = *options;
        Self {
            meta,
            raft,
            compact_after,
            keep_entries,
            meta_floor,
            is_stored,
            stored: 0,
            changes: 0,
            draft: None,
        }
    }

    /// Replaces what is stored by the state of a snapshot from the leader.
    pub(crate) fn replace(&mut self, state: &ZoneState, index: u64) -> Result<(), MemberError> {
        (self.changes, self.draft) = (0, None);
        self.is_stored = replace_all(state, index, self.meta.as_ref())?;
        Ok(())
    }

    #[cfg(test)]
    pub(crate) const fn is_stored(&self) -> bool {
        self.is_stored
    }

    #[cfg(test)]
    pub(crate) const fn changes(&self) -> usize {
        self.changes
    }

    /// Notes what an applied entry has changed, for the next snapshot.
    pub(crate) fn on_changed(&mut self, changed: &BTreeSet<Key>) {
        self.changes += changed.len();
        self.draft.iter_mut().for_each(|draft| draft.on_changed(changed));
    }

    /// Puts changed entries into the store, with the index that they lead to.
    pub(crate) fn store(
        &mut self,
        state: &ZoneState,
        applied: u64,
        changed: &BTreeSet<Key>,
    ) -> Result<(), MemberError> {
        self.stored += changed.len() + 1;
        let may_be_stored = may_be_stored(state) && self.stored <= STORED_CHANGES_MAX;
        self.is_stored = self.is_stored && may_be_stored;
        if !self.is_stored {
            return Ok(());
        }
        let mut batch = MetaBatch::new(applied.max(self.meta_floor));
        batch.put(APPLIED, applied.to_le_bytes());
        for key in changed {
            match state.value(key) {
                Some(value) => batch.put(key.encode(), value),
                None => batch.remove(key.encode()),
            };
        }
        self.is_stored = tolerate_full_store(self.meta.commit(batch))?;
        Ok(())
    }

    /// Takes a snapshot and compacts the log when it is long or another member needs a snapshot.
    pub(crate) fn compact_if_due(
        &mut self,
        state: &ZoneState,
        applied: u64,
        log: LogSize,
    ) -> Result<(), MemberError> {
        if !self.wants_compaction(state, log) || !self.raft.may_compact(applied, self.keep_entries)
        {
            return Ok(());
        }
        let draft = self.draft.get_or_insert_default();
        if draft.write_more(state, SNAPSHOT_ENTRIES_PER_STEP) {
            self.compact(state, applied)
        } else {
            Ok(())
        }
    }

    /// Whether a snapshot is in progress or due.
    pub(crate) fn wants_compaction(&self, state: &ZoneState, log: LogSize) -> bool {
        self.draft.is_some() || self.is_compaction_due(state, log)
    }

    fn is_compaction_due(&self, state: &ZoneState, log: LogSize) -> bool {
        // Snapshot a large state less often: it costs as much as many entries.
        let (least, entries) = (self.compact_after, state.entry_count());
        let most = if self.is_stored { least } else { least.max(entries / 8) };
        let long = most + usize::try_from(self.keep_entries).unwrap_or(0);
        // A few log entries can change a lot: thousands of chunks each.
        let much = CHANGES_PER_ENTRY * least.max(entries);
        let changed = !self.is_stored && self.changes > much;
        changed || log.entries > long || log.bytes > LOG_BYTES_MAX || log.snapshot_wanted
    }

    fn compact(&mut self, state: &ZoneState, applied: u64) -> Result<(), MemberError> {
        let draft = self.draft.take().unwrap_or_default();
        let mut begun = false;
        self.raft.compact(applied, self.keep_entries, || {
            begun = true;
            self.meta.flush()?;
            Ok(draft.finish(state))
        })?;
        if begun {
            self.changes = 0;
        }
        Ok(())
    }

    /// Leaves on disk what makes the next start quick.
    pub(crate) fn finish(
        &mut self,
        state: &ZoneState,
        applied: u64,
        leads: bool,
    ) -> Result<(), MemberError> {
        self.meta.flush()?;
        if self.is_stored || self.changes == 0 {
            return Ok(());
        }
        // Writing a large state takes a while, during which Raft would keep leading with no member to make decisions.
        if leads && !self.raft.hand_over() {
            tracing::info!("no other member can take over leadership now");
        }
        self.compact(state, applied)
    }
}

/// A member's state at its start.
pub(crate) struct RecoveredMember {
    pub(crate) state: ZoneState,
    /// Last entry applied to the state.
    pub(crate) applied: u64,
    /// Whether the metadata store holds the whole state.
    pub(crate) is_stored: bool,
}

/// The state from the metadata store, or from the newest snapshot if the store is unusable or older.
pub(crate) fn open_state(
    zone: ZoneId,
    persistent: &PersistentState,
    meta: &dyn MetaStore,
) -> Result<RecoveredMember, MemberError> {
    let base = persistent.base_index();
    let newest = persistent.newest_snapshot()?;
    let least = newest.as_ref().map_or(base, |(index, _)| base.max(*index));
    match read_state(zone, meta) {
        Ok((state, applied)) if applied >= least => {
            let is_stored = may_be_stored(&state);
            return Ok(RecoveredMember { state, applied, is_stored });
        }
        Ok(_) => {}
        // Starting it on another zone's folder is a mistake, not damage.
        Err(MemberError::State(error @ ZoneStateError::Zone { .. })) => return Err(error.into()),
        Err(error) => tracing::warn!(%error, "rebuilding the metadata store"),
    }
    let (state, applied) = match newest {
        Some((index, data)) if index >= base => (ZoneState::from_snapshot(zone, &data)?, index),
        // The log was never compacted, so replaying it rebuilds the state.
        Some(_) | None if base <= 1 => (ZoneState::new(zone), base),
        Some(_) | None => return Err(MemberError::StateLost { base }),
    };
    let is_stored = replace_all(&state, applied, meta)?;
    Ok(RecoveredMember { state, applied, is_stored })
}

fn may_be_stored(state: &ZoneState) -> bool {
    state.entry_count() <= STORED_ENTRIES_MAX
}

/// Whether a batch was committed. A full store is not fatal.
fn tolerate_full_store(committed: Result<(), MetaError>) -> Result<bool, MetaError> {
    match committed {
        Err(error @ MetaError::Full { .. }) => {
            tracing::warn!(%error, "metadata store full; keeping state in snapshots only");
            Ok(false)
        }
        other => other.map(|()| true),
    }
}

fn read_state(zone: ZoneId, meta: &dyn MetaStore) -> Result<(ZoneState, u64), MemberError> {
    let applied = meta.get(&APPLIED)?.unwrap_or_default();
    let applied = applied.try_into().map_or(0, u64::from_le_bytes);
    let mut pairs = Vec::new();
    for kind in Key::KINDS {
        pairs.extend(meta.scan_prefix(&[kind])?);
    }
    let entries = pairs.iter().map(|(key, value)| (key.as_slice(), value.as_slice()));
    Ok((ZoneState::from_entries(zone, entries)?, applied))
}

/// Replaces the store's content with a state that is also in a durable snapshot or the log. False if the store cannot
/// hold it, and is left empty.
pub(crate) fn replace_all(
    state: &ZoneState,
    applied: u64,
    meta: &dyn MetaStore,
) -> Result<bool, MetaError> {
    let cleared = |applied: u64| {
        let mut batch = MetaBatch::new(applied.max(meta.applied_index().unwrap_or(0)));
        for kind in Key::KINDS {
            batch.remove_prefix([kind]);
        }
        batch
    };
    let mut is_stored = may_be_stored(state);
    if is_stored {
        let mut batch = cleared(applied);
        batch.put(APPLIED, applied.to_le_bytes());
        for (key, value) in state.entries() {
            batch.put(key, value);
        }
        is_stored = tolerate_full_store(meta.commit(batch))?;
    }
    if !is_stored {
        let mut batch = cleared(0);
        batch.remove(APPLIED);
        meta.commit(batch)?;
    }
    meta.flush()?;
    Ok(is_stored)
}

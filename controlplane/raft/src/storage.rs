//! Raft's storage: entries and hard state in our log, the newest snapshot in a file.
//!
//! The log's state value holds the hard state and the **base**: the position before the first entry. The newest
//! snapshot is at or after the base.
//!
//! ```text
//! byte 0      version of the state value
//! byte 1..9   term       9..17  vote       17..25  commit
//! byte 25..33 base index 33..41 base term  41..49 how many voters
//! byte 49..   the voters, then the learners, 8 bytes each (version 1: the voters from byte 41)
//! ```
//!
//! The write order is crash-safe: a snapshot file is durable before the base moves, and the state value is written
//! before the entries that it replaces are truncated. The next open completes any interrupted step. Damage before the
//! log's synced end is an error: a member that lost a vote or an entry must no longer participate. Damage to the last
//! group can be distinguished from a torn write once the log is sealed, which happens on every tick.

use crate::compaction::{Compaction, WrittenSnapshot};
use crate::message::{self, MessageError, WireSnapshot};
use crate::snapshot::SnapshotFiles;
use ashlar_env::disk::{Disk, DiskError};
use ashlar_log::{Log, LogError, LogOptions};
use bytes::Bytes;
use raft::prelude::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage};
use std::cell::Cell;
use std::collections::VecDeque;
use std::sync::Arc;
use thiserror::Error;

const STATE_VERSION: u8 = 2;
/// How far index and term jump when a member restarts the group alone: years' worth of entries and elections.
const SKIPPED: u64 = 1 << 32;
/// All members start from the same synthetic entry, so that none needs an initial snapshot.
const FIRST_BASE: (u64, u64) = (1, 1);

/// Why a member's storage is unusable.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum StorageError {
    /// The log failed or is damaged.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A snapshot file is damaged.
    #[error("snapshot file {name}: {why}")]
    Snapshot {
        /// File name.
        name: String,
        /// What is wrong with it.
        why: &'static str,
    },
    /// The log's state value is damaged or of a newer version.
    #[error("the Raft state in the log is {0}")]
    State(&'static str),
    /// An entry of the log cannot be read.
    #[error("entry {index} of the Raft log: {cause}")]
    Entry {
        /// Index of the entry.
        index: u64,
        /// What is wrong with it.
        cause: MessageError,
    },
    /// The log is empty, but this member is not configured to bootstrap a new zone.
    #[error(
        "the Raft log is empty: a member that lost its store must not vote; start with bootstrap \
         only when the zone itself is new"
    )]
    Empty,
    /// The applied state is ahead of the log.
    #[error("state is applied up to {applied}, but the log ends at {last}")]
    AppliedAhead {
        /// Index of the applied state.
        applied: u64,
        /// Last entry of the log.
        last: u64,
    },
    /// The applied state ends before the log begins.
    #[error("state is applied up to {applied}, but the log begins after {base}")]
    AppliedBehind {
        /// Index of the applied state.
        applied: u64,
        /// Position before the first entry.
        base: u64,
    },
}

/// Whether an empty log is expected, and why.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StartMode {
    /// Not expected: the member has run before.
    #[default]
    Again,
    /// The zone is new.
    Bootstrap,
    /// The member is new, under a number that was given to it and never used before.
    Join,
}

impl StartMode {
    /// The first start in a new zone, or another one.
    #[must_use]
    pub const fn bootstrap_if(new: bool) -> Self {
        if new { Self::Bootstrap } else { Self::Again }
    }
}

/// Largest snapshot file that is read while Raft is blocked. A larger one is requested as if it did not exist yet.
/// Small in tests, so that they cover both cases.
const READ_BYTES_MAX: u64 = if cfg!(test) { 500 } else { 8 << 20 };
/// Maximum bytes of entries kept behind a snapshot for lagging members. With more, the log would be due for compaction
/// again at once. Small in tests.
const KEPT_BYTES_MAX: usize = if cfg!(test) { 256 << 10 } else { 32 << 20 };
/// Ticks for which a snapshot is kept in memory for members that asked for one.
const OFFERED_TICKS: u32 = 40;

/// What the log's state value holds.
#[derive(Clone, Debug, PartialEq, Eq)]
struct StoredState {
    term: u64,
    vote: u64,
    commit: u64,
    base: (u64, u64),
    voters: Vec<u64>,
    /// Non-voting members that are catching up.
    learners: Vec<u64>,
}

impl StoredState {
    fn encode(&self) -> Vec<u8> {
        let mut out = vec![STATE_VERSION];
        let (base, voters) = (self.base, self.voters.len() as u64);
        let fixed = [self.term, self.vote, self.commit, base.0, base.1, voters];
        let members = self.voters.iter().chain(&self.learners);
        fixed.iter().chain(members).for_each(|number| out.extend(number.to_le_bytes()));
        out
    }

    fn decode(bytes: &[u8]) -> Result<Self, StorageError> {
        match bytes.split_first() {
            Some((version @ (1 | &STATE_VERSION), rest)) => {
                let (numbers, left) = rest.as_chunks::<8>();
                let mut numbers = numbers.iter().map(|bytes| u64::from_le_bytes(*bytes));
                let mut next = || numbers.next().ok_or(StorageError::State("too short"));
                let (term, vote, commit) = (next()?, next()?, next()?);
                let base = (next()?, next()?);
                let count = if *version == 1 { None } else { Some(next()?) };
                let mut voters: Vec<u64> = numbers.collect();
                let count = count.unwrap_or(voters.len() as u64);
                let count = usize::try_from(count).unwrap_or(usize::MAX);
                if count > voters.len() {
                    return Err(StorageError::State("damaged"));
                }
                let learners = voters.split_off(count);
                // A member that has joined but received nothing yet has no voters in its storage.
                if !left.is_empty() {
                    return Err(StorageError::State("damaged"));
                }
                Ok(Self { term, vote, commit, base, voters, learners })
            }
            Some(_) => Err(StorageError::State("of an unsupported version")),
            None => Err(StorageError::State("empty")),
        }
    }
}

/// Raft's storage.
#[derive(Debug)]
pub(crate) struct RaftStorage {
    log: Log,
    files: SnapshotFiles,
    remembered: StoredState,
    /// All entries after the base; bounded by compaction.
    entries: VecDeque<Entry>,
    /// Bytes of them.
    entry_bytes: usize,
    /// Index of the last applied membership change.
    members_changed: u64,
    /// Raft asked for a newer snapshot than the current one.
    snapshot_wanted: Cell<bool>,
    /// The snapshot made for that request, and the ticks for which it stays cached.
    offered: Option<(WireSnapshot, u32)>,
    /// Bytes of the last snapshot that Raft got.
    given_bytes: Cell<usize>,
}

fn bytes_of(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len()
}

impl RaftStorage {
    /// Opens or creates a member's storage.
    pub(crate) fn open(
        log_disk: Arc<dyn Disk>,
        snapshot_disk: Arc<dyn Disk>,
        log_options: LogOptions,
        voters: &[u64],
        start: StartMode,
    ) -> Result<Self, StorageError> {
        let (log, found) = Log::open(log_disk, log_options)?;
        let files = SnapshotFiles::new(snapshot_disk);
        let remembered = match log.state() {
            Some(state) => StoredState::decode(state)?,
            None if found.new || log.first_index() == log.next_index() => match start {
                StartMode::Bootstrap => StoredState {
                    term: FIRST_BASE.1,
                    vote: 0,
                    commit: FIRST_BASE.0,
                    base: FIRST_BASE,
                    voters: voters.to_vec(),
                    learners: Vec::new(),
                },
                // Below every member's first entry, so that a snapshot, which lists the voters, arrives first.
                StartMode::Join => StoredState {
                    term: 0,
                    vote: 0,
                    commit: 0,
                    base: (0, 0),
                    voters: Vec::new(),
                    learners: Vec::new(),
                },
                StartMode::Again => return Err(StorageError::Empty),
            },
            None => return Err(StorageError::Empty),
        };
        let entries = VecDeque::new();
        let snapshot_wanted = Cell::new(false);
        let mut storage = Self {
            log,
            files,
            remembered,
            entries,
            entry_bytes: 0,
            members_changed: 0,
            snapshot_wanted,
            offered: None,
            given_bytes: Cell::new(0),
        };
        storage.recover()?;
        Ok(storage)
    }

    /// Finishes what a crash left half-done, and reads the entries.
    fn recover(&mut self) -> Result<(), StorageError> {
        self.files.remove_unfinished()?;
        if let Some(newest) = self.files.newest()? {
            let known = self.term_in_log(newest.index)?;
            if newest.index > self.remembered.base.0 && known != Some(newest.term) {
                // A killed process may have left the snapshot's file name unsynced.
                self.files.sync_directory()?;
                self.start_after(&newest);
            }
        }
        let (base, base_term) = self.remembered.base;
        self.log.set_state(&self.remembered.encode())?;
        if self.log.first_index() > base + 1
            || self.log.next_index() <= base
            || self.term_in_log(base)?.is_some_and(|term| term != base_term)
        {
            self.log.reset(base + 1)?;
        } else if self.log.first_index() <= base {
            self.log.truncate_prefix(base + 1)?;
        }
        self.log.sync()?;
        for index in self.log.first_index()..self.log.next_index() {
            let entry = self.read_entry(index)?;
            self.hold(entry);
        }
        Ok(())
    }

    fn read_entry(&self, index: u64) -> Result<Entry, StorageError> {
        let bytes = self.log.read(index)?;
        message::decode_entry(&bytes).map_err(|cause| StorageError::Entry { index, cause })
    }

    fn hold(&mut self, entry: Entry) {
        self.entry_bytes += bytes_of(&entry);
        self.entries.push_back(entry);
    }

    fn term_in_log(&self, index: u64) -> Result<Option<u64>, StorageError> {
        let held = self.log.first_index()..self.log.next_index();
        held.contains(&index).then(|| self.read_entry(index).map(|entry| entry.term)).transpose()
    }

    /// The stored commit index may be old; what is applied is committed.
    pub(crate) fn check_applied(&mut self, applied: u64) -> Result<(), StorageError> {
        let (base, last) = (self.remembered.base.0, self.last());
        if applied > last {
            return Err(StorageError::AppliedAhead { applied, last });
        }
        if applied < base {
            return Err(StorageError::AppliedBehind { applied, base });
        }
        self.remembered.commit = self.remembered.commit.max(applied).min(last);
        Ok(())
    }

    fn start_after(&mut self, snapshot: &WireSnapshot) {
        self.remembered.base = (snapshot.index, snapshot.term);
        self.remembered.commit = self.remembered.commit.max(snapshot.index);
        if snapshot.term > self.remembered.term {
            (self.remembered.term, self.remembered.vote) = (snapshot.term, 0);
        }
        self.remembered.voters.clone_from(&snapshot.voters);
        self.remembered.learners.clone_from(&snapshot.learners);
    }

    fn last(&self) -> u64 {
        self.remembered.base.0 + self.entries.len() as u64
    }

    fn at(&self, index: u64) -> Option<&Entry> {
        let offset = index.checked_sub(self.remembered.base.0 + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Position before the first entry.
    pub(crate) fn base_index(&self) -> u64 {
        self.remembered.base.0
    }

    /// Entries held in memory and in the log.
    pub(crate) fn entry_count(&self) -> usize {
        self.entries.len()
    }

    /// Bytes of these.
    pub(crate) const fn entry_bytes(&self) -> usize {
        self.entry_bytes
    }

    /// Bytes of the last snapshot that Raft got to send.
    pub(crate) const fn given_bytes(&self) -> usize {
        self.given_bytes.get()
    }

    /// Ages the snapshot cached for other members, and drops it on expiry.
    pub(crate) fn on_tick(&mut self) {
        if let Some((_, ticks)) = &mut self.offered {
            *ticks = ticks.saturating_sub(1);
        }
        self.offered.take_if(|(_, ticks)| *ticks == 0);
    }

    /// Members that vote.
    pub(crate) fn voters(&self) -> &[u64] {
        &self.remembered.voters
    }

    /// Non-voting members that are catching up.
    pub(crate) fn learners(&self) -> &[u64] {
        &self.remembered.learners
    }

    /// The newest snapshot's state, to start from.
    pub(crate) fn newest_snapshot(&self) -> Result<Option<WireSnapshot>, StorageError> {
        self.files.newest()
    }

    /// Whether Raft needs a newer snapshot than the current one.
    pub(crate) fn snapshot_wanted(&self) -> bool {
        self.snapshot_wanted.get()
    }

    /// Stores the membership after an applied entry, whose index is `at`; durable on return.
    pub(crate) fn set_members(
        &mut self,
        at: u64,
        voters: Vec<u64>,
        learners: Vec<u64>,
    ) -> Result<(), StorageError> {
        self.members_changed = at;
        self.remembered.voters = voters;
        self.remembered.learners = learners;
        self.log.set_state(&self.remembered.encode())?;
        self.sync()
    }

    /// Appends entries; the first may replace a suffix. Durable after [`Self::sync`].
    pub(crate) fn append(&mut self, entries: Vec<Entry>) -> Result<(), StorageError> {
        let Some(first) = entries.first().map(|entry| entry.index) else { return Ok(()) };
        if first < self.log.next_index() {
            self.log.truncate_suffix(first)?;
            let keep = first.saturating_sub(self.remembered.base.0 + 1);
            let keep = usize::try_from(keep).unwrap_or(usize::MAX).min(self.entries.len());
            self.entry_bytes -= self.entries.drain(keep..).map(|e| bytes_of(&e)).sum::<usize>();
        }
        for entry in entries {
            self.log.append(entry.index, &message::encode_entry(&entry))?;
            self.hold(entry);
        }
        Ok(())
    }

    /// Sets the hard state. Durable after [`Self::sync`].
    pub(crate) fn set_hard_state(&mut self, hard: &HardState) -> Result<(), StorageError> {
        assert!(hard.term >= self.remembered.term, "the Raft term decreased");
        self.remembered.term = hard.term;
        self.remembered.vote = hard.vote;
        self.remembered.commit = hard.commit;
        Ok(self.log.set_state(&self.remembered.encode())?)
    }

    /// Records a new commit index. It need not be durable, since Raft relearns it.
    pub(crate) fn set_commit(&mut self, commit: u64) {
        self.remembered.commit = self.remembered.commit.max(commit);
    }

    /// Makes everything written so far durable.
    pub(crate) fn sync(&mut self) -> Result<(), StorageError> {
        Ok(self.log.sync()?)
    }

    /// Seals the log in an idle moment: from now on the next open notices damage to what was synced
    /// last.
    pub(crate) fn seal(&mut self) -> Result<(), StorageError> {
        // An unsynced record (a commit index) follows the last synced group, so syncing it seals that group.
        if self.log.needs_sync() { self.sync() } else { Ok(self.log.seal()?) }
    }

    /// Installs a snapshot from the leader in place of everything; durable on return.
    pub(crate) fn install(&mut self, snapshot: &WireSnapshot) -> Result<(), StorageError> {
        self.files.write(snapshot)?;
        self.start_after(snapshot);
        self.log.set_state(&self.remembered.encode())?;
        self.log.reset(snapshot.index + 1)?;
        self.entries.clear();
        self.entry_bytes = 0;
        self.sync()
    }

    /// Entries after `index`.
    pub(crate) fn entries_after(&self, index: u64) -> impl Iterator<Item = Entry> {
        self.entries.iter().filter(move |entry| entry.index > index).cloned()
    }

    /// Last entry that is known to be committed.
    pub(crate) const fn commit(&self) -> u64 {
        self.remembered.commit
    }

    /// See [`crate::PersistentState::force_new_cluster`].
    pub(crate) fn force_new_cluster(&mut self, id: u64, data: Bytes) -> Result<u64, StorageError> {
        let (index, term) = (self.last() + SKIPPED, self.remembered.term + SKIPPED);
        self.install(&WireSnapshot { index, term, voters: vec![id], learners: Vec::new(), data })?;
        Ok(index)
    }

    /// Begins a snapshot of the state at `index`. `None` if the log lacks that entry, or if the membership has changed
    /// since, because the snapshot would list the current voters.
    pub(crate) fn begin_compaction(&self, index: u64, keep_from: u64) -> Option<Compaction> {
        let term = self.at(index).map(|entry| entry.term)?;
        if index < self.members_changed {
            return None;
        }
        let StoredState { voters, learners, .. } = self.remembered.clone();
        let snapshot = WireSnapshot { index, term, voters, learners, data: Bytes::new() };
        let keep_from = keep_from.max(self.first_index_within_budget(index));
        Some(Compaction { files: self.files.clone(), snapshot, keep_from })
    }

    /// The index, at most `index` + 1, from which the entries total at most [`KEPT_BYTES_MAX`].
    fn first_index_within_budget(&self, index: u64) -> u64 {
        let mut bytes = self.entry_bytes;
        let is_too_much = |entry: &&Entry| {
            let too_much = bytes > KEPT_BYTES_MAX && entry.index <= index;
            bytes -= bytes_of(entry);
            too_much
        };
        self.remembered.base.0 + 1 + self.entries.iter().take_while(is_too_much).count() as u64
    }

    /// After a snapshot is written: drops the entries before those that are kept.
    pub(crate) fn finish_compaction(
        &mut self,
        written: WrittenSnapshot,
    ) -> Result<(), StorageError> {
        let WrittenSnapshot { snapshot, keep_from } = written;
        let base = keep_from.min(snapshot.index + 1).saturating_sub(1);
        if self.snapshot_wanted.replace(false) {
            self.offered = Some((snapshot, OFFERED_TICKS));
        }
        // A snapshot from the leader may have replaced the log meanwhile.
        let Some(base_term) = self.at(base).map(|entry| entry.term) else { return Ok(()) };
        let dropped = base - self.remembered.base.0;
        self.remembered.base = (base, base_term);
        self.log.set_state(&self.remembered.encode())?;
        self.log.truncate_prefix(base + 1)?;
        self.sync()?;
        let dropped = usize::try_from(dropped).unwrap_or(0).min(self.entries.len());
        self.entry_bytes -= self.entries.drain(..dropped).map(|e| bytes_of(&e)).sum::<usize>();
        Ok(())
    }

    /// A snapshot for a member that needs one: the one just made, or the newest file.
    fn snapshot_to_send(&self) -> Result<Option<WireSnapshot>, StorageError> {
        match &self.offered {
            Some((snapshot, _)) => Ok(Some(snapshot.clone())),
            None => self.files.newest_up_to(READ_BYTES_MAX),
        }
    }
}

#[cfg(test)]
impl RaftStorage {
    /// All three parts of a compaction.
    pub(crate) fn compact(
        &mut self,
        index: u64,
        data: Vec<u8>,
        keep_from: u64,
    ) -> Result<(), StorageError> {
        match self.begin_compaction(index, keep_from) {
            Some(compaction) => self.finish_compaction(compaction.write(data)?),
            None => Ok(()),
        }
    }

    /// Term, vote, and every entry: what a member must never forget.
    pub(crate) fn promises(&self) -> (u64, u64, Vec<(u64, u64, Bytes)>) {
        let entries = self.entries.iter().map(|e| (e.index, e.term, e.data.clone())).collect();
        (self.remembered.term, self.remembered.vote, entries)
    }

    /// Index and term of the last entry.
    pub(crate) fn last_index_term(&self) -> (u64, u64) {
        self.entries.back().map_or(self.remembered.base, |entry| (entry.index, entry.term))
    }
}

impl Storage for RaftStorage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        let StoredState { term, vote, commit, .. } = self.remembered;
        let hard = HardState { term, vote, commit, ..HardState::default() };
        let mut members = ConfState::default();
        members.voters.clone_from(&self.remembered.voters);
        members.learners.clone_from(&self.remembered.learners);
        Ok(RaftState::new(hard, members))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.remembered.base.0 {
            return Err(raft::Error::Store(raft::StorageError::Compacted));
        }
        if high > self.last() + 1 {
            return Err(raft::Error::Store(raft::StorageError::Unavailable));
        }
        let mut entries: Vec<Entry> =
            (low..high).filter_map(|index| self.at(index).cloned()).collect();
        raft::util::limit_size(&mut entries, max_size.into());
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let (base, base_term) = self.remembered.base;
        if index == base {
            return Ok(base_term);
        }
        let missing = if index < base {
            raft::StorageError::Compacted
        } else {
            raft::StorageError::Unavailable
        };
        self.at(index).map(|entry| entry.term).ok_or(raft::Error::Store(missing))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.remembered.base.0 + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, _: u64) -> raft::Result<Snapshot> {
        let unavailable = raft::Error::Store(raft::StorageError::SnapshotTemporarilyUnavailable);
        match self.snapshot_to_send() {
            // A snapshot from before a membership change does not list the current voters.
            Ok(Some(newest))
                if newest.index >= request_index.max(self.remembered.base.0)
                    && newest.voters == self.remembered.voters
                    && newest.learners == self.remembered.learners =>
            {
                self.given_bytes.set(newest.data.len());
                Ok(newest.into())
            }
            Ok(_) => {
                self.snapshot_wanted.set(true);
                Err(unavailable)
            }
            Err(error) => {
                tracing::error!(%error, "cannot read the newest snapshot; taking a new one");
                self.snapshot_wanted.set(true);
                Err(unavailable)
            }
        }
    }
}

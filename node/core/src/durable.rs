//! The durable state of all replicas: the result of applying the journal's records in order.
//!
//! The same code runs in three places: in the core, in the journal's thread, which writes checkpoints, and at replay.
//! So a restart finds the state that the core had when the last durable record was written.
//!
//! Invariants, held by [`ReplicaDurable::check`]:
//! - epoch, generation, term and committed position never go back;
//! - no uncommitted entry lies at or below the committed position;
//! - positions of uncommitted entries rise.
//!
//! Whether a record is allowed is checked before it is written, not here.

use crate::by_chunk::ByChunk;
use crate::erased::ErasureRecords;
use crate::record::Record;
use crate::restores::{KeptTable, ResumePoints};
use alloc::sync::Arc;
use alloc::vec::Vec;
use ashlar_types::codec::{BufMut, CodecError, Reader, Wire, decode, encode};
use ashlar_types::message::data::{History, Uncommitted};
use ashlar_types::wire_struct;
use ashlar_types::{ChunkConfig, ChunkId, Epoch, Lsn, NodeId, ReplicaId, Term};

/// The durable state of one replica (design.md 4.6).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaDurable {
    /// This node's replica.
    pub replica: ReplicaId,
    /// The last adopted configuration, including epoch and generation floor.
    pub config: ChunkConfig,
    /// The highest term followed; lower ones are refused.
    pub term: Term,
    /// End of the contiguous prefix of writes.
    pub last: Lsn,
    /// Everything up to here is known to be committed.
    pub committed: Lsn,
    /// Writes, and ranges to be overwritten, that are not known to be committed.
    pub uncommitted: Vec<Uncommitted>,
    /// A promotion proposed in this epoch whose outcome is unknown.
    pub proposal: Option<PendingPromotion>,
    /// The store has lost part of this replica, so neither its state nor its blocks can be trusted. It is inactive
    /// until another incarnation replaces it.
    pub suspect: bool,
    /// Positions that stale replicas are checked against.
    pub resumed: ResumePoints,
    /// It is a learner whose fill has begun and not ended. Copies have no position that would show this.
    pub is_filling: bool,
    /// The terms that its history consists of.
    pub table: KeptTable,
}

/// A promotion proposed and not resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingPromotion {
    /// The expected epoch of the compare-and-set.
    pub epoch: Epoch,
    /// The learner.
    pub learner: ReplicaId,
}

wire_struct! {
    PendingPromotion { epoch, learner }
}

impl Wire for ReplicaDurable {
    fn put(&self, out: &mut impl BufMut) {
        self.replica.put(out);
        self.config.put(out);
        self.term.put(out);
        self.last.put(out);
        self.committed.put(out);
        self.uncommitted.put(out);
        self.proposal.put(out);
        self.suspect.put(out);
        // Omitted otherwise, so that earlier releases read what is written at their feature level.
        let has_table = self.table.is_kept();
        if !self.resumed.all().is_empty() || self.is_filling || has_table {
            self.resumed.put(out);
        }
        if self.is_filling || has_table {
            self.is_filling.put(out);
        }
        if has_table {
            self.table.put(out);
        }
    }
    fn get(from: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(Self {
            replica: Wire::get(from)?,
            config: Wire::get(from)?,
            term: Wire::get(from)?,
            last: Wire::get(from)?,
            committed: Wire::get(from)?,
            uncommitted: Wire::get(from)?,
            proposal: Wire::get(from)?,
            // Format version 1 ends here: damaged stores of that version refused to open.
            suspect: if from.left() == 0 { false } else { Wire::get(from)? },
            resumed: if from.left() == 0 { ResumePoints::default() } else { Wire::get(from)? },
            is_filling: if from.left() == 0 { false } else { Wire::get(from)? },
            table: if from.left() == 0 { KeptTable::default() } else { Wire::get(from)? },
        })
    }
}

impl ReplicaDurable {
    /// An empty replica under its first configuration.
    pub(crate) fn new(replica: ReplicaId, config: ChunkConfig) -> Self {
        Self {
            replica,
            config,
            term: Term::default(),
            last: Lsn::ZERO,
            committed: Lsn::ZERO,
            uncommitted: Vec::new(),
            proposal: None,
            suspect: false,
            resumed: ResumePoints::default(),
            is_filling: false,
            table: KeptTable::default(),
        }
    }

    /// The history that the replica reports to a primary that opens a term.
    #[must_use]
    pub fn history(&self) -> History {
        History {
            last: self.last,
            committed: self.committed,
            uncommitted: self.uncommitted.clone(),
        }
    }

    /// The highest incarnation that is refused once this replica is erased: all that existed up to its configuration.
    /// If that configuration names a later one on this node, that one is still to be created.
    pub(crate) fn highest_refused_incarnation(&self) -> Epoch {
        let later = |other: &ReplicaId| {
            other.node == self.replica.node && other.incarnation > self.replica.incarnation
        };
        match self.config.replicas().find(later) {
            Some(to_come) => Epoch(to_come.incarnation.0.saturating_sub(1)),
            None => self.config.epoch.max(Epoch(self.replica.incarnation.0)),
        }
    }

    /// Whether `uncommitted` lists every write that is not known to be committed. False after a fill, until the primary
    /// has reported the committed position.
    pub(crate) fn lists_all_uncommitted(&self) -> bool {
        let named = u64::try_from(self.uncommitted.len()).unwrap_or(u64::MAX);
        self.committed.term == self.last.term
            && self.committed.counter.saturating_add(named) >= self.last.counter
    }

    fn commit(&mut self, lsn: Lsn) {
        if lsn > self.committed {
            if lsn.term != self.committed.term {
                self.table.note_committed(self.committed, self.last);
            }
            self.committed = lsn;
            self.uncommitted.retain(|entry| entry.lsn > lsn);
        }
    }

    /// Panics if an invariant of this file does not hold.
    ///
    /// # Panics
    /// On a broken invariant: going on would lose data.
    pub fn check(&self) {
        assert!(
            self.uncommitted.iter().all(|entry| entry.lsn > self.committed),
            "{}: an entry at or below the committed position {} is kept as uncommitted",
            self.config.chunk,
            self.committed
        );
        assert!(
            self.uncommitted.windows(2).all(|w| matches!(w, [a, b] if a.lsn <= b.lsn)),
            "{}: uncommitted entries are out of order",
            self.config.chunk
        );
        assert!(
            self.term >= self.last.term,
            "{}: the last write is from a later term",
            self.config.chunk
        );
    }

    pub(crate) fn apply(&mut self, record: &Record) {
        match record {
            Record::Adopt { config, .. } => {
                assert!(config.epoch >= self.config.epoch, "{}: epoch decreased", config.chunk);
                assert!(
                    config.generation >= self.config.generation,
                    "{}: generation decreased",
                    config.chunk
                );
                self.table.on_adopt(&self.config, config);
                self.config = config.clone();
                self.proposal = self.proposal.filter(|p| p.epoch >= config.epoch);
                self.resumed.prune(config, self.replica);
                self.is_filling &= config.is_learner(self.replica);
            }
            Record::Resume { point, .. } => {
                self.resumed.add(*point);
                self.resumed.prune(&self.config, self.replica);
            }
            Record::FollowTerm { term, .. } => self.term = self.term.max(*term),
            Record::TakeOver { ranges, .. } => {
                for entry in ranges.iter().filter(|entry| entry.lsn > self.committed) {
                    // An interrupted opening restarts, and takes the same range over again.
                    if !self.uncommitted.contains(entry) {
                        self.uncommitted.push(*entry);
                    }
                }
                self.uncommitted.sort_by_key(|entry| entry.lsn);
            }
            Record::OpenTerm { term, base, overwrite, .. } => {
                assert!(*term >= self.term, "{}: term decreased", self.config.chunk);
                self.term = *term;
                self.commit(*base);
                self.table.on_open_term((*term, overwrite.len()), self.last);
                self.last = Lsn::opening(*term);
                self.uncommitted.clear();
                let mut at = self.last;
                self.uncommitted.extend(overwrite.iter().map(|range| {
                    at = at.next();
                    Uncommitted { lsn: at, range: *range }
                }));
            }
            Record::OpenFill { base, .. } => {
                self.term = self.term.max(base.term);
                self.table.on_open_fill(base.term);
                self.last = *base;
                // Only a restored primary fills a replica with a history that ends before its committed position.
                if self.committed > *base {
                    self.committed = Lsn::ZERO;
                }
                self.uncommitted.clear();
            }
            Record::Write { lsn, committed, data, .. } => {
                assert!(*lsn == self.last.next(), "{}: a write out of order", self.config.chunk);
                self.last = *lsn;
                self.commit(*committed);
                // Commits do not wait for a learner, so a write resent to it may already be committed.
                if *lsn > self.committed {
                    self.note_write(Uncommitted { lsn: *lsn, range: data.range });
                }
            }
            Record::Committed { lsn, .. } => self.commit(*lsn),
            Record::ProposePromotion { epoch, learner, .. } => {
                self.proposal = Some(PendingPromotion { epoch: *epoch, learner: *learner });
            }
            Record::Suspect { .. } => self.suspect = true,
            Record::Filling { is_filling, .. } => self.is_filling = *is_filling,
            Record::HistoryTable { table, .. } => self.table.replace(table),
            Record::Fill { .. } | Record::Erase { .. } | Record::Refuse { .. } => {}
        }
    }

    /// Adds the entry for a write. The entries for a term's first writes were already added by its opening.
    fn note_write(&mut self, entry: Uncommitted) {
        let at = self.uncommitted.partition_point(|known| known.lsn < entry.lsn);
        match self.uncommitted.get_mut(at) {
            Some(known) if known.lsn == entry.lsn => *known = entry,
            _ => self.uncommitted.insert(at, entry),
        }
    }
}

/// The state of all replicas that survives a restart. Clones are cheap (`by_chunk.rs`), so a snapshot can be written
/// out while records keep changing the original. Notes of erased replicas change rarely, and are copied on write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DurableState {
    replicas: ByChunk<ReplicaDurable>,
    erased: Arc<ErasureRecords>,
    has_gaps: bool,
}

/// Marks a tombstone in a checkpoint, in the field for the replica's node: no node has this number.
const ERASED: NodeId = NodeId(u32::MAX);
/// Marks, in the epoch field of a change, that the chunk has no replica here any more. Every other number may be a
/// node's.
const NO_REPLICA: Epoch = Epoch(u64::MAX - 1);
/// Likewise marks that the note of the chunk's erased replica was removed.
const NOT_ERASED: Epoch = Epoch(u64::MAX - 2);

/// Usual size of a replica, and size of the note of an erased one, in a checkpoint.
const REPLICA_BYTES: usize = 450;
const ERASED_BYTES: usize = 40;

/// What a checkpoint keeps of an erased replica.
struct Tombstone {
    mark: NodeId,
    chunk: ChunkId,
    epoch: Epoch,
}

wire_struct! {
    Tombstone { mark, chunk, epoch }
}

fn encode_mark(chunk: ChunkId, epoch: Epoch) -> Vec<u8> {
    encode(&Tombstone { mark: ERASED, chunk, epoch })
}

/// Preallocates the buffer: there may be a million replicas.
fn encode_replica(replica: &ReplicaDurable) -> Vec<u8> {
    let mut out = Vec::with_capacity(REPLICA_BYTES);
    replica.put(&mut out);
    out
}

impl DurableState {
    /// Applies a record. Records come in journal order.
    ///
    /// # Panics
    /// If a record contradicts earlier ones (a counter that decreases, a write out of order): only a bug can cause
    /// that, and continuing would lose data.
    pub fn apply(&mut self, record: &Record) {
        match record {
            Record::Adopt { replica, config } => {
                let chunk = config.chunk;
                let known = self.replicas.get_mut(chunk).filter(|r| r.replica == *replica);
                match known {
                    Some(known) => known.apply(record),
                    None => {
                        let new = ReplicaDurable::new(*replica, config.clone());
                        self.replicas.insert(chunk, new);
                        if self.erased.has(chunk) {
                            self.erased_mut().remove(chunk);
                        }
                    }
                }
            }
            Record::Erase { chunk } => {
                if let Some(replica) = self.replicas.remove(*chunk) {
                    self.erased_mut().note(*chunk, replica.highest_refused_incarnation());
                }
            }
            Record::Refuse { chunk, upto } => self.erased_mut().note(*chunk, *upto),
            Record::FollowTerm { chunk, .. }
            | Record::TakeOver { chunk, .. }
            | Record::OpenTerm { chunk, .. }
            | Record::OpenFill { chunk, .. }
            | Record::Write { chunk, .. }
            | Record::Fill { chunk, .. }
            | Record::Committed { chunk, .. }
            | Record::ProposePromotion { chunk, .. }
            | Record::Resume { chunk, .. }
            | Record::Filling { chunk, .. }
            | Record::HistoryTable { chunk, .. }
            | Record::Suspect { chunk } => {
                if let Some(replica) = self.replicas.get_mut(*chunk) {
                    replica.apply(record);
                }
            }
        }
    }

    fn erased_mut(&mut self) -> &mut ErasureRecords {
        Arc::make_mut(&mut self.erased)
    }

    /// Records that the store has lost unknown records, so it may have held chunks that it does not know.
    pub fn note_gaps(&mut self) {
        self.has_gaps = true;
    }

    /// See [`Self::note_gaps`].
    #[must_use]
    pub const fn has_gaps(&self) -> bool {
        self.has_gaps
    }

    /// One replica.
    #[must_use]
    pub fn get(&self, chunk: ChunkId) -> Option<&ReplicaDurable> {
        self.replicas.get(chunk)
    }

    /// All replicas, by chunk.
    pub fn iter(&self) -> impl Iterator<Item = (&ChunkId, &ReplicaDurable)> {
        self.replicas.values().map(|replica| (&replica.config.chunk, replica))
    }

    /// Chunks with an erased replica, each with the epoch up to which incarnations are refused. An ended volume appears
    /// as chunk 0 with the highest epoch.
    pub fn erased(&self) -> impl Iterator<Item = (ChunkId, Epoch)> + '_ {
        self.erased.iter()
    }

    /// How many replicas.
    #[must_use]
    pub fn len(&self) -> usize {
        self.replicas.len()
    }

    /// Whether there are no replicas.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.replicas.len() == 0
    }

    /// The state as byte strings, one for each replica, held or erased: what a checkpoint writes.
    pub fn encode(&self) -> impl Iterator<Item = Vec<u8>> + '_ {
        let erased = self.erased().map(|(chunk, epoch)| encode_mark(chunk, epoch));
        self.replicas.values().map(encode_replica).chain(erased)
    }

    /// Estimated size of [`Self::encode`], without visiting each replica.
    #[must_use]
    pub fn estimated_bytes(&self) -> usize {
        self.replicas.len() * REPLICA_BYTES + self.erased.len() * ERASED_BYTES
    }

    /// The delta from `before`, an earlier clone, as byte strings for [`Self::load`].
    pub fn encode_since<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = Vec<u8>> + 'a {
        let replicas =
            self.replicas.changes(&before.replicas).map(|(chunk, replica)| match replica {
                Some(replica) => encode_replica(replica),
                None => encode_mark(chunk, NO_REPLICA),
            });
        let changed = !Arc::ptr_eq(&self.erased, &before.erased);
        let erased = changed.then(|| self.erased.changes(&before.erased)).into_iter().flatten();
        replicas.chain(erased.map(|(chunk, epoch)| encode_mark(chunk, epoch.unwrap_or(NOT_ERASED))))
    }

    /// Loads one byte string of [`Self::encode`] or [`Self::encode_since`] from a checkpoint.
    ///
    /// # Errors
    /// If the bytes do not encode a replica.
    pub fn load(&mut self, bytes: &[u8]) -> Result<(), CodecError> {
        if NodeId::get(&mut Reader::new(bytes))? != ERASED {
            let replica: ReplicaDurable = decode(bytes)?;
            self.replicas.insert(replica.config.chunk, replica);
            return Ok(());
        }
        let Tombstone { chunk, epoch, .. } = decode(bytes)?;
        match epoch {
            NO_REPLICA => drop(self.replicas.remove(chunk)),
            NOT_ERASED => self.erased_mut().remove(chunk),
            _kept => self.erased_mut().set(chunk, epoch),
        }
        Ok(())
    }
}

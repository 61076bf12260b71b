//! The records of the journal: everything that must survive a restart of the node.
//!
//! A record is durable before any message that depends on it leaves the node (`gate.rs`). Replaying the records in
//! order gives the [`crate::durable::DurableState`] and the blocks (design.md 4.6). The journal stores the fields
//! (`put_fields`) separately from the blocks, so that blocks stay aligned.

use crate::restores::ResumePoint;
use alloc::boxed::Box;
use alloc::vec::Vec;
use ashlar_types::codec::{BufMut, CodecError, Reader, Wire};
use ashlar_types::message::data::Uncommitted;
use ashlar_types::message::history_table::HistoryTable;
use ashlar_types::{BlockData, BlockRange, ChunkConfig, ChunkId, Epoch, Lsn, ReplicaId, Term};
use bytes::Bytes;

/// Number of a record in its store's journal; counts up without gaps from 1 in each process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JournalSeq(pub u64);

/// A record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// The replica adopts a configuration. The first one creates it, empty.
    Adopt {
        /// This node's replica.
        replica: ReplicaId,
        /// The configuration.
        config: ChunkConfig,
    },
    /// The replica follows a term, and refuses lower ones from now on.
    FollowTerm {
        /// The chunk.
        chunk: ChunkId,
        /// The term followed.
        term: Term,
    },
    /// A new primary will copy these ranges from the replica with the longest history. Until then they may differ.
    TakeOver {
        /// The chunk.
        chunk: ChunkId,
        /// The ranges, with their positions in that history.
        ranges: Vec<Uncommitted>,
    },
    /// The replica opens a term. The first writes of the term overwrite the named ranges, one write for each, in this
    /// order.
    OpenTerm {
        /// The chunk.
        chunk: ChunkId,
        /// The term.
        term: Term,
        /// The committed position on which the term is based.
        base: Lsn,
        /// What its first writes overwrite.
        overwrite: Vec<BlockRange>,
    },
    /// A fill begins: the learner gets every write after `base`. Its earlier position no longer applies.
    OpenFill {
        /// The chunk.
        chunk: ChunkId,
        /// Last position before the stream.
        base: Lsn,
    },
    /// A write.
    Write {
        /// The chunk.
        chunk: ChunkId,
        /// Its position: the next one of the replica.
        lsn: Lsn,
        /// Everything up to here is committed.
        committed: Lsn,
        /// The content.
        data: BlockData,
    },
    /// Content without a position: a copy for a learner, or a range that a new primary takes over.
    Fill {
        /// The chunk.
        chunk: ChunkId,
        /// The content.
        data: BlockData,
    },
    /// Everything up to `lsn` is committed. The record causes no sync of its own.
    Committed {
        /// The chunk.
        chunk: ChunkId,
        /// The position.
        lsn: Lsn,
    },
    /// The promotion of a learner is about to be proposed. The learner counts as in sync until a later epoch is adopted
    /// (design.md section 3).
    ProposePromotion {
        /// The chunk.
        chunk: ChunkId,
        /// The expected epoch of the compare-and-set.
        epoch: Epoch,
        /// The learner.
        learner: ReplicaId,
    },
    /// The replica is erased, with its blocks and its state.
    Erase {
        /// The chunk.
        chunk: ChunkId,
    },
    /// Records an order to erase a replica that does not exist here. No incarnation of the chunk up to this epoch is
    /// created any more. The highest epoch means that the whole volume has ended, and replaces the notes of its erased
    /// replicas. (The previous release treats it as an ordinary note, and keeps the others.)
    Refuse {
        /// The chunk.
        chunk: ChunkId,
        /// The epoch.
        upto: Epoch,
    },
    /// The store has lost part of the replica, so its state and blocks can no longer be trusted. Only a new, completely
    /// filled incarnation can replace it (design.md 4.6).
    Suspect {
        /// The chunk.
        chunk: ChunkId,
    },
    /// A restarted replica has opened a term while others were stale. Written only from feature level 2.
    Resume {
        /// The chunk.
        chunk: ChunkId,
        /// Where its history ended.
        point: ResumePoint,
    },
    /// A fill begins or ends. Written only from feature level 4.
    Filling {
        /// The chunk.
        chunk: ChunkId,
        /// Whether copies are still to come.
        is_filling: bool,
    },
    /// Replaces the replica's history table. It precedes the opening of a term or a fill. Written only from feature
    /// level 5.
    HistoryTable {
        /// The chunk.
        chunk: ChunkId,
        /// The table.
        table: Box<HistoryTable>,
    },
}

impl Record {
    /// The chunk that the record is about.
    #[must_use]
    pub const fn chunk(&self) -> ChunkId {
        match self {
            Self::Adopt { config, .. } => config.chunk,
            Self::FollowTerm { chunk, .. }
            | Self::TakeOver { chunk, .. }
            | Self::OpenTerm { chunk, .. }
            | Self::OpenFill { chunk, .. }
            | Self::Write { chunk, .. }
            | Self::Fill { chunk, .. }
            | Self::Committed { chunk, .. }
            | Self::ProposePromotion { chunk, .. }
            | Self::Erase { chunk }
            | Self::Refuse { chunk, .. }
            | Self::Resume { chunk, .. }
            | Self::Filling { chunk, .. }
            | Self::HistoryTable { chunk, .. }
            | Self::Suspect { chunk } => *chunk,
        }
    }

    /// Blocks that the record changes.
    #[must_use]
    pub const fn content(&self) -> Option<&BlockData> {
        match self {
            Self::Write { data, .. } | Self::Fill { data, .. } => Some(data),
            Self::Adopt { .. }
            | Self::FollowTerm { .. }
            | Self::TakeOver { .. }
            | Self::OpenTerm { .. }
            | Self::OpenFill { .. }
            | Self::Committed { .. }
            | Self::ProposePromotion { .. }
            | Self::Erase { .. }
            | Self::Refuse { .. }
            | Self::Resume { .. }
            | Self::Filling { .. }
            | Self::HistoryTable { .. }
            | Self::Suspect { .. } => None,
        }
    }

    /// Whether the record may be lost in a crash: that costs some work and no data. Such a record needs no sync.
    #[must_use]
    pub const fn may_wait(&self) -> bool {
        matches!(self, Self::Committed { .. })
    }

    /// Appends everything but the bytes of the blocks.
    pub fn put_fields(&self, out: &mut impl BufMut) {
        match self {
            Self::Adopt { replica, config } => {
                out.put_u8(1);
                replica.put(out);
                config.put(out);
            }
            Self::FollowTerm { chunk, term } => {
                put_head(2, *chunk, out);
                term.put(out);
            }
            Self::TakeOver { chunk, ranges } => {
                put_head(3, *chunk, out);
                ranges.put(out);
            }
            Self::OpenTerm { chunk, term, base, overwrite } => {
                put_head(4, *chunk, out);
                term.put(out);
                base.put(out);
                overwrite.put(out);
            }
            Self::OpenFill { chunk, base } => {
                put_head(5, *chunk, out);
                base.put(out);
            }
            Self::Write { chunk, lsn, committed, data } => {
                put_head(6, *chunk, out);
                lsn.put(out);
                committed.put(out);
                put_content(data, out);
            }
            Self::Fill { chunk, data } => {
                put_head(7, *chunk, out);
                put_content(data, out);
            }
            Self::Committed { chunk, lsn } => {
                put_head(8, *chunk, out);
                lsn.put(out);
            }
            Self::ProposePromotion { chunk, epoch, learner } => {
                put_head(9, *chunk, out);
                epoch.put(out);
                learner.put(out);
            }
            Self::Erase { chunk } => {
                put_head(10, *chunk, out);
            }
            Self::Suspect { chunk } => {
                put_head(11, *chunk, out);
            }
            Self::Refuse { chunk, upto } => {
                put_head(12, *chunk, out);
                upto.put(out);
            }
            Self::Resume { chunk, point } => {
                put_head(13, *chunk, out);
                point.put(out);
            }
            Self::Filling { chunk, is_filling } => {
                put_head(14, *chunk, out);
                is_filling.put(out);
            }
            Self::HistoryTable { chunk, table } => {
                put_head(15, *chunk, out);
                table.put(out);
            }
        }
    }

    /// Reads what [`Self::put_fields`] wrote; `data` holds the blocks, which are not checksummed here.
    ///
    /// # Errors
    /// If the bytes do not encode a record, or blocks and fields do not match.
    pub fn get(fields: &mut Reader<'_>, data: Bytes) -> Result<Self, CodecError> {
        let record = Self::get_apart(fields, data)?;
        match record.content() {
            Some(content) if content.check().is_err() => Err(CodecError::Value),
            Some(_) | None => Ok(record),
        }
    }

    /// Reads a record whose blocks are stored elsewhere: `data` is taken as it is.
    ///
    /// # Errors
    /// If the bytes do not encode a record.
    pub fn get_apart(fields: &mut Reader<'_>, data: Bytes) -> Result<Self, CodecError> {
        let kind = u8::get(fields)?;
        let chunk_first = kind != 1;
        if !chunk_first {
            return Ok(Self::Adopt { replica: Wire::get(fields)?, config: Wire::get(fields)? });
        }
        let chunk = Wire::get(fields)?;
        Ok(match kind {
            2 => Self::FollowTerm { chunk, term: Wire::get(fields)? },
            3 => Self::TakeOver { chunk, ranges: Wire::get(fields)? },
            4 => Self::OpenTerm {
                chunk,
                term: Wire::get(fields)?,
                base: Wire::get(fields)?,
                overwrite: Wire::get(fields)?,
            },
            5 => Self::OpenFill { chunk, base: Wire::get(fields)? },
            6 => Self::Write {
                chunk,
                lsn: Wire::get(fields)?,
                committed: Wire::get(fields)?,
                data: get_content(fields, data)?,
            },
            7 => Self::Fill { chunk, data: get_content(fields, data)? },
            8 => Self::Committed { chunk, lsn: Wire::get(fields)? },
            9 => Self::ProposePromotion {
                chunk,
                epoch: Wire::get(fields)?,
                learner: Wire::get(fields)?,
            },
            10 => Self::Erase { chunk },
            11 => Self::Suspect { chunk },
            12 => Self::Refuse { chunk, upto: Wire::get(fields)? },
            13 => Self::Resume { chunk, point: Wire::get(fields)? },
            14 => Self::Filling { chunk, is_filling: Wire::get(fields)? },
            15 => Self::HistoryTable { chunk, table: Wire::get(fields)? },
            other => return Err(CodecError::Case(other)),
        })
    }
}

fn put_head(kind: u8, chunk: ChunkId, out: &mut impl BufMut) {
    out.put_u8(kind);
    chunk.put(out);
}

fn put_content(data: &BlockData, out: &mut impl BufMut) {
    data.range.put(out);
    data.sums.put(out);
}

fn get_content(fields: &mut Reader<'_>, data: Bytes) -> Result<BlockData, CodecError> {
    Ok(BlockData { range: Wire::get(fields)?, sums: Wire::get(fields)?, data })
}

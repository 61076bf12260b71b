//! Damage found in a store, recorded in the superblock until every affected replica carries its own
//! mark (design.md 4.6).
//!
//! Order: the record is durable before any evidence of the damage is overwritten or wiped; opening
//! a store with such a record marks the replicas as suspect; the next checkpoint contains these
//! marks and clears the record. After a crash in between, either the damage or the record is found
//! again.

use crate::log_line::log_line;
use ashlar_node_core::LogLine;
use ashlar_node_core::durable::{DurableState, ReplicaDurable};
use ashlar_node_core::record::Record;
use ashlar_types::codec::{BufMut, CodecError, Reader, Wire};
use ashlar_types::{ChunkId, Lsn};

/// Replicas whose state or content may differ from what was reported durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Suspects {
    scope: SuspectScope,
    /// Records with unknown content were lost. Never cleared: such a store may have held chunks
    /// that it no longer knows.
    has_gaps: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SuspectScope {
    #[default]
    None,
    /// One replica; all others are proven intact.
    Chunk(ChunkId),
    All,
}

impl Suspects {
    /// Marks one replica as suspect.
    pub(crate) fn add(&mut self, chunk: ChunkId) {
        self.scope = match self.scope {
            SuspectScope::None => SuspectScope::Chunk(chunk),
            SuspectScope::Chunk(known) if known == chunk => self.scope,
            // Two at once are rare: it is cheaper to refill all replicas than to maintain a list.
            SuspectScope::Chunk(_) | SuspectScope::All => SuspectScope::All,
        };
    }

    /// Marks every replica of the store as suspect.
    pub(crate) const fn mark_all_suspect(&mut self) {
        self.scope = SuspectScope::All;
    }

    /// Marks every replica as suspect, and records that the store may have forgotten some.
    pub(crate) const fn add_gap(&mut self) {
        self.scope = SuspectScope::All;
        self.has_gaps = true;
    }

    /// Whether there are replicas to be marked.
    pub(crate) fn is_open(&self) -> bool {
        self.scope != SuspectScope::None
    }

    /// The record after a checkpoint with the marks.
    pub(crate) fn settled(self) -> Self {
        Self { scope: SuspectScope::None, ..self }
    }

    /// Marks the affected replicas.
    pub(crate) fn mark(&self, state: &mut DurableState) {
        let concerns = |chunk: ChunkId, replica: &ReplicaDurable| {
            let doubted = match self.scope {
                SuspectScope::None => false,
                SuspectScope::Chunk(doubted) => doubted == chunk,
                SuspectScope::All => true,
            };
            // With gaps, a new replica that should be in sync is created with a mark. A crash may
            // have kept the first record and lost the second.
            let in_sync = replica.config.is_in_sync(replica.replica);
            doubted || (self.has_gaps && in_sync && replica.last == Lsn::ZERO)
        };
        let concerned: Vec<ChunkId> = state
            .iter()
            .filter(|(chunk, replica)| !replica.suspect && concerns(**chunk, replica))
            .map(|(chunk, _)| *chunk)
            .collect();
        for chunk in concerned {
            log_line!(LogLine::LostPart, %chunk);
            state.apply(&Record::Suspect { chunk });
        }
        if self.has_gaps {
            state.note_gaps();
        }
    }
}

/// All zeros mean no damage, as in superblocks written before this field existed.
impl Wire for Suspects {
    fn put(&self, out: &mut impl BufMut) {
        let (kind, chunk) = match self.scope {
            SuspectScope::None => (0, None),
            SuspectScope::Chunk(chunk) => (1, Some(chunk)),
            SuspectScope::All => (2, None),
        };
        out.put_u8(kind);
        self.has_gaps.put(out);
        if let Some(chunk) = chunk {
            chunk.put(out);
        }
    }
    fn get(from: &mut Reader<'_>) -> Result<Self, CodecError> {
        let kind = u8::get(from)?;
        let has_gaps = bool::get(from)?;
        let scope = match kind {
            0 => SuspectScope::None,
            1 => SuspectScope::Chunk(Wire::get(from)?),
            2 => SuspectScope::All,
            other => return Err(CodecError::Case(other)),
        };
        Ok(Self { scope, has_gaps })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::codec::{decode, encode};
    use ashlar_types::{ChunkIndex, VolumeId};

    fn chunk(n: u32) -> ChunkId {
        let volume = VolumeId { zone: "a".parse().unwrap(), uuid: 1 };
        ChunkId { volume, index: ChunkIndex(n) }
    }

    #[test]
    fn doubt_only_grows_until_it_is_settled_and_gaps_stay() {
        let mut suspects = Suspects::default();
        assert!(!suspects.is_open());
        suspects.add(chunk(1));
        suspects.add(chunk(1));
        assert_eq!(suspects.scope, SuspectScope::Chunk(chunk(1)));
        assert_eq!(decode(&encode(&suspects)), Ok(suspects));
        suspects.add(chunk(2));
        assert_eq!(suspects.scope, SuspectScope::All);
        suspects.add(chunk(1));
        assert_eq!(suspects.scope, SuspectScope::All);
        suspects.add_gap();
        assert_eq!(decode(&encode(&suspects)), Ok(suspects));
        let settled = suspects.settled();
        assert!(!settled.is_open() && settled.has_gaps);
        assert_eq!(decode(&[0, 0]), Ok(Suspects::default()));
    }
}

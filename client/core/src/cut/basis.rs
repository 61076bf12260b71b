//! What a snapshot was read from. It decides whose change marks the next one may trust.
//!
//! The marks of the replica that was read are exact. Another replica may have been at another position. If both were
//! proven, they differed only in their uncommitted ranges: its own are among its marks, and the others are kept here.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::codec::{decode, encode};
use ashlar_types::message::cut::{CutId, ViewNeed, ViewState};
use ashlar_types::{BlockRange, ChunkIndex, NodeId, wire_struct};
use core::ops::Range;

/// Version of the encoding.
const VERSION: u8 = 1;
/// With more uncommitted ranges, only the marks of the replica that was read are trusted.
const RANGES_MAX: usize = 128;

/// The basis of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CutBasis {
    /// Its cut. Only the processes and replicas that took part have marks for it.
    pub cut: CutId,
    /// The chunks that were read, or found unchanged.
    pub chunks: BTreeMap<ChunkIndex, ChunkBasis>,
}

/// The basis of one chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkBasis {
    /// The node whose view was read.
    pub source: NodeId,
    /// Other nodes whose marks may be trusted.
    others: Vec<NodeId>,
    /// The uncommitted ranges of the view that was read, if there are such others.
    uncommitted: Vec<BlockRange>,
}

wire_struct! {
    ChunkBasis { source, others, uncommitted }
}

impl CutBasis {
    /// Its bytes.
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        encode(&((VERSION, self.cut), self.chunks.into_iter().collect::<Vec<_>>()))
    }

    /// Reads what [`Self::encode`] wrote. Without a basis, everything is compared.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let ((version, cut), chunks): ((u8, CutId), Vec<(ChunkIndex, ChunkBasis)>) =
            decode(bytes).ok()?;
        let is_valid = version == VERSION
            && chunks.iter().all(|(_, chunk)| chunk.uncommitted.len() <= RANGES_MAX);
        is_valid.then(|| Self { cut, chunks: chunks.into_iter().collect() })
    }

    /// Has the chunks that hold these bytes compared in full, because marks do not tell how they differ from the
    /// snapshot: it ends within them, or a later upload has replaced some of it.
    pub fn forget(&mut self, bytes: Range<u64>, chunk_bytes: u64) {
        let chunks = bytes.start / chunk_bytes..bytes.end.div_ceil(chunk_bytes);
        for index in chunks.filter(|_| !bytes.is_empty()).map_while(|at| at.try_into().ok()) {
            self.chunks.remove(&ChunkIndex(index));
        }
    }
}

impl ChunkBasis {
    /// The basis of a view, given all proven views of its chunk.
    pub(super) fn new(source: NodeId, view: &ViewState, proven: &[(NodeId, &ViewState)]) -> Self {
        let comparable =
            proven.iter().filter(|(_, view)| view.lists_all_uncommitted).map(|(node, _)| *node);
        let (own, others): (Vec<NodeId>, _) = comparable.partition(|node| *node == source);
        if own.is_empty() || view.uncommitted.len() > RANGES_MAX {
            return Self { source, others: Vec::new(), uncommitted: Vec::new() };
        }
        Self { source, others, uncommitted: view.uncommitted.clone() }
    }

    /// Which blocks of a later view may differ from this chunk; `None`: all.
    pub(super) fn need(&self, node: NodeId, view: &ViewState) -> Option<ViewNeed> {
        let has_changed = view.has_changed?;
        let also = if node == self.source {
            Vec::new()
        } else {
            self.others.contains(&node).then(|| self.uncommitted.clone())?
        };
        Some(if has_changed || !also.is_empty() {
            ViewNeed::Changes { also }
        } else {
            ViewNeed::Nothing
        })
    }
}

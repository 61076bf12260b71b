//! What a primary tells its followers about restores. Earlier releases know no message for that, so both notices are
//! sent as `Collected`, which those releases ignore from a primary (wire.md).

use super::resume_points::ResumePoint;
use alloc::vec::Vec;
use ashlar_types::message::data::{DataMessage, History};
use ashlar_types::{ChunkId, Epoch, Lsn, Term};

/// The meaning of a `Collected` that comes from the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PrimaryNotice {
    /// A stale replica is to be checked against this point (`resume_points.rs`).
    ResumePoint(ResumePoint),
    /// The history that a learner is filled with has left a term at `end`, for the term `next` (`left_terms.rs`).
    LeftTerm { end: Lsn, next: Term },
}

impl PrimaryNotice {
    /// No chunk has epoch 0, so that epoch marks the end of a term.
    pub(crate) const fn decode(epoch: Epoch, history: &History) -> Self {
        match epoch {
            Epoch(0) => Self::LeftTerm { end: history.committed, next: history.last.term },
            epoch => Self::ResumePoint(ResumePoint { epoch, last: history.last }),
        }
    }

    pub(crate) const fn encode(self, chunk: ChunkId, term: Term) -> DataMessage {
        let (epoch, last, committed) = match self {
            Self::ResumePoint(ResumePoint { epoch, last }) => (epoch, last, Lsn::ZERO),
            Self::LeftTerm { end, next } => (Epoch(0), Lsn::opening(next), end),
        };
        let history = History { last, committed, uncommitted: Vec::new() };
        DataMessage::Collected { chunk, epoch, term, history }
    }
}

//! Grades a snapshot from all that is known when it is listed.

use super::ChunkGrade;

/// How far a snapshot can be trusted, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CutGrade {
    /// It holds every write that was acknowledged before the cut.
    Consistent,
    /// It does as far as anybody knows.
    Unproven,
    /// Some of it is known to be stale or missing.
    Partial,
}

/// What decides the grade of one volume's snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CutFacts {
    /// The worst grade of its chunks.
    pub worst_chunk: ChunkGrade,
    /// Where the volume ends, and which parts a restore has yet to fetch, is certain.
    pub is_extent_proven: bool,
    /// A salvage may have set a chunk back, by a read of the zone's state after the cut. Replicas that agree prove
    /// nothing about such a chunk.
    pub is_at_risk: bool,
    /// Zeros stand in for blocks that could not be read.
    pub has_lost_blocks: bool,
}

impl CutFacts {
    /// The grade.
    #[must_use]
    pub fn grade(self) -> CutGrade {
        match self.worst_chunk {
            _ if self.is_at_risk || self.has_lost_blocks => CutGrade::Partial,
            ChunkGrade::Stale | ChunkGrade::Missing => CutGrade::Partial,
            ChunkGrade::Proven if self.is_extent_proven => CutGrade::Consistent,
            ChunkGrade::Proven | ChunkGrade::Unproven => CutGrade::Unproven,
        }
    }
}

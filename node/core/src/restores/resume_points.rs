//! Where a chunk's history was resumed from a disk while other replicas were away (decisions/0027).
//!
//! A disk that was restored from a snapshot looks intact. Only a replica that was away can show that it lacked
//! committed writes, and later terms would hide that, as their positions are higher. So the position is kept for as
//! long as such a *referee* is stale. `referees.rs` asks them.

use alloc::vec::Vec;
use ashlar_types::{ChunkConfig, Epoch, Lsn, ReplicaId, StaleInfo, wire_struct};

/// The end of the history on which a restarted replica opened a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ResumePoint {
    /// Epoch of the opening.
    pub epoch: Epoch,
    /// No replica that was stale by then can know a later position to be committed, unless a disk was rolled back.
    pub last: Lsn,
}

/// The points that have a referee, oldest first. Empty for nearly all replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResumePoints {
    points: Vec<ResumePoint>,
}

wire_struct! {
    ResumePoint { epoch, last }
    ResumePoints { points }
}

impl ResumePoints {
    pub(crate) fn all(&self) -> &[ResumePoint] {
        &self.points
    }

    /// The point for which a stale replica is a referee: the first since it left.
    pub(crate) fn refereed_by(&self, info: StaleInfo) -> Option<ResumePoint> {
        self.points.iter().copied().find(|point| !info.suspect && info.last_in_sync < point.epoch)
    }

    /// Whether some stale replica would be a referee for this point rather than for a known one.
    pub(crate) fn needs(&self, point: ResumePoint, config: &ChunkConfig) -> bool {
        config.stale.iter().any(|(_, info)| {
            !info.suspect
                && info.last_in_sync < point.epoch
                && self.refereed_by(*info).is_none_or(|known| point < known)
        })
    }

    pub(crate) fn add(&mut self, point: ResumePoint) {
        self.points.push(point);
        self.points.sort_unstable();
    }

    /// Drops the points without a referee. A replica that has left drops all: it is either filled again, or salvaged,
    /// which overrules the referees.
    pub(crate) fn prune(&mut self, config: &ChunkConfig, me: ReplicaId) {
        for point in core::mem::take(&mut self.points) {
            if !config.is_stale(me) && self.needs(point, config) {
                self.points.push(point);
            }
        }
    }
}

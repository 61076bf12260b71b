//! The state of one node: what its disk holds, and what its process remembers. Follows `ReplicaDurable`, `Replica` and
//! `Primary` of `node/core`, with the same names.

use super::config::{Config, Lsn, NODES, Place, Term};
use super::forked::LeftTerms;
use super::marks::Marks;
use super::referees::{Referee, ResumePoint};

/// A set of client writes, one bit each. Every write goes to a block of its own, so no later write hides a loss.
pub(super) type Writes = u8;

/// What survives a crash, and what a restore puts back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Disk {
    pub(super) start: u8,
    /// The incarnation of the replica, or 0 if the disk holds none.
    pub(super) incarnation: u8,
    pub(super) config: Config,
    /// The highest term that the replica has promised to follow.
    pub(super) term: Term,
    pub(super) last: Lsn,
    pub(super) committed: Lsn,
    pub(super) content: Writes,
    /// The blocks that were written after the committed position.
    pub(super) uncommitted: Writes,
    pub(super) is_suspect: bool,
    pub(super) is_filling: bool,
    /// In the history table: the latest election has kept the generation.
    pub(super) is_failover: bool,
    /// In the history table: an election may have been a salvage.
    pub(super) may_be_salvaged: bool,
    /// In the history table: for each replica, the epochs after the first and up to the second, in which it was away.
    pub(super) absences: [Option<(u8, u8)>; NODES],
    /// For each stale replica, the resume point that it has to confirm.
    pub(super) resume_points: [Option<ResumePoint>; NODES],
}

impl Disk {
    /// Records that everything up to the last position is committed.
    pub(super) const fn commit_all(&mut self) {
        (self.committed, self.uncommitted) = (self.last, 0);
    }

    /// Replaces some blocks by those of another replica.
    pub(super) const fn copy_blocks(&mut self, blocks: Writes, source: Writes) {
        self.content = self.content & !blocks | source & blocks;
    }

    /// Keeps the absences that concern a stale replica.
    pub(super) fn note_absences(&mut self) {
        let Config { places, epoch, .. } = self.config;
        let is_needed = |(after, upto): &(u8, u8)| {
            let mut left = places.iter().filter_map(|place| place.sound_stale_since());
            left.any(|since| *after < since && since <= *upto)
        };
        for (known, place) in self.absences.iter_mut().zip(places) {
            let after = place.sound_stale_since().or((place == Place::Learner).then_some(0));
            let kept = known.filter(is_needed);
            let new = after.map(|after| (kept.map_or(after, |kept| kept.0.min(after)), epoch));
            *known = new.or(kept).filter(is_needed);
        }
    }

    /// Whether at most one of the in-sync replicas was in sync in that epoch too.
    pub(super) fn has_one_source(&self, epoch: u8) -> bool {
        let was_absent = |node: usize| {
            self.absences[node].is_some_and(|(after, upto)| after < epoch && epoch <= upto)
        };
        let is_source =
            |node: &usize| self.config.incarnations[*node] <= epoch && !was_absent(*node);
        self.config.in_sync().filter(is_source).count() <= 1
    }

    pub(super) const fn committed_content(&self) -> Writes {
        self.content & !self.uncommitted
    }
}

/// How far a primary has come in its term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Phase {
    /// The replica is not a primary.
    #[default]
    NotPrimary,
    Collecting,
    /// The term is open on the primary, which waits for its followers or referees.
    Overwriting,
    Serving,
    /// The primary lacks committed writes of a follower, and waits for another primary to be elected.
    MissingCommitted,
    /// The chunk is stopped with a named cause, until an operator salvages it.
    Diverged,
}

/// What a process knows as the primary of one term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Primary {
    pub(super) phase: Phase,
    pub(super) term: Term,
    /// The history of the primary comes from its disk alone.
    pub(super) is_unconfirmed: bool,
    /// The election is known not to be a salvage.
    pub(super) is_failover: bool,
    /// The terms that learners are told of.
    pub(super) left_terms: LeftTerms,
    /// The stale replicas that have not answered yet.
    pub(super) referees: [Option<Referee>; NODES],
    /// Under `Principle::CompareHistories`, tells this term from a forgotten one with the same numbers.
    pub(super) nonce: u8,
}

impl Primary {
    /// Whether the replica is a primary that has not given up.
    pub(super) const fn is_active(&self) -> bool {
        matches!(self.phase, Phase::Collecting | Phase::Overwriting | Phase::Serving)
    }
}

/// What a crash erases, and what a restore with memory puts back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Memory {
    pub(super) primary: Primary,
    /// The replica was found on disk, and no primary has shown since that it is up to date.
    pub(super) is_unconfirmed: bool,
    /// The replica has seen that the latest election kept the generation, which no salvage does.
    pub(super) has_seen_failover: bool,
    pub(super) left_terms: LeftTerms,
    pub(super) marks: Marks,
    /// Some chunk of the store has shown a restore to this process.
    pub(super) is_rolled_back: bool,
    /// Under `Principle::WaitForPeers`, the replica has restarted and has not been confirmed since.
    pub(super) waits_for_peers: bool,
}

/// Whether a node has a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum Process {
    #[default]
    Down,
    /// The node is down, and its next process is the first since a restore.
    Restored,
    Running,
    /// The control plane has refused the node's registration, and the node has closed its ports for good.
    Refused,
}

/// One node with one store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Node {
    pub(super) process: Process,
    pub(super) disk: Disk,
    pub(super) memory: Memory,
}

impl Node {
    pub(super) fn is_running(&self) -> bool {
        self.process == Process::Running
    }

    pub(super) fn is_serving(&self) -> bool {
        self.memory.primary.phase == Phase::Serving
    }

    /// The place of this node's replica in the configuration that it has adopted.
    pub(super) fn own_place(&self, id: usize) -> Place {
        self.disk.config.place_of(id, self.disk.incarnation)
    }

    /// Whether this node reports the replica that a configuration names as suspect or gone. A node without any replica
    /// does not: it creates an empty one.
    pub(super) fn is_unusable(&self, id: usize, config: &Config) -> bool {
        self.disk.is_suspect || ![0, config.incarnations[id]].contains(&self.disk.incarnation)
    }
}

//! A replica's history from when it was last in sync, as far as this process knows it.
//!
//! A fill sets a learner's position before the content has arrived. So the position is meaningful only to the primary
//! that began the fill. Any other primary is sent the position before the fill, and the ranges that may differ.

use super::Replica;
use crate::durable::ReplicaDurable;
use crate::ranges::union;
use alloc::vec::Vec;
use ashlar_types::message::data::{History, Uncommitted};
use ashlar_types::{BlockRange, Lsn, Term};
use core::iter;

/// Maximum differing ranges reported along with the uncommitted ones.
const RANGES_MAX: usize = 1_024;

/// What a replica had when it was last in sync.
#[derive(Debug)]
pub(super) enum InSyncHistory {
    /// Nothing is known: a fill may have begun in an earlier process.
    Unknown,
    /// Everything up to its last position.
    AllToLast,
    /// Everything up to `last`, except these ranges: a fill has begun since.
    AllTo { last: Lsn, differ: Vec<BlockRange> },
}

impl InSyncHistory {
    /// The history of a new or recovered replica. If its configuration names it as in sync, or as stale and not
    /// suspect, no fill has begun since it was in sync: a replica whose fill is abandoned becomes suspect.
    pub(super) fn of(durable: &ReplicaDurable) -> Self {
        let (config, me) = (&durable.config, durable.replica);
        let unfilled = config.is_in_sync(me) || config.is_sound_stale(me);
        if unfilled && !durable.suspect { Self::AllToLast } else { Self::Unknown }
    }

    /// A configuration was adopted.
    pub(super) fn adopted(&mut self, durable: &ReplicaDurable) {
        if durable.config.is_in_sync(durable.replica) {
            *self = Self::AllToLast;
        }
    }

    /// A fill is about to begin. Its record clears the list of uncommitted writes, so they are kept here.
    pub(super) fn save_before_fill(&mut self, durable: &ReplicaDurable) {
        let mut now_differ: Vec<_> = durable.uncommitted.iter().map(|entry| entry.range).collect();
        match self {
            Self::Unknown => {}
            Self::AllToLast => {
                *self = Self::AllTo { last: durable.last, differ: union(now_differ) };
            }
            Self::AllTo { differ, .. } => {
                now_differ.append(differ);
                *differ = union(now_differ);
            }
        }
        if matches!(self, Self::AllTo { differ, .. } if differ.len() > RANGES_MAX) {
            *self = Self::Unknown;
        }
    }

    /// The history that a learner reports to the primary of a term.
    fn history(&self, durable: &ReplicaDurable, term: Term) -> History {
        let mut history = durable.history();
        let (last, differ) = match self {
            Self::Unknown => return history,
            Self::AllToLast => (durable.last, &[][..]),
            Self::AllTo { last, differ } => (*last, &differ[..]),
        };
        // The primary that began the fill knows what it has sent.
        if durable.last.term != term {
            history.last = last;
        }
        let differ = differ.iter().map(|range| Uncommitted { lsn: Lsn::ZERO, range: *range });
        history.uncommitted.splice(0..0, iter::once(History::KNOWS_FILLS).chain(differ));
        history
    }
}

impl Replica {
    /// The history that this replica reports to the primary of a term.
    pub(super) fn history_for(&self, term: Term) -> History {
        if self.evidence.has_found_fill() {
            // If its store was restored, the primary may take it for a replica that was in sync.
            History::default()
        } else if self.durable.config.is_learner(self.durable.replica) {
            self.in_sync_history.history(&self.durable, term)
        } else {
            self.durable.history()
        }
    }
}

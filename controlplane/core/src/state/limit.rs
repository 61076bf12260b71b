//! The operator's limit on rebuilding missing replicas (design.md section 7).
//!
//! In April 2011 operators had to find a way to stop futile searches without stopping anything else, and then a way to
//! let new nodes take replicas while the old ones stayed closed. Here that is one committed record, so it outlives
//! leaders. It never blocks mirroring, elections or moves. Former replicas return regardless of it, subject to its copy
//! rate.

use crate::state::apply::{CommandRefusal, CommandResult};
use crate::state::throttle::ThrottleRecord;
use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use ashlar_types::message::cluster::SearchBudget;
use ashlar_types::{NodeId, wire_struct};

/// The lowest copy rate that can be set.
pub const COPY_BYTES_PER_SECOND_MIN: u64 = 1 << 20;

/// The operator's limit on re-mirroring. The default limits nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemirrorLimit {
    /// Searches that each node may begin in a second; 0: none, even if writes wait.
    pub searches_per_second: Option<u32>,
    /// Zone-wide copy rate for non-urgent chunks; 0: unlimited.
    pub copy_bytes_per_second: u64,
    /// Nodes that get no new replicas, in order.
    pub closed: Vec<NodeId>,
}

wire_struct! { RemirrorLimit { searches_per_second, copy_bytes_per_second, closed } }

impl ZoneState {
    /// What an operator has set, if anything.
    #[must_use]
    pub const fn remirror_limit(&self) -> Option<&RemirrorLimit> {
        self.limit.as_ref()
    }

    /// Whether an operator has stopped all searches.
    pub(crate) fn are_searches_stopped(&self) -> bool {
        self.limit.as_ref().is_some_and(|limit| limit.searches_per_second == Some(0))
    }

    /// Whether an operator has closed a node to new replicas.
    pub(crate) fn is_closed(&self, node: NodeId) -> bool {
        self.limit.as_ref().is_some_and(|limit| limit.closed.binary_search(&node).is_ok())
    }

    /// Applies the limit to the per-node budget. Nodes that have something to copy share the zone's rate.
    #[must_use]
    pub fn within_limit(&self, mut budget: SearchBudget) -> SearchBudget {
        let Some(limit) = &self.limit else { return budget };
        if let Some(most) = limit.searches_per_second {
            budget.most_per_second = Some(budget.most_per_second.map_or(most, |own| own.min(most)));
            // The closest approximation that nodes of earlier releases understand.
            budget.per_second = budget.per_second.min(most).max(1);
            budget.only_urgent |= most == 0;
        }
        let sources = self.lacking().sources().max(1) as u64;
        budget.copy_bytes_per_second = limit.copy_bytes_per_second.div_ceil(sources);
        budget
    }

    /// Replaces the limit.
    pub(crate) fn limit_remirrors(
        &mut self,
        limit: &RemirrorLimit,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        if let Some(unknown) = limit.closed.iter().find(|node| self.node(**node).is_none()) {
            return Err(CommandRefusal::UnknownNode(*unknown));
        }
        self.clear_throttles(ThrottleRecord::is_part_of_limit, changed);
        self.put_limit(limit.clone(), changed);
        self.note_parts_of_limit(changed);
        Ok(CommandResult::Done {})
    }

    /// An empty limit is not stored, so that the zone can be downgraded to an earlier release.
    pub(super) fn put_limit(&mut self, limit: RemirrorLimit, changed: &mut BTreeSet<Key>) {
        self.limit = Some(limit).filter(|limit| *limit != RemirrorLimit::default());
        changed.insert(Key::Limit);
    }
}

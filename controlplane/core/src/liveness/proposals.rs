//! The queue of primaries' proposals, urgent ones first.
//!
//! A node's death causes hundreds of thousands. Urgency follows from the configuration under which a proposal was made,
//! so it is determined on arrival, not in each plan.
//!
//! A primary retries a rejected proposal a moment later, maybe for hours. So if more are queued than one plan
//! evaluates, each plan resumes where the last one stopped, and a quarter of its capacity is for non-urgent proposals.
//! No proposal starves.

use crate::state::chunk::is_urgent;
use alloc::collections::BTreeMap;
use ashlar_types::message::cluster::Proposal;
use ashlar_types::{ChunkConfig, ChunkId};
use core::ops::Bound;

/// Proposals that wait for a decision of the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PendingProposals {
    urgent: ProposalQueue,
    usual: ProposalQueue,
}

/// The proposals of one priority.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ProposalQueue {
    waiting: BTreeMap<ChunkId, Proposal>,
    /// The last chunk whose proposal was judged.
    evaluated: Option<ChunkId>,
}

impl ProposalQueue {
    const fn new() -> Self {
        Self { waiting: BTreeMap::new(), evaluated: None }
    }

    /// All queued proposals. A plan is guaranteed to reach only the first `sure` of them.
    fn in_turn(&self, sure: usize) -> impl Iterator<Item = &Proposal> {
        let last = self.evaluated.filter(|_| self.waiting.len() > sure);
        let after = last.map_or(Bound::Unbounded, Bound::Excluded);
        let range: (Bound<ChunkId>, Bound<ChunkId>) = (after, Bound::Unbounded);
        let before = last.map(|last| self.waiting.range(..=last));
        let all = self.waiting.range(range).chain(before.into_iter().flatten());
        all.map(|(_, proposal)| proposal)
    }
}

impl PendingProposals {
    pub(crate) const fn new() -> Self {
        Self { urgent: ProposalQueue::new(), usual: ProposalQueue::new() }
    }

    /// Queues a proposal, replacing any earlier one for its chunk. `config` is the chunk's configuration.
    pub(crate) fn put(&mut self, proposal: Proposal, config: &ChunkConfig) {
        self.take(proposal.chunk);
        let queue = if is_urgent(config) { &mut self.urgent } else { &mut self.usual };
        queue.waiting.insert(proposal.chunk, proposal);
    }

    /// Removes and returns a chunk's proposal.
    pub(crate) fn take(&mut self, chunk: ChunkId) -> Option<Proposal> {
        self.urgent.waiting.remove(&chunk).or_else(|| self.usual.waiting.remove(&chunk))
    }

    /// Records that a chunk's proposal was evaluated.
    pub(crate) fn on_evaluated(&mut self, chunk: ChunkId) {
        for queue in [&mut self.urgent, &mut self.usual] {
            if queue.waiting.remove(&chunk).is_some() {
                queue.evaluated = Some(chunk);
            }
        }
    }

    /// Forgets all others.
    pub(crate) fn retain(&mut self, keep: impl Fn(&Proposal) -> bool) {
        self.urgent.waiting.retain(|_, proposal| keep(proposal));
        self.usual.waiting.retain(|_, proposal| keep(proposal));
    }

    /// A limited number of due proposals to evaluate next.
    pub(crate) fn next_due(
        &self,
        most: usize,
        is_due: impl Fn(&Proposal) -> bool + Copy,
    ) -> impl Iterator<Item = &Proposal> {
        let (of_urgent, of_usual) = (most - most / 4, most / 4);
        let urgent = self.urgent.in_turn(of_urgent).filter(move |proposal| is_due(proposal));
        let usual = self.usual.in_turn(of_usual).filter(move |proposal| is_due(proposal));
        urgent.take(of_urgent).chain(usual).take(most)
    }
}

//! Proposals of primaries that wait to be judged, the urgent ones first.
//!
//! When a node dies there are hundreds of thousands. Which are urgent follows from the configuration under which they
//! were made: it is noted when they come, and not looked up in each plan.
//!
//! A primary that is refused proposes the same again a moment later, maybe for hours. So where more wait than a plan
//! judges, it begins behind those that the one before has judged, and a quarter of its places is for what is not
//! urgent: every proposal has its turn.

use crate::plan::is_urgent;
use alloc::collections::BTreeMap;
use ashlar_types::message::cluster::Proposal;
use ashlar_types::{ChunkConfig, ChunkId};
use core::ops::Bound;

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PendingProposals {
    urgent: ProposalQueue,
    usual: ProposalQueue,
}

/// Those of one kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct ProposalQueue {
    waiting: BTreeMap<ChunkId, Proposal>,
    /// The last chunk whose proposal was judged.
    judged: Option<ChunkId>,
}

impl ProposalQueue {
    const fn new() -> Self {
        Self { waiting: BTreeMap::new(), judged: None }
    }

    /// All that wait. A plan is sure to come to so many of them, and maybe to no more.
    fn in_turn(&self, sure: usize) -> impl Iterator<Item = &Proposal> {
        let last = self.judged.filter(|_| self.waiting.len() > sure);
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

    /// One more waits, in the place of an earlier one for its chunk, which has this configuration.
    pub(crate) fn put(&mut self, proposal: Proposal, config: &ChunkConfig) {
        self.take(proposal.chunk);
        let queue = if is_urgent(config) { &mut self.urgent } else { &mut self.usual };
        queue.waiting.insert(proposal.chunk, proposal);
    }

    /// The one for a chunk, which waits no more.
    pub(crate) fn take(&mut self, chunk: ChunkId) -> Option<Proposal> {
        self.urgent.waiting.remove(&chunk).or_else(|| self.usual.waiting.remove(&chunk))
    }

    /// The one for a chunk was judged.
    pub(crate) fn on_judged(&mut self, chunk: ChunkId) {
        for queue in [&mut self.urgent, &mut self.usual] {
            if queue.waiting.remove(&chunk).is_some() {
                queue.judged = Some(chunk);
            }
        }
    }

    /// Forgets all others.
    pub(crate) fn retain(&mut self, keep: impl Fn(&Proposal) -> bool) {
        self.urgent.waiting.retain(|_, proposal| keep(proposal));
        self.usual.waiting.retain(|_, proposal| keep(proposal));
    }

    /// Those of them to judge next that are due, at most so many.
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

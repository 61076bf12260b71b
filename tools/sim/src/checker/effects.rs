//! Counts effects of faults. A scenario states which counts it needs (`[expect.at-least]`, `[expect.at-most]`),
//! because without an effect it would test nothing. The counts are not rules.

use super::traffic::Traffic;
use crate::net::SimHost;
use crate::node::store::SimStore;
use crate::node::{SimNode, WriteMark};
use crate::world::World;
use ashlar_node_core::Record;
use ashlar_types::limit::PART_BLOCKS;
use ashlar_types::message::data::DataMessage;
use ashlar_types::{BlockRange, ChunkConfig, ChunkId, Lsn, NodeId, ReplicaId, StoreId, Term, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// State for the counts; only in runs with a scenario.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    /// Writes to the first chunk were possible at some time.
    served: bool,
    /// Since when the first chunk has been unwritable.
    unserved_since: Option<Time>,
    /// Writes with data that the client has sent.
    sent: BTreeSet<(ChunkId, WriteMark)>,
    /// The newest write of each chunk that was mirrored to each node.
    mirrored: BTreeMap<(ChunkId, NodeId), Lsn>,
    pub(super) traffic: Traffic,
}

/// Counts about a client's requests.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplyCounts {
    /// Highest latency.
    pub(crate) longest: Duration,
    /// Requests answered.
    pub(crate) all: u64,
    /// Zeroings (trims) acknowledged.
    pub(crate) zeroings: u64,
    /// Acknowledged writes and zeroings that began or ended within a block.
    pub(crate) unaligned: u64,
    /// Peak number of requests in progress.
    pub(crate) most_open: usize,
    /// Requests beyond the initial size of the volume.
    pub(crate) beyond: u64,
}

impl ReplyCounts {
    /// Adds the counts of two clients.
    fn and(self, other: Self) -> Self {
        Self {
            longest: self.longest.max(other.longest),
            all: self.all + other.all,
            zeroings: self.zeroings + other.zeroings,
            unaligned: self.unaligned + other.unaligned,
            most_open: self.most_open + other.most_open,
            beyond: self.beyond + other.beyond,
        }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl World {
    /// Records whether any node could acknowledge writes to the first chunk now.
    pub(crate) fn note_service(&mut self, possible: bool) {
        if self.script.is_none() {
            return;
        }
        let effects = &mut self.effects;
        effects.served |= possible;
        match effects.unserved_since {
            None if effects.served && !possible => effects.unserved_since = Some(self.now),
            Some(since) if possible => {
                effects.unserved_since = None;
                self.tally.note("writes possible again");
                self.tally.measure("longest without writes, ms", millis(self.now.since(since)));
            }
            _as_before => {}
        }
    }

    /// Notes what is in progress when a fault occurs.
    pub(crate) fn note_injection(&mut self) {
        let Some(client) = self.client() else { return };
        let open = client.unfinished() as u64;
        let overlapping = client.overlapping_writes();
        self.tally.measure("most requests open at a strike", open);
        self.tally.measure("most overlapping writes at a strike", overlapping);
    }

    /// Counts writes that a client resends.
    pub(crate) fn note_sent_again(&mut self, message: &DataMessage, mark: WriteMark) {
        let DataMessage::Write { stamp, data, .. } = message else { return };
        // Zeroings of the same range cannot be told apart.
        if self.script.is_some()
            && data.data_blocks() > 0
            && !self.effects.sent.insert((stamp.chunk, mark))
        {
            self.tally.note("writes sent again");
        }
    }

    /// Counts writes that a primary mirrors again.
    pub(crate) fn note_mirrored(&mut self, to: NodeId, message: &DataMessage) {
        let DataMessage::Mirror { chunk, lsn, .. } = message else { return };
        if self.script.is_some() {
            let newest = self.effects.mirrored.entry((*chunk, to)).or_default();
            if *lsn <= *newest {
                self.tally.note("writes mirrored again");
            }
            *newest = (*lsn).max(*newest);
        }
    }

    /// Counts copies, and those that a node sends while the client waits for another of its fills.
    pub(crate) fn note_copy(&mut self, from: NodeId, message: &DataMessage) {
        let DataMessage::Copy { chunk, .. } = message else { return };
        self.tally.note("copies sent");
        let core = self.nodes.get(&from).and_then(SimNode::core);
        let Some((core, client)) = core.zip(self.client()).filter(|_| self.script.is_some()) else {
            return;
        };
        let mut awaited = client.waits_for();
        awaited.retain(|chunk| {
            core.config(*chunk).is_some_and(|config| {
                config.primary.node == from
                    && !config.may_acknowledge()
                    && !config.learners.is_empty()
            })
        });
        if awaited.contains(chunk) {
            self.tally.note("copies for an awaited chunk");
        } else if !awaited.is_empty() {
            self.tally.note("copies ahead of an awaited chunk");
        }
    }

    /// Counts learners that a change drops, and those that it promotes before the load ends.
    pub(crate) fn note_learners(&mut self, known: &ChunkConfig, config: &ChunkConfig) {
        if self.script.is_none() {
            return;
        }
        let is_loaded = self.client().is_some_and(|client| !client.resting);
        for learner in known.learners.iter().filter(|learner| !config.is_learner(**learner)) {
            if !config.is_in_sync(*learner) {
                self.tally.note("learners given up");
            } else if is_loaded {
                self.tally.note("promotions under load");
            }
        }
    }

    /// The term of a node's replica, if it has one.
    pub(crate) fn term_of(&self, node: NodeId, chunk: ChunkId) -> Term {
        let core = self.nodes.get(&node).and_then(SimNode::core);
        core.and_then(|core| core.durable(chunk)).map(|known| known.term).unwrap_or_default()
    }

    /// Counts store reads that complete after their node lost the chunk and became its primary again.
    pub(crate) fn note_late_read(&mut self, id: NodeId, (chunk, term): (ChunkId, Term)) {
        let core = self.nodes.get(&id).and_then(SimNode::core);
        let config = core.and_then(|core| core.config(chunk));
        let leads = config.is_some_and(|config| config.primary.node == id);
        if leads && self.term_of(id, chunk).elected > term.elected {
            self.tally.note("reads that outlived two elections");
        }
    }

    /// Counts writes for which a full store has to allocate space: they should have waited before they got a
    /// position.
    pub(crate) fn note_space(&mut self, id: NodeId, store: StoreId, record: &Record) {
        let Record::Write { chunk, data, .. } = record else { return };
        if data.data_blocks() == 0 || !self.short_of_space.contains(&id) {
            return;
        }
        let known = self.nodes.get(&id).and_then(|node| node.store(store));
        let is_new = |place: u32| {
            let place = BlockRange::new(place * PART_BLOCKS, PART_BLOCKS);
            known.is_some_and(|known| !known.live.has_any(*chunk, place))
        };
        let mut places = data.range.first / PART_BLOCKS..data.range.end().div_ceil(PART_BLOCKS);
        if places.any(is_new) {
            self.tally.note("writes that a full store had no room for");
        }
    }

    /// Counts configurations from peers that name a replica which the receiver has erased.
    pub(crate) fn note_late_config(&mut self, to: NodeId, message: &DataMessage) {
        let (DataMessage::Adopt { config }
        | DataMessage::Collect { config, .. }
        | DataMessage::OpenLearner { config, .. }) = message
        else {
            return;
        };
        let mut named = config.in_sync.iter().chain(&config.learners);
        if named.any(|replica| replica.node == to && self.erased.has(config.chunk, *replica)) {
            self.tally.note("late configurations with an erased replica");
        }
    }

    /// Counts syncs of a disk while another disk of the node is stalled.
    pub(crate) fn note_synced(&mut self, id: NodeId, store: StoreId) {
        let now = self.now;
        let Some(node) = self.nodes.get(&id) else { return };
        let stalled = |other: &SimStore| other.id != store && now < other.disk.stalled_until;
        if node.stores.iter().any(stalled) {
            self.tally.note("syncs beside a stalled disk");
        }
    }

    /// Counts blocks that clients have zeroed and that are holes in every in-sync replica.
    pub(crate) fn note_holes(&mut self) {
        let hole = |(chunk, block): &(ChunkId, u32)| {
            let config = self.control.configs().find(|config| config.chunk == *chunk);
            config.is_some_and(|config| {
                let store = |r: &ReplicaId| self.nodes.get(&r.node)?.store(r.store);
                let mut stores = config.in_sync.iter().filter_map(store);
                stores.all(|store| store.live.get(config.chunk, *block).is_none())
            })
        };
        let zeroed = self.clients.iter().flat_map(|known| known.client.zeroed_blocks());
        let holes = zeroed.filter(hole).count() as u64;
        self.tally.measure("zeroed blocks that are holes at the end", holes);
    }

    /// Adds the counts of all clients to the tally.
    pub(crate) fn note_answers(&mut self) {
        let ReplyCounts { longest, all, zeroings, unaligned, most_open, beyond } = self
            .clients
            .iter()
            .map(|known| known.client.answers())
            .fold(ReplyCounts::default(), ReplyCounts::and);
        self.tally.measure("longest request, ms", millis(longest));
        self.tally.measure("requests answered", all);
        let others = self.clients.iter().skip(1).map(|known| known.client.answers().all).sum();
        self.tally.add_to("requests of other volumes answered", others);
        self.tally.measure("requests sent", self.requests_sent);
        self.tally.measure("requests refused for now", self.requests_refused);
        self.check_retries(most_open);
        self.tally.measure("zeroings acknowledged", zeroings);
        if unaligned > 0 {
            self.tally.measure("unaligned writes acknowledged", unaligned);
        }
        self.tally.measure("most requests in progress", most_open as u64);
        if beyond > 0 {
            self.tally.measure("requests beyond the first size", beyond);
        }
    }

    /// Counts a member that fails to start or exits with an error.
    pub(crate) fn note_member_failed(&mut self, id: u64) {
        self.april.failed_members += 1;
        if self.has_no_descriptors(SimHost::Member(id)) {
            self.tally.note("members that could open no file");
        }
    }

    /// Counts the nodes with an in-sync replica of the first chunk that are down.
    pub(crate) fn note_holders_down(&mut self) {
        let Some(config) = self.control.configs().next() else { return };
        let is_down = |node: &NodeId| !self.nodes.get(node).is_some_and(SimNode::is_up);
        let down = config.in_sync.iter().filter(|replica| is_down(&replica.node)).count() as u64;
        self.tally.measure("most holders down", down);
    }
}

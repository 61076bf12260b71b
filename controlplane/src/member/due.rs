//! What is still to be sent to a node: the newest state of each chunk once, however slowly the node reads.
//!
//! Few messages are on the way at a time. Everything else waits here, as ids, of which a node that has just come needs
//! none: it is told of all its chunks in their order, a quarter of a million in a large zone, and then of all that it is to
//! erase. What changes meanwhile goes first, as the node may have been elected. A node that was only restarted knows nearly
//! everything, and reports its replicas in the same order. If they are many, it is told only as far as it has reported.

use ashlar_controlplane_core::observe::HEARTBEAT_TIMEOUT;
use ashlar_controlplane_core::state::ZoneState;
use ashlar_types::message::cluster::{ControlDown, ReplicaReport};
use ashlar_types::{ChunkConfig, ChunkId, NodeId, ReplicaId, Time};
use std::collections::BTreeSet;
use std::ops::Bound;

/// Most configurations in one message: some 100 KiB.
const CONFIGS_PER_MESSAGE_MAX: usize = 256;
/// Most erasures in one message.
const ERASURES_PER_MESSAGE_MAX: usize = 1_024;
/// A node with so few replicas is told of all at once: that takes less than to wait for its reports.
const TOLD_UNASKED_MAX: usize = 4 * CONFIGS_PER_MESSAGE_MAX;

/// A replica that is to be erased.
type DueErasure = (ChunkId, ReplicaId);

/// See the module.
#[derive(Debug, Default)]
pub(super) struct DueOrders {
    /// Chunks that have changed.
    pub(super) configs: BTreeSet<ChunkId>,
    /// Where the node's other chunks go on of which it is to be told; none: there are no more.
    rest: Option<Bound<ChunkId>>,
    /// While these wait for the node's reports: the last chunk that it has reported, and since when it has not come further.
    reported: Option<(Option<ChunkId>, Time)>,
    /// Replicas that are to be erased since.
    pub(super) erase: BTreeSet<DueErasure>,
    /// The same of the others that it is to erase.
    rest_to_erase: Option<Bound<DueErasure>>,
}

impl DueOrders {
    /// Everything that the state has for a node. Orders to erase on a store that is away are sent
    /// when the node registers with that store.
    pub(super) const fn everything() -> Self {
        Self {
            configs: BTreeSet::new(),
            rest: Some(Bound::Unbounded),
            reported: None,
            erase: BTreeSet::new(),
            rest_to_erase: Some(Bound::Unbounded),
        }
    }

    /// The same for a node that has just opened its stream.
    pub(super) fn for_new_stream(now: Time, state: &ZoneState, node: NodeId) -> Self {
        let has_many = state.replicas_on(node) > TOLD_UNASKED_MAX;
        Self { reported: has_many.then_some((None, now)), ..Self::everything() }
    }

    /// The node has reported replicas.
    pub(super) fn on_reports(&mut self, now: Time, reports: &[ReplicaReport]) {
        let Some((upto, since)) = &mut self.reported else { return };
        let last = reports.iter().map(|report| report.chunk).max();
        if last > *upto {
            (*upto, *since) = (last, now);
        }
    }

    /// Time passes. A node whose reports come no further may not know the chunks that follow.
    pub(super) fn on_time(&mut self, now: Time) {
        self.reported.take_if(|(_, since)| now.since(*since) >= HEARTBEAT_TIMEOUT);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.configs.is_empty()
            && self.rest.is_none()
            && self.erase.is_empty()
            && self.rest_to_erase.is_none()
    }

    /// Sends what is due to a node in messages of bounded size, and no more of them than there is room for. Returns how
    /// many messages there were. Configurations that are not settled after a rescue are left out: nodes may have newer
    /// ones. So are those that the node says to have adopted (`has_adopted`), unless they have changed since it came.
    pub(super) fn tell(
        &mut self,
        state: &ZoneState,
        node: NodeId,
        room: usize,
        has_adopted: impl Fn(&ChunkConfig) -> bool,
        mut tell: impl FnMut(ControlDown),
    ) -> usize {
        let mut told = 0;
        for _ in 0..room {
            let are_changed = !self.configs.is_empty();
            let chunks = self.next_chunks(state, node, CONFIGS_PER_MESSAGE_MAX);
            let message = if !chunks.is_empty() {
                let known = chunks.iter().filter_map(|chunk| state.config(*chunk));
                let settled = known.filter(|config| state.is_settled(config));
                let due = settled.filter(|config| are_changed || !has_adopted(config));
                ControlDown::Configs(due.cloned().collect())
            } else {
                let orders = self.take_erasures(state, node, ERASURES_PER_MESSAGE_MAX);
                if orders.is_empty() {
                    break;
                }
                ControlDown::Erase(orders)
            };
            if message != ControlDown::Configs(Vec::new()) {
                told += 1;
                tell(message);
            }
        }
        told
    }

    /// Takes chunks out of which the node is to be told, after a look at so many.
    pub(super) fn take_configs(
        &mut self,
        state: &ZoneState,
        node: NodeId,
        most: usize,
        has_adopted: impl Fn(&ChunkConfig) -> bool,
    ) -> Vec<ChunkId> {
        let mut chunks = self.next_chunks(state, node, most);
        chunks.retain(|chunk| state.config(*chunk).is_some_and(|config| !has_adopted(config)));
        chunks
    }

    /// The next chunks.
    fn next_chunks(&mut self, state: &ZoneState, node: NodeId, most: usize) -> Vec<ChunkId> {
        if !self.configs.is_empty() {
            return first_of(&mut self.configs, most);
        }
        let Some(from) = self.rest else { return Vec::new() };
        let mut all = state.chunks_of_node_from(node, from).peekable();
        let is_due = |chunk: &ChunkId| self.reported.is_none_or(|(upto, _)| Some(*chunk) <= upto);
        let chunks: Vec<ChunkId> = std::iter::from_fn(|| all.next_if(is_due)).take(most).collect();
        let next = chunks.last().map_or(from, |last| Bound::Excluded(*last));
        self.rest = all.peek().map(|_| next);
        chunks
    }

    /// Takes out so much of what the node is to erase.
    pub(super) fn take_erasures(
        &mut self,
        state: &ZoneState,
        node: NodeId,
        most: usize,
    ) -> Vec<DueErasure> {
        if !self.erase.is_empty() {
            return first_of(&mut self.erase, most);
        }
        let Some(from) = self.rest_to_erase else { return Vec::new() };
        let orders = state.awaited_erasures_on(node, from);
        let orders: Vec<DueErasure> = orders.take(most).collect();
        self.rest_to_erase = orders.last().map(|last| Bound::Excluded(*last));
        orders
    }
}

/// Takes out as many as one message has.
fn first_of<T: Ord>(due: &mut BTreeSet<T>, count: usize) -> Vec<T> {
    std::iter::from_fn(|| due.pop_first()).take(count).collect()
}

//! Pending orders for a node: each chunk's newest state is sent once, however slowly the node reads.
//!
//! Few messages are in flight at a time; the rest is queued here as ids. A newly connected node needs no ids: it is
//! sent all its chunks in order (a quarter of a million in a large zone), then all its erase orders. Chunks that change
//! meanwhile go first, since the node may have been elected. A node that merely restarted knows nearly everything, and
//! reports its replicas in the same order. If it has many, sending advances only as far as its reports.

use crate::view::records::peers;
use ashlar_controlplane_core::liveness::observe::{HEARTBEAT_TIMEOUT, Observations};
use ashlar_controlplane_core::state::ZoneState;
use ashlar_types::message::cluster::{ControlDown, PeerAddress, ReplicaReport};
use ashlar_types::message::load::IoLimit;
use ashlar_types::{ChunkConfig, ChunkId, NodeId, ReplicaId, StoreId, Time, VolumeId};
use std::collections::BTreeSet;
use std::ops::Bound;

/// Most configurations in one message: some 100 KiB.
const CONFIGS_PER_MESSAGE_MAX: usize = 256;
/// Most limits of volumes in one message.
const LIMITS_PER_MESSAGE_MAX: usize = 4_096;
/// Most descriptors in one message.
const DESCRIPTORS_PER_MESSAGE_MAX: usize = 256;
/// Most erasures in one message.
const ERASURES_PER_MESSAGE_MAX: usize = 1_024;
/// A node with at most this many replicas is sent all at once, which is faster than waiting for its reports.
const FULL_PUSH_REPLICAS_MAX: usize = 4 * CONFIGS_PER_MESSAGE_MAX;

/// A replica that is to be erased.
type DueErasure = (ChunkId, ReplicaId);

/// The orders that one node has not been sent yet.
#[derive(Debug, Default)]
pub(crate) struct DueOrders {
    /// Chunks that have changed.
    pub(crate) configs: BTreeSet<ChunkId>,
    /// Cursor into the node's remaining chunks to send; `None` when done.
    rest: Option<Bound<ChunkId>>,
    /// While the cursor waits for the node's reports: the last chunk reported, and when the reports last advanced.
    reported: Option<(Option<ChunkId>, Time)>,
    /// Volumes whose limits are to be sent. They follow each configuration, as a node keeps none without a replica.
    pub(crate) limited: BTreeSet<VolumeId>,
    /// Volumes whose descriptors are to be sent. They follow each configuration too.
    pub(crate) described: BTreeSet<VolumeId>,
    /// Erase orders issued since the scan began.
    pub(crate) erase: BTreeSet<DueErasure>,
    /// Cursor into the node's remaining erase orders.
    rest_to_erase: Option<Bound<DueErasure>>,
}

impl DueOrders {
    /// Everything in the state for a node. Erase orders for an absent store are sent when the node registers with that
    /// store.
    pub(crate) const fn everything() -> Self {
        Self {
            configs: BTreeSet::new(),
            rest: Some(Bound::Unbounded),
            reported: None,
            limited: BTreeSet::new(),
            described: BTreeSet::new(),
            erase: BTreeSet::new(),
            rest_to_erase: Some(Bound::Unbounded),
        }
    }

    /// Like `everything`, for a node that has just opened its stream.
    pub(crate) fn for_new_stream(now: Time, state: &ZoneState, node: NodeId) -> Self {
        let has_many = state.replicas_on(node) > FULL_PUSH_REPLICAS_MAX;
        Self { reported: has_many.then_some((None, now)), ..Self::everything() }
    }

    /// The node has reported replicas.
    pub(crate) fn on_reports(&mut self, now: Time, reports: &[ReplicaReport]) {
        let Some((upto, since)) = &mut self.reported else { return };
        let last = reports.iter().map(|report| report.chunk).max();
        if last > *upto {
            (*upto, *since) = (last, now);
        }
    }

    /// Checks for stalled reports: a node whose reports stop advancing may not know the remaining chunks.
    pub(crate) fn check_stalled_reports(&mut self, now: Time) {
        self.reported.take_if(|(_, since)| now.since(*since) >= HEARTBEAT_TIMEOUT);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.configs.is_empty()
            && self.rest.is_none()
            && self.erase.is_empty()
            && self.rest_to_erase.is_none()
    }

    /// Sends a node its pending orders in messages of bounded size, up to the free queue capacity. Returns the number
    /// of messages. Skips configurations that are unsettled after a rescue, since nodes may have newer ones. Also skips
    /// those that the node reports as adopted (`has_adopted`), unless they have changed since it connected.
    pub(crate) fn send_batch(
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
            let volumes = chunks.iter().map(|chunk| chunk.volume);
            self.described.extend(volumes.clone());
            self.limited.extend(volumes.filter(|volume| state.limits_for_nodes(*volume).is_some()));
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

    /// Dequeues the limits for one message.
    pub(crate) fn take_limits(&mut self, state: &ZoneState) -> Vec<(VolumeId, IoLimit)> {
        let volumes = take_message_batch(&mut self.limited, LIMITS_PER_MESSAGE_MAX).into_iter();
        volumes.filter_map(|volume| Some((volume, state.limits_for_nodes(volume)?))).collect()
    }

    /// Dequeues the volumes for one message of descriptors.
    pub(super) fn take_described(&mut self) -> Vec<VolumeId> {
        take_message_batch(&mut self.described, DESCRIPTORS_PER_MESSAGE_MAX)
    }

    /// Dequeues chunks to send to the node, scanning a bounded number.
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
            return take_message_batch(&mut self.configs, most);
        }
        let Some(from) = self.rest else { return Vec::new() };
        let mut all = state.chunks_of_node_from(node, from).peekable();
        let is_due = |chunk: &ChunkId| self.reported.is_none_or(|(upto, _)| Some(*chunk) <= upto);
        let chunks: Vec<ChunkId> = std::iter::from_fn(|| all.next_if(is_due)).take(most).collect();
        let next = chunks.last().map_or(from, |last| Bound::Excluded(*last));
        self.rest = all.peek().map(|_| next);
        chunks
    }

    /// Dequeues a bounded number of the node's erase orders.
    pub(super) fn take_erasures(
        &mut self,
        state: &ZoneState,
        node: NodeId,
        most: usize,
    ) -> Vec<DueErasure> {
        if !self.erase.is_empty() {
            return take_message_batch(&mut self.erase, most);
        }
        let Some(from) = self.rest_to_erase else { return Vec::new() };
        let orders = state.awaited_erasures_on(node, from);
        let orders: Vec<DueErasure> = orders.take(most).collect();
        self.rest_to_erase = orders.last().map(|last| Bound::Excluded(*last));
        orders
    }
}

/// Dequeues enough items for one message.
fn take_message_batch<T: Ord>(due: &mut BTreeSet<T>, count: usize) -> Vec<T> {
    std::iter::from_fn(|| due.pop_first()).take(count).collect()
}

/// Addresses of all nodes, with a mark on those whose stores have all failed.
pub(super) fn peers_for_nodes(state: &ZoneState, seen: &Observations) -> Vec<PeerAddress> {
    let mut all = peers(state);
    all.iter_mut()
        .filter(|peer| seen.is_storeless(peer.node))
        .for_each(|peer| peer.store = StoreId(0));
    all
}

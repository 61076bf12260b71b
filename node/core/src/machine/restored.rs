//! Keeps a store that was restored from a snapshot from confirming a deposed primary, or acting as one
//! (design.md 4.10).
//!
//! - After a start, the node confirms and serves nothing until its peers have reported what they remember of its stores
//!   (`restores/store_marks.rs`). It waits at most [`crate::NodeTiming::silence`] for them.
//! - The replicas of a restored store are *doubted*. They confirm and serve nothing until the control plane has sent
//!   their current configuration. Nothing is discarded: they may be the last ones.
//! - The doubt outlasts a restart in the memory of the peers.
//! - A replica that is younger than the snapshot is created anew, and empty. In an idle chunk only its primary's
//!   announcement shows that, so one that arrives first is kept for it.

use super::DataCore;
use crate::durable::DurableState;
use crate::outbox::{Alarm, NodeEffect, NodeOutbox};
use crate::record::JournalSeq;
use crate::replica::ReplicaRole;
use crate::restores::{EarlyAnnouncement, StoreMarks};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use ashlar_types::level::Feature;
use ashlar_types::message::cluster::{ControlUp, Proposal};
use ashlar_types::message::data::{DataMessage, Network, PeerRefusal};
use ashlar_types::message::marks::{MarkReport, config_request};
use ashlar_types::message::peer::PeerMessage;
use ashlar_types::{ChunkConfig, ChunkId, NodeId, StoreId, Time};
use core::ops::Bound;
use core::time::Duration;

/// Confirmations that are held back after a start. Further ones are dropped, and primaries ask again.
const HELD_MAX: usize = 1 << 16;
/// Configurations that are asked for in one tick.
const REQUESTS_MAX: usize = 1_024;
/// Marks are repeated at this interval, and so are rounds of requests.
const REPEAT_EVERY: Duration = Duration::from_secs(1);
/// How long nodes that have joined the zone after the snapshot get to make themselves known.
const COMPARED_FOR: Duration = Duration::from_secs(60);

/// What the node knows about restores of its stores.
#[derive(Debug, Default)]
pub(super) struct RestoreGuard {
    pub(super) marks: StoreMarks,
    started: Time,
    /// The nodes of the zone, as an earlier process has saved them.
    pub(super) known_peers: Vec<NodeId>,
    /// The peers are still awaited.
    is_waiting: bool,
    held: Vec<NodeEffect>,
    pub(super) doubted: BTreeSet<ChunkId>,
    /// The restored stores, each with the record at which one of its replicas was last confirmed.
    restored: BTreeMap<StoreId, JournalSeq>,
    reported: Time,
    /// The last chunk that this round has asked for, and when the round began.
    requested: (Option<ChunkId>, Time),
    /// Committed positions of chunks that have no replica here. At most [`HELD_MAX`].
    pub(super) announced: BTreeMap<ChunkId, EarlyAnnouncement>,
    /// The announcements expire some time after this. It is the arrival of the latest one, or the last moment without a
    /// stream to the control plane, because the configurations of their chunks can only arrive over that stream.
    announced_at: Time,
}

impl RestoreGuard {
    pub(super) fn new(now: Time, found: &[(StoreId, DurableState)]) -> Self {
        let is_waiting = found.iter().any(|(_, state)| !state.is_empty());
        Self { marks: StoreMarks::new(found), started: now, is_waiting, ..Self::default() }
    }
}

impl DataCore {
    /// Completes a message of [`NodeEffect::Send`] to a peer with the fields that its released form lacks. They are
    /// added when the message leaves, as it may have waited for the journal or the network.
    pub fn complete(&mut self, to: NodeId, released: DataMessage) -> PeerMessage {
        let chunk = match &released {
            DataMessage::Collect { config, .. } | DataMessage::OpenLearner { config, .. } => {
                config.chunk
            }
            DataMessage::Collected { chunk, .. }
            | DataMessage::OpenTerm { chunk, .. }
            | DataMessage::MirrorAck { chunk, .. }
            | DataMessage::Confirmed { chunk, .. }
            | DataMessage::PeerRefused { chunk, refusal: PeerRefusal::NotHeld } => *chunk,
            _without_table => return released.into(),
        };
        let mut message = PeerMessage::from(released);
        if self.level.allows(Feature::HistoryTables)
            && let Some(replica) = self.replicas.get_mut(&chunk)
        {
            message.history_table = replica.table_for(&message.released, self.peers.changes(to));
        }
        message
    }

    fn waits_for_marks(&self) -> bool {
        self.guard.is_waiting && self.level.allows(Feature::StoreMarks)
    }

    /// Whether the epoch of a chunk's replica may be one that its store had left behind. It then confirms and
    /// serves nothing.
    #[must_use]
    pub fn may_be_outdated(&self, chunk: ChunkId) -> bool {
        self.waits_for_marks() || self.guard.doubted.contains(&chunk)
    }

    pub(super) fn is_primary_of(&self, chunk: ChunkId) -> bool {
        self.replicas.get(&chunk).is_some_and(|held| matches!(held.role, ReplicaRole::Primary(_)))
    }

    /// Takes the confirmations that must not leave yet out of the effects from index `from` onward.
    pub(super) fn hold_confirmations(&mut self, from: usize, out: &mut NodeOutbox) {
        if !self.waits_for_marks() && self.guard.doubted.is_empty() {
            return;
        }
        for effect in out.take_since(from) {
            if !self.confirmed_by(&effect).is_some_and(|chunk| self.may_be_outdated(chunk)) {
                out.push(effect);
            } else if self.waits_for_marks() && self.guard.held.len() < HELD_MAX {
                self.guard.held.push(effect);
            }
        }
    }

    /// The chunk whose primary an effect confirms. Leases rest on these messages too.
    fn confirmed_by(&self, effect: &NodeEffect) -> Option<ChunkId> {
        let NodeEffect::Send { message, .. } = effect else { return None };
        match message {
            DataMessage::MirrorAck { chunk, .. } | DataMessage::Confirmed { chunk, .. } => {
                Some(*chunk)
            }
            // From a primary, it passes on a resume point.
            DataMessage::Collected { chunk, .. } if !self.is_primary_of(*chunk) => Some(*chunk),
            _confirms_nothing => None,
        }
    }

    pub(super) fn send_marks(&self, node: NodeId, network: Network, out: &mut NodeOutbox) {
        if self.level.allows(Feature::StoreMarks) {
            let report = self.guard.marks.report_for(node);
            out.push(NodeEffect::Marks { node, network, report });
        }
    }

    pub(super) fn on_marks(
        &mut self,
        now: Time,
        peer: NodeId,
        report: &MarkReport,
        out: &mut NodeOutbox,
    ) {
        for store in self.guard.marks.on_report(peer, report) {
            if self.stores.has(store) && !self.guard.restored.contains_key(&store) {
                out.push(NodeEffect::Alarm(Alarm::StoreRestored { store, peer }));
                self.guard.restored.insert(store, JournalSeq::default());
                self.guard.marks.own_mut(store).is_restored = true;
                let on_it = self.replicas.iter().filter(|(_, replica)| replica.store() == store);
                self.guard.doubted.extend(on_it.map(|(chunk, _)| chunk));
            }
        }
        self.end_wait_for_marks(now, out);
    }

    /// A restored store may have held, and left behind, a replica that it now creates.
    pub(super) fn doubt_if_restored(&mut self, chunk: ChunkId, store: StoreId) {
        if self.guard.restored.contains_key(&store) {
            self.guard.doubted.insert(chunk);
        }
    }

    /// Keeps a committed position if its chunk has no replica here.
    pub(super) fn keep_announcement(&mut self, now: Time, from: NodeId, message: &DataMessage) {
        let &DataMessage::Committed { chunk, epoch, lsn: committed } = message else { return };
        let announced = &mut self.guard.announced;
        if !self.replicas.contains(&chunk)
            && announced.len() < HELD_MAX
            && announced.get(&chunk).is_none_or(|known| known.epoch <= epoch)
        {
            announced.insert(chunk, EarlyAnnouncement { from, epoch, committed });
            self.guard.announced_at = now;
        }
    }

    /// The node's own stream to the control plane has brought this configuration.
    pub(super) fn end_doubt(&mut self, now: Time, config: &ChunkConfig, out: &mut NodeOutbox) {
        let chunk = config.chunk;
        let is_adopted = self.config(chunk).is_some_and(|held| held.epoch == config.epoch);
        if !is_adopted || !self.guard.doubted.remove(&chunk) {
            return;
        }
        self.with_replica(now, chunk, out, |replica, context| replica.resend_replies(context));
        for (store, seq) in &mut self.guard.restored {
            *seq = self.stores.get(*store).map_or(*seq, |part| part.gate.numbered());
        }
    }

    fn unheard_peers(&self) -> impl Iterator<Item = NodeId> {
        let all = self.guard.known_peers.iter().copied().chain(self.peers.nodes());
        all.filter(|node| *node != self.me.node && !self.guard.marks.has_heard(*node))
    }

    /// Ends the wait once every peer has reported or is down, or when its time is up.
    fn end_wait_for_marks(&mut self, now: Time, out: &mut NodeOutbox) {
        if !self.guard.is_waiting {
            return;
        }
        let silence = self.timing.silence;
        let is_late = now.since(self.guard.started.max(self.peers.listening_since())) >= silence;
        let is_down = |node| self.peers.unresponsive_reason(now, node, silence).is_some();
        if is_late || self.unheard_peers().all(is_down) {
            self.guard.is_waiting = false;
            // Those of doubted replicas are taken out again, like all new effects.
            core::mem::take(&mut self.guard.held).into_iter().for_each(|effect| out.push(effect));
        }
    }

    pub(super) fn tick_guard(&mut self, now: Time, out: &mut NodeOutbox) {
        self.end_wait_for_marks(now, out);
        if !self.uplink.is_open() {
            self.guard.announced_at = now;
        } else if now.since(self.guard.announced_at) >= COMPARED_FOR {
            // They were late, for replicas that this node has erased.
            self.guard.announced.clear();
        }
        if self.guard.doubted.is_empty() {
            let RestoreGuard { restored, marks, .. } = &mut self.guard;
            restored.retain(|store, seq| {
                let is_done = self.stores.get(*store).is_none_or(|p| p.gate.durable() >= *seq);
                marks.own_mut(*store).is_restored = !is_done;
                !is_done
            });
        } else if self.uplink.is_open() {
            self.request_configs(now, out);
        }
        let interval = if self.guard.marks.has_news { self.timing.beat } else { REPEAT_EVERY };
        if now.since(self.guard.reported) < interval {
            return;
        }
        self.guard.reported = now;
        let has_news = core::mem::take(&mut self.guard.marks.has_news);
        let is_due =
            |node| has_news || self.peers.is_monitored(node) || !self.guard.marks.has_heard(node);
        for node in self.peers.nodes().filter(|node| self.peers.reachable(*node) && is_due(*node)) {
            self.send_marks(node, self.peers.network_in_use(node), out);
        }
        if now.since(self.guard.started) >= COMPARED_FOR && self.unheard_peers().next().is_none() {
            self.guard.marks.end_comparing();
        }
    }

    /// The control plane sends nothing of its own accord for a replica that is up to date, or that it has retired.
    fn request_configs(&mut self, now: Time, out: &mut NodeOutbox) {
        let from = match self.guard.requested {
            (Some(last), _) => Bound::Excluded(last),
            (None, began) if now.since(began) < REPEAT_EVERY => return,
            (None, _) => {
                self.guard.requested.1 = now;
                Bound::Unbounded
            }
        };
        let request = |chunk: &ChunkId| Some(config_request(*chunk, self.durable(*chunk)?.replica));
        let next = self.guard.doubted.range((from, Bound::Unbounded));
        let requests: Vec<Proposal> = next.filter_map(request).take(REQUESTS_MAX).collect();
        self.guard.requested.0 = requests.get(REQUESTS_MAX - 1).map(|last| last.chunk);
        if !requests.is_empty() {
            out.push(NodeEffect::Control(ControlUp::Propose(requests)));
        }
    }
}

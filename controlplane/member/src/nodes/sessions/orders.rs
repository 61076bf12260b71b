//! Which nodes are told of a change, and by which route: their own stream, or a relay.

use crate::messages::MemberOutput;
use crate::nodes::due::DueOrders;
use crate::nodes::relay::Relay;
use crate::nodes::sessions::{NodeSession, NodeStreams};
use crate::text::CHANGES_LOGGED_MAX;
use ashlar_controlplane_core::state::level::LevelRecord;
use ashlar_controlplane_core::state::projects::ProjectRecord;
use ashlar_controlplane_core::state::volume_limits::VolumeLimitRecord;
use ashlar_controlplane_core::state::{Key, ZoneState};
use ashlar_types::message::cluster::{ControlDown, Proposal};
use ashlar_types::{ChunkConfig, ChunkId, ControlTerm, NodeId, ReplicaId, VolumeId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Maximum erase orders resent to a node at a time.
const ERASURES_REPEATED_MAX: usize = 4_096;

impl NodeStreams {
    /// A node's pending orders on every route to it, since a stream may be dead without this member noticing.
    fn pending_orders_of(&mut self, node: NodeId) -> impl Iterator<Item = &mut DueOrders> {
        let streams = self.sessions.values_mut().filter(move |s| s.active && s.node() == node);
        let relay = self.relays.by_node.get_mut(&node).map(|relay| &mut relay.due);
        streams.map(|session| &mut session.due).chain(relay)
    }

    /// Nodes reachable by a stream or a relay.
    fn reached(&self) -> impl Iterator<Item = NodeId> {
        let streams = self.sessions.values().filter(|session| session.active);
        streams.map(NodeSession::node).chain(self.relays.by_node.keys().copied())
    }

    /// Reserves a slot in a node's queue for a droppable message. False if none is free.
    fn takes_more(&mut self, node: NodeId) -> bool {
        let relay = self.relays.by_node.get(&node).map(Relay::by);
        let leads_to = |session: &&mut NodeSession| {
            relay.map_or(session.node() == node, |relay| session.key == relay)
        };
        self.sessions.values_mut().find(leads_to).is_some_and(NodeSession::take_room)
    }

    /// A message to a node, over its stream or through the peer that relays for it.
    pub(crate) fn message_to(&self, node: NodeId, message: ControlDown) -> Option<MemberOutput> {
        let term = ControlTerm(self.term);
        if let Some(relay) = self.relays.by_node.get(&node) {
            return Some(relay.message(node, term, message));
        }
        let mut sessions = self.sessions.values();
        let session = sessions.find(|session| session.active && session.node() == node)?;
        Some(MemberOutput::Node { session: session.key, term, message })
    }

    /// Sends primaries the reasons for rejecting their proposals. Best effort: they retry anyway.
    pub(crate) fn refuse(&mut self, refused: Vec<(Proposal, String)>, out: &mut Vec<MemberOutput>) {
        let is_logged = refused.len() <= CHANGES_LOGGED_MAX;
        if !is_logged {
            tracing::info!(refused = refused.len(), "rejected proposals from primaries");
        }
        for (proposal, reason) in refused {
            let (chunk, epoch, node) = (proposal.chunk, proposal.epoch, proposal.proposer.node);
            if is_logged {
                tracing::info!(%chunk, %epoch, %reason, "rejected a proposal from a primary");
            }
            if self.takes_more(node) {
                let message = ControlDown::ProposalRefused { chunk, epoch, reason };
                out.extend(self.message_to(node, message));
            }
        }
    }

    fn tell_holders(&mut self, state: &ZoneState, volume: VolumeId, note: impl Fn(&mut DueOrders)) {
        let replicas = state.volume_configs(volume).flat_map(ChunkConfig::replicas);
        for node in replicas.map(|replica| replica.node).collect::<BTreeSet<_>>() {
            self.pending_orders_of(node).for_each(&note);
        }
    }

    /// Marks the nodes affected by changed entries.
    pub(crate) fn note_changed(&mut self, state: &ZoneState, changed: &BTreeSet<Key>) {
        // Group by node, to look up each stream once: one command may affect hundreds of thousands of replicas.
        let mut configs: BTreeMap<NodeId, Vec<ChunkId>> = BTreeMap::new();
        let mut erase: BTreeMap<NodeId, Vec<(ChunkId, ReplicaId)>> = BTreeMap::new();
        for key in changed {
            match key {
                Key::Chunk(chunk) => {
                    for replica in state.config(*chunk).into_iter().flat_map(ChunkConfig::replicas)
                    {
                        configs.entry(replica.node).or_default().push(*chunk);
                    }
                }
                Key::Erase(chunk, replica) if state.has_erase_order(*chunk, *replica) => {
                    erase.entry(replica.node).or_default().push((*chunk, *replica));
                }
                Key::Node(_) => self.due.peers = true,
                Key::ZoneKey => self.due.key = true,
                // Any message tells nodes the level. One of an earlier release may have registered meanwhile.
                key if *key == LevelRecord::KEY => (self.due.key, self.due.revoked) = (true, true),
                Key::Member(_) => self.due.members = true,
                Key::Revoked(_) => self.due.revoked = true,
                Key::Clock
                | Key::Erase(..)
                | Key::Volume(_)
                | Key::Growth(_)
                | Key::Token(_)
                | Key::Salvaged(_)
                | Key::Fenced(_)
                | Key::Draining(_)
                | Key::ErrorAfter(_)
                | Key::Limit
                | Key::Record(..)
                | Key::Rescue => {}
            }
        }
        for (node, chunks) in configs {
            self.pending_orders_of(node).for_each(|due| due.configs.extend(&chunks));
        }
        let of_projects = changed
            .iter()
            .filter_map(ProjectRecord::name_in)
            .flat_map(|name| state.volumes_of_project(name));
        for volume in changed.iter().filter_map(VolumeLimitRecord::volume_of).chain(of_projects) {
            self.tell_holders(state, volume, |due| due.limited.extend([volume]));
        }
        let of_volumes =
            changed.iter().filter(|key| !matches!(key, Key::Chunk(_) | Key::Erase(..)));
        for volume in of_volumes.filter_map(Key::volume).collect::<BTreeSet<_>>() {
            self.tell_holders(state, volume, |due| due.described.extend([volume]));
        }
        for (node, orders) in erase {
            self.pending_orders_of(node).for_each(|due| due.erase.extend(&orders));
        }
    }

    /// Sends the erase orders again that nodes have not confirmed.
    pub(crate) fn repeat_erasures(&mut self, state: &ZoneState) {
        // Only to reachable nodes, and only the first orders: the next follow once these are confirmed.
        let there: BTreeSet<NodeId> = self.reached().collect();
        for node in there {
            let orders = state.awaited_erasures_on(node, Bound::Unbounded);
            let orders: Vec<_> = orders.take(ERASURES_REPEATED_MAX).collect();
            self.pending_orders_of(node).for_each(|due| due.erase.extend(&orders));
        }
    }
}

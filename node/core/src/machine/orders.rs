//! Orders of the control plane, from the node's own stream or through a peer.

use super::{ConfigSource, DataCore};
use crate::outbox::{Endpoint, NodeEffect, NodeOutbox};
use crate::peers::neighbours;
use crate::replica::{Replica, ReplicaRole};
use alloc::boxed::Box;
use alloc::vec::Vec;
use ashlar_types::message::cluster::{ControlDown, ControlUp, Order, PeerAddress, Relayed};
use ashlar_types::message::data::DataMessage;
use ashlar_types::{ChunkConfig, NodeId, StoreId, Time};

impl DataCore {
    /// Forwards messages of a peer that has no stream to the control plane, and handles those that a peer forwards
    /// here.
    pub(super) fn on_relay(
        &mut self,
        now: Time,
        from: NodeId,
        message: DataMessage,
        out: &mut NodeOutbox,
    ) {
        match message {
            // Without a stream the message is dropped: the peer chooses another relay.
            DataMessage::Relay { store, message } if self.uplink.is_open() => {
                // Without a connection to the peer, its last known process may be outdated.
                let process = self.peers.process(from).filter(|_| self.peers.reachable(from));
                let start = process.map(|process| process.start);
                let relayed = Relayed { node: from, store, start, message };
                out.push(NodeEffect::Control(ControlUp::Relayed(relayed)));
            }
            DataMessage::Relayed { order } => {
                let is_for_shell = matches!(
                    order.message,
                    ControlDown::Peers(_) | ControlDown::Members(_) | ControlDown::ZoneKey(_)
                );
                // A node with its own stream receives this there, and may already have something newer.
                if is_for_shell && order.term >= self.control_term && !self.uplink.is_open() {
                    out.push(NodeEffect::RelayedOrder(order.message.clone()));
                }
                self.on_order(now, *order, ConfigSource::Peer, out);
            }
            _other => {}
        }
    }

    /// Handles an order of the control plane. Orders of a deposed leader are ignored: their Raft term is lower than one
    /// that was seen. The shell closes the stream to such a leader and finds the new one.
    pub(super) fn on_order(
        &mut self,
        now: Time,
        order: Order,
        source: ConfigSource,
        out: &mut NodeOutbox,
    ) {
        if order.term < self.control_term {
            return;
        }
        self.control_term = order.term;
        self.on_control(now, order.message, source, out);
    }

    fn on_configs(
        &mut self,
        now: Time,
        configs: Vec<ChunkConfig>,
        source: ConfigSource,
        out: &mut NodeOutbox,
    ) {
        let is_relayed = !self.uplink.is_open();
        for config in configs {
            if !self.is_valid_config(config.chunk, &config, out)
                || self.poison.holds_back(&config, source)
            {
                continue;
            }
            if let Some(replica) = self.replicas.get(&config.chunk) {
                let adopted = &replica.durable.config;
                self.searches.times.on_config(now, adopted, &config);
            }
            self.create_if_named(now, &config, source, out);
            self.with_replica(now, config.chunk, out, |replica, context| {
                if is_relayed && replica.adopted_durably.0 >= config.epoch {
                    // The control plane has not received the report of this adoption, or has lost it
                    // (`relay.rs`).
                    context.dirty.insert(config.chunk);
                }
                replica.adopt(&config, context);
            });
            if source == ConfigSource::Stream {
                self.end_doubt(now, &config, out);
            }
            self.hear_strangers(now, config.chunk, out);
        }
    }

    /// Takes this node's share of its host's networks, given all nodes of the zone.
    pub fn share_networks(&mut self, zone: &[PeerAddress]) {
        self.networks.share(self.me.node, zone, &self.timing);
    }

    pub(super) fn on_control(
        &mut self,
        now: Time,
        message: ControlDown,
        source: ConfigSource,
        out: &mut NodeOutbox,
    ) {
        match message {
            ControlDown::Configs(configs) => self.on_configs(now, configs, source, out),
            ControlDown::Erase(orders) => {
                for (chunk, replica) in orders {
                    self.poison.forget(chunk, replica);
                    self.erase(now, chunk, replica, out);
                }
            }
            ControlDown::Peers(peers) => {
                self.peers.listed = peers.iter().map(|peer| peer.node).collect();
                self.peers.neighbours = neighbours(self.me.node, &self.peers.listed);
                self.share_networks(&peers);
                let storeless = peers.iter().filter(|peer| peer.store == StoreId(0));
                self.peers.storeless = storeless.map(|peer| peer.node).collect();
                for peer in peers.iter().filter(|peer| peer.node != self.me.node) {
                    self.peers.watch(now, peer.node);
                }
            }
            ControlDown::Search(budget) => {
                self.searches.set(now, budget);
                self.copy_pace.set_zone_rate(now, budget.copy_bytes_per_second);
            }
            ControlDown::AskToFollow(chunks) => {
                for (chunk, epoch) in chunks {
                    self.with_replica(now, chunk, out, |replica, context| {
                        if let ReplicaRole::Primary(primary) = &mut replica.role {
                            primary.on_handover_request(epoch, &replica.durable, context);
                        }
                    });
                }
            }
            ControlDown::TellConfigs(chunks) => {
                let held = chunks.into_iter().filter_map(|chunk| self.held_config(chunk));
                out.push(NodeEffect::Control(ControlUp::Configs(held.collect())));
            }
            ControlDown::Relay { to, message } => {
                let order = Box::new(Order { term: self.control_term, message: *message });
                let to = Endpoint::Peer(to, self.peers.network_in_use(to));
                out.push(NodeEffect::Send { to, message: DataMessage::Relayed { order } });
            }
            ControlDown::Ended(volumes) => self.forget_ended(&volumes, out),
            ControlDown::ProposalRefused { chunk, epoch, .. } => {
                if let Some(Replica { role: ReplicaRole::Primary(primary), durable, .. }) =
                    self.replicas.get_mut(&chunk)
                {
                    primary.on_proposal_refused(now, epoch, durable);
                }
            }
            // The shell handles these: it admits clients and connects to members.
            ControlDown::ZoneKey(_) | ControlDown::Members(_) => {}
        }
        self.report_changes(out);
    }
}

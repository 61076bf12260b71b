//! Timer-driven work: routes, searches, retries, the scrub, heartbeats.

use super::DataCore;
use crate::beats::BeatOrder;
use crate::outbox::{NodeEffect, NodeOutbox};
use crate::replica::Replica;
use crate::urgency::Urgency;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use ashlar_types::level::Feature;
use ashlar_types::message::cluster::{ControlUp, Heartbeat};
use ashlar_types::{ChunkId, Time};
use core::cmp::Reverse;
use core::time::Duration;

/// A heartbeat may be this early. Otherwise, after one late tick, the next heartbeat would just miss its own.
const TICK_JITTER: Duration = Duration::from_millis(25);

impl DataCore {
    pub(super) fn on_tick(&mut self, now: Time, out: &mut NodeOutbox) {
        if now.since(self.last_tick) > self.timing.tick_gap {
            self.peers.reset_silence_timers(now);
        }
        self.tick_schedule.on_tick(now.since(self.last_tick));
        self.last_tick = now;
        self.networks.on_tick(now);
        self.copy_pace.on_tick(now);
        // Releases before level 4 take any silence for a failure.
        let needs_all = !self.level.allows(Feature::HostsAndClasses);
        let is_required = |node| needs_all || self.shared.names(node);
        if let Some(others) = self.peers.choose_monitored(now, is_required) {
            out.order(BeatOrder::Unmonitored(others));
        }
        let (networks, peers) = (&self.networks, self.shared.peers());
        let may_overflow = |node| networks.may_overflow(node, peers);
        for change in self.peers.choose_routes(now, &self.timing, may_overflow) {
            self.on_route(now, change, out);
        }
        self.update_beat_core(now, out);
        if self.uplink.choose(now, self.me.node, &self.peers, &self.timing) {
            // Send a heartbeat at once, so that the control plane knows that this node is alive.
            self.last_heartbeat = Time::ZERO;
        }
        self.tick_guard(now, out);
        self.tick_strangers(now, out);
        self.begin_next_first_writes(now, out);
        self.tick_cuts(now, out);
        self.continue_copies(now, out);
        self.continue_view_reads(now, out);
        self.tick_queues(now, out);
        self.tick_layers(now, out);
        self.tick_replicas(now, out);
        self.begin_next_openings(now, out);
        for store in self.stores.ids() {
            let Some(part) = self.stores.get_mut(store) else {
                unreachable!("{store} was just listed")
            };
            let work = part.gate.numbered().0 + self.tickets.foreground();
            part.scrub.on_tick(now, work, part.space.1, &self.timing);
            self.continue_scrubbing(now, store, out);
        }
        if now.since(self.last_heartbeat) + TICK_JITTER >= self.timing.heartbeat {
            self.last_heartbeat = now;
            self.send_heartbeat(now, out);
        }
        self.report_changes(out);
    }

    fn send_heartbeat(&mut self, now: Time, out: &mut NodeOutbox) {
        // A relay may lose the reply, and is loaded enough already.
        let is_open = self.uplink.is_open();
        let noted = if is_open { self.erased.take_due(now, &self.timing) } else { Vec::new() };
        let peers = self.peers.evidence(now, self.timing.beat);
        let (primary_use, replication_use) = self.networks.usage();
        let heartbeat = Heartbeat {
            stores: self.stores.states(),
            peers,
            noted,
            readopt_window: self.timing.readopt_window,
            search_times: self.searches.times.histogram(),
            searches: self.searches.times.begun(),
            copied_bytes: self.copied_bytes,
            primary_use,
            replication_use,
        };
        out.push(NodeEffect::Control(ControlUp::Heartbeat(heartbeat)));
        let repeated = self.uplink.repeat(now, &self.replicas, &self.timing);
        if !repeated.is_empty() {
            out.push(NodeEffect::Control(ControlUp::Replicas(repeated)));
        }
    }

    /// Visits the replicas on the schedule. Degraded chunks come first, by urgency and then by longest wait, as they
    /// compete for a limited number of searches and fills.
    fn tick_replicas(&mut self, now: Time, out: &mut NodeOutbox) {
        for peer in self.peers.note_unresponsive(now, self.timing.silence) {
            // The affected primaries propose to remove the peer's replicas.
            self.with_followed_by(now, peer, out, |_, _, _| {});
        }
        let mut due = self.tick_schedule.take(now, &mut self.replicas);
        self.pause_contained(now, &mut due, out);
        let note_work = self.note_work;
        let (replicas, mut common) = self.split(now, out);
        let (mut first, mut others) = (Vec::new(), Vec::new());
        let mut next_fills = VecDeque::new();
        for chunk in due {
            let Some(replica) = replicas.get(&chunk) else { continue };
            if replica.lacks_replicas() {
                let (urgency, since) = replica.urgency();
                first.push((Reverse(urgency), since.unwrap_or(now), chunk));
            } else {
                others.push(chunk);
            }
        }
        first.sort_unstable();
        let first = first.into_iter().map(|(_, _, chunk): (Reverse<Urgency>, Time, ChunkId)| chunk);
        for chunk in first.chain(others) {
            let Some(replica) = replicas.get_mut(&chunk) else {
                unreachable!("{chunk} was just found")
            };
            let mut context = common.at(replica.store());
            note_work(Some(chunk.volume), "timer");
            replica.on_tick(&mut context);
            note_work(None, "");
            let is_idle = replica.is_idle(&context);
            common.tick_schedule.on_visited(replica, is_idle);
            if replica.has_waiting_learner() {
                next_fills.push_back(chunk);
            }
        }
        #[cfg(debug_assertions)]
        for (chunk, replica) in replicas.iter().filter(|(_, replica)| !replica.due.is_due()) {
            assert!(
                replica.is_idle(&common.at(replica.store())),
                "{chunk}: has pending work but is not scheduled"
            );
        }
        self.next_fills = next_fills;
    }

    /// Replica visits since startup: by ticks, and to primaries when clients or peers connected or disconnected.
    #[must_use]
    pub const fn looks(&self) -> u64 {
        self.tick_schedule.looks()
    }

    /// Sends the beat core a liveness signal, and the state that beats report.
    pub(super) fn update_beat_core(&mut self, now: Time, out: &mut NodeOutbox) {
        let (short_of_space, has_control) = (self.stores.short_of_space(), self.uplink.is_open());
        out.order(BeatOrder::Progress { at: now, short_of_space, has_control });
        let replicas = &self.replicas;
        let adopted =
            |chunk| replicas.get(&chunk).map(|replica: &Replica| replica.durable.config.epoch);
        for (peer, adopted) in self.leases.settled_exceptions(adopted) {
            // If the beat is lost, the peer lists the exceptions again.
            self.leases.forget_settled(peer, &adopted);
            out.order(BeatOrder::Settled { peer, adopted });
        }
    }
}

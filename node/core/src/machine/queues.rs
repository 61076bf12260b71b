//! Connects the queues of volumes (`volume_queues.rs`) with primaries and peers.

use super::DataCore;
use crate::outbox::{NodeEffect, NodeOutbox};
use crate::replica::{Replica, ReplicaRole, Replicas};
use crate::volume_queues::{Prospect, QueuedIo};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::level::Feature;
use ashlar_types::message::load::{IoLimit, LoadReport, REPORTED_VOLUMES_MAX};
use ashlar_types::{NodeId, Time, VolumeId};

pub(super) fn prospect(replicas: &Replicas, io: &QueuedIo) -> Prospect {
    match replicas.get(&io.stamp.chunk) {
        Some(Replica { role: ReplicaRole::Primary(primary), durable, .. })
            if io.stamp.epoch >= durable.config.epoch =>
        {
            let is_stuck = io.is_write() && primary.stuck_since().is_some();
            if primary.is_serving() && !is_stuck { Prospect::Served } else { Prospect::Blocked }
        }
        _ => Prospect::Refused,
    }
}

impl DataCore {
    /// How often limits of volumes have changed, and the present ones.
    #[must_use]
    pub const fn volume_limits(&self) -> (u64, &BTreeMap<VolumeId, IoLimit>) {
        self.queues.limits()
    }

    /// Whether requests may be due before the next tick. Any input begins them.
    #[must_use]
    pub fn is_pacing(&self) -> bool {
        self.queues.is_pacing()
    }

    pub(super) fn on_volume_limits(&mut self, limits: Vec<(VolumeId, IoLimit)>) {
        for (volume, limit) in limits {
            if self.has_replica_of_volume(volume) {
                self.queues.set_limit(volume, limit);
            }
        }
    }

    /// Begins the queued requests that may, given the answers among the effects from index `from` onward. Returns
    /// whether there were any.
    pub(super) fn begin_queued(
        &mut self,
        now: Time,
        mut from: usize,
        out: &mut NodeOutbox,
    ) -> bool {
        let mut has_begun = false;
        while !self.queues.is_idle() {
            self.queues.note_answers(now, from, out);
            from = out.len();
            let Some(io) = self.queues.pop(now, |io| prospect(&self.replicas, io)) else { break };
            self.begin_dequeued(now, io, out);
            has_begun = true;
        }
        has_begun
    }

    fn begin_dequeued(&mut self, now: Time, io: QueuedIo, out: &mut NodeOutbox) {
        // A newer session may have begun meanwhile.
        if self.accepts(now, &io, out) {
            self.pass_to_replica(now, io, out);
        }
    }

    pub(super) fn tick_queues(&mut self, now: Time, out: &mut NodeOutbox) {
        for io in self.queues.on_tick(now, |io| prospect(&self.replicas, io), out) {
            self.begin_dequeued(now, io, out);
        }
    }

    /// Tells all peers, as a node does not know which of them hold a volume's other chunks.
    pub(super) fn report_limit_use(&mut self, now: Time, out: &mut NodeOutbox) {
        let (volumes, projects) = (self.queues.take_uses(now), self.queues.judge_floors(now));
        let of_volumes = volumes
            .chunks(REPORTED_VOLUMES_MAX)
            .map(|some| LoadReport { volumes: some.to_vec(), ..LoadReport::default() });
        let of_projects =
            (!projects.is_empty()).then(|| LoadReport { projects, ..LoadReport::default() });
        for report in of_volumes.chain(of_projects) {
            for (node, network) in self.peers.links() {
                if network == self.peers.network_in_use(node) {
                    self.send_load(node, report.clone(), out);
                }
            }
        }
    }

    pub(super) fn note_mirror(
        &mut self,
        now: Time,
        from: NodeId,
        volume: VolumeId,
        out: &mut NodeOutbox,
    ) {
        if self.queues.on_mirror(now, from, volume) {
            self.send_load(from, LoadReport { is_contended: true, ..LoadReport::default() }, out);
        }
    }

    fn send_load(&self, node: NodeId, report: LoadReport, out: &mut NodeOutbox) {
        if self.level.allows(Feature::LoadReports) {
            out.push(NodeEffect::Load { node, network: self.peers.network_in_use(node), report });
        }
    }
}

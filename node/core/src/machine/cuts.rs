//! Requests of snapshot workers (design.md section 14): served here, or relayed to the peer that they name.
//!
//! A relay keeps no state: the request carries the worker's connection there and back.

use super::DataCore;
use crate::erased::chunks_of;
use crate::outbox::{ConnectionId, Endpoint, NodeEffect, NodeOutbox, ReadTicket};
use crate::replica::Replica;
use crate::snapshots::{OpenCut, SnapshotEffect, SnapshotInput, ViewRead, reply};
use alloc::vec::Vec;
use ashlar_types::codec::encode;
use ashlar_types::level::Feature;
use ashlar_types::message::cut::{
    CUT_EXPIRES_AFTER, CUT_VOLUMES_MAX, CutBody, CutId, CutMessage, CutRefusal, HOLD_MAX,
    NodeAtCut, ReplicaAtCut,
};
use ashlar_types::{BLOCK_SIZE, BlockData, ChunkId, ChunkIndex, Time, VolumeId};
use core::time::Duration;

/// Most cuts that are open at a time.
const CUTS_MAX: usize = 256;
/// A `Described` ends once it is this long. One more replica with all its uncommitted ranges still fits a frame.
const DESCRIBED_BYTES: usize = 128 << 10;
/// Scratch space takes at most this fraction of a store's capacity, within the bounds below.
const SCRATCH_DIVISOR: u64 = 4;
const SCRATCH_BYTES_MIN: u64 = 64 << 20;
/// Its index takes about 50 MB of memory.
const SCRATCH_BYTES_MAX: u64 = 8 << 30;

impl DataCore {
    pub(super) fn on_snapshot(&mut self, now: Time, input: SnapshotInput, out: &mut NodeOutbox) {
        let (from, mut message) = match input {
            SnapshotInput::Message { from, message } => (from, message),
            SnapshotInput::Scratch { ticket, outcome } => {
                return self.snapshots.on_scratch(ticket, outcome, out);
            }
        };
        let (node, is_request) = (message.node, message.body.is_request());
        let to = match from {
            _ if is_request && !self.level.allows(Feature::Snapshots) => {
                return reply(from, &message, Err(CutRefusal::Level), out);
            }
            Endpoint::Client(_) if is_request && node == self.me.node => {
                return self.on_cut_request(now, from, *message, out);
            }
            Endpoint::Client(connection) if is_request && self.peers.reachable(node) => {
                message.connection = connection.0;
                Endpoint::Peer(node, self.peers.network_in_use(node))
            }
            Endpoint::Client(_) => return reply(from, &message, Err(CutRefusal::Unreachable), out),
            Endpoint::Peer(relay, _) if is_request && node == self.me.node => {
                let to = Endpoint::Peer(relay, self.peers.network_in_use(relay));
                return self.on_cut_request(now, to, *message, out);
            }
            Endpoint::Peer(peer, _) if !is_request && node == peer => {
                Endpoint::Client(ConnectionId(message.connection))
            }
            // Nothing is relayed twice.
            Endpoint::Peer(..) => return,
        };
        out.push(NodeEffect::Snapshot(SnapshotEffect::Send { to, message }));
    }

    fn on_cut_request(
        &mut self,
        now: Time,
        to: Endpoint,
        request: CutMessage,
        out: &mut NodeOutbox,
    ) {
        if !self.admits_cut(&request.body) {
            return reply(to, &request, Err(CutRefusal::Busy), out);
        }
        let cut = request.cut;
        if let Some(open) = self.snapshots.cuts.get_mut(&cut) {
            open.renewed = now;
        }
        let mut answer = Ok(CutBody::Done);
        match &request.body {
            CutBody::Hold { volumes, millis } => {
                let length = Duration::from_millis((*millis).into()).min(HOLD_MAX);
                answer = self.hold(now, cut, volumes, length).and(answer);
            }
            CutBody::Release => self.release(now, cut, out),
            CutBody::Describe { volume, from } => answer = Ok(self.describe(cut, *volume, *from)),
            CutBody::Narrow { volume, views } => {
                let mut volumes =
                    self.snapshots.cuts.get(&cut).into_iter().flat_map(|open| &open.volumes);
                let parent =
                    volumes.find(|(known, _)| known == volume).and_then(|(_, parent)| *parent);
                for (index, need) in views {
                    self.snapshots.narrow(
                        (ChunkId { volume: *volume, index: *index }, cut),
                        parent,
                        need,
                        out,
                    );
                }
            }
            &CutBody::List { chunk, from } => {
                return self.snapshots.queue_read(ViewRead::list(to, request, chunk, from), out);
            }
            &CutBody::Read { chunk, range } => {
                return self.snapshots.queue_read(ViewRead::read(to, request, chunk, range), out);
            }
            CutBody::End => self.end_cut(now, cut, out),
            _renew => {}
        }
        reply(to, &request, answer, out);
    }

    /// Opens the views of a cut, all in one step.
    fn hold(
        &mut self,
        now: Time,
        cut: CutId,
        volumes: &[(VolumeId, Option<CutId>)],
        length: Duration,
    ) -> Result<(), CutRefusal> {
        let mut volumes = volumes.to_vec();
        volumes.sort_unstable();
        volumes.dedup_by_key(|(volume, _)| *volume);
        let is_own_parent = volumes.iter().any(|(_, parent)| *parent == Some(cut));
        if volumes.len() > CUT_VOLUMES_MAX
            || self.snapshots.cuts.contains_key(&cut)
            || is_own_parent
        {
            return Err(CutRefusal::BadRequest);
        }
        let mut replicas =
            volumes.iter().flat_map(|(volume, _)| self.replicas.range(chunks_of(*volume)));
        if self.snapshots.cuts.len() >= CUTS_MAX
            || !replicas.all(|(chunk, _)| self.snapshots.has_room_for_view(chunk))
        {
            return Err(CutRefusal::Busy);
        }
        drop(replicas);
        for (volume, parent) in &volumes {
            for (_, Replica { durable, .. }) in self.replicas.range(chunks_of(*volume)) {
                let (config, me) = (&durable.config, durable.replica);
                if !durable.suspect && (config.is_in_sync(me) || config.is_sound_stale(me)) {
                    self.snapshots.open_view(cut, *parent, durable);
                }
            }
        }
        self.snapshots.cuts.insert(cut, OpenCut { volumes, renewed: now, is_released: false });
        self.snapshots.holds.insert(cut, now + length);
        Ok(())
    }

    fn chunks_of_cut(&self, cut: CutId) -> Vec<ChunkId> {
        let volumes = self.snapshots.cuts.get(&cut).into_iter().flat_map(|open| &open.volumes);
        volumes
            .flat_map(|(volume, _)| self.replicas.range(chunks_of(*volume)))
            .map(|(chunk, _)| chunk)
            .collect()
    }

    fn release(&mut self, now: Time, cut: CutId, out: &mut NodeOutbox) {
        let Some(open) = self.snapshots.cuts.get_mut(&cut).filter(|open| !open.is_released) else {
            return;
        };
        open.is_released = true;
        for chunk in self.chunks_of_cut(cut) {
            if let Some(replica) = self.replicas.get(&chunk) {
                self.snapshots.note_release(cut, &replica.durable);
            }
        }
        self.end_hold(now, cut, out);
    }

    fn end_hold(&mut self, now: Time, cut: CutId, out: &mut NodeOutbox) {
        if self.snapshots.holds.remove(&cut).is_none() {
            return;
        }
        for chunk in self.chunks_of_cut(cut) {
            // The view may be closed already.
            let viewed = self.snapshots.state_at(chunk, cut).map(|state| state.last);
            let is_waiting = |last, committed| last > committed && Some(last) != viewed;
            if self
                .durable(chunk)
                .is_some_and(|durable| is_waiting(durable.last, durable.committed))
            {
                self.with_replica(now, chunk, out, Replica::on_hold_ended);
            }
        }
    }

    fn end_cut(&mut self, now: Time, cut: CutId, out: &mut NodeOutbox) {
        self.end_hold(now, cut, out);
        for chunk in self.chunks_of_cut(cut) {
            self.snapshots.close(chunk, cut, out);
        }
        self.snapshots.cuts.remove(&cut);
    }

    fn describe(&self, cut: CutId, volume: VolumeId, from: ChunkIndex) -> CutBody {
        let node = NodeAtCut {
            stores: self.stores.ids(),
            has_lost_data: self.stores.iter().any(|part| part.has_gaps || part.is_rolled_back),
            peers: self.peers.listed.clone(),
        };
        let (mut replicas, mut bytes) = (Vec::new(), 0);
        let rest = self.replicas.range(ChunkId { volume, index: from }..);
        for (chunk, replica) in rest.take_while(|(chunk, _)| chunk.volume == volume) {
            if bytes >= DESCRIBED_BYTES {
                return CutBody::Described { node, replicas, next: Some(chunk.index) };
            }
            let durable = &replica.durable;
            let described = ReplicaAtCut {
                replica: durable.replica,
                config: durable.config.clone(),
                is_sound: !durable.suspect && !replica.is_unusable(),
                view: self.snapshots.state_at(chunk, cut).filter(|_| !durable.suspect).cloned(),
            };
            bytes += encode(&described).len();
            replicas.push(described);
        }
        CutBody::Described { node, replicas, next: None }
    }

    /// Ends the holds whose worker is late.
    pub(super) fn end_late_holds(&mut self, now: Time, out: &mut NodeOutbox) {
        while let Some((&cut, _)) = self.snapshots.holds.iter().find(|(_, until)| now >= **until) {
            self.end_hold(now, cut, out);
        }
    }

    /// Ends late holds and abandoned cuts. Call it before copies are sent.
    pub(super) fn tick_cuts(&mut self, now: Time, out: &mut NodeOutbox) {
        self.end_late_holds(now, out);
        let expired = self
            .snapshots
            .cuts
            .iter()
            .filter(|(_, open)| now.since(open.renewed) >= CUT_EXPIRES_AFTER);
        for cut in expired.map(|(cut, _)| *cut).collect::<Vec<_>>() {
            self.end_cut(now, cut, out);
        }
        if self.snapshots.reads.is_overdue(now) {
            self.continue_view_reads(now, out);
        }
    }

    pub(super) fn continue_view_reads(&mut self, now: Time, out: &mut NodeOutbox) {
        if !self.snapshots.reads.is_empty() {
            let is_sound =
                |chunk| self.replicas.get(&chunk).is_some_and(|replica| !replica.durable.suspect);
            self.snapshots.continue_reads(
                now,
                is_sound,
                self.copy_pace.bandwidth_left_for_uploads(&self.timing),
                (&mut self.networks, &mut self.tickets),
                out,
            );
        }
    }

    /// Completes an ordered read.
    pub(super) fn on_view_blocks(
        &mut self,
        ticket: ReadTicket,
        content: Option<BlockData>,
        out: &mut NodeOutbox,
    ) {
        let Some(store) = self.snapshots.store_of_save(ticket) else {
            return self.snapshots.reads.on_read(ticket, content);
        };
        let capacity = self
            .stores
            .get(store)
            .filter(|part| !part.is_short_of_space())
            .map(|part| part.space.0);
        let bytes = capacity.map_or(0, |bytes| {
            (bytes / SCRATCH_DIVISOR).clamp(SCRATCH_BYTES_MIN, SCRATCH_BYTES_MAX)
        });
        let slots_max = u32::try_from(bytes / BLOCK_SIZE as u64).unwrap_or(u32::MAX);
        self.snapshots.on_overwritten_blocks(ticket, content, slots_max, &mut self.tickets, out);
    }
}

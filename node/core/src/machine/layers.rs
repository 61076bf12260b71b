//! Connects the layers of chunks (`layers.rs`) with clients, primaries and the control plane.

use super::DataCore;
use crate::layers::{ChunkLayers, LAYERS, LayerContext, LayerEffects, TRY_AGAIN};
use crate::outbox::{Endpoint, NodeEffect, NodeOutbox};
use crate::replica::{Replica, ReplicaRole};
use crate::volume_queues::QueuedIo;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::layers::{Lanes, LayerTable};
use ashlar_types::message::data::{DataMessage, Refusal};
use ashlar_types::message::layers::LayerOrder;
use ashlar_types::{ChunkId, ChunkIndex, StoreId, Term, Time, VolumeId};
use core::time::Duration;

/// Most chunks of a node that merge at a time. Each has one step of 1 MiB in flight.
const MERGES_MAX: usize = 2;
/// An idle chunk then gives up its table and masks. Its next request takes one more read.
const FORGET_AFTER: Duration = Duration::from_secs(10);

/// The layered chunks that are in use.
#[derive(Debug, Default)]
pub(super) struct LayeredChunks {
    /// Each with the term of its primary, and its last input.
    chunks: BTreeMap<ChunkId, (ChunkLayers, Term, Time)>,
    numbered: BTreeMap<u32, ChunkId>,
    last_number: u32,
    effects: LayerEffects,
    /// Primaries have got requests since [`DataCore::continue_layers`].
    has_requested: bool,
}

impl LayeredChunks {
    fn forget(&mut self, chunk: ChunkId) {
        if let Some((mut layers, ..)) = self.chunks.remove(&chunk) {
            layers.refuse(|_| true, &TRY_AGAIN, &mut self.effects);
            self.numbered.remove(&layers.number);
        }
    }

    /// Refuses the requests of a session or connection that has ended.
    pub(super) fn end_requests(&mut self, volume: VolumeId, is_meant: impl Fn(&QueuedIo) -> bool) {
        let at = |index| ChunkId { volume, index: ChunkIndex(index) };
        for (_, (layers, ..)) in self.chunks.range_mut(at(0)..=at(u32::MAX)) {
            layers.refuse(&is_meant, &Refusal::SessionEnded, &mut self.effects);
        }
    }
}

impl DataCore {
    /// The store and the layers of a chunk whose primary is here, while they are in memory: for some seconds after
    /// each request or order.
    #[must_use]
    pub fn layers_of(&self, chunk: ChunkId) -> Option<(StoreId, Lanes, &LayerTable)> {
        let (lanes, table) = self.layers.chunks.get(&chunk)?.0.layout()?;
        Some((self.replicas.get(&chunk)?.durable.config.primary.store, lanes, table))
    }

    /// Does nothing unless this node is the chunk's primary, and the chunk has layers.
    pub(super) fn with_layers(
        &mut self,
        now: Time,
        chunk: ChunkId,
        out: &mut NodeOutbox,
        act: impl FnOnce(&mut ChunkLayers, &mut LayerContext<'_>),
    ) {
        let (is_usable, all) = (
            !self.may_be_outdated(chunk) && !self.poison.volumes.contains(&chunk.volume),
            &mut self.layers,
        );
        let Some(Replica { role: ReplicaRole::Primary(primary), durable, .. }) =
            self.replicas.get(&chunk).filter(|_| is_usable)
        else {
            return all.forget(chunk);
        };
        if all.chunks.get(&chunk).is_some_and(|(_, term, _)| *term != primary.term()) {
            all.forget(chunk);
        }
        let Some(lanes) = durable.config.layout().lanes() else { return };
        let (layers, _, used) = all.chunks.entry(chunk).or_insert_with(|| {
            all.last_number = all.last_number.wrapping_add(1);
            all.numbered.insert(all.last_number, chunk);
            (ChunkLayers::new(all.last_number, lanes), primary.term(), now)
        });
        *used = now;
        (self.note_work)(Some(chunk.volume), "replica");
        let context = &mut LayerContext {
            now,
            config: &durable.config,
            timing: &self.timing,
            level: self.level,
            out: &mut all.effects,
        };
        act(layers, context);
        layers.advance(context);
        (self.note_work)(None, "");
        if all.effects.requests.is_empty() {
            return;
        }
        all.has_requested = true;
        let mut requests = core::mem::take(&mut all.effects.requests);
        self.touched.push(chunk);
        self.with_replica(now, chunk, out, |replica, context| {
            let ReplicaRole::Primary(primary) = &mut replica.role else {
                unreachable!("{chunk} has a primary")
            };
            for request in requests.drain(..) {
                primary.on_request(LAYERS, request, &mut replica.durable, context);
            }
        });
        self.layers.effects.requests = requests;
    }

    pub(super) fn on_layer_order(&mut self, now: Time, order: &LayerOrder, out: &mut NodeOutbox) {
        for &index in &order.chunks {
            let chunk = ChunkId { volume: order.volume, index };
            self.with_layers(now, chunk, out, |layers, _| {
                layers.on_order(now, order.round, order.step.clone())
            });
        }
    }

    /// Passes the answers of primaries to layers, and theirs on. Returns whether primaries have got requests.
    pub(super) fn continue_layers(&mut self, now: Time, out: &mut NodeOutbox) -> bool {
        while let Some(answer) = out.for_layers.pop_front() {
            let (DataMessage::ReadDone { id, .. }
            | DataMessage::BlockStatusReply { id, .. }
            | DataMessage::WriteDone { id }
            | DataMessage::Refused { id, .. }) = answer
            else {
                unreachable!("a primary has answered with {answer:?}")
            };
            #[expect(clippy::cast_possible_truncation, reason = "its two halves")]
            let (number, job) = ((id.0 >> 32) as u32, id.0 as u32);
            if let Some(&chunk) = self.layers.numbered.get(&number) {
                self.with_layers(now, chunk, out, |layers, context| {
                    layers.on_answer(job, answer, context)
                });
            }
        }
        let LayerEffects { replies, reports, .. } = &mut self.layers.effects;
        for (connection, message) in replies.drain(..) {
            out.push(NodeEffect::Send { to: Endpoint::Client(connection), message });
        }
        if !reports.is_empty() {
            out.push(NodeEffect::Layers(core::mem::take(reports)));
        }
        core::mem::take(&mut self.layers.has_requested)
    }

    pub(super) fn tick_layers(&mut self, now: Time, out: &mut NodeOutbox) {
        let (mut merges, mut due) = (0, Vec::new());
        for (chunk, (layers, _, used)) in &mut self.layers.chunks {
            layers.may_merge = merges < MERGES_MAX && layers.wants_to_merge(now);
            merges += usize::from(layers.may_merge);
            if layers.may_merge || layers.has_requests() || now.since(*used) >= FORGET_AFTER {
                due.push((*chunk, layers.is_idle()));
            }
        }
        for (chunk, is_idle) in due {
            match is_idle {
                true => self.layers.forget(chunk),
                false => self.with_layers(now, chunk, out, |_, _| {}),
            }
        }
    }
}

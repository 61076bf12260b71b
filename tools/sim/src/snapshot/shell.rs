//! What a node's shell does for snapshots: the worker's connections, ordered reads and scratch files.
//!
//! The worker runs on its own host, which the faults of networks do not affect. Relayed messages take the nodes' wires.

use super::HOLD_ID;
use crate::net::{SimHost, SimWire};
use crate::world::{SimEvent, World, block_status_of};
use ashlar_env::rng::Rng;
use ashlar_node_core::{
    ConnectionId, Endpoint, NodeInput, OrderedRead, ScratchJob, SnapshotEffect, SnapshotInput,
};
use ashlar_types::message::cut::{CutBody, CutMessage};
use ashlar_types::{BLOCK_SIZE, NodeId, RequestId, StoreId, Time};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;

/// The worker's connection at every node. No client has this number.
const WORKER: Endpoint = Endpoint::Client(ConnectionId(1 << 47));
/// One message in this many is late, by up to twice a hold.
const LATE_ONE_IN: u64 = 6;
const LATE_MAX: Duration = Duration::from_millis(80);
const DELAY_MAX: Duration = Duration::from_millis(2);
/// One save in this many fails.
const SAVE_FAILS_ONE_IN: u64 = 500;

/// An event of the worker, or of a node's work for it.
#[derive(Debug)]
pub(crate) enum SnapshotEvent {
    Timer(u64),
    Answer(Box<CutMessage>),
    Input { node: NodeId, life: u64, input: Box<NodeInput> },
}

#[derive(Debug, Default)]
pub(super) struct WorkerWires {
    /// When the last request reaches each node: a connection keeps their order.
    arrives: BTreeMap<NodeId, Time>,
    scratch: BTreeMap<StoreId, BTreeMap<u32, Bytes>>,
}

impl World {
    pub(crate) fn snapshot_event(&mut self, event: SnapshotEvent) {
        match event {
            SnapshotEvent::Timer(number) if number == self.worker.timer => self.end_step(),
            SnapshotEvent::Answer(message) => self.on_cut_answer(*message),
            SnapshotEvent::Input { node, life, input } if self.lives(node, life) => {
                self.input(node, *input);
                self.input(node, NodeInput::BatchEnd);
            }
            _outdated => {}
        }
    }

    fn schedule_input(&mut self, at: Time, node: NodeId, input: NodeInput) {
        let (life, input) = (self.life(node), Box::new(input));
        self.schedule(at, SimEvent::Snapshot(SnapshotEvent::Input { node, life, input }));
    }

    pub(super) fn ask_node(&mut self, node: NodeId, id: RequestId, body: CutBody) {
        let worker = &mut self.worker;
        let Some(&via) = worker.cut.routes.get(&node) else { return };
        let may_be_late =
            !matches!(body, CutBody::Read { .. }) && worker.rng.chance(1, LATE_ONE_IN);
        let at = self.now + worker.draw(if may_be_late { LATE_MAX } else { DELAY_MAX });
        let at =
            *worker.wires.arrives.entry(via).and_modify(|last| *last = at.max(*last)).or_insert(at);
        let message = Box::new(CutMessage { node, connection: 0, id, cut: worker.cut.id, body });
        self.schedule_input(
            at,
            via,
            NodeInput::Snapshot(SnapshotInput::Message { from: WORKER, message }),
        );
    }

    /// Carries out an effect of a node.
    pub(crate) fn snapshot_effect(&mut self, node: NodeId, effect: SnapshotEffect) {
        let at = self.now + self.worker.draw(DELAY_MAX);
        match effect {
            SnapshotEffect::Send { to, message } => {
                let is_held = message.id == HOLD_ID
                    && message.node == node
                    && message.cut == self.worker.cut.id;
                for store in self
                    .nodes
                    .get(&node)
                    .into_iter()
                    .filter(|_| is_held)
                    .flat_map(|known| &known.stores)
                {
                    self.worker.cut.truth.insert(store.id, store.with_waiting());
                }
                let Endpoint::Peer(peer, network) = to else {
                    return self.schedule(at, SimEvent::Snapshot(SnapshotEvent::Answer(message)));
                };
                let wire = SimWire { from: SimHost::Node(node), to: SimHost::Node(peer), network };
                if self.net.connection(wire).is_some() && !self.net.is_dark(self.now, wire) {
                    let input =
                        SnapshotInput::Message { from: Endpoint::Peer(node, network), message };
                    self.schedule_input(
                        at.max(self.net.unclogged(self.now, wire)),
                        peer,
                        NodeInput::Snapshot(input),
                    );
                }
            }
            SnapshotEffect::Read(store, OrderedRead { ticket, chunk, range, status_only }) => {
                let Some(known) = self.nodes.get(&node).and_then(|known| known.store(store)) else {
                    return;
                };
                let content = if known.reads_wait(chunk) {
                    Some(known.with_waiting().read(chunk, range))
                } else if status_only {
                    Some(known.live.read(chunk, range))
                } else {
                    known.read(self.now, chunk, range).ok()
                };
                let content = content
                    .map(|content| if status_only { block_status_of(&content) } else { content });
                self.schedule_input(
                    at.max(known.disk.stalled_until),
                    node,
                    NodeInput::BlocksRead { ticket, content },
                );
            }
            SnapshotEffect::Scratch(store, job) => {
                if let Some(input) = self.run_scratch_job(store, job) {
                    self.schedule_input(at, node, NodeInput::Snapshot(input));
                }
            }
        }
    }

    fn run_scratch_job(&mut self, store: StoreId, job: ScratchJob) -> Option<SnapshotInput> {
        let file = self.worker.wires.scratch.entry(store).or_default();
        let (ticket, outcome) = match job {
            ScratchJob::Save { ticket, .. } if self.worker.rng.chance(1, SAVE_FAILS_ONE_IN) => {
                (ticket, None)
            }
            ScratchJob::Save { ticket, slots, data } => {
                file.extend(
                    slots
                        .into_iter()
                        .zip(data.chunks(BLOCK_SIZE).map(|block| data.slice_ref(block))),
                );
                (ticket, Some(Bytes::new()))
            }
            ScratchJob::Load { ticket, blocks } => {
                self.tally.add_to("saved blocks read", blocks.len() as u64);
                let loaded = blocks.iter().map(|block| {
                    file.get(&block.slot).filter(|bytes| crc32c::crc32c(bytes) == block.sum)
                });
                (
                    ticket,
                    loaded
                        .map(|bytes| bytes.map(|bytes| &bytes[..]))
                        .collect::<Option<Vec<_>>>()
                        .map(|all| all.concat().into()),
                )
            }
            ScratchJob::Clear => {
                file.clear();
                return None;
            }
        };
        Some(SnapshotInput::Scratch { ticket, outcome })
    }
}

//! One machine with a real node core and a disk, which can be put back to a snapshot with or without its memory.

use super::names::{block, chunk, store_of};
use ashlar_node_core::durable::{DurableState, ReplicaDurable};
use ashlar_node_core::{
    Endpoint, NodeCore, NodeEffect, NodeIdentity, NodeInput, NodeOutbox, NodeTiming, Record,
};
use ashlar_types::layers::assemble;
use ashlar_types::message::cluster::ReplicaState;
use ashlar_types::message::data::DataMessage;
use ashlar_types::message::history_table::ProcessNonce;
use ashlar_types::message::peer::PeerMessage;
use ashlar_types::{BlockData, BlockRange, NodeId, StartNumber, Time};
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// What survives a crash. Each write of a test goes to a block of its own, so the content is a set of blocks.
#[derive(Clone, Default)]
pub(super) struct Disk {
    pub(super) start: StartNumber,
    pub(super) state: DurableState,
    pub(super) blocks: BTreeSet<u32>,
}

impl Disk {
    pub(super) fn replica(&self) -> Option<&ReplicaDurable> {
        self.state.iter().map(|(_, replica)| replica).next()
    }

    fn persist(&mut self, record: &Record) {
        let before = self.replica().map(|held| held.replica);
        self.state.apply(record);
        if self.replica().map(|held| held.replica) != before {
            self.blocks.clear();
        }
        if let Some(data) = record.content() {
            self.blocks.retain(|at| !data.range.overlaps(BlockRange::new(*at, 1)));
            self.blocks.extend(data.iter().filter(|(_, block)| block.is_some()).map(|(at, _)| at));
        }
    }

    fn read(&self, range: BlockRange) -> BlockData {
        let written = range.blocks().filter(|at| self.blocks.contains(at));
        assemble(range, written.map(block).collect())
    }
}

/// A call of the core. Cores are deterministic, so a process is copied by repeating its calls.
#[derive(Clone)]
enum Call {
    Handle(Time, NodeInput),
    Complete(NodeId, DataMessage),
}

/// What a process has in its memory.
#[derive(Clone)]
struct Memory {
    me: NodeIdentity,
    found: DurableState,
    now: Time,
    calls: Vec<Call>,
}

impl Memory {
    fn boot(&self, out: &mut NodeOutbox) -> NodeCore {
        let found = [(store_of(self.me.node), self.found.clone())];
        NodeCore::new(BOOTED, self.me, NodeTiming::default(), found, out)
    }
}

const BOOTED: Time = Time::from_millis(1_000);

/// What leaves a machine.
pub(super) enum Output {
    ToPeer(NodeId, PeerMessage),
    Other(NodeEffect),
}

/// A snapshot of a running machine.
#[derive(Clone, Default)]
pub(super) struct Snapshot(Disk, Option<Memory>);

#[derive(Default)]
pub(super) struct Host {
    pub(super) disk: Disk,
    process: Option<(Memory, NodeCore)>,
}

impl Host {
    pub(super) const fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// The state that its replica reports.
    pub(super) fn state(&self) -> Option<ReplicaState> {
        Some(self.process.as_ref()?.1.report(chunk())?.state)
    }

    pub(super) fn start(&mut self, node: NodeId, nonce: ProcessNonce) -> Vec<Output> {
        self.disk.start = self.disk.start.next();
        let me = NodeIdentity { zone: chunk().volume.zone, node, start: self.disk.start, nonce };
        let memory = Memory { me, found: self.disk.state.clone(), now: BOOTED, calls: vec![] };
        let mut out = NodeOutbox::default();
        let core = memory.boot(&mut out);
        self.process = Some((memory, core));
        self.execute(out)
    }

    pub(super) fn crash(&mut self) {
        self.process = None;
    }

    pub(super) fn snapshot(&self) -> Snapshot {
        Snapshot(self.disk.clone(), self.process.as_ref().map(|(memory, _)| memory.clone()))
    }

    pub(super) fn restore(&mut self, Snapshot(disk, memory): Snapshot, with_memory: bool) {
        self.disk = disk;
        self.process = memory.filter(|_| with_memory).map(|memory| {
            let mut out = NodeOutbox::default();
            let mut core = memory.boot(&mut out);
            for call in memory.calls.iter().cloned() {
                out.drain();
                match call {
                    Call::Handle(now, input) => core.handle(now, input, &mut out),
                    Call::Complete(to, message) => _ = core.complete(to, message),
                }
            }
            (memory, core)
        });
    }

    /// The store loses the replica's content, and finds that out at its next start.
    pub(super) fn damage(&mut self) {
        self.disk.persist(&Record::Suspect { chunk: chunk() });
        self.disk.blocks.clear();
    }

    /// Time passes for this machine only. The others are paused meanwhile, or do the same.
    pub(super) fn tick(&mut self, passed: Duration) -> Vec<Output> {
        if let Some((memory, _)) = &mut self.process {
            memory.now = memory.now + passed;
        }
        self.feed(NodeInput::Tick)
    }

    pub(super) fn feed(&mut self, input: NodeInput) -> Vec<Output> {
        let mut out = NodeOutbox::default();
        self.handle(input, &mut out);
        self.handle(NodeInput::BatchEnd, &mut out);
        self.execute(out)
    }

    fn handle(&mut self, input: NodeInput, out: &mut NodeOutbox) {
        if let Some((memory, core)) = &mut self.process {
            memory.calls.push(Call::Handle(memory.now, input.clone()));
            core.handle(memory.now, input, out);
        }
    }

    /// The disk is instant: it syncs and reads before the next input from outside.
    fn execute(&mut self, mut out: NodeOutbox) -> Vec<Output> {
        let (mut outputs, mut inputs) = (vec![], VecDeque::new());
        loop {
            for effect in out.drain() {
                match effect {
                    NodeEffect::Persist { store, seq, record } => {
                        self.disk.persist(&record);
                        inputs.push_back(NodeInput::Durable { store, seq });
                    }
                    NodeEffect::Read { ticket, range, .. } => {
                        let content = Some(self.disk.read(range));
                        inputs.push_back(NodeInput::BlocksRead { ticket, content });
                    }
                    NodeEffect::Send { to: Endpoint::Peer(to, _), message } => {
                        let (memory, core) = self.process.as_mut().unwrap();
                        memory.calls.push(Call::Complete(to, message.clone()));
                        outputs.push(Output::ToPeer(to, core.complete(to, message)));
                    }
                    other => outputs.push(Output::Other(other)),
                }
            }
            let Some(input) = inputs.pop_front() else { return outputs };
            self.handle(input, &mut out);
            self.handle(NodeInput::BatchEnd, &mut out);
        }
    }
}

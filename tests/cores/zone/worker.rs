//! A snapshot worker's requests to a real node core. The test's journal is the store, and a map the scratch file.

use super::node::{CLIENT, Sent, TestNode, chunk};
use ashlar_client_core::cut::CutReport;
use ashlar_node_core::{
    Endpoint, NodeInput, OrderedRead, Record, ScratchJob, SnapshotEffect, SnapshotInput,
};
use ashlar_types::level::FeatureLevel;
use ashlar_types::message::cut::{CutBody, CutId, CutMessage, CutRefusal, ViewNeed};
use ashlar_types::{BLOCK_SIZE, BlockChecksums, BlockData, BlockRange, NodeId, RequestId};
use bytes::Bytes;
use std::collections::BTreeMap;

pub(crate) const HOLD_MILLIS: u32 = 40;

/// A node with what its shell does for snapshots.
pub(crate) struct ViewedNode {
    pub(crate) node: TestNode,
    pub(crate) scratch: BTreeMap<u32, Bytes>,
    pub(crate) is_scratch_full: bool,
    /// What the node has sent to others while it served the worker.
    pub(crate) sent: Sent,
    pub(crate) answers: Vec<(Endpoint, CutMessage)>,
}

pub(crate) fn request(node: u32, cut: u128, body: CutBody) -> CutMessage {
    CutMessage { node: NodeId(node), connection: 0, id: RequestId(1), cut: CutId(cut), body }
}

fn content_after(records: &[Record], range: BlockRange) -> BlockData {
    let mut blocks = BTreeMap::new();
    records.iter().filter_map(Record::content).for_each(|data| blocks.extend(data.iter()));
    let blocks: Vec<_> = range.blocks().map(|block| blocks.remove(&block).flatten()).collect();
    let sums = BlockChecksums::Mixed(blocks.iter().map(|block| Some(block.as_ref()?.0)).collect());
    BlockData {
        range,
        sums,
        data: blocks.into_iter().flatten().flat_map(|(_, bytes)| bytes).collect(),
    }
}

impl ViewedNode {
    pub(crate) fn new(mut node: TestNode) -> Self {
        node.feed(NodeInput::Level(FeatureLevel::HIGHEST));
        Self {
            node,
            scratch: BTreeMap::new(),
            is_scratch_full: false,
            sent: vec![],
            answers: vec![],
        }
    }

    pub(crate) fn feed(&mut self, input: NodeInput) {
        self.sent.extend(self.node.feed(input));
        self.sent.extend(self.node.feed(NodeInput::BatchEnd));
    }

    pub(crate) fn receive(&mut self, from: Endpoint, message: CutMessage) {
        self.feed(NodeInput::Snapshot(SnapshotInput::Message { from, message: Box::new(message) }));
    }

    /// Carries out the waiting effect at this position.
    pub(crate) fn run_effect(&mut self, at: usize) {
        let input = match self.node.snapshots.remove(at) {
            (_, SnapshotEffect::Send { to, message }) => return self.answers.push((to, *message)),
            (records, SnapshotEffect::Read(_, OrderedRead { ticket, range, .. })) => {
                let content = Some(content_after(&self.node.journal[..records], range));
                return self.feed(NodeInput::BlocksRead { ticket, content });
            }
            (_, SnapshotEffect::Scratch(_, ScratchJob::Save { ticket, slots, data })) => {
                self.scratch.extend(
                    slots.into_iter().zip(data.chunks(BLOCK_SIZE).map(Bytes::copy_from_slice)),
                );
                SnapshotInput::Scratch { ticket, outcome: (!self.is_scratch_full).then(Bytes::new) }
            }
            (_, SnapshotEffect::Scratch(_, ScratchJob::Load { ticket, blocks })) => {
                let loaded = blocks.iter().flat_map(|block| self.scratch[&block.slot].clone());
                SnapshotInput::Scratch { ticket, outcome: Some(loaded.collect()) }
            }
            (_, SnapshotEffect::Scratch(_, ScratchJob::Clear)) => return self.scratch.clear(),
        };
        self.feed(NodeInput::Snapshot(input));
    }

    pub(crate) fn run_effects(&mut self) {
        while !self.node.snapshots.is_empty() {
            self.run_effect(0);
        }
    }

    pub(crate) fn ask(&mut self, cut: u128, body: CutBody) -> Result<CutBody, CutRefusal> {
        self.receive(CLIENT, request(self.node.number, cut, body));
        self.run_effects();
        match self.answers.pop().unwrap().1.body {
            CutBody::Refused { refusal } => Err(refusal),
            body => Ok(body),
        }
    }

    pub(crate) fn hold(&mut self, cut: u128, parent: Option<u128>) {
        let volumes = vec![(chunk().volume, parent.map(CutId))];
        self.ask(cut, CutBody::Hold { volumes, millis: HOLD_MILLIS }).unwrap();
    }

    /// Releases a hold that was answered in time, and describes the volume.
    pub(crate) fn release(&mut self, cut: u128) -> CutReport {
        self.ask(cut, CutBody::Release).unwrap();
        let answer =
            self.ask(cut, CutBody::Describe { volume: chunk().volume, from: chunk().index });
        let Ok(CutBody::Described { node, replicas, next: None }) = answer else {
            panic!("{answer:?}")
        };
        let replicas =
            replicas.into_iter().map(|replica| (replica.config.chunk.index, replica)).collect();
        CutReport { node, replicas, was_in_time: true, is_relayed: false }
    }

    pub(crate) fn cut(&mut self, cut: u128, parent: Option<u128>) -> CutReport {
        self.hold(cut, parent);
        self.release(cut)
    }

    pub(crate) fn narrow(&mut self, cut: u128, need: ViewNeed) {
        self.ask(
            cut,
            CutBody::Narrow { volume: chunk().volume, views: vec![(chunk().index, need)] },
        )
        .unwrap();
    }

    /// The first block and the length of each preserved run, and whether it is a hole.
    pub(crate) fn list(&mut self, cut: u128) -> Vec<(u32, u32, bool)> {
        let answer = self.ask(cut, CutBody::List { chunk: chunk(), from: 0 });
        let Ok(CutBody::Listed { runs, next: None }) = answer else { panic!("{answer:?}") };
        runs.into_iter().map(|(run, is_hole)| (run.first, run.count, is_hole)).collect()
    }

    /// The first byte of each block; 0 for a hole.
    pub(crate) fn read(
        &mut self,
        cut: u128,
        first: u32,
        count: u32,
    ) -> Result<Vec<u8>, CutRefusal> {
        self.ask(cut, CutBody::Read { chunk: chunk(), range: BlockRange::new(first, count) })
            .map(|body| fills(&body))
    }
}

pub(crate) fn fills(body: &CutBody) -> Vec<u8> {
    let CutBody::Content { data } = body else { panic!("{body:?}") };
    assert_eq!(data.check(), Ok(()));
    data.iter().map(|(_, block)| block.map_or(0, |(_, bytes)| bytes[0])).collect()
}

//! An observer that reads single blocks from any node that believes it is the primary, however stale its view, and
//! checks the replies against what was acknowledged before the read.
//!
//! It models a client with an old map (design.md 4.4): a replaced primary that was paused must not return stale
//! content. The observer sends the epoch that the node itself has adopted, so only the read rules can prevent a reply.
//! It alternates between the attachment's generation and a reader's (docs/internals/decisions/0021): a reader must see
//! all acknowledged writes, whatever happens to the attachment. It runs on its own host, which reaches every node, even
//! those cut off from the client.

use crate::checker::{BlockKey, CELLS, CellVersions};
use crate::client::attached::FIRST;
use crate::node::SimNode;
use crate::world::{SimEvent, World};
use ashlar_env::rng::Rng;
use ashlar_node_core as node;
use ashlar_node_core::{ConnectionId, Endpoint};
use ashlar_types::message::data::{DataMessage, RequestFence};
use ashlar_types::{BlockRange, ChunkId, ChunkIndex, Generation, NodeId, RequestId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Longest time between two reads.
const ASK_MAX: Duration = Duration::from_millis(60);
/// Connection ids of the observer begin here, one for each process of a node.
const CONNECTIONS: u64 = 1 << 48;
/// Limit on pending reads: nodes that cannot answer never do.
const UNANSWERED_MAX: usize = 256;
/// It reads these blocks: the workload writes them most often.
const HOT_BLOCKS: u64 = 12;

/// Pending reads: the block, and the lowest versions that the reply may show.
#[derive(Debug, Default)]
pub(crate) struct Observer {
    last: u64,
    unanswered: BTreeMap<u64, (BlockKey, CellVersions)>,
}

/// Whether a connection is the observer's.
pub(crate) const fn is_observers(connection: ConnectionId) -> bool {
    connection.0 >= CONNECTIONS
}

impl World {
    /// Reads from a node that believes itself to be primary, and schedules the next read.
    pub(crate) fn observe(&mut self) {
        let wait = self.draw(ASK_MAX);
        self.schedule_in(wait, SimEvent::Observe);
        let block = self.rng.below(HOT_BLOCKS);
        let delay = self.net.delay(&mut self.rng);
        // With a single client nothing is drawn, so that seeds behave as they did before there were several.
        let client = match self.clients.len() as u64 {
            0 | 1 => FIRST,
            count => usize::try_from(self.rng.below(count)).unwrap_or(FIRST),
        };
        if self.clients[client].client.resting {
            return;
        }
        let Some((to, message)) = self.question(client, block) else { return };
        let life = self.life(to);
        self.note_asked(CONNECTIONS + life, &message);
        self.schedule_in(delay, SimEvent::Observed { node: to, life, message });
    }

    /// A read of a block, and one of the nodes that believe themselves to be primary of its chunk.
    fn question(&mut self, client: usize, block: u64) -> Option<(NodeId, DataMessage)> {
        let known = &self.clients[client];
        let (volume, generation) = (known.volume, known.client.generation());
        let blocks = known.client.chunk_blocks();
        let chunk = ChunkId { volume, index: ChunkIndex(u32::try_from(block / blocks).ok()?) };
        let own = |(id, node): (&NodeId, &SimNode)| {
            let config = node.core()?.config(chunk).filter(|config| config.primary.node == *id)?;
            Some((*id, config.epoch))
        };
        let primaries: Vec<_> = self.nodes.iter().filter_map(own).collect();
        let at = usize::try_from(self.rng.below(primaries.len().max(1) as u64)).ok()?;
        let (to, epoch) = *primaries.get(at)?;
        let session = *known.last_sessions.get(&to)?;
        let range = BlockRange::new(u32::try_from(block % blocks).ok()?, 1);
        let observer = &mut self.observer;
        observer.last += 1;
        let generation =
            if observer.last.is_multiple_of(2) { Generation::READER } else { generation };
        let stamp = RequestFence { chunk, epoch, generation, session };
        let block = BlockKey { client, number: block };
        observer.unanswered.insert(observer.last, (block, self.checker.read_floor(block)));
        if observer.unanswered.len() > UNANSWERED_MAX {
            observer.unanswered.pop_first();
        }
        Some((to, DataMessage::Read { id: RequestId(observer.last), stamp, range }))
    }

    /// The read reaches the node.
    pub(crate) fn observed(&mut self, node: NodeId, life: u64, message: DataMessage) {
        if self.lives(node, life) {
            let from = Endpoint::Client(ConnectionId(CONNECTIONS + life));
            self.input(node, node::NodeInput::Frame { from, message });
            self.input(node, node::NodeInput::BatchEnd);
        }
    }

    /// Sends a node's reply to the observer, which checks it on arrival.
    pub(crate) fn answer_observer(&mut self, message: DataMessage) {
        if matches!(message, DataMessage::ReadDone { .. }) {
            let wait = self.net.delay(&mut self.rng);
            self.schedule_in(wait, SimEvent::ObserverTold { message });
        }
    }

    /// Checks a reply that has arrived.
    pub(crate) fn check_observer_reply(&mut self, message: &DataMessage) {
        let DataMessage::ReadDone { id, data } = message else { return };
        let Some((block, floor)) = self.observer.unanswered.remove(&id.0) else { return };
        let known = &self.clients[block.client];
        if known.client.gone {
            return;
        }
        for (_, content) in data.iter() {
            let bytes = content.as_ref().map(|(_, bytes)| bytes);
            let versions = known.client.content().versions_of(block.number, &floor, bytes);
            self.checker.read_shows(self.now, block, 0..CELLS, &floor, versions.as_ref());
        }
        self.tally.note("observer's reads judged");
    }
}

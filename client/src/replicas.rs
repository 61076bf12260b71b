//! Compares all replicas of a volume byte by byte: when in sync and idle, they are identical (design.md, invariant 6).
//!
//! Each node is asked for the content of its own replica. It returns only committed content, with the position of the
//! last write; replicas at the same position must have the same bytes. The volume should not be written meanwhile: a
//! chunk that changes is compared again. Nothing is repaired, so that differences can be investigated.

mod difference;

use crate::connection::{ClientIdentity, ConnectError, connect, read_some};
use crate::control::{Attached, ControlError, ControlPlane};
use ashlar_proto::frame::{Frame, FrameQueue, next_frame, push_message};
use ashlar_proto::link::DataStream;
use ashlar_types::layers::{ChunkLayout, LayerTable};
use ashlar_types::limit::INSPECT_BLOCKS_MAX;
use ashlar_types::message::data::{
    DataMessage, HelloRefusal, INSPECT_PROTOCOL_VERSION, NotReady, Refusal, RequestFence,
};
use ashlar_types::{BlockRange, ChunkConfig, NodeId, ReplicaId, RequestId, SessionId};
use bytes::BytesMut;
use difference::{ReplicaRange, are_comparable, compare};
use futures::future::try_join_all;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use thiserror::Error;
use tokio::time::{sleep, timeout};

pub use difference::{Difference, Flaw};

/// Timeout of a call to the control plane.
const CALL_WITHIN: Duration = Duration::from_secs(10);
/// Timeout for one reply from a node, whose disk may be busy.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// Pause before a chunk is compared again.
const CHUNK_PAUSE: Duration = Duration::from_millis(200);
/// Pause before retrying a node that temporarily rejects further reads.
const NODE_PAUSE: Duration = Duration::from_millis(20);
/// After this many differences in a chunk, damage is no longer located block by block.
const SEARCHED_MAX: usize = 16;
/// Reader sessions never fence each other.
const SESSION: SessionId = SessionId(1);

/// The result of a comparison.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// Chunks whose replicas were compared.
    pub chunks: usize,
    /// Replicas of all these chunks.
    pub replicas: usize,
    /// The differences between replicas, chunk by chunk.
    pub differences: Vec<Difference>,
}

/// Why replicas were not compared.
#[derive(Debug, Error)]
pub enum CompareError {
    /// The control plane was unreachable, or rejected the call.
    #[error(transparent)]
    Control(#[from] ControlError),
    /// The node runs a release that does not support inspecting replicas.
    #[error("{node} runs an earlier release: {refusal}")]
    Release {
        /// The node.
        node: NodeId,
        /// Its words.
        refusal: HelloRefusal,
    },
    /// Until the deadline, a chunk kept changing, lacked replicas, or had an unreachable one.
    #[error("chunk {chunk}: {why}")]
    Unsettled {
        /// Position of the chunk in the volume.
        chunk: u32,
        /// The last obstacle.
        why: String,
    },
}

/// Compares all replicas of a volume (by id or name) that is not being written. Returns soon after `within` at the
/// latest. Call it within a tokio runtime.
///
/// # Errors
/// If any replica was not compared.
pub async fn compare_all(
    endpoints: &[String],
    volume: &str,
    within: Duration,
) -> Result<Comparison, CompareError> {
    let deadline = Instant::now() + within;
    let mut control = ControlPlane::new(endpoints)?.for_ciphertext();
    let name = "comparison of replicas";
    let Attached { mut map, token } = control.attach_reader(volume, name, CALL_WITHIN).await?;
    let identity = ClientIdentity {
        transport: control.transport(),
        version: INSPECT_PROTOCOL_VERSION,
        volume: map.volume,
        generation: map.generation,
        token,
    };
    let mut all = Comparison::default();
    while let Some(config) = map.configs.get(all.chunks) {
        let compared = compare_chunk(config, &map.addresses, &identity, deadline).await;
        match compared {
            Ok(differences) => {
                all.chunks += 1;
                all.replicas += config.in_sync.len();
                all.differences.extend(differences);
            }
            Err(error @ CompareError::Unsettled { .. }) if Instant::now() < deadline => {
                tracing::debug!(%error, "retrying the comparison of a chunk");
                sleep(CHUNK_PAUSE).await;
                map = control.map(volume, &[], CALL_WITHIN).await?.map;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(all)
}

/// Compares the replicas of one chunk, or reports why it cannot.
async fn compare_chunk(
    config: &ChunkConfig,
    addresses: &BTreeMap<NodeId, SocketAddr>,
    identity: &ClientIdentity,
    deadline: Instant,
) -> Result<Vec<Difference>, CompareError> {
    let chunk = config.chunk.index.0;
    let unsettled = |why| CompareError::Unsettled { chunk, why };
    if !config.is_whole() {
        let (there, wanted) = (config.in_sync.len(), config.copies_wanted);
        return Err(unsettled(format!("{there} of {wanted} replicas are in sync")));
    }
    let replicas = std::iter::once(config.primary).chain(config.secondaries());
    let open = replicas.map(|replica| {
        let address = addresses.get(&replica.node).copied();
        ReplicaReader::open(replica, address, identity, config)
    });
    let mut readers = try_join_all(open).await?;
    let mut found = Vec::new();
    // The ranges still to compare, as a stack.
    let mut left: Vec<BlockRange> = Vec::new();
    if let Some(primary) = readers.first_mut() {
        let used = primary.used_blocks(config.blocks, deadline).await.map_err(unsettled)?;
        left.extend(used.into_iter().flat_map(|range| range.pieces(INSPECT_BLOCKS_MAX)));
    }
    left.reverse();
    while let Some(range) = left.pop() {
        if Instant::now() >= deadline {
            return Err(unsettled("the comparison timed out".to_owned()));
        }
        let read = readers.iter_mut().map(|reader| reader.read(range, deadline));
        let shown: Vec<ReplicaRange> = try_join_all(read).await.map_err(unsettled)?;
        if !are_comparable(&shown) {
            return Err(unsettled("its replicas are at different positions".to_owned()));
        }
        let is_damaged = shown.iter().any(|shown| shown.content.is_none());
        if is_damaged && range.count > 1 && found.len() < SEARCHED_MAX {
            let blocks: Vec<BlockRange> = range.pieces(1).collect();
            left.extend(blocks.into_iter().rev());
        } else {
            compare(chunk, range, &shown, &mut found);
        }
    }
    Ok(found)
}

/// A connection over which one replica is read.
struct ReplicaReader {
    node: NodeId,
    stamp: RequestFence,
    stream: DataStream,
    /// What has arrived and is not parsed yet.
    input: BytesMut,
    last: RequestId,
}

impl ReplicaReader {
    async fn open(
        replica: ReplicaId,
        address: Option<SocketAddr>,
        identity: &ClientIdentity,
        config: &ChunkConfig,
    ) -> Result<Self, CompareError> {
        let node = replica.node;
        match connect(node, SESSION, address, identity.clone()).await {
            Ok((stream, input)) => {
                let stamp = RequestFence {
                    chunk: config.chunk,
                    epoch: config.epoch,
                    generation: identity.generation,
                    session: SESSION,
                };
                Ok(Self { node, stamp, stream, input, last: RequestId(0) })
            }
            Err(ConnectError::Refused(refusal @ HelloRefusal::Version { .. })) => {
                Err(CompareError::Release { node, refusal })
            }
            Err(error) => {
                let (chunk, why) = (config.chunk.index.0, format!("{node}: {error}"));
                Err(CompareError::Unsettled { chunk, why })
            }
        }
    }

    /// The chunk, or all its layers. A client's configuration does not tell whether it has any.
    async fn used_blocks(
        &mut self,
        width: u32,
        deadline: Instant,
    ) -> Result<Vec<BlockRange>, String> {
        let layout = ChunkLayout::decode(width);
        let plain = Ok(vec![BlockRange::new(0, layout.visible_blocks())]);
        let Some(lanes) = layout.possible_lanes() else {
            return plain;
        };
        let table = match self.read(lanes.table(), deadline).await {
            Err(why) if why.ends_with(&Refusal::BadRequest.to_string()) => return plain,
            read => read?.content.and_then(|(_, block)| LayerTable::read(&block.data, false)),
        };
        Ok(lanes.used(table.as_ref()).collect())
    }

    /// Reads a range of the replica, or reports why it cannot. Retries while the node temporarily rejects reads.
    async fn read(&mut self, range: BlockRange, deadline: Instant) -> Result<ReplicaRange, String> {
        let node = self.node;
        loop {
            let answer = timeout(ANSWER_WITHIN, self.ask(range)).await;
            let answer = answer.map_err(|_| format!("{node} does not answer"))?;
            let refusal = match answer.map_err(|error| format!("{node}: {error}"))? {
                DataMessage::Inspected { at, data, .. } if data.range == range => {
                    return Ok(ReplicaRange { node, content: Some((at, data)) });
                }
                DataMessage::Refused { refusal: Refusal::Unreadable(_), .. } => {
                    return Ok(ReplicaRange { node, content: None });
                }
                DataMessage::Refused { refusal, .. } => refusal,
                _other => return Err(format!("unexpected reply from {node}")),
            };
            let is_busy = refusal == Refusal::NotReady(NotReady::QueueFull);
            if !is_busy || Instant::now() >= deadline {
                return Err(format!("{node}: {refusal}"));
            }
            sleep(NODE_PAUSE).await;
        }
    }

    /// Sends a request and returns the next message: a connection has one request at a time.
    async fn ask(&mut self, range: BlockRange) -> Result<DataMessage, ConnectError> {
        self.last.0 += 1;
        let request = DataMessage::Inspect { id: self.last, stamp: self.stamp, range };
        let mut queue = FrameQueue::default();
        push_message(&request, &mut queue);
        self.stream.write_all(&mut queue).await?;
        loop {
            match next_frame(&mut self.input)? {
                Some(Frame::Message(message)) => return Ok(message),
                Some(Frame::Hello(_) | Frame::HelloReply(_)) => return Err(ConnectError::NoHello),
                None => read_some(&mut self.stream, &mut self.input).await?,
            }
        }
    }
}

#[cfg(test)]
mod tests;

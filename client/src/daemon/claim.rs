//! Claims a resumed attachment at the volume's nodes, before any I/O and without a control plane (design.md 4.8).
//!
//! A node serves each session number once, and none below the highest that it has seen. A start first uses the lowest
//! number of its range: if a node refuses it, a copy of the folder has got this far already, and is not disturbed.
//! It then continues from a random number, so that all nodes agree on the order of two starts that both passed.

use crate::connection::{ClientIdentity, ConnectError, connect, read_some};
use crate::control::VolumeMap;
use crate::task::CachedMap;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_proto::connector::Transport;
use ashlar_proto::frame::{Frame, FrameQueue, next_frame, push_message};
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use ashlar_types::message::data::{
    DATA_PROTOCOL_VERSION, DataMessage, HelloRefusal, Refusal, TokenRefusal,
};
use ashlar_types::{ChunkConfig, ChunkId, ChunkIndex, NodeId, RequestId, SessionId};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Timeout for a node's answer. A silent node delays a restart by this much.
const CLAIM_WITHIN: Duration = Duration::from_secs(2);
/// Backoff for nodes that were not reached.
const CLAIM_AGAIN: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(500), max: Duration::from_secs(30) };
/// The random number leaves half of a start's range for its connections.
const RANDOM_SESSIONS: u64 = 1 << 31;

/// One process's claim to an attachment.
#[derive(Debug)]
pub(super) struct AttachmentClaim {
    identity: ClientIdentity,
    addresses: BTreeMap<NodeId, SocketAddr>,
    session: SessionId,
    /// Nodes that have answered.
    told: BTreeSet<NodeId>,
    /// A node knows a later process.
    pub(super) is_superseded: bool,
}

impl AttachmentClaim {
    /// Uses the lowest number of a start at all nodes.
    pub(super) async fn begin(
        transport: Transport,
        map: &VolumeMap,
        token: Vec<u8>,
        start: SessionId,
    ) -> Self {
        let (version, volume, generation) = (DATA_PROTOCOL_VERSION, map.volume, map.generation);
        let mut claim = Self {
            identity: ClientIdentity { transport, version, volume, generation, token },
            addresses: map.addresses.clone(),
            session: start,
            told: BTreeSet::new(),
            is_superseded: false,
        };
        // One node first, or two clones that start together could each lose at some node.
        let mut nodes = nodes_of(&map.configs);
        claim.tell(nodes.pop_first().into_iter().collect()).await;
        if !claim.is_superseded {
            claim.tell(nodes).await;
        }
        claim
    }

    /// Moves on to a random number at the nodes that have answered. Returns the first one for I/O.
    pub(super) async fn complete(&mut self) -> SessionId {
        if !self.is_superseded {
            self.session.0 += 1 + SeededRng::system().below(RANDOM_SESSIONS);
            let nodes = std::mem::take(&mut self.told);
            self.tell(nodes).await;
        }
        self.session.next()
    }

    /// The nodes that lead a chunk or could soon, and have not answered.
    pub(super) fn missing(&self, configs: &[ChunkConfig]) -> BTreeSet<NodeId> {
        &nodes_of(configs) - &self.told
    }

    /// Tells the nodes that were missing, and those that get a replica later, until the volume is closed.
    pub(super) async fn follow(mut self, mut known: watch::Receiver<Arc<CachedMap>>) {
        let (mut backoff, mut rng) = (Backoff::new(CLAIM_AGAIN), SeededRng::system());
        // The map is empty until the volume's task has started.
        if known.wait_for(|map| !map.configs.is_empty()).await.is_err() {
            return;
        }
        loop {
            let map = known.borrow_and_update().clone();
            self.identity.token.clone_from(&map.token);
            self.addresses.clone_from(&map.addresses);
            // A node forgets a volume that has left it.
            self.told = &self.told & &nodes_of(&map.configs);
            self.tell(self.missing(&map.configs)).await;
            let is_complete = self.missing(&map.configs).is_empty();
            if is_complete {
                backoff.reset();
            }
            tokio::select! {
                changed = known.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(backoff.next_wait(rng.next_u64())), if !is_complete => {}
            }
        }
    }

    async fn tell(&mut self, nodes: BTreeSet<NodeId>) {
        let asked =
            nodes.iter().map(|node| tokio::time::timeout(CLAIM_WITHIN, self.is_refused_by(*node)));
        let answers = join_all(asked).await;
        for (node, answer) in nodes.into_iter().zip(answers) {
            self.is_superseded |= match answer {
                Ok(Ok(is_refused)) => is_refused,
                Ok(Err(ConnectError::Refused(HelloRefusal::Token(TokenRefusal::Superseded)))) => {
                    true
                }
                // The node has served no process of this attachment, and admits no copy of this token either.
                Ok(Err(ConnectError::Refused(HelloRefusal::Token(TokenRefusal::Expired)))) => false,
                Ok(Err(_)) | Err(_) => continue,
            };
            self.told.insert(node);
        }
    }

    /// The hello begins the session, and the answer to any request shows whether it is served.
    async fn is_refused_by(&self, node: NodeId) -> Result<bool, ConnectError> {
        let address = self.addresses.get(&node).copied();
        let (mut stream, mut input) =
            connect(node, self.session, address, self.identity.clone()).await?;
        let chunk = ChunkId { volume: self.identity.volume, index: ChunkIndex(0) };
        let mut queue = FrameQueue::default();
        push_message(&DataMessage::FindConfig { id: RequestId(1), chunk }, &mut queue);
        stream.write_all(&mut queue).await?;
        loop {
            match next_frame(&mut input)? {
                Some(Frame::Message(DataMessage::Refused { refusal, .. })) => {
                    return Ok(refusal == Refusal::SessionEnded);
                }
                Some(_) => return Ok(false),
                None => read_some(&mut stream, &mut input).await?,
            }
        }
    }
}

fn nodes_of(configs: &[ChunkConfig]) -> BTreeSet<NodeId> {
    let replicas = configs.iter().flat_map(|config| config.in_sync.iter().chain(&config.learners));
    replicas.map(|replica| replica.node).collect()
}

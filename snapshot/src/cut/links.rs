//! A worker's way to each node of a zone: direct, or else through a peer, which also has the replication network.

use super::connection::{NodeCallError, WorkerConnection};
use crate::SnapshotError;
use ashlar_env::task::spawn_named;
use ashlar_proto::token::RelayKey;
use ashlar_proto::v1;
use ashlar_types::message::cut::{CUT_PROTOCOL_VERSION, CutBody, CutId, CutRefusal};
use ashlar_types::message::data::{Hello, HelloRole};
use ashlar_types::{Generation, NodeId, SessionId, StoreId, VolumeId};
use futures::future::{join_all, select_ok};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Timeout for a direct connection, and then for one through a relay.
const CONNECT_WITHIN: Duration = Duration::from_millis(1_500);
/// Peers that are asked at once to relay.
const RELAYS_TRIED: usize = 4;
/// Most nodes that an error names.
const FAILURES_NAMED: usize = 5;

#[derive(Debug)]
pub(super) struct ZoneLinks {
    hello: Hello,
    links: BTreeMap<NodeId, WorkerLink>,
    /// The stores that the control plane knew of each node.
    pub(super) stores: BTreeMap<NodeId, Vec<StoreId>>,
}

#[derive(Debug)]
struct WorkerLink {
    address: Option<SocketAddr>,
    /// Seals what a peer relays, from feature level 4.
    key: Option<RelayKey>,
    /// Held while connecting.
    turn: tokio::sync::Mutex<()>,
    state: Mutex<WorkerLinkState>,
}

#[derive(Debug, Default)]
struct WorkerLinkState {
    connection: Option<Arc<WorkerConnection>>,
    /// Why the last attempt to connect has failed, and until when no other is made.
    failure: Option<(String, Instant)>,
    /// A request has gone unanswered.
    has_failed: bool,
}

impl WorkerLink {
    fn state(&self) -> MutexGuard<'_, WorkerLinkState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ZoneLinks {
    pub(super) fn new(access: &v1::GetSnapshotAccessResponse) -> Result<Self, SnapshotError> {
        let malformed =
            |error| SnapshotError::Cut(format!("the zone's description is malformed: {error}"));
        let zone = access.zone.parse().map_err(malformed)?;
        let (volume, token) = (VolumeId { zone, uuid: 0 }, access.token.clone());
        let role = HelloRole::Client {
            volume,
            generation: Generation::READER,
            session: SessionId(1),
            token,
        };
        let (mut links, mut stores) = (BTreeMap::new(), BTreeMap::new());
        for peer in &access.nodes {
            let address = peer.primary_address.parse().ok();
            let known = access.stores.iter().find(|known| known.node == peer.node);
            let key = known.and_then(|known| RelayKey::from_bytes(&known.cut_key));
            links.insert(
                NodeId(peer.node),
                WorkerLink { address, key, turn: Default::default(), state: Mutex::default() },
            );
            let known = known.into_iter().flat_map(|known| &known.stores);
            stores
                .insert(NodeId(peer.node), known.filter_map(|store| store.parse().ok()).collect());
        }
        Ok(Self { hello: Hello { version: CUT_PROTOCOL_VERSION, zone, role }, links, stores })
    }

    /// The open connection for a node, if there is one.
    pub(super) fn open(&self, node: NodeId) -> Option<Arc<WorkerConnection>> {
        self.links.get(&node)?.state().connection.clone().filter(|connection| connection.is_open())
    }

    /// Connects to all nodes, and returns the connections that are open in time. The others are still tried.
    pub(super) async fn connect_all(
        self: &Arc<Self>,
        within: Duration,
    ) -> Vec<Arc<WorkerConnection>> {
        let tasks = self.links.keys().map(|&node| {
            let links = Arc::clone(self);
            spawn_named("cut-connect", async move { links.connect(node).await.is_ok() })
        });
        timeout(within, join_all(tasks)).await.ok();
        self.links.keys().filter_map(|node| self.open(*node)).collect()
    }

    pub(super) async fn connect(
        &self,
        node: NodeId,
    ) -> Result<Arc<WorkerConnection>, NodeCallError> {
        let link = self.links.get(&node).ok_or(NodeCallError::Closed)?;
        let _turn = link.turn.lock().await;
        if let Some(connection) = self.open(node) {
            return Ok(connection);
        }
        let begun = Instant::now();
        if let Some((why, _)) = link.state().failure.clone().filter(|(_, until)| begun < *until) {
            return Err(NodeCallError::Unreachable(why));
        }
        let opened = match self.dial(node, node).await {
            Err(direct @ (NodeCallError::Io(_) | NodeCallError::Silent)) => {
                self.relay(node).await.ok_or(direct)
            }
            answered => answered,
        };
        let (opened, mut state) = (opened.map(Arc::new), link.state());
        // After waiting in vain, callers fail at once for as long again.
        let until = Instant::now() + begun.elapsed();
        state.failure = opened.as_ref().err().map(|error| (error.to_string(), until));
        state.connection = opened.as_ref().ok().cloned();
        opened
    }

    async fn dial(&self, dialled: NodeId, node: NodeId) -> Result<WorkerConnection, NodeCallError> {
        let address =
            self.links.get(&dialled).and_then(|link| link.address).ok_or(NodeCallError::Silent)?;
        let key = self.links.get(&node).and_then(|link| link.key).filter(|_| dialled != node);
        let opened = WorkerConnection::open((dialled, address), &self.hello, node, key);
        timeout(CONNECT_WITHIN, opened).await.unwrap_or(Err(NodeCallError::Silent))
    }

    async fn relay(&self, node: NodeId) -> Option<WorkerConnection> {
        let mut peers: Vec<NodeId> =
            self.links.keys().copied().filter(|peer| *peer != node).collect();
        // Those that are known to be reachable first, and other ones for each node.
        peers.sort_by_cached_key(|peer| {
            (self.open(*peer).is_none_or(|open| open.is_relayed), peer.0.wrapping_sub(node.0))
        });
        let tried: Vec<_> = peers
            .into_iter()
            .take(RELAYS_TRIED)
            .map(|peer| Box::pin(self.dial(peer, node)))
            .collect();
        if tried.is_empty() {
            return None;
        }
        select_ok(tried).await.ok().map(|(connection, _)| connection)
    }

    /// Makes a request that may be repeated. Reconnects once, because views outlive connections.
    pub(super) async fn call(
        &self,
        node: NodeId,
        within: Duration,
        cut: CutId,
        body: CutBody,
    ) -> Result<CutBody, NodeCallError> {
        let connection = self.connect(node).await?;
        let mut answer = connection.call_within(within, cut, body.clone()).await;
        if let Err(NodeCallError::Refused(CutRefusal::Unreachable)) = answer {
            self.links.get(&node).into_iter().for_each(|link| link.state().connection = None);
        }
        if let Err(
            NodeCallError::Closed
            | NodeCallError::Silent
            | NodeCallError::Refused(CutRefusal::Unreachable),
        ) = answer
        {
            self.links.get(&node).into_iter().for_each(|link| link.state().has_failed = true);
            answer = self.connect(node).await?.call_within(within, cut, body).await;
        }
        answer
    }

    /// Whether a node has failed a request or a connection, so that others should be asked first.
    pub(super) fn has_failed(&self, node: NodeId) -> bool {
        self.links
            .get(&node)
            .map(WorkerLink::state)
            .is_none_or(|state| state.has_failed || state.failure.is_some())
    }

    /// Why some nodes cannot be reached, to end a sentence with.
    pub(super) fn failures(&self) -> String {
        let failure = |(node, link): (&NodeId, &WorkerLink)| {
            Some(format!("; {node}: {}", link.state().failure.as_ref()?.0))
        };
        self.links.iter().filter_map(failure).take(FAILURES_NAMED).collect()
    }
}

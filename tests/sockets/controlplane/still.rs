//! A member whose disk hangs: its thread stalls while the rest of the process keeps running.

use crate::wait::{Watchdog, awaited};
use crate::zone::address::free_address;
use ashlar_controlplane::member::{Member, MemberDisks, MemberOptions};
use ashlar_controlplane::{MemberEnvironment, MemberExecutor, ServerError, serve};
use ashlar_env::disk::mem::MemDisk;
use ashlar_env::meta::{KeyValue, MemStore, MetaBatch, MetaError, MetaStore};
use ashlar_env::rng::SeededRng;
use ashlar_log::LogOptions;
use ashlar_proto::connector::TcpConnector;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_proto::v1::node_service_client::NodeServiceClient;
use ashlar_zone_raft::{RaftOptions, StartMode};
use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

/// A store whose disk completes no write while it hangs.
#[derive(Debug, Default)]
struct Hanging {
    store: MemStore,
    hangs: Mutex<bool>,
    changed: Condvar,
}

impl Hanging {
    fn set(&self, hangs: bool) {
        *self.hangs.lock().unwrap() = hangs;
        self.changed.notify_all();
    }
}

impl MetaStore for Hanging {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, MetaError> {
        self.store.get(key)
    }

    fn scan_prefix(&self, prefix: &[u8]) -> Result<Vec<KeyValue>, MetaError> {
        self.store.scan_prefix(prefix)
    }

    fn commit(&self, batch: MetaBatch) -> Result<(), MetaError> {
        drop(self.changed.wait_while(self.hangs.lock().unwrap(), |hangs| *hangs).unwrap());
        self.store.commit(batch)
    }

    fn applied_index(&self) -> Result<u64, MetaError> {
        self.store.applied_index()
    }

    fn flush(&self) -> Result<(), MetaError> {
        self.store.flush()
    }
}

fn member(meta: Arc<Hanging>, address: String) -> Member {
    let options = MemberOptions {
        zone: "a".parse().unwrap(),
        raft: RaftOptions {
            id: 1,
            voters: vec![1],
            start: StartMode::Bootstrap,
            heartbeat_ticks: 2,
            election_ticks: 10,
            log: LogOptions { segment_bytes: 1 << 20, spare_segments: 1 },
        },
        addresses: [(1, address)].into(),
        zone_secret: [7; 32],
        small_chunks: true,
        peers_per_node_max: 32,
        headroom_percent: 20,
        compact_after: 1_000,
        keep_entries: 8,
    };
    let (log, snapshots) = (Arc::new(MemDisk::new()), Arc::new(MemDisk::new()));
    let rng = || Box::new(SeededRng::new(1));
    Member::open(options, MemberDisks { log, snapshots, meta }, rng(), rng()).unwrap()
}

/// Opens a node's stream, and returns the means to send on it.
async fn open(
    address: &str,
    node: u32,
    ports: &[String; 2],
) -> (mpsc::Sender<v1::NodeUp>, Streaming<v1::NodeDown>) {
    let registration = v1::Registration {
        build: Some(v1::Build::current()),
        version: ashlar_types::message::cluster::CLUSTER_PROTOCOL_VERSION,
        zone: "a".into(),
        node,
        stores: vec![format!("{node:032x}")],
        start: 1,
        primary_address: ports[0].clone(),
        replication_address: ports[1].clone(),
        rack: String::new(),
        ..Default::default()
    };
    let (sender, messages) = mpsc::channel(1);
    let message = Some(v1::node_up::Message::Registration(registration));
    sender.send(v1::NodeUp { message }).await.unwrap();
    let mut client = NodeServiceClient::connect(format!("http://{address}")).await.unwrap();
    (sender, client.session(ReceiverStream::new(messages)).await.unwrap().into_inner())
}

/// A leader that is waiting for its disk, with a node's stream.
struct Stalled {
    address: String,
    meta: Arc<Hanging>,
    shutdown: CancellationToken,
    server: JoinHandle<Result<(), ServerError>>,
    stream: Streaming<v1::NodeDown>,
    _others: Box<dyn Send>,
}

impl Stalled {
    async fn start() -> Self {
        let watchdog = Watchdog::start();
        let listener = TcpListener::bind(free_address()).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let meta = Arc::new(Hanging::default());
        let member = member(Arc::clone(&meta), address.clone());
        let (reach, zones) = (Arc::new(TcpConnector), BTreeMap::new());
        let environment = MemberEnvironment { reach, executor: MemberExecutor::Thread, zones };
        let (incoming, shutdown) = (TcpListenerStream::new(listener), CancellationToken::new());
        let server = tokio::spawn(serve(member, environment, incoming, shutdown.clone()));
        let ports = [free_address(), free_address()];
        // The first attempts come before the member is leader.
        let (up, stream) = awaited("a stream that a leader serves", async || {
            let (up, mut stream) = open(&address, 1, &ports).await;
            let told = stream.message().await;
            matches!(told, Ok(Some(_))).then_some((up, stream))
        })
        .await;
        let silent = TcpStream::connect(&address).await.unwrap();
        meta.set(true);
        // Give it something to persist.
        let other = open(&address, 2, &[free_address(), free_address()]).await;
        Self {
            address,
            meta,
            shutdown,
            server,
            stream,
            _others: Box::new((up, silent, other, watchdog)),
        }
    }

    /// How the node's stream ends; `None` if it does not.
    async fn end_of_stream(&mut self) -> Option<Result<(), Status>> {
        let ends = async {
            while self.stream.message().await?.is_some() {}
            Ok(())
        };
        timeout(Duration::from_secs(60), ends).await.ok()
    }

    async fn end(self) {
        self.meta.set(false);
        self.shutdown.cancel();
        self.server.await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn nodes_leave_a_member_that_stands_still() {
    let mut member = Stalled::start().await;
    let ended = member.end_of_stream().await;
    member.end().await;
    assert!(ended.is_some(), "the node would hear of no other leader");
}

/// Writing a large state takes seconds. Meanwhile the next leader would consider all nodes dead.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_takes_long_to_end_sends_its_nodes_away_and_takes_no_new_ones() {
    let mut member = Stalled::start().await;
    member.shutdown.cancel();
    let ended = member.end_of_stream().await;
    let refused = async || TcpStream::connect(&member.address).await.err();
    awaited("its port to be closed", refused).await;
    member.end().await;
    let said = ApiError::from_status(&ended.unwrap().unwrap_err()).unwrap();
    assert_eq!(said.reason, Reason::ShuttingDown);
}

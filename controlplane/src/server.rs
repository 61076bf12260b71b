//! Starts a member (disks, thread, transport, services) and shuts it down gracefully.
//!
//! Shutdown order: stop accepting connections; end node and peer streams with an error; answer calls in flight; flush
//! the member's state.

mod folder;
mod join;
mod process;
pub(crate) mod rescue;

use crate::config::{CheckedConfig, MemberConfigError, MemberSettings};
use crate::console::Console;
use crate::machine::probe;
use crate::machine::{self, Dial, Leadership, MemberExecutor, MemberHandle, OutputChannels};
use crate::member::{Member, MemberDisks, MemberError, RescueError};
use crate::pipeline::audit::AuditLog;
use crate::pipeline::hop::{KEEPALIVE, endpoint};
use crate::region::Gateway;
use crate::services::access::AccessDesk;
use crate::services::connection::authenticated;
use crate::services::nodes::NodeReceiver;
use crate::services::peers::{self, MemberPair, RaftReceiver};
use crate::services::routes::Routes;
use crate::services::snapshots::SnapshotProxy;
use ashlar_env::crash;
use ashlar_env::disk::{DiskError, RealDisk};
use ashlar_env::listener;
use ashlar_env::meta::{MetaError, SledOptions, SledStore, SledTuning};
use ashlar_env::rng::SeededRng;
use ashlar_env::task::spawn_named;
use ashlar_proto::connector::{Connector, transport};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1::access_service_server::{self, AccessServiceServer};
use ashlar_proto::v1::cluster_service_server::{self, ClusterServiceServer};
use ashlar_proto::v1::node_service_server::{self, NodeServiceServer};
use ashlar_proto::v1::raft_service_server::{self, RaftServiceServer};
use ashlar_proto::v1::region_service_server::{self, RegionServiceServer};
use ashlar_proto::v1::snapshot_service_server::{self, SnapshotServiceServer};
use ashlar_proto::v1::volume_service_server::{self, VolumeServiceServer};
use ashlar_proto::{FILE_DESCRIPTOR_SET, GRPC_MESSAGE_BYTES_MAX};
use ashlar_types::ZoneId;
use ashlar_types::level::FeatureLevel;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tokio_stream::{Stream, StreamExt};
use tokio_util::sync::CancellationToken;
use tonic::transport::Server;
use tonic::transport::server::Connected;
use tonic_health::ServingStatus;
use tonic_health::server::{HealthReporter, health_reporter};

pub use process::MemberProcess;

/// The variable that starts a new zone below the highest feature level, so that earlier releases can run in it. It is
/// no configuration key, because those releases refuse keys that they do not know.
pub const INITIAL_LEVEL_VARIABLE: &str = "ASHLAR_INITIAL_FEATURE_LEVEL";

/// Capacity of the probe queue.
const PROBE_QUEUE: usize = 256;
/// Capacity of the dial queue: more than the number of possible peers.
const DIAL_QUEUE: usize = 64;
/// Most streams on one connection: a member forwards many calls over one.
const STREAMS_PER_CONNECTION_MAX: u32 = 1_024;
/// Receive window of a stream: two or three node messages of a thousand reports each, behind which the node's next
/// heartbeat queues. Still enough for a snapshot to saturate a fast network.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// Threads for connections: while one encodes a large answer, the other one passes on Raft's messages.
const WORKERS: usize = 2;
/// Grace period for calls in flight at shutdown.
const DRAIN_WITHIN: Duration = Duration::from_secs(3);

/// Why a member did not start, or stopped.
#[derive(Debug, Error)]
pub enum ServerError {
    /// The configuration.
    #[error("configuration: {0}")]
    Config(#[from] MemberConfigError),
    /// A folder cannot be used.
    #[error("data folder: {0}")]
    Disk(#[from] DiskError),
    /// A folder cannot be made.
    #[error("create folder {folder}: {cause}")]
    Folder {
        /// The folder.
        folder: String,
        /// The operating system's error.
        #[source]
        cause: io::Error,
    },
    /// The folder is not this member's.
    #[error("cannot use {folder}: {why}")]
    WrongFolder {
        /// The folder.
        folder: String,
        /// The cause and the remedy.
        why: String,
    },
    /// The metadata store cannot be opened, not even an empty one.
    #[error("metadata store: {0}")]
    Meta(#[from] MetaError),
    /// The member could not start, or had to stop.
    #[error("member: {0}")]
    Member(#[from] MemberError),
    /// Listening on the address failed.
    #[error("listen on {address}: {cause}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        #[source]
        cause: io::Error,
    },
    /// The zone refuses to let the member start.
    #[error("the zone rejected this member: {} [{}]", .0.message, .0.reason_name())]
    Refused(ApiError),
    /// The rescue failed.
    #[error(transparent)]
    Rescue(#[from] RescueError),
    /// The services failed.
    #[error("serve: {0}")]
    Serve(#[from] tonic::transport::Error),
    /// The description of the services for reflection is malformed.
    #[error("reflection: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
    /// The member's thread cannot be started or has vanished.
    #[error("the member's thread: {0}")]
    Thread(io::Error),
}

/// What a member's services need beside its disks.
#[derive(Clone, Debug)]
pub struct MemberEnvironment {
    /// Connects to other members, other zones and nodes.
    pub reach: Arc<dyn Connector>,
    /// What runs the member itself.
    pub executor: MemberExecutor,
    /// Members of each zone of the region, `ip:port`; empty: there is one.
    pub zones: BTreeMap<ZoneId, Vec<String>>,
}

/// Runs a member until the process gets SIGTERM or SIGINT.
///
/// # Errors
/// See [`ServerError`].
pub fn run_blocking(config: MemberSettings) -> Result<(), ServerError> {
    run_blocking_with(config, MemberProcess::default())
}

/// The same, with metrics, the console and a snapshot worker.
///
/// # Errors
/// See [`ServerError`].
#[doc(hidden)]
pub fn run_blocking_with(
    config: MemberSettings,
    process: MemberProcess,
) -> Result<(), ServerError> {
    crash::note_in(&config.data_dir, &ashlar_proto::v1::Build::current().word());
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKERS)
        .enable_all()
        .build()
        .map_err(ServerError::Thread)?;
    runtime.block_on(async {
        let shutdown = CancellationToken::new();
        let told = shutdown.clone();
        let signals = spawn_named("signals", async move {
            let (Ok(mut terminate), Ok(mut interrupt)) =
                (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
            else {
                // Without handlers the signals kill the process at once, which its state survives
                // too.
                return;
            };
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
            told.cancel();
        });
        let result = Box::pin(run_with(config, process, shutdown)).await;
        signals.abort();
        result
    })
}

/// Runs a member until `shutdown` is cancelled or it has to stop.
///
/// # Errors
/// Why it did not start, or had to stop.
pub async fn run(config: MemberSettings, shutdown: CancellationToken) -> Result<(), ServerError> {
    Box::pin(run_with(config, MemberProcess::default(), shutdown)).await
}

async fn run_with(
    config: MemberSettings,
    process: MemberProcess,
    shutdown: CancellationToken,
) -> Result<(), ServerError> {
    let mut checked = config.checked()?;
    folder::check(&checked)?;
    let address = checked.listen;
    let listener =
        listener::listen(address).await.map_err(|cause| ServerError::Listen { address, cause })?;
    if !checked.join.is_empty() {
        checked.member.raft.start = tokio::select! {
            start = join::first_start(&checked) => start?,
            () = shutdown.cancelled() => return Ok(()),
        };
    }
    let mut member = match open(&checked) {
        Ok(member) => member,
        Err(error) => {
            join::report_lost(&checked, &error).await;
            return Err(error);
        }
    };
    member.set_process_config(process.config.clone());
    member.recall_crashes(crash::notes_in(&checked.data_dir));
    join::started(&checked)?;
    folder::claim(&checked);
    tracing::info!(listen = %address, "opened the member's storage");
    let environment = MemberEnvironment {
        reach: transport(),
        executor: MemberExecutor::Thread,
        zones: checked.zones,
    };
    let incoming = authenticated(accepted(listener), environment.reach.credentials());
    let audit = AuditLog::start(checked.data_dir.join("audit")).map_err(ServerError::Thread)?;
    Box::pin(serve_with(member, (environment, process, audit), incoming, shutdown)).await
}

/// Incoming connections, with Nagle's algorithm disabled: otherwise a reply written in several parts would wait about
/// 40 ms for the caller's delayed ACK. (The server's own option does not apply to connections passed to it.)
fn accepted(listener: TcpListener) -> impl Stream<Item = io::Result<TcpStream>> {
    TcpListenerStream::new(listener).map(|accepted| {
        let connection = accepted?;
        if let Err(error) = connection.set_nodelay(true) {
            tracing::debug!(%error, "a connection closed immediately after it was opened");
        }
        Ok(connection)
    })
}

/// Serves with an open member until `shutdown` is cancelled or it has to stop. Tests on a simulated network
/// begin here, with a member on disks in memory.
///
/// # Errors
/// Why it had to stop.
pub async fn serve<C>(
    member: Member,
    environment: MemberEnvironment,
    incoming: impl Stream<Item = io::Result<C>> + Send + 'static,
    shutdown: CancellationToken,
) -> Result<(), ServerError>
where
    C: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    serve_with(
        member,
        (environment, MemberProcess::default(), AuditLog::default()),
        incoming,
        shutdown,
    )
    .await
}

async fn serve_with<C>(
    member: Member,
    (environment, process, audit): (MemberEnvironment, MemberProcess, AuditLog),
    incoming: impl Stream<Item = io::Result<C>> + Send + 'static,
    shutdown: CancellationToken,
) -> Result<(), ServerError>
where
    C: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
{
    let (zone, me) = (member.zone(), member.id());
    tracing::info!(%zone, member = me, "member starting");
    let (probes, to_probe) = mpsc::channel(PROBE_QUEUE);
    let (dials, to_dial) = mpsc::channel(DIAL_QUEUE);
    let ways = OutputChannels { me, dials, probes };
    let (handle, ended) =
        machine::start(member, ways, environment.executor).map_err(ServerError::Thread)?;
    let reach = Arc::clone(&environment.reach);
    drop(spawn_named("raft-peers", dial_peers((zone, me), to_dial, reach, handle.clone())));
    let reach = Arc::clone(&environment.reach);
    drop(spawn_named("probes", probe::run(to_probe, reach, handle.clone())));
    let _survival =
        spawn_named("survival", machine::survival::watch(handle.clone())).abort_on_drop();

    let stop = CancellationToken::new();
    let gateway =
        Gateway::new(zone, handle.clone(), &environment.zones, &environment.reach, (audit, &stop))?;
    let snapshots = SnapshotProxy::new(gateway.clone())?;
    let console = Console::new(me, gateway.clone(), snapshots.clone());
    let http = process.http.subscribe();
    let _http = spawn_named("http", console.serve(http.clone())).abort_on_drop();
    let _settings = spawn_named("settings", process.follow(handle.clone())).abort_on_drop();
    let hint =
        move |zone: &Arc<crate::member::MemberAddresses>| zone.fault_hint(&format!("member-{me}"));
    let drill = ashlar_proto::drill::obey(format!("member-{me}"), handle.members_watch(), hint);
    let _drill = spawn_named("drill", drill).abort_on_drop();
    let _trust = spawn_named("trust", gateway.clone().share_trust()).abort_on_drop();
    let _cells = spawn_named("cells", gateway.clone().share_directory()).abort_on_drop();
    let access = AccessDesk::new(gateway.clone(), environment.reach.credentials(), http);
    let server = services(me, (gateway, snapshots, access), &stop, incoming)?;
    let server = spawn_named("grpc", server);
    let mut ended = ended;
    let failed = tokio::select! {
        () = shutdown.cancelled() => None,
        result = &mut ended => Some(result),
    };
    stop.cancel();
    let result = match failed {
        Some(result) => result,
        None => {
            // Answers calls that wait, closes the streams of nodes, makes everything durable.
            handle.stop().await;
            ended.await
        }
    };
    if tokio::time::timeout(DRAIN_WITHIN, server).await.is_err() {
        tracing::warn!("closing connections that did not finish in time");
    }
    tracing::info!(%zone, member = me, "member stopped");
    result
        .map_err(|_| ServerError::Thread(io::Error::other("it exited unexpectedly")))?
        .map_err(Into::into)
}

fn open(checked: &CheckedConfig) -> Result<Member, ServerError> {
    let rng = || Box::new(SeededRng::system());
    let mut member = Member::open(checked.member.clone(), open_disks(checked)?, rng(), rng())?;
    if let Some(level) =
        std::env::var(INITIAL_LEVEL_VARIABLE).ok().and_then(|text| text.parse().ok())
    {
        member.set_initial_level(FeatureLevel(level).min(FeatureLevel::HIGHEST));
    }
    Ok(member)
}

/// Opens the disks of a member. Fails while its process runs.
pub(crate) fn open_disks(checked: &CheckedConfig) -> Result<MemberDisks, ServerError> {
    let folder = |name: &str| {
        let folder = checked.data_dir.join(name);
        std::fs::create_dir_all(&folder)
            .map_err(|cause| ServerError::Folder { folder: folder.display().to_string(), cause })?;
        Ok::<_, ServerError>(folder)
    };
    let log = RealDisk::open(&folder("log")?)?;
    let snapshots = RealDisk::open(&folder("snapshots")?)?;
    let options = SledOptions { folder: folder("meta")?, tuning: SledTuning::default() };
    let (meta, found) = SledStore::open(&options)?;
    tracing::info!(?found, "opened the metadata store");
    Ok(MemberDisks { log: Arc::new(log), snapshots: Arc::new(snapshots), meta: Arc::new(meta) })
}

/// Connects to each peer and sends to it.
async fn dial_peers(
    (zone, me): (ZoneId, u64),
    mut dials: mpsc::Receiver<Dial>,
    reach: Arc<dyn Connector>,
    member: MemberHandle,
) {
    while let Some(Dial { peer, address, messages }) = dials.recv().await {
        let Ok(endpoint) = endpoint(&address) else {
            tracing::error!(peer, %address, "malformed member address; Raft cannot reach it");
            continue;
        };
        let own = member.members().addresses.get(&me).cloned().unwrap_or_default();
        let pair = MemberPair { zone, me, peer, address: own };
        let way = (Arc::clone(&reach), endpoint);
        let task = peers::send(pair, way, messages, member.clone(), SeededRng::system());
        drop(spawn_named("raft-peer", task));
    }
}

/// All services on one listener, until `stop`.
fn services<C, I>(
    me: u64,
    (gateway, snapshots, access): (Gateway, SnapshotProxy, AccessDesk),
    stop: &CancellationToken,
    incoming: I,
) -> Result<impl Future<Output = Result<(), tonic::transport::Error>> + use<C, I>, ServerError>
where
    C: AsyncRead + AsyncWrite + Connected + Unpin + Send + 'static,
    I: Stream<Item = io::Result<C>> + Send + 'static,
{
    let (zone, handle) = (gateway.zone(), gateway.own().member().clone());
    let nodes =
        NodeReceiver { member: handle.clone(), stop: stop.clone(), gateway: gateway.clone() };
    let raft = RaftReceiver {
        zone,
        me,
        member: handle.clone(),
        stop: stop.clone(),
        gateway: gateway.clone(),
    };
    let (reporter, health) = health_reporter();
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            // With these, grpcurl shows the details of errors.
            .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
    };
    const MAX: usize = GRPC_MESSAGE_BYTES_MAX;
    let routes = Routes::new(gateway.clone())
        .with(health)
        .with(reflection().build_v1()?)
        .with(reflection().build_v1alpha()?)
        .with(VolumeServiceServer::new(gateway.clone()).max_encoding_message_size(MAX))
        .with(ClusterServiceServer::new(gateway.clone()).max_encoding_message_size(MAX))
        .with(RegionServiceServer::new(gateway))
        .with(SnapshotServiceServer::new(snapshots))
        .with(
            AccessServiceServer::new(access)
                .max_decoding_message_size(64 << 10)
                .max_encoding_message_size(MAX),
        )
        .with(
            NodeServiceServer::new(nodes)
                .max_decoding_message_size(MAX)
                .max_encoding_message_size(MAX),
        )
        .with(RaftServiceServer::new(raft).max_decoding_message_size(MAX));
    let server = Server::builder()
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE))
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .max_concurrent_streams(STREAMS_PER_CONNECTION_MAX);
    let (mut leadership, stop) = (handle.leadership(), stop.clone());
    Ok(async move {
        // Set before serving: by default, the health service reports the whole member as serving, and knows no
        // services.
        init_health(&reporter, &mut leadership).await;
        drop(spawn_named("health", update_health_loop(reporter, leadership, stop.clone())));
        let incoming = accept_until(stop.clone(), incoming);
        server.serve_with_incoming_shutdown(routes, incoming, stop.cancelled_owned()).await
    })
}

/// Closes the listener at `stop`. tonic would keep it open without answering while a large state is written.
fn accept_until<C: Send + 'static>(
    stop: CancellationToken,
    incoming: impl Stream<Item = C> + Send + 'static,
) -> ReceiverStream<C> {
    let (accepted, connections) = mpsc::channel(1);
    let accept = async move {
        let mut incoming = std::pin::pin!(incoming);
        while let Some(connection) = incoming.next().await
            && accepted.send(connection).await.is_ok()
        {}
    };
    drop(spawn_named("accept", async move { stop.run_until_cancelled(accept).await }));
    ReceiverStream::new(connections)
}

/// Services that answer calls while a leader is known: this member leads, or forwards them. The empty name stands
/// for the whole member.
const NEED_A_LEADER: [&str; 4] = [
    "",
    volume_service_server::SERVICE_NAME,
    cluster_service_server::SERVICE_NAME,
    node_service_server::SERVICE_NAME,
];
/// Services that need no leader.
const NEED_NO_LEADER: [&str; 4] = [
    access_service_server::SERVICE_NAME,
    region_service_server::SERVICE_NAME,
    raft_service_server::SERVICE_NAME,
    snapshot_service_server::SERVICE_NAME,
];

/// Sets the initial health status of each service.
async fn init_health(reporter: &HealthReporter, leadership: &mut watch::Receiver<Leadership>) {
    for service in NEED_NO_LEADER {
        reporter.set_service_status(service, ServingStatus::Serving).await;
    }
    set_health_from_leadership(reporter, leadership).await;
}

async fn set_health_from_leadership(
    reporter: &HealthReporter,
    leadership: &mut watch::Receiver<Leadership>,
) {
    let known = leadership.borrow_and_update().leader.is_some();
    let status = if known { ServingStatus::Serving } else { ServingStatus::NotServing };
    for service in NEED_A_LEADER {
        reporter.set_service_status(service, status).await;
    }
}

/// Updates the health status on each leadership change and at shutdown.
async fn update_health_loop(
    reporter: HealthReporter,
    mut leadership: watch::Receiver<Leadership>,
    stop: CancellationToken,
) {
    loop {
        tokio::select! {
            changed = leadership.changed() => {
                if changed.is_err() {
                    return;
                }
                set_health_from_leadership(&reporter, &mut leadership).await;
            }
            () = stop.cancelled() => {
                for service in NEED_A_LEADER.into_iter().chain(NEED_NO_LEADER) {
                    reporter.set_service_status(service, ServingStatus::NotServing).await;
                }
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic_health::pb::HealthCheckRequest;
    use tonic_health::pb::health_server::Health;
    use tonic_health::server::HealthService;

    #[tokio::test]
    async fn the_health_service_begins_with_every_service_and_without_a_leader() {
        const SERVING: i32 = 1;
        const NOT_SERVING: i32 = 2;
        let (reporter, _) = health_reporter();
        let (_member, mut leadership) = watch::channel(Leadership::default());
        init_health(&reporter, &mut leadership).await;
        let health = HealthService::from_health_reporter(reporter);
        let wanted = NEED_A_LEADER.map(|service| (service, NOT_SERVING)).into_iter();
        for (service, status) in wanted.chain(NEED_NO_LEADER.map(|service| (service, SERVING))) {
            let asked = HealthCheckRequest { service: service.to_owned() };
            let told = health.check(tonic::Request::new(asked)).await.unwrap();
            assert_eq!(told.into_inner().status, status, "{service:?}");
        }
    }

    #[tokio::test]
    async fn answers_in_several_parts_wait_for_no_acknowledgement() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut connections = std::pin::pin!(accepted(listener));
        for _ in 0..2 {
            let (_caller, accepted) = tokio::join!(TcpStream::connect(address), connections.next());
            assert!(accepted.unwrap().unwrap().nodelay().unwrap());
        }
    }
}

//! Runs a node from start to end: stores, listeners, stream to the control plane, machine.
//!
//! The calling thread runs the machine, so a frame passes from socket to machine to socket without waking another
//! thread. The stores and the beats have their own threads. One more runs the async runtime, for all that is rare:
//! listeners, diallers, handshakes, and the stream to the control plane.

use crate::attach_tokens::AttachTokens;
use crate::beats::{self, BeatsEnd, BeatsThread};
use crate::config::NodeSettings;
use crate::control::{self, Control};
use crate::failed_stores::FailedStores;
use crate::identity::ZoneIdentity;
use crate::known_members;
use crate::known_peers;
use crate::limits_file::LimitsFile;
use crate::net::dial::{Diallers, Sources};
use crate::net::listen;
use crate::net::table::ConnectionTable;
use crate::net::{EVENTS_MAX, NetContext};
use crate::resume_file::ResumeFile;
use crate::scratch::Scratch;
use crate::startup_gate;
use crate::store::{
    NoSpace, NumberedRecord, OpenError, OpenedStore, ReadDone, ReadRequest, Store, StoreFailure,
    StoreUsage, TableStatus,
};
use crate::store_events::StoreEvents;
use crate::store_queue::StoreQueue;
use crate::stores::StoreOpener;
use crate::task::{CONTROL_EVENTS_MAX, ControlEvent, EventSources, Links, NodeLoop, Storage, TICK};
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_env::listener;
use ashlar_env::poller::{Doorbell, Poller};
use ashlar_env::rng::{Rng, SecureRng};
use ashlar_env::task::{Task, spawn_named, spawn_thread};
use ashlar_node_core::{DataCore, NodeIdentity, NodeInput, NodeOutbox, NodeTiming};
use ashlar_proto::connector::{Transport, transport};
use ashlar_proto::reason::ApiError;
use ashlar_types::level::FeatureLevel;
use ashlar_types::message::cluster::{CLUSTER_PROTOCOL_VERSION, Registration};
use ashlar_types::message::data::{Lane, Network};
use ashlar_types::message::history_table::ProcessNonce;
use ashlar_types::{BlockRange, ChunkId, ControlTerm, StartNumber, StoreId, Time};
use std::collections::BTreeMap;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use thiserror::Error;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot, watch};

/// Why a node could not start, or had to stop.
#[derive(Debug, Error)]
pub enum NodeError {
    /// A store cannot be opened.
    #[error("cannot open the store in {folder}: {cause}")]
    Store {
        /// Its folder.
        folder: String,
        /// Why.
        cause: OpenError,
    },
    /// A store's disk is not mounted, hangs, or belongs to another installation.
    #[error("cannot use the store in {folder}: {why}")]
    Unusable {
        /// Its folder.
        folder: String,
        /// The cause and the remedy.
        why: String,
        /// The kind of that cause.
        fault: ashlar_proto::v1::StoreFault,
    },
    /// The zone was upgraded beyond this release.
    #[error("this release does not support the zone's feature level {0}: upgrade it")]
    Level(FeatureLevel),
    /// Two folders hold a store with the same id: one is a copy of the other, and the node cannot
    /// know which of them has the latest writes.
    #[error(
        "{} and {} hold the same {}: one is a copy; configure only the one that was in use",
        .0.one, .0.other, .0.store
    )]
    SameStore(Box<DuplicateStore>),
    /// A listener cannot be opened.
    #[error("cannot listen on {address} for the {network} network: {cause}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// "primary" or "replication".
        network: &'static str,
        /// The error of the host.
        cause: io::Error,
    },
    /// The host refused a basic resource, such as a thread.
    #[error("cannot start: {0}")]
    Host(#[from] io::Error),
    /// The last store failed while the node was running. The state of its disk is unknown.
    #[error("the last store failed; its replicas become stale and will be rebuilt: {0}")]
    StoreFailed(#[from] StoreFailure),
    /// The zone has revoked the store.
    #[error(
        "the store in {folder} was revoked by its zone, for example after a salvage or a node removal; its data \
         is outdated; empty the folder to use the node again"
    )]
    Revoked {
        /// Its folder.
        folder: String,
    },
    /// The control plane refuses the registration of this node.
    #[error("the control plane rejected this node: {0}")]
    Refused(ApiError),
}

impl NodeError {
    /// Whether the node is a clone of a running node, which each restart would disrupt.
    #[must_use]
    pub fn is_copy(&self) -> bool {
        matches!(self, Self::Refused(refusal) if control::is_clone_refusal(refusal))
    }
}

/// Two folders that hold the same store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DuplicateStore {
    /// Id of the store.
    pub store: StoreId,
    /// The first folder.
    pub one: String,
    /// The second folder.
    pub other: String,
}

/// Runs a node until the process receives SIGTERM or SIGINT.
///
/// # Errors
/// See [`NodeError`].
pub fn run_blocking(config: &NodeSettings) -> Result<(), NodeError> {
    ashlar_env::crash::note_in(&config.data_dir, &ashlar_proto::v1::Build::current().word());
    match run_until(config, stop_signal()) {
        // Its ports are closed, so that its chunks go on without it. After an exit it would be started again, until its
        // start number passes for a new one.
        Err(NodeError::Refused(refusal)) if control::is_restore_refusal(&refusal) => {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(stop_signal());
            Ok(())
        }
        outcome => outcome,
    }
}

async fn stop_signal() {
    let (Ok(mut terminate), Ok(mut interrupt)) =
        (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        // Without handlers the signals end the process at once, which a node also survives.
        return std::future::pending().await;
    };
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
}

/// Runs a node until `shutdown`, on the calling thread.
///
/// # Errors
/// See [`NodeError`].
pub fn run_until(
    config: &NodeSettings,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<(), NodeError> {
    let attach_tokens = Arc::new(AttachTokens::load(&config.data_dir));
    let zone = Arc::new(ZoneIdentity::load(&config.data_dir, attach_tokens.installation()));
    if zone.level() > FeatureLevel::HIGHEST {
        return Err(NodeError::Level(zone.level()));
    }
    let failed_stores = Arc::new(FailedStores::new(config.stores.clone()));
    let shared = NodeShared { reach: transport(), attach_tokens, zone, failed_stores };
    let recorder = shared.zone.uptime.record_in(&config.data_dir)?;
    let outcome = serve(config, shared.clone(), shutdown);
    recorder.finish();
    shared.zone.save_stamp(&config.data_dir);
    let is_revoked = matches!(outcome, Err(NodeError::Revoked { .. }));
    if !is_revoked && shared.failed_stores.list().len() == config.stores.len() {
        report_failed_stores(config, shared);
    }
    outcome
}

/// What several threads of the node use.
#[derive(Clone)]
struct NodeShared {
    reach: Transport,
    attach_tokens: Arc<AttachTokens>,
    zone: Arc<ZoneIdentity>,
    failed_stores: Arc<FailedStores>,
}

/// Without this, operators would see only a dead node.
fn report_failed_stores(config: &NodeSettings, shared: NodeShared) {
    let NodeShared { reach, zone, failed_stores, .. } = shared;
    let me = NodeIdentity {
        zone: config.zone,
        node: config.node,
        start: StartNumber(0),
        nonce: ProcessNonce::default(),
    };
    let registration =
        registration(config, me, Vec::new(), (config.primary_address, config.replication_address));
    let alone = Control::alone(registration, &[], reach, &config.data_dir, mpsc::channel(1).0);
    let (configured, source) = (config.control.clone(), config.primary_address.ip());
    let labels = (config.host.clone(), config.class.clone());
    if let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() {
        runtime.block_on(
            Control { configured, source, zone, failed_stores, labels, ..alone }
                .report_failed_stores(),
        );
    }
}

fn serve(
    config: &NodeSettings,
    shared: NodeShared,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> Result<(), NodeError> {
    let mut poller = Poller::new(TICK)?;
    let store_doorbell = poller.doorbell();
    let store_events = Arc::new(StoreEvents::new(config.stores.len(), store_doorbell.waker()));
    let opener = StoreOpener {
        config: config.clone(),
        events: Arc::clone(&store_events),
        zone: Arc::clone(&shared.zone),
        failed: Arc::clone(&shared.failed_stores),
    };
    let opened = opener.open_all()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let settings = shared.zone.config.subscribe();
    let uptime = shared.zone.uptime.clone();
    let started = start(config, shared, opened, poller, (store_events, store_doorbell));
    let StartedNode { machine, sources, beats, background } = runtime.block_on(started)?;
    uptime.on_listening();
    let handle = runtime.handle().clone();
    let _metrics = {
        let (_context, figures) = (handle.enter(), Arc::clone(&machine.figures));
        let (listener, address) = watch::channel(None);
        let hint = |zone: &crate::zone_config::ZoneConfig| {
            zone.values.get(ashlar_proto::drill::HINT_KEY).cloned()
        };
        drop(spawn_named(
            "drill",
            ashlar_proto::drill::obey(config.node.to_string(), settings.clone(), hint),
        ));
        drop(spawn_named(
            "settings",
            crate::zone_config::ZoneConfig::follow(settings, config.clone(), listener),
        ));
        spawn_named("http", crate::metrics::serve(address, (config.zone, config.node), figures))
    };
    let _survey = {
        let _context = handle.enter();
        spawn_named("survey", crate::survey::run(config.clone(), Arc::clone(&machine.figures)))
    };
    let thread = spawn_thread("connections", move || runtime.block_on(background.run(shutdown)))?;
    let outcome = {
        let _context = handle.enter();
        machine.run(sources)
    };
    // Close all connections first; then the journal writes what is queued. A panic has already aborted the process.
    let refusal = thread.join().ok().flatten();
    beats.join();
    drop(outcome?);
    if let Some(refusal) = refusal {
        return Err(NodeError::Refused(refusal));
    }
    tracing::info!(node = config.node.0, "stopped");
    Ok(())
}

/// A node whose machine is ready to run.
struct StartedNode {
    machine: NodeLoop<Store>,
    sources: EventSources,
    beats: BeatsThread,
    background: Background,
}

/// Tasks that run beside the machine.
struct Background {
    _listeners: [Task<()>; 2],
    _startup_gate: Task<()>,
    _stamp: Task<()>,
    _stamp_gate: Task<()>,
    stream: Task<ApiError>,
    /// Stops the machine when it is dropped.
    stop: oneshot::Sender<()>,
}

impl Background {
    fn start(
        [primary, replication]: [TcpListener; 2],
        network: NetContext,
        mut stream: Control,
        stop: oneshot::Sender<()>,
    ) -> Self {
        let (to_gate, from_stream) = mpsc::channel(CONTROL_EVENTS_MAX);
        let to_machine = std::mem::replace(&mut stream.events, to_gate);
        let saved_in = (Arc::clone(&stream.zone), stream.folder.clone());
        Self {
            _stamp_gate: spawn_named(
                "stamp-gate",
                crate::stamp_gate::pass_events(saved_in, from_stream, to_machine),
            ),
            _listeners: [
                spawn_named("listen", listen::serve(primary, Network::Primary, network.clone())),
                spawn_named("listen", listen::serve(replication, Network::Replication, network)),
            ],
            _startup_gate: spawn_named(
                "startup-gate",
                stream.startup_gate.clone().open_after_timeout(),
            ),
            _stamp: spawn_named(
                "stamp",
                Arc::clone(&stream.zone).keep_saved(stream.folder.clone()),
            ),
            stream: spawn_named("control", control::maintain_stream(stream)),
            stop,
        }
    }

    /// Runs until `shutdown` or the end of the machine, or until the control plane rejects the node with this error.
    async fn run(mut self, shutdown: impl Future<Output = ()>) -> Option<ApiError> {
        tokio::select! {
            () = shutdown => None,
            () = self.stop.closed() => None,
            Ok(refusal) = &mut self.stream => Some(refusal),
        }
    }
}

fn log_start(
    me: NodeIdentity,
    (primary, replication): (SocketAddr, SocketAddr),
    opened: &[(usize, OpenedStore)],
    folders: &BTreeMap<StoreId, PathBuf>,
) {
    let replicas: usize = opened.iter().map(|(_, opened)| opened.state.len()).sum();
    tracing::info!(
        zone = %me.zone, node = me.node.0, start = me.start.0,
        %primary, %replication, replicas, "node starting"
    );
    for (_, OpenedStore { id, state, new, .. }) in opened {
        let folder = folders.get(id).map(|folder| folder.display());
        tracing::info!(store = %id, folder = ?folder, replicas = state.len(), new, "store opened");
    }
}

fn identity(config: &NodeSettings, opened: &[(usize, OpenedStore)]) -> NodeIdentity {
    let start = opened.iter().map(|(_, opened)| opened.start).max().unwrap_or_default();
    let nonce = ProcessNonce(SecureRng.next_u64());
    NodeIdentity { zone: config.zone, node: config.node, start, nonce }
}

async fn start(
    config: &NodeSettings,
    NodeShared { reach, attach_tokens, zone, failed_stores: failed }: NodeShared,
    mut opened: Vec<(usize, OpenedStore)>,
    mut poller: Poller,
    (store, store_doorbell): (Arc<StoreEvents>, Doorbell),
) -> Result<StartedNode, NodeError> {
    let me = identity(config, &opened);
    let serves = opened.iter().any(|(_, opened)| !opened.state.is_empty());
    let ids: Vec<StoreId> = opened.iter().map(|(_, opened)| opened.id).collect();
    let folders = folders(config, &opened);
    let (working_stores, stores) = watch::channel(ids.clone());
    let primary = listener(config.primary_address, Network::Primary).await?;
    let replication = replication_listener(config.replication_address, serves).await?;
    let addresses = (primary.local_addr()?, replication.local_addr()?);
    log_start(me, addresses, &opened, &folders);

    let [(data_events, net), (beat_events, beat_net)] = [EVENTS_MAX; 2].map(mpsc::channel);
    let (control_events, control) = mpsc::channel(CONTROL_EVENTS_MAX);
    let (gate_control, startup_gate) = startup_gate::channel(serves, config.hears_first);
    let network = NetContext {
        me,
        reach,
        stores,
        attach_tokens,
        zone,
        startup_gate,
        data_events,
        beat_events,
    };
    let sources = Sources { primary: addresses.0.ip(), replication: addresses.1.ip() };
    let diallers = |lane| Diallers::new(network.clone(), lane, sources);
    let table = ConnectionTable::new(diallers(Lane::Data), poller.registry());
    let ring = crate::ring_reads::start(&mut opened, config.io_engine, &poller.registry())?;
    let doorbell = poller.doorbell();
    let (BeatsEnd { orders: beats, news }, beat_thread) =
        beats::start((me, timing(config)), diallers(Lane::Beats), beat_net, doorbell.waker())?;
    let (relayed, relayed_orders) = mpsc::channel(CONTROL_EVENTS_MAX);
    let (attach_tokens, waker) = (Arc::clone(&network.attach_tokens), doorbell.waker());
    let (zone, failed_stores) = (Arc::clone(&network.zone), Arc::clone(&failed));
    let links =
        Links { table, beats, working_stores, failed_stores, zone, attach_tokens, relayed, waker };
    let mut machine = machine(config, me, (opened, &store), links);
    let known = known_peers::load(&config.data_dir);
    machine.on_control(ControlEvent::KnownPeers(known.clone()));

    let stream = Control {
        reach: Arc::clone(&network.reach),
        configured: config.control.clone(),
        members: known_members::load(&config.data_dir),
        registration: registration(config, me, ids, addresses),
        labels: (config.host.clone(), config.class.clone()),
        stores: network.stores.clone(),
        failed_stores: failed,
        last_discard: Arc::clone(&machine.last_discard),
        zone: Arc::clone(&network.zone),
        has_marked: false,
        source: addresses.0.ip(),
        attach_tokens: Arc::clone(&network.attach_tokens),
        descriptors: crate::descriptors::DescriptorFile::load(&config.data_dir),
        folder: config.data_dir.clone(),
        folders,
        term: ControlTerm::default(),
        known,
        startup_gate: gate_control,
        serves,
        events: control_events,
        machine: network.data_events.clone(),
        relayed_orders,
    };
    let (stop_sender, stop) = oneshot::channel();
    let background = Background::start([primary, replication], network, stream, stop_sender);
    let beats = news;
    let sources =
        EventSources { poller, doorbell, net, control, beats, stop, store, store_doorbell, ring };
    Ok(StartedNode { machine, sources, beats: beat_thread, background })
}

/// The first message to the control plane.
fn registration(
    config: &NodeSettings,
    me: NodeIdentity,
    stores: Vec<StoreId>,
    (primary, replication): (SocketAddr, SocketAddr),
) -> Registration {
    let [primary_advertised, replication_advertised] = config.advertised;
    let (primary, replication) =
        (primary_advertised.unwrap_or(primary), replication_advertised.unwrap_or(replication));
    Registration {
        version: CLUSTER_PROTOCOL_VERSION,
        zone: me.zone,
        node: me.node,
        stores,
        start: me.start,
        primary_address: primary.to_string(),
        replication_address: replication.to_string(),
        rack: config.rack.clone(),
    }
}

/// The folder of each open store.
fn folders(config: &NodeSettings, opened: &[(usize, OpenedStore)]) -> BTreeMap<StoreId, PathBuf> {
    let folder_of = |number: &usize| config.stores.get(*number).cloned();
    opened.iter().filter_map(|(number, opened)| Some((opened.id, folder_of(number)?))).collect()
}

fn timing(config: &NodeSettings) -> NodeTiming {
    NodeTiming {
        readopt_window: config.readopt_window,
        primary_bytes_per_second: config.primary_bytes_per_second,
        replication_bytes_per_second: config.replication_bytes_per_second,
        shares_networks: !config.host.is_empty(),
        copy_bytes_per_second_min: config.copy_bytes_per_second_min,
        scrub_bytes_per_second: config.scrub_bytes_per_second,
        scrub_cycle: config.scrub_cycle,
        ..NodeTiming::default()
    }
}

fn machine(
    config: &NodeSettings,
    me: NodeIdentity,
    (opened, events): (Vec<(usize, OpenedStore)>, &Arc<StoreEvents>),
    links: Links,
) -> NodeLoop<Store> {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let mut out = NodeOutbox::default();
    let now = Time::from_nanos(clock.now_nanos());
    let mut queues = Vec::new();
    let mut states = Vec::new();
    let resume_file = ResumeFile::load(&config.data_dir);
    for (number, OpenedStore { store, mut state, id, .. }) in opened {
        resume_file.restore(&mut state);
        let mut queue = StoreQueue::new(number, id, store);
        let folder = config.stores.get(number).cloned();
        queue.scratch = folder.map(|folder| Scratch::new(folder, (Arc::clone(events), number)));
        queues.push(queue);
        states.push((id, state));
    }
    let mut core = DataCore::new(now, me, timing(config), states, &mut out);
    core.handle(now, NodeInput::Level(links.zone.level()), &mut out);
    let (limits_file, limits) = LimitsFile::load(&config.data_dir);
    core.handle(now, limits, &mut out);
    let mut machine = NodeLoop::new(core, out, clock, links, queues);
    machine.limits_file = Some(limits_file);
    machine.resume_file = Some(resume_file);
    machine
}

async fn listener(address: SocketAddr, network: Network) -> Result<TcpListener, NodeError> {
    let network = crate::net::name(network);
    listener::listen(address).await.map_err(|cause| NodeError::Listen { address, network, cause })
}

/// A dead card or switch may leave the host without this address, which must not take replicas away. On a node that has
/// none, it is more likely a mistake.
async fn replication_listener(address: SocketAddr, serves: bool) -> Result<TcpListener, NodeError> {
    match listener(address, Network::Replication).await {
        Err(NodeError::Listen { cause, network, .. })
            if serves && cause.kind() == io::ErrorKind::AddrNotAvailable =>
        {
            tracing::warn!(%address, "this host lacks its replication address; serving without that network until it returns");
            listener::listen_ahead(address).await.map_err(|cause| NodeError::Listen {
                address,
                network,
                cause,
            })
        }
        other => other,
    }
}

impl Storage for Store {
    fn append(&mut self, records: &mut Vec<NumberedRecord>) -> Result<(), NoSpace> {
        Self::append(self, records)
    }

    fn append_using_reserve(&mut self, records: &mut Vec<NumberedRecord>) -> Result<(), NoSpace> {
        Self::append_using_reserve(self, records)
    }

    fn writes_at_once(&self) -> bool {
        Self::writes_at_once(self)
    }

    fn read(&mut self, requests: Vec<ReadRequest>) -> Vec<ReadDone> {
        Self::read(self, requests)
    }

    fn first_with_data(&self, chunk: ChunkId, ranges: &[BlockRange]) -> Option<BlockRange> {
        Self::first_with_data(self, chunk, ranges)
    }

    fn space(&self) -> StoreUsage {
        Self::space(self)
    }

    fn parts_of(&self, chunk: ChunkId) -> crate::store::ChunkParts {
        Self::parts_of(self, chunk)
    }

    fn take_sizes(&mut self, anew: bool, most: usize) -> crate::store::ChunkSizes {
        Self::take_sizes(self, anew, most)
    }

    fn release_space(&mut self) {
        Self::release_space(self);
    }

    fn release_memory(&mut self) {
        Self::release_memory(self);
    }

    fn reserve_for_writes(&mut self, slots: usize) {
        Self::reserve_for_writes(self, slots);
    }

    fn check_disk(&mut self) {
        Self::check_disk(self, TICK);
    }

    fn take_damaged(&mut self) -> Vec<(ChunkId, BlockRange)> {
        Self::take_damaged(self)
    }

    fn allow_table(&mut self) {
        Self::allow_table(self);
    }

    fn allow_shrinking(&mut self) {
        Self::allow_shrinking(self);
    }

    fn table_status(&self) -> TableStatus {
        Self::table_status(self)
    }

    fn verify(&mut self) {
        Self::verify(self);
    }
}

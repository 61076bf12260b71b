//! A host with a real control-plane member and its real services, on in-memory disks.

use super::network::HostNetwork;
use ashlar_controlplane::member::{Member, MemberDisks, MemberOptions};
use ashlar_controlplane::{MemberEnvironment, MemberExecutor, serve};
use ashlar_env::disk::mem::MemDisk;
use ashlar_env::meta::MemStore;
use ashlar_env::rng::SeededRng;
use ashlar_log::LogOptions;
use ashlar_types::ZoneId;
use ashlar_zone_raft::{RaftOptions, StartMode};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Where every member listens.
pub(crate) const PORT: u16 = 7_100;
/// Time that a member's tasks may need to finish after it stops.
const AFTER_THE_END: Duration = Duration::from_secs(5);

/// What a member leaked after a graceful shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Leaks {
    /// Tasks still running.
    pub(crate) tasks: usize,
    /// Connections still open.
    pub(crate) connections: usize,
}

#[derive(Debug)]
pub(crate) struct MemberHost {
    options: MemberOptions,
    zones: BTreeMap<ZoneId, Vec<String>>,
    log: MemDisk,
    snapshots: MemDisk,
    meta: Arc<MemStore>,
    pub(crate) network: HostNetwork,
    has_run: Cell<bool>,
    shutdown: RefCell<CancellationToken>,
    leaks: Cell<Option<Leaks>>,
}

impl MemberHost {
    /// Member `id` of a zone whose members are at `addresses`.
    pub(crate) fn new(
        (zone, id): (ZoneId, u64),
        addresses: BTreeMap<u64, String>,
        zones: BTreeMap<ZoneId, Vec<String>>,
        compact_after: usize,
    ) -> Self {
        let options = MemberOptions {
            zone,
            raft: RaftOptions {
                id,
                voters: addresses.keys().copied().collect(),
                start: StartMode::Again,
                heartbeat_ticks: 2,
                election_ticks: 12,
                log: LogOptions { segment_bytes: 1 << 20, spare_segments: 1 },
            },
            addresses,
            zone_secret: [7; 32],
            small_chunks: true,
            peers_per_node_max: 32,
            headroom_percent: 20,
            compact_after,
            keep_entries: 8,
        };
        Self {
            options,
            zones,
            log: MemDisk::new(),
            snapshots: MemDisk::new(),
            meta: Arc::default(),
            network: HostNetwork::default(),
            has_run: Cell::default(),
            shutdown: RefCell::default(),
            leaks: Cell::default(),
        }
    }

    /// Runs one process of the member, from start to exit.
    pub(crate) async fn run(&self) -> turmoil::Result {
        let shutdown = CancellationToken::new();
        self.shutdown.replace(shutdown.clone());
        self.leaks.set(None);
        let mut options = self.options.clone();
        options.raft.start = StartMode::bootstrap_if(!self.has_run.replace(true));
        let disks = MemberDisks {
            log: Arc::new(self.log.clone()),
            snapshots: Arc::new(self.snapshots.clone()),
            meta: self.meta.clone(),
        };
        let rng = || Box::new(SeededRng::system());
        let member = Member::open(options, disks, rng(), rng())?;
        let environment = MemberEnvironment {
            reach: Arc::new(self.network.clone()),
            executor: MemberExecutor::Task,
            zones: self.zones.clone(),
        };
        Box::pin(serve(member, environment, self.network.accepted(PORT).await?, shutdown)).await?;
        self.leaks.set(Some(self.count_leaks().await));
        Ok(())
    }

    /// Requests a graceful shutdown.
    pub(crate) fn shut_down(&self) {
        self.shutdown.borrow().cancel();
    }

    /// What the process leaked after a graceful shutdown.
    pub(crate) fn leaks(&self) -> Option<Leaks> {
        self.leaks.get()
    }

    /// Simulates a kill: some or all unsynced data is lost.
    pub(crate) fn lose_unsynced(&self) {
        let mut rng = SeededRng::system();
        self.log.crash(&mut rng);
        self.snapshots.crash(&mut rng);
        self.meta.crash();
    }

    async fn count_leaks(&self) -> Leaks {
        let tasks = || Handle::current().metrics().num_alive_tasks();
        let began = tokio::time::Instant::now();
        while tasks() > 0 && began.elapsed() < AFTER_THE_END {
            sleep(Duration::from_millis(10)).await;
        }
        Leaks { tasks: tasks(), connections: self.network.open() }
    }
}

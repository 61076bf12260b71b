//! A simulated storage node: the real core with simulated stores (`node/store.rs`).

pub(crate) mod blocks;
pub(crate) mod disk;
pub(crate) mod store;
pub(crate) mod wires;

use crate::node::store::SimStore;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_node_core::{
    JournalSeq, NodeCore, NodeIdentity, NodeInput, NodeOutbox, NodeTiming, PeerProcess, Record,
};
use ashlar_types::level::FeatureLevel;
use ashlar_types::message::data::DataMessage;
use ashlar_types::message::data::Network;
use ashlar_types::message::history_table::ProcessNonce;
use ashlar_types::message::load::IoLimit;
use ashlar_types::message::peer::PeerMessage;
use ashlar_types::{
    BlockChecksums, BlockData, BlockRange, ChunkId, Lsn, NodeId, ReplicaId, StartNumber, StoreId,
    Time, VolumeId, ZoneId,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// Minimum difference between the start numbers of two processes of a node: they come from the wall clock.
const STARTS_PER_LIFE: u64 = 1_000;

/// Inputs between two checks of the whole core, or its number of replicas if higher; beats do not count. The replica
/// that an input targets is checked after every input.
#[cfg(not(debug_assertions))]
const CHECK_ALL_EVERY: u64 = 64;

/// The chunk that an input is for, if there is one.
#[cfg(not(debug_assertions))]
fn chunk_of(input: &NodeInput) -> Option<ChunkId> {
    match input {
        NodeInput::Frame {
            message: DataMessage::Read { stamp, .. } | DataMessage::Write { stamp, .. },
            ..
        } => Some(stamp.chunk),
        NodeInput::Frame { message, .. } => message.peer_chunk(),
        NodeInput::Extended { message, .. } => message.released.peer_chunk(),
        _about_none_or_all => None,
    }
}

/// Whether it is a beat: there are many, and none reaches a replica.
#[cfg(not(debug_assertions))]
const fn is_beat(input: &NodeInput) -> bool {
    matches!(
        input,
        NodeInput::Frame { message: DataMessage::Beat { .. } | DataMessage::BeatReply { .. }, .. }
    )
}

/// One node.
#[derive(Debug)]
pub(crate) struct SimNode {
    pub(crate) identity: NodeIdentity,
    /// Process counter: events of an earlier process are ignored.
    pub(crate) life: u64,
    timing: NodeTiming,
    /// Its disks.
    pub(crate) stores: Vec<SimStore>,
    core: Option<NodeCore>,
    /// Until when the data core is stalled, and the inputs that wait for it.
    stalled_until: Time,
    backlog: Vec<NodeInput>,
    /// Until then reads take long, and return the content from when they were submitted.
    pub(crate) reads_late_until: Time,
    /// Inputs other than beats since the last full check.
    #[cfg(not(debug_assertions))]
    handled: u64,
    /// Position of each write that this process has journalled, by chunk and content.
    positions: BTreeMap<(ChunkId, WriteMark), Lsn>,
    /// Last position of each replica that this process has journalled.
    ends: BTreeMap<ChunkId, Lsn>,
    /// Its machine is powered off.
    pub(crate) off: bool,
    clock: LocalClock,
    /// The zone's feature level, as it was last saved.
    pub(crate) level: FeatureLevel,
    /// The limits of volumes that the last process has saved.
    limits: Vec<(VolumeId, IoLimit)>,
}

/// Why a read of the store fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadFault {
    /// The disk reports an error.
    Failed,
    /// The content does not match its checksum.
    Damaged,
}

/// How a process terminates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessExit {
    /// It is killed. Part of the unsynced records has reached the disk.
    Killed,
    /// It shuts down cleanly: all records are on disk.
    Stopped,
    /// Power fails. No unsynced record has reached the disk.
    PowerCut,
    /// Power fails during a write. All unsynced records have reached the disk except for the last one, which is
    /// torn: its checksum does not match, and it is ignored.
    Torn,
}

/// The monotonic clock of a machine, which may drift.
#[derive(Clone, Copy, Debug, Default)]
struct LocalClock {
    /// A simulated time, and what this clock showed then.
    since: (Time, Time),
    /// Drift in thousandths; positive: it runs fast.
    permille: i64,
}

impl LocalClock {
    fn at(self, now: Time) -> Time {
        let passed = u64::try_from(now.since(self.since.0).as_nanos()).unwrap_or(u64::MAX);
        let rate = u64::try_from(1_000 + self.permille).unwrap_or(0);
        self.since.1 + Duration::from_nanos(passed / 1_000 * rate + passed % 1_000 * rate / 1_000)
    }
}

/// Identifies a write of a chunk: its range and a digest of its checksums.
pub(crate) type WriteMark = (BlockRange, u64);

/// The mark of a write with this content.
pub(crate) fn mark_of(data: &BlockData) -> WriteMark {
    let mix = |sum: &u32, mixed: u64| (mixed ^ u64::from(*sum)).wrapping_mul(0x0100_0000_01b3);
    let digest = match &data.sums {
        BlockChecksums::Holes => 0,
        BlockChecksums::Full(sums) => sums.iter().fold(1, |mixed, sum| mix(sum, mixed)),
        BlockChecksums::Mixed(sums) => sums.iter().flatten().fold(2, |mixed, sum| mix(sum, mixed)),
    };
    (data.range, digest)
}

impl SimNode {
    pub(crate) fn new(
        zone: ZoneId,
        node: NodeId,
        timing: NodeTiming,
        stores: u32,
        rng: &mut SeededRng,
    ) -> Self {
        Self {
            identity: NodeIdentity { zone, node, start: StartNumber(0), nonce: Default::default() },
            life: 0,
            timing,
            stores: (0..stores).map(|_| SimStore::new(StoreId(rng.next_u128()))).collect(),
            core: None,
            stalled_until: Time::ZERO,
            backlog: Vec::new(),
            reads_late_until: Time::ZERO,
            #[cfg(not(debug_assertions))]
            handled: 0,
            positions: BTreeMap::new(),
            ends: BTreeMap::new(),
            off: false,
            clock: LocalClock::default(),
            level: FeatureLevel::HIGHEST,
            limits: Vec::new(),
        }
    }

    pub(crate) const fn is_up(&self) -> bool {
        self.core.is_some()
    }

    pub(crate) const fn core(&self) -> Option<&NodeCore> {
        self.core.as_ref()
    }

    /// Completes a message to a peer, as the shell does when it sends one.
    pub(crate) fn complete(&mut self, to: NodeId, message: DataMessage) -> PeerMessage {
        match &mut self.core {
            Some(core) => core.complete(to, message),
            None => message.into(),
        }
    }

    /// Its working stores.
    pub(crate) fn living(&self) -> Vec<StoreId> {
        self.stores.iter().filter(|store| !store.failed).map(|store| store.id).collect()
    }

    /// The identity that its process sends to others.
    pub(crate) fn process(&self) -> PeerProcess {
        PeerProcess { stores: self.living(), start: self.identity.start }
    }

    /// Whether it has the replica's store, in working order.
    pub(crate) fn has_store_of(&self, replica: ReplicaId) -> bool {
        self.store(replica.store).is_some()
    }

    /// A store that works.
    pub(crate) fn store(&self, id: StoreId) -> Option<&SimStore> {
        self.stores.iter().find(|store| store.id == id && !store.failed)
    }

    /// A working store, mutably.
    pub(crate) fn store_mut(&mut self, id: StoreId) -> Option<&mut SimStore> {
        self.stores.iter_mut().find(|store| store.id == id && !store.failed)
    }

    /// The store that disk faults affect: the one with the chunk, if there is one.
    pub(crate) fn struck(&self, chunk: Option<ChunkId>) -> usize {
        let has = |store: &SimStore| chunk.is_some_and(|chunk| store.knows(chunk));
        self.stores.iter().position(has).unwrap_or(0)
    }

    /// Starts the process with what is on disk.
    pub(crate) fn start(&mut self, now: Time, out: &mut NodeOutbox) {
        self.life += 1;
        self.identity.start = self.identity.start.next();
        self.identity.nonce = ProcessNonce(self.life);
        let states: Vec<_> = self.stores.iter_mut().map(|s| (s.id, s.open())).collect();
        self.positions.clear();
        let replicas = states.iter().flat_map(|(_, state)| state.iter());
        self.ends = replicas.map(|(chunk, replica)| (*chunk, replica.last)).collect();
        self.off = false;
        let now = self.clock.at(now);
        let core = self.core.insert(NodeCore::new(now, self.identity, self.timing, states, out));
        core.handle(now, NodeInput::Level(self.level), out);
        core.handle(now, NodeInput::VolumeLimits(self.limits.clone()), out);
    }

    /// Terminates the process. Returns how many unsynced records were lost.
    pub(crate) fn end_process(&mut self, how: ProcessExit, rng: &mut SeededRng) -> u64 {
        if let Some(core) = self.core.take() {
            self.limits = core.volume_limits().1.clone().into_iter().collect();
        }
        (self.stalled_until, self.backlog) = (Time::ZERO, Vec::new());
        self.off = matches!(how, ProcessExit::PowerCut | ProcessExit::Torn);
        self.stores.iter_mut().map(|store| store.end(how, rng)).sum()
    }

    /// A sync of a store has failed. Part of its unsynced records has reached the disk, and the process continues
    /// without the store if it has another one. Returns the store's id.
    pub(crate) fn fail_store(&mut self, at: usize, rng: &mut SeededRng) -> Option<StoreId> {
        let others = self.stores.iter().filter(|store| !store.failed).count() > 1;
        let store = self.stores.get_mut(at).filter(|store| others && !store.failed)?;
        store.failed = true;
        store.end(ProcessExit::Killed, rng);
        Some(store.id)
    }

    /// Replaces a disk by an empty one. The process must be down. A node with a single disk loses its start number
    /// with it.
    pub(crate) fn replace_disk(&mut self, at: usize, rng: &mut SeededRng) {
        if let Some(store) = self.stores.get_mut(at) {
            store.replace(StoreId(rng.next_u128()));
        }
        self.forget_start();
    }

    /// The node's only disk had its start number. The next one comes from the wall clock, which is above all
    /// earlier ones.
    fn forget_start(&mut self) {
        if self.stores.len() == 1 {
            self.identity.start = StartNumber(self.life * STARTS_PER_LIFE);
        }
    }

    /// Swaps a disk for another one, and returns the old one. The process must be down.
    pub(crate) fn exchange_disk(&mut self, at: usize, empty: SimStore) -> Option<SimStore> {
        let disk = core::mem::replace(self.stores.get_mut(at)?, empty);
        self.forget_start();
        Some(disk)
    }

    /// Whether reads of all its disks succeed.
    pub(crate) fn is_readable(&self, now: Time) -> bool {
        self.stores.iter().all(|store| now >= store.disk.unreadable_until)
    }

    /// The answer to a slow read: the current content.
    pub(crate) fn read_late(
        &self,
        now: Time,
        store: StoreId,
        chunk: ChunkId,
        range: BlockRange,
    ) -> Option<Result<BlockData, ReadFault>> {
        let store = self.store(store).filter(|store| !store.reads_wait(chunk))?;
        (now < self.reads_late_until).then(|| store.read(now, chunk, range))
    }

    /// Replicas that its stores find damaged at a start.
    pub(crate) fn take_lost_parts(&mut self) -> Vec<ChunkId> {
        self.stores.iter_mut().flat_map(SimStore::take_lost_parts).collect()
    }

    /// Heals all disk faults. Misplaced content stays.
    pub(crate) fn heal_disk(&mut self) {
        self.reads_late_until = Time::ZERO;
        self.stores.iter_mut().for_each(|store| store.disk.heal());
    }

    /// The time on the machine's clock.
    pub(crate) fn clock(&self, now: Time) -> Time {
        self.clock.at(now)
    }

    /// Sets the drift of the machine's clock from now on.
    pub(crate) fn drift(&mut self, now: Time, permille: i64) {
        self.clock = LocalClock { since: (now, self.clock.at(now)), permille };
    }

    /// Stalls the data core until then; the beats continue.
    pub(crate) fn stall(&mut self, until: Time) {
        if let Some(core) = &mut self.core {
            core.stall(true);
            self.stalled_until = self.stalled_until.max(until);
        }
    }

    /// Ends the stall of the data core.
    pub(crate) fn stall_ends(&mut self, now: Time) {
        self.stalled_until = self.stalled_until.min(now);
    }

    /// Whether the data core is stalled.
    pub(crate) fn is_stalled(&self) -> bool {
        self.core.as_ref().is_some_and(NodeCore::is_stalled)
    }

    /// Resumes the data core if its stall is over. Returns the queued inputs.
    pub(crate) fn resume(&mut self, now: Time) -> Vec<NodeInput> {
        if now < self.stalled_until {
            return Vec::new();
        }
        if let Some(core) = &mut self.core {
            core.stall(false);
        }
        core::mem::take(&mut self.backlog)
    }

    /// Gives the core an input, if the process runs.
    pub(crate) fn handle(&mut self, now: Time, input: NodeInput, out: &mut NodeOutbox) {
        let now = self.clock.at(now);
        let Some(core) = &mut self.core else { return };
        if core.is_stalled() && !NodeCore::is_for_beats(&input) {
            self.backlog.push(input);
            return;
        }
        // In debug builds the core checks everything after each input.
        #[cfg(not(debug_assertions))]
        let (about, is_beat) = (chunk_of(&input), is_beat(&input));
        core.handle(now, input, out);
        #[cfg(not(debug_assertions))]
        {
            self.handled += u64::from(!is_beat);
            match about {
                _ if is_beat => {}
                _ if self.handled >= CHECK_ALL_EVERY.max(self.ends.len() as u64) => {
                    self.handled = 0;
                    core.check();
                }
                Some(chunk) => core.check_chunk(chunk),
                None => {}
            }
        }
    }

    /// Passes the TCP counters of a peer's beat connection to the core.
    pub(crate) fn count_packets(
        &mut self,
        now: Time,
        path: (NodeId, Network),
        packets: (u32, u32),
    ) {
        let now = self.clock.at(now);
        if let Some(core) = &mut self.core {
            core.count_packets(now, path, packets);
        }
    }

    /// The position of a write, if this process has journalled it.
    pub(crate) fn position(&self, chunk: ChunkId, mark: WriteMark) -> Option<Lsn> {
        self.positions.get(&(chunk, mark)).copied()
    }

    /// Last position of a replica.
    pub(crate) fn end(&self, chunk: ChunkId) -> Lsn {
        self.ends.get(&chunk).copied().unwrap_or(Lsn::ZERO)
    }

    /// Adds a record to a store's journal; true if the disk loses or misplaces its content.
    pub(crate) fn append(
        &mut self,
        store: StoreId,
        seq: JournalSeq,
        record: Record,
        rng: &mut SeededRng,
    ) -> bool {
        match &record {
            Record::Write { chunk, lsn, data, .. } => {
                self.positions.insert((*chunk, mark_of(data)), *lsn);
                self.ends.insert(*chunk, *lsn);
            }
            Record::OpenTerm { chunk, term, .. } => {
                self.ends.insert(*chunk, Lsn::opening(*term));
            }
            Record::OpenFill { chunk, base } => {
                self.ends.insert(*chunk, *base);
            }
            _facts_without_a_position => {}
        }
        self.store_mut(store).is_some_and(|store| store.append(seq, record, rng))
    }

    /// Writes of its replicas that are not known to be committed.
    pub(crate) fn uncommitted(&self) -> usize {
        let Some(core) = &self.core else { return 0 };
        let known = core.reports().filter_map(|report| core.durable(report.chunk));
        known.map(|known| known.uncommitted.len()).sum()
    }

    /// Number of journalled records that are not durable.
    pub(crate) fn unsynced(&self) -> usize {
        self.stores.iter().map(SimStore::unsynced).sum()
    }
}

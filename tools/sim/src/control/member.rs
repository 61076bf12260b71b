//! A simulated control-plane member: the real member on simulated disks.

use crate::control::replace::address;
use ashlar_controlplane::member::{
    Member, MemberDisks, MemberError, MemberInput, MemberOptions, MemberOutput, Now,
};
use ashlar_controlplane_core::place::headroom::HEADROOM_PERCENT;
use ashlar_controlplane_core::state::sharing::PEERS_PER_NODE_MAX;
use ashlar_env::disk::Disk;
use ashlar_env::disk::mem::{MemDisk, Survivors};
use ashlar_env::meta::{MemStore, MetaBatch, MetaError, MetaStore};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_log::LogOptions;
use ashlar_types::level::FeatureLevel;
use ashlar_types::{Time, ZoneId};
use ashlar_zone_raft::{RaftOptions, StartMode};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Members of the zone.
pub(crate) const MEMBERS: u64 = 3;
/// Power fails within this many log writes.
const TEAR_WITHIN: u64 = 4;
/// Wall clock at the beginning of every run; the value does not matter.
const WALL_MILLIS: u64 = 1_300_000_000_000;
/// Log length that triggers compaction, and entries kept. Small, so that snapshots are sent within a run.
pub(crate) const COMPACT_AFTER: usize = 40;
/// The same in a zone with thousands of volumes, whose snapshots would take most of a run's time.
const COMPACT_LARGE_AFTER: usize = 20_000;
pub(crate) const KEEP_ENTRIES: u8 = 8;

/// The correct wall-clock time, in milliseconds since 1970.
pub(crate) const fn true_wall_millis(now: Time) -> u64 {
    WALL_MILLIS + now.as_nanos() / 1_000_000
}

/// A copy of a member's disks.
#[derive(Debug)]
pub(crate) struct MemberImage {
    log: Arc<MemDisk>,
    snapshots: Arc<MemDisk>,
    meta: Arc<MemStore>,
}

fn copy_of(meta: &MemStore) -> Result<MemStore, MetaError> {
    let (copy, mut batch) = (MemStore::new(), MetaBatch::new(meta.applied_index()?));
    for (key, value) in meta.scan_prefix(&[])? {
        batch.put(key, value);
    }
    copy.commit(batch)?;
    copy.flush()?;
    Ok(copy)
}

/// One member.
#[derive(Debug)]
pub(crate) struct SimMember {
    id: u64,
    zone: ZoneId,
    /// Process counter: events of an earlier process are ignored.
    pub(crate) life: u64,
    log: Arc<MemDisk>,
    snapshots: Arc<MemDisk>,
    meta: Arc<MemStore>,
    process: Option<Member>,
    /// It was added to the zone later.
    joins: bool,
    /// Error of its wall clock in seconds.
    pub(crate) wall_wrong_seconds: i64,
    /// Share of the zone's capacity reserved for rebuilding replicas. Initially none: where nodes are so small that
    /// balance matters, volumes need all the space.
    headroom_percent: u8,
    /// Its zone has thousands of volumes.
    pub(crate) is_large: bool,
    /// The feature level that it gives a new zone.
    pub(crate) initial_level: FeatureLevel,
}

impl SimMember {
    pub(crate) fn new(zone: ZoneId, id: u64) -> Self {
        Self {
            id,
            zone,
            life: 0,
            log: Arc::new(MemDisk::new()),
            snapshots: Arc::new(MemDisk::new()),
            meta: Arc::new(MemStore::new()),
            process: None,
            joins: false,
            wall_wrong_seconds: 0,
            headroom_percent: 0,
            is_large: false,
            initial_level: FeatureLevel::HIGHEST,
        }
    }

    /// A member that is added to the zone later.
    pub(crate) fn added(zone: ZoneId, id: u64) -> Self {
        Self { joins: true, ..Self::new(zone, id) }
    }

    pub(crate) const fn id(&self) -> u64 {
        self.id
    }

    pub(crate) const fn process(&self) -> Option<&Member> {
        self.process.as_ref()
    }

    pub(super) fn options(&self, start: StartMode) -> MemberOptions {
        let members = if self.joins { 0 } else { MEMBERS };
        // Small, so that segments are truncated and recycled within a run. A thousand elections do not fit into such a
        // segment.
        let small = LogOptions { segment_bytes: 64 << 10, spare_segments: 1 };
        let log = if self.is_large { LogOptions::default() } else { small };
        MemberOptions {
            zone: self.zone,
            raft: RaftOptions {
                id: self.id,
                voters: (1..=members).collect(),
                start,
                heartbeat_ticks: 2,
                election_ticks: 6,
                log,
            },
            addresses: (1..=members).map(|id| (id, address(id))).collect::<BTreeMap<_, _>>(),
            zone_secret: [7; 32],
            small_chunks: true,
            peers_per_node_max: PEERS_PER_NODE_MAX,
            headroom_percent: self.headroom_percent,
            compact_after: if self.is_large { COMPACT_LARGE_AFTER } else { COMPACT_AFTER },
            keep_entries: KEEP_ENTRIES.into(),
        }
    }

    pub(super) fn disks(&self) -> MemberDisks {
        MemberDisks {
            log: Arc::clone(&self.log) as Arc<dyn Disk>,
            snapshots: Arc::clone(&self.snapshots) as Arc<dyn Disk>,
            meta: self.meta.clone(),
        }
    }

    /// Starts the process with the content of the disks.
    pub(crate) fn start(&mut self, seed: u64) -> Result<(), MemberError> {
        self.life += 1;
        let first = self.life == 1;
        let start =
            if first && self.joins { StartMode::Join } else { StartMode::bootstrap_if(first) };
        let rng = |purpose| {
            let purpose = format!("member {} life {} {purpose}", self.id, self.life);
            Box::new(SeededRng::stream(seed, &purpose))
        };
        let (elections, ids) = (rng("elections"), rng("ids"));
        let mut process = Member::open(self.options(start), self.disks(), elections, ids)?;
        process.set_initial_level(self.initial_level);
        self.process = Some(process);
        Ok(())
    }

    /// Copies the disks with all that was written so far, like a snapshot of a frozen file system.
    pub(crate) fn image(&self, rng: &mut SeededRng) -> MemberImage {
        let [log, snapshots] = [&self.log, &self.snapshots].map(|disk| {
            let copy = disk.fork();
            copy.crash_with(Survivors::Everything, rng);
            Arc::new(copy)
        });
        let Ok(meta) = copy_of(&self.meta) else { unreachable!("a store refuses its own content") };
        MemberImage { log, snapshots, meta: Arc::new(meta) }
    }

    /// Puts a copy of the disks back. The process must be down.
    pub(crate) fn restore(&mut self, image: MemberImage) {
        (self.log, self.snapshots, self.meta) = (image.log, image.snapshots, image.meta);
    }

    /// Disables the search limits that apply during a large interruption.
    pub(crate) fn lift_search_limits(&mut self) {
        self.process.iter_mut().for_each(Member::lift_search_limits);
    }

    /// Enables headroom for rebuilding replicas, as in a real member.
    pub(super) fn configure_headroom(&mut self) {
        self.headroom_percent = HEADROOM_PERCENT;
        self.process.iter_mut().for_each(|member| member.configure_headroom(HEADROOM_PERCENT));
    }

    /// Corrupts a synced sector of the log; false if there is none. The process must be down.
    pub(crate) fn rot_log(&mut self) -> bool {
        let names = self.log.list().unwrap_or_default();
        // Within the first records of each file, so that valid records follow: the log must not mistake it for a torn
        // tail.
        let bytes = (4_096..4_608).step_by(16);
        let flip = |name: &String| bytes.clone().all(|at| self.log.flip(name, at).is_ok());
        names.iter().filter(|name| flip(name)).count() > 0
    }

    /// Sets or clears a disk-full fault.
    pub(crate) fn fill_disk(&mut self, full: bool) {
        self.log.set_capacity(full.then_some(0));
        self.snapshots.set_capacity(full.then_some(0));
    }

    /// Sets or clears a fault that keeps the member from opening files.
    pub(crate) fn refuse_files(&self, refused: bool) {
        self.log.refuse_files(refused);
        self.snapshots.refuse_files(refused);
    }

    /// Power fails in the middle of one of the next writes of its log.
    pub(crate) fn tear_log(&self, rng: &mut SeededRng) {
        self.log.stop_after(1 + rng.below(TEAR_WITHIN));
    }

    /// Kills the process. Unsynced writes may be lost, torn or kept. True if power failed during a write: then the
    /// last write to each file ends within a sector.
    pub(crate) fn crash(&mut self, rng: &mut SeededRng) -> bool {
        self.process = None;
        let torn = self.log.is_powered_off();
        if torn {
            self.log.crash_with(Survivors::Torn, rng);
        } else {
            self.log.crash(rng);
        }
        self.snapshots.crash(rng);
        self.meta.crash();
        torn
    }

    /// Its wall clock, milliseconds since 1970.
    pub(super) const fn wall_millis(&self, now: Time) -> u64 {
        true_wall_millis(now).saturating_add_signed(self.wall_wrong_seconds * 1_000)
    }

    /// Gives the process an input if it runs.
    pub(crate) fn handle(
        &mut self,
        now: Time,
        input: MemberInput,
        out: &mut Vec<MemberOutput>,
    ) -> Result<(), MemberError> {
        let wall_millis = self.wall_millis(now);
        let Some(member) = &mut self.process else { return Ok(()) };
        member.handle(Now { time: now, wall_millis }, input, out)
    }
}

//! A control-plane member: committed state survives, and the member restarts.
//!
//! A single-member zone writes its Raft log, a snapshot every few entries, and the applied state in sled.

use ashlar_controlplane::member::{
    Member, MemberDisks, MemberInput, MemberOptions, MemberOutput, Now, SessionKey, TICK_MILLIS,
};
use ashlar_controlplane_core::place::headroom::HEADROOM_PERCENT;
use ashlar_controlplane_core::state::sharing::PEERS_PER_NODE_MAX;
use ashlar_env::disk::{Disk, RealDisk, Unsynced};
use ashlar_env::meta::{SledOptions, SledStore, SledTuning};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_types::message::cluster::{CLUSTER_PROTOCOL_VERSION, Registration};
use ashlar_types::{NodeId, StartNumber, StoreId, Time};
use ashlar_zone_raft::{RaftOptions, StartMode};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use super::{acknowledge, check, sized};

#[test]
fn a_member_keeps_what_it_has_committed() {
    check("member", sized(6, 250));
}

/// Copies a folder with everything in it.
fn copy_folder(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy_folder(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

/// The metadata store is a cache, so it may have flipped bits, be truncated or be missing. The log has been compacted,
/// so neither it nor the snapshot alone yields the state.
#[test]
fn a_member_rebuilds_a_damaged_metadata_store_from_snapshot_and_log() {
    const NODES: u32 = 130;
    let dir = tempfile::tempdir().unwrap();
    let whole = dir.path().join("whole");
    std::fs::create_dir(&whole).unwrap();
    let mut zone = SingleMember::open(&whole, "member").unwrap();
    zone.serve();
    (1..=NODES).for_each(|n| zone.register(n));
    zone.member.close().unwrap();
    drop(zone);
    let flips = sized(12, 200);
    let mut rng = SeededRng::new(12);
    for case in 0..flips + 2 {
        let folder = dir.path().join(format!("case {case}"));
        copy_folder(&whole, &folder);
        let meta = folder.join("meta");
        let mut bytes = std::fs::read(meta.join("db")).unwrap();
        match case {
            0 => std::fs::remove_dir_all(&meta).unwrap(),
            1 => bytes.truncate(bytes.len() / 2),
            _ => {
                let used = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
                let at = usize::try_from(rng.below(used as u64)).unwrap();
                *bytes.get_mut(at).unwrap() ^= 1 << rng.below(8);
            }
        }
        if case > 0 {
            std::fs::write(meta.join("db"), &bytes).unwrap();
        }
        assert_eq!(find(&folder, NODES), Ok(()), "case {case}");
        std::fs::remove_dir_all(&folder).unwrap();
    }
}

pub(super) fn write_member(subject: &str, folder: &Path) {
    let mut zone = SingleMember::open(folder, subject).unwrap();
    zone.serve();
    for n in 1..u32::MAX {
        zone.register(n);
        acknowledge(n.into());
    }
}

/// Whether a member on this folder knows everything up to `acknowledged`.
pub(super) fn find(folder: &Path, acknowledged: u32) -> Result<(), String> {
    let mut zone = SingleMember::open(folder, "member")?;
    zone.serve();
    match (1..=acknowledged).find(|n| zone.member.state().node(NodeId(*n)).is_none()) {
        Some(n) => Err(format!("{n} of {acknowledged} is missing")),
        None => Ok(()),
    }
}

/// A zone of one member, driven by hand.
struct SingleMember {
    member: Member,
    millis: u64,
}

impl SingleMember {
    fn open(folder: &Path, subject: &str) -> Result<Self, String> {
        let disk = |name: &str| -> Arc<dyn Disk> {
            let folder = folder.join(name);
            std::fs::create_dir_all(&folder).unwrap();
            let disk = Arc::new(RealDisk::open(&folder).unwrap());
            match (subject, name) {
                ("member without log", "log") => Arc::new(Unsynced::files(disk, "")),
                ("member through the page cache", "log") => Arc::new(Unsynced::none(disk)),
                _as_it_is => disk,
            }
        };
        let new = !folder.join("log").exists();
        let options = MemberOptions {
            zone: "a".parse().unwrap(),
            raft: RaftOptions {
                id: 1,
                voters: vec![1],
                start: StartMode::bootstrap_if(new),
                heartbeat_ticks: 2,
                election_ticks: 10,
                log: ashlar_log::LogOptions { segment_bytes: 256 << 10, spare_segments: 1 },
            },
            addresses: BTreeMap::from([(1, "127.0.0.1:1".to_owned())]),
            zone_secret: [7; 32],
            small_chunks: false,
            peers_per_node_max: PEERS_PER_NODE_MAX,
            headroom_percent: HEADROOM_PERCENT,
            compact_after: 40,
            keep_entries: 8,
        };
        let meta = SledOptions { folder: folder.join("meta"), tuning: SledTuning::default() };
        let (meta, _) = SledStore::open(&meta).map_err(|error| error.to_string())?;
        let disks =
            MemberDisks { log: disk("log"), snapshots: disk("snapshots"), meta: Arc::new(meta) };
        let rng = || Box::new(SeededRng::system());
        let member =
            Member::open(options, disks, rng(), rng()).map_err(|error| error.to_string())?;
        // Sync the folder itself, to make its entries durable.
        std::fs::File::open(folder).and_then(|folder| folder.sync_all()).unwrap();
        Ok(Self { member, millis: 1_000 })
    }

    fn feed(&mut self, input: MemberInput) -> Vec<MemberOutput> {
        let now = Now { time: Time::from_millis(self.millis), wall_millis: self.millis };
        let mut out = Vec::new();
        self.member.handle(now, input, &mut out).unwrap();
        out
    }

    fn serve(&mut self) {
        for _ in 0..1_000 {
            if self.member.is_serving() {
                return;
            }
            self.millis += TICK_MILLIS;
            self.feed(MemberInput::Tick);
        }
        panic!("the only member never leads");
    }

    /// Commits the registration of a node with this number.
    fn register(&mut self, n: u32) {
        let session = SessionKey(n.into());
        let [_, a, b, c] = n.to_be_bytes();
        let registration = Registration {
            version: CLUSTER_PROTOCOL_VERSION,
            zone: "a".parse().unwrap(),
            node: NodeId(n),
            stores: vec![StoreId(n.into())],
            start: StartNumber(1),
            primary_address: format!("10.{a}.{b}.{c}:1"),
            replication_address: format!("10.{a}.{b}.{c}:2"),
            rack: String::new(),
        };
        self.feed(MemberInput::NodeOpened { session, registration });
        for _ in 0..100 {
            if self.member.state().node(NodeId(n)).is_some() {
                self.feed(MemberInput::NodeClosed { session });
                return;
            }
            self.millis += TICK_MILLIS;
            self.feed(MemberInput::Tick);
        }
        panic!("node {n} is never registered");
    }
}

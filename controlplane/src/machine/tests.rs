//! Tests of a stalled member thread.

use super::*;
use crate::member::{MemberDisks, MemberOptions};
use ashlar_env::disk::mem::MemDisk;
use ashlar_env::meta::MemStore;
use ashlar_env::rng::SeededRng;
use ashlar_log::LogOptions;
use ashlar_types::message::cluster::{Relayed, ReplicaReport, ReplicaState};
use ashlar_types::{ChunkId, ChunkIndex, Epoch, Generation, NodeId, ReplicaId, StoreId, VolumeId};
use ashlar_zone_raft::{RaftOptions, StartMode};

fn member() -> Member {
    let options = MemberOptions {
        zone: "a".parse().unwrap(),
        raft: RaftOptions {
            id: 1,
            voters: vec![1, 2, 3],
            start: StartMode::Bootstrap,
            heartbeat_ticks: 2,
            election_ticks: 10,
            log: LogOptions { segment_bytes: 256 << 10, spare_segments: 1 },
        },
        addresses: (1..=3).map(|id| (id, format!("127.0.0.{id}:1"))).collect(),
        zone_secret: [7; 32],
        small_chunks: false,
        peers_per_node_max: 32,
        headroom_percent: 20,
        compact_after: 100,
        keep_entries: 4,
    };
    let disks = MemberDisks {
        log: Arc::new(MemDisk::new()),
        snapshots: Arc::new(MemDisk::new()),
        meta: Arc::new(MemStore::new()),
    };
    let rng = || Box::new(SeededRng::new(1));
    Member::open(options, disks, rng(), rng()).unwrap()
}

/// A running member that reaches no other, and so has no leader.
pub(crate) fn lone_member() -> MemberHandle {
    let ways = OutputChannels { me: 1, dials: mpsc::channel(8).0, probes: mpsc::channel(8).0 };
    start(member(), ways, MemberExecutor::Task).unwrap().0
}

#[tokio::test]
async fn raft_can_speak_before_the_member_has_done_anything() {
    let (dials, mut dialled) = mpsc::channel(8);
    let ways = OutputChannels { me: 1, dials, probes: mpsc::channel(8).0 };
    let (handle, ended) = start(member(), ways, MemberExecutor::Thread).unwrap();
    // Its first round comes with its first tick.
    let mut peers = Vec::new();
    while let Ok(dial) = dialled.try_recv() {
        peers.push(dial.peer);
    }
    assert_eq!(peers, [2, 3]);
    handle.stop().await;
    ended.await.unwrap().unwrap();
}

#[tokio::test]
async fn other_members_hear_of_one_whose_raft_waits_for_the_disk() {
    let member = member();
    let raft = member.shared_raft();
    let (dials, mut dialled) = mpsc::channel(8);
    let ways = OutputChannels { me: 1, dials, probes: mpsc::channel(8).0 };
    let (handle, ended) = start(member, ways, MemberExecutor::Thread).unwrap();
    let Dial { peer, mut messages, .. } = dialled.try_recv().unwrap();
    let (keep_alives, alive) =
        (raft.keep_alives(), EncodedMessage::from(Bytes::from_static(b"alive")));
    let (go_on, stalled) = std::sync::mpsc::channel::<RaftInput>();
    let prepared = vec![(peer, alive.clone())];
    // A blocking input iterator holds the lock, as a sync does.
    let stall = std::iter::once_with(move || keep_alives.prepare(prepared));
    let stall = stall.filter_map(move |()| stalled.recv().ok());
    let holder = spawn_thread("stalled", move || raft.serve(stall, false)).unwrap();
    let heard = async { while messages.recv().await.unwrap() != alive {} };
    let heard = timeout(Duration::from_secs(60), heard).await;
    drop(go_on);
    holder.join().unwrap();
    heard.unwrap();
    handle.stop().await;
    ended.await.unwrap().unwrap();
}

/// A node message with as many replica reports as fit.
fn reports() -> ControlUp {
    let volume = VolumeId { zone: "a".parse().unwrap(), uuid: 1 };
    let report = |index| ReplicaReport {
        chunk: ChunkId { volume, index: ChunkIndex(index) },
        replica: ReplicaId::default(),
        adopted: Epoch(1),
        generation: Generation(0),
        state: ReplicaState::Following,
    };
    ControlUp::Replicas((0..1_024).map(report).collect())
}

/// The same reports, relayed for a node without a stream.
fn relayed_reports() -> ControlUp {
    let message = Box::new(reports());
    ControlUp::Relayed(Relayed { node: NodeId(2), store: StoreId(2), start: None, message })
}

#[tokio::test]
async fn however_much_nodes_say_calls_have_their_turn() {
    for says in [reports, relayed_reports] {
        let (calls, events) = mpsc::channel(INPUTS_MAX);
        let (nodes, of_nodes) = mpsc::channel(NODE_MESSAGES_MAX);
        let mut inbox = Inbox { events, of_nodes };
        for number in 0..4 {
            let said = MemberInput::NodeSaid { session: SessionKey(number), message: says() };
            assert!(nodes.try_send(MemberEvent::Input(said)).is_ok());
        }
        let mut batch = Vec::new();
        assert!(inbox.next(Duration::ZERO, &mut batch).await);
        assert_eq!(batch.len(), 2, "some of it is handled together");
        batch.clear();
        assert!(calls.try_send(MemberEvent::Raft).is_ok());
        assert!(inbox.next(Duration::ZERO, &mut batch).await);
        assert!(matches!(batch[..], [MemberEvent::Raft, ..]), "nothing else waits behind the rest");
        drop((calls, nodes));
        batch.clear();
        assert!(!inbox.next(Duration::ZERO, &mut batch).await, "no sender is left");
    }
}

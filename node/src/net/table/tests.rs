//! Which connection is used, and when one is closed.

use super::super::dial::Sources;
use super::super::{ClientAttachment, DiallerNumber, NetContext};
use super::*;
use ashlar_env::poller::Poller;
use ashlar_proto::frame::{FrameQueue, push_load_report, push_message};
use ashlar_proto::token::Rights;
use ashlar_types::message::data::{Lane, NotReady, Refusal, RequestFence};
use ashlar_types::message::load::{BucketUse, LoadReport, THROTTLED, VolumeUse};
use ashlar_types::{
    BLOCK_SIZE, BlockChecksums, BlockData, BlockRange, ChunkId, ChunkIndex, Epoch, Generation,
    RequestId, SessionId, StartNumber, StoreId, VolumeId,
};
use bytes::{Bytes, BytesMut};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, watch};

const PEER: NodeId = NodeId(2);
const WITHIN: Duration = Duration::from_secs(60);

struct Rig {
    table: ConnectionTable,
    poller: Poller,
    listener: TcpListener,
    /// As the next handshake has seen them.
    stores: watch::Receiver<Vec<StoreId>>,
}

fn process(start: u64) -> PeerProcess {
    PeerProcess { stores: vec![StoreId(9)], start: StartNumber(start) }
}

fn chunk() -> ChunkId {
    ChunkId { volume: VolumeId { zone: "t".parse().unwrap(), uuid: 1 }, index: ChunkIndex(0) }
}

fn encoded(messages: impl IntoIterator<Item = DataMessage>) -> BytesMut {
    let (mut queue, mut bytes) = (FrameQueue::default(), Vec::new());
    messages.into_iter().for_each(|message| push_message(&message, &mut queue));
    queue.write(|slices| bytes.write_vectored(slices)).unwrap();
    bytes.as_slice().into()
}

fn committed(epoch: u64) -> DataMessage {
    DataMessage::Committed { chunk: chunk(), epoch: Epoch(epoch), lsn: ashlar_types::Lsn::ZERO }
}

impl Rig {
    fn new() -> Self {
        let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let sources = Sources { primary: ip, replication: ip };
        let diallers = Diallers::new(NetContext::of_test().0, Lane::Data, sources);
        let (poller, listener) =
            (Poller::new(Duration::from_millis(20)).unwrap(), TcpListener::bind((ip, 0)).unwrap());
        Self {
            table: ConnectionTable::new(diallers, poller.registry()),
            poller,
            listener,
            stores: watch::channel(vec![]).1,
        }
    }

    /// The two ends of a connection: the node's, and the other.
    fn connection(&self) -> (OpenSocket, TcpStream) {
        let far = TcpStream::connect(self.listener.local_addr().unwrap()).unwrap();
        let (near, _) = self.listener.accept().unwrap();
        near.set_nonblocking(true).and_then(|()| far.set_read_timeout(Some(WITHIN))).unwrap();
        ((near, Default::default()), far)
    }

    fn on(&mut self, event: NetEvent) -> Vec<NodeInput> {
        let mut inputs = Vec::new();
        self.table.on_event(event, &mut inputs);
        inputs
    }

    /// One turn of the thread.
    fn turn(&mut self, may_sleep: bool) -> Vec<NodeInput> {
        let mut inputs = Vec::new();
        self.poller.poll(may_sleep && !self.table.has_unread());
        self.table.receive(self.poller.ready(), &mut inputs);
        self.table.flush(&mut inputs);
        inputs
    }

    fn next_inputs(&mut self) -> Vec<NodeInput> {
        let began = Instant::now();
        let turns = std::iter::from_fn(|| (began.elapsed() < WITHIN).then(|| self.turn(true)));
        turns.into_iter().find(|inputs| !inputs.is_empty()).unwrap()
    }

    /// Returns the other end.
    fn accept(&mut self, remote: Remote, arrived: BytesMut) -> TcpStream {
        let (stream, far) = self.connection();
        let origin = AcceptedOrigin {
            address: far.local_addr().unwrap(),
            network: Network::Primary,
            _permit: Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap(),
        };
        self.on(NetEvent::Accepted(AcceptedConnection {
            stream,
            arrived,
            remote,
            origin,
            stores: self.stores.clone(),
        }));
        far
    }

    /// Accepts a connection of the peer's process, on which a message with this epoch has followed the hello.
    fn peer_open(&mut self, start: u64, epoch: u64) -> TcpStream {
        let (network, lane, process) = (Network::Primary, Lane::Data, process(start));
        self.accept(
            Remote::Node { node: PEER, network, lane, process },
            encoded([committed(epoch)]),
        )
    }

    /// Accepts a client whose first 100 reads, of 1 MiB each, have followed the hello.
    fn greedy_client(&mut self) -> TcpStream {
        let (volume, generation, session) = (chunk().volume, Generation(1), SessionId(1));
        let stamp = RequestFence { chunk: chunk(), epoch: Epoch(1), generation, session };
        let read =
            |id| DataMessage::Read { id: RequestId(id), stamp, range: BlockRange::new(0, 256) };
        let attachment = ClientAttachment { volume, generation, session, rights: Rights::Read };
        self.accept(
            Remote::Client(attachment, crate::sessions::SessionEnd::default()),
            encoded((0..100).map(read)),
        )
    }

    /// Starts a dialler and reports its connection as open. Returns the other end, and what the dialler waits for.
    fn linked(&mut self) -> (TcpStream, oneshot::Receiver<CloseReason>) {
        let peer = PeerAddress {
            node: PEER,
            store: StoreId(9),
            primary_address: self.listener.local_addr().unwrap().to_string(),
            replication_address: "not an address".into(),
        };
        self.table.update_peers(&[peer], &mut Vec::new());
        let ((stream, far), (ended, end)) = (self.connection(), oneshot::channel());
        let inputs = self.on(NetEvent::Linked {
            dialler: DiallerNumber(1),
            stream,
            process: process(1),
            ended,
        });
        assert!(matches!(inputs.as_slice(), [NodeInput::LinkUp { node: PEER, .. }]), "{inputs:?}");
        (far, end)
    }
}

fn messages(inputs: Vec<NodeInput>) -> Vec<DataMessage> {
    let message = |input| match input {
        NodeInput::Frame { message, .. } => message,
        other => panic!("{other:?}"),
    };
    inputs.into_iter().map(message).collect()
}

#[test]
fn a_peers_newer_connection_ends_the_older_one_and_what_it_still_says() {
    let mut rig = Rig::new();
    let mut first = rig.peer_open(3, 1);
    assert_eq!(messages(rig.next_inputs()), [committed(1)]);
    first.write_all(&encoded([committed(2)])).unwrap();
    while rig.poller.ready().count() == 0 {
        rig.poller.poll(true);
    }
    let mut second = rig.peer_open(3, 3);
    let mut inputs = Vec::new();
    rig.table.receive(rig.poller.ready(), &mut inputs);
    assert_eq!(messages(inputs), [committed(3)]);
    // A late connection of an earlier process is ignored.
    let _late = rig.peer_open(2, 4);
    second.write_all(&encoded([committed(5)])).unwrap();
    assert_eq!(messages(rig.next_inputs()), [committed(5)]);
    let _next = rig.peer_open(4, 6);
    assert_eq!(messages(rig.next_inputs()), [committed(6)]);
    assert_eq!((second.read(&mut [0]).unwrap(), rig.table.accepted.len()), (0, 1));
}

#[test]
fn a_client_is_read_only_while_it_has_credit_and_what_is_buffered_follows_its_answers() {
    let mut rig = Rig::new();
    let _far = rig.greedy_client();
    assert_eq!(rig.next_inputs().len(), 32);
    assert!(rig.turn(false).is_empty());
    let (to, mut inputs) = (Endpoint::Client(ConnectionId(1)), Vec::new());
    for id in (0..3).map(RequestId) {
        let data = BlockData::holes(BlockRange::new(0, 256));
        rig.table.send(to, &DataMessage::ReadDone { id, data }, &mut inputs);
    }
    rig.table.flush(&mut inputs);
    assert_eq!(rig.next_inputs().len(), 3);
}

#[test]
fn a_client_without_credit_wakes_the_thread_only_when_its_connection_breaks() {
    let mut rig = Rig::new();
    let mut far = rig.greedy_client();
    rig.next_inputs();
    far.write_all(b"more").unwrap();
    rig.poller.poll(true);
    assert_eq!(rig.poller.ready().count(), 0);
    SockRef::from(&far).set_linger(Some(Duration::ZERO)).unwrap();
    drop(far);
    assert!(matches!(rig.next_inputs().as_slice(), [NodeInput::ClientGone { .. }]));
}

// Diallers need a runtime. It never runs them, as these tests never await.
#[tokio::test]
async fn the_link_to_a_peer_that_has_left_is_closed_and_its_dialler_counts_no_more() {
    let mut rig = Rig::new();
    let _open = rig.linked();
    let mut inputs = Vec::new();
    rig.table.update_peers(&[], &mut inputs);
    assert!(matches!(inputs.as_slice(), [NodeInput::LinkDown { node: PEER, .. }]), "{inputs:?}");
    let (stream, ended) = (rig.connection().0, oneshot::channel().0);
    let late = NetEvent::Linked { dialler: DiallerNumber(1), stream, process: process(1), ended };
    assert!(rig.on(late).is_empty());
    let failed = NetEvent::DialFailed { dialler: DiallerNumber(1), refused: true };
    assert!(rig.on(failed).is_empty());
}

#[tokio::test]
async fn the_core_and_the_dialler_learn_that_a_link_was_closed_or_used_in_the_wrong_direction() {
    for sends in [false, true] {
        let mut rig = Rig::new();
        let (mut far, mut end) = rig.linked();
        if sends {
            far.write_all(b"x").unwrap()
        } else {
            drop(far)
        }
        assert!(matches!(rig.next_inputs().as_slice(), [NodeInput::LinkDown { node: PEER, .. }]));
        assert_eq!(end.try_recv().unwrap().is_misbehaviour(), sends);
    }
}

#[tokio::test]
async fn what_a_full_socket_did_not_take_follows_and_then_the_thread_sleeps() {
    let mut rig = Rig::new();
    let (mut far, _end) = rig.linked();
    let to = Endpoint::Peer(PEER, Network::Primary);
    (0..32).for_each(|_| rig.table.send(to, &large(), &mut Vec::new()));
    assert!(rig.turn(false).is_empty());
    let is_sent =
        |rig: &Rig| rig.table.links.values().all(|link| link.outbound.waiting_bytes() == 0);
    assert!(!is_sent(&rig));
    let expected = encoded((0..32).map(|_| large()));
    let mut arrived = vec![0; expected.len()];
    std::thread::scope(|threads| {
        let reader = threads.spawn(|| far.read_exact(&mut arrived).unwrap());
        while !is_sent(&rig) && !reader.is_finished() {
            assert!(rig.turn(true).is_empty());
        }
    });
    assert!(arrived == expected);
    rig.poller.poll(false);
    assert_eq!(rig.poller.ready().count(), 0);
}

/// A message of 1 MiB.
fn large() -> DataMessage {
    let blocks = 256_usize;
    let bytes = vec![0; blocks * BLOCK_SIZE];
    let sum = crc32c::crc32c(&bytes[..BLOCK_SIZE]);
    let data = BlockData {
        range: BlockRange::new(0, 256),
        sums: BlockChecksums::Full(vec![sum; blocks].into()),
        data: Bytes::from(bytes),
    };
    DataMessage::Fetched { chunk: chunk(), term: ashlar_types::Term::default(), data }
}

#[tokio::test]
async fn a_peer_that_takes_nothing_is_given_up_when_too_much_waits() {
    let mut rig = Rig::new();
    let ((_far, mut end), message) = (rig.linked(), large());
    let to = Endpoint::Peer(PEER, Network::Primary);
    let mut inputs = Vec::new();
    let mut sent = 0;
    while inputs.is_empty() {
        rig.table.send(to, &message, &mut inputs);
        rig.table.flush(&mut inputs);
        sent += 1;
        assert!(sent < 400, "the queue has no bound");
    }
    assert!(matches!(inputs.as_slice(), [NodeInput::LinkDown { node: PEER, .. }]), "{inputs:?}");
    assert!(sent * 256 * BLOCK_SIZE > PEER_OUTBOUND_BYTES_MAX);
    assert!(matches!(end.try_recv(), Ok(CloseReason::TooSlow(_))));
}

#[test]
fn clients_share_one_budget_which_closed_connections_give_back() {
    let mut rig = Rig::new();
    let greedy = |rig: &mut Rig| (rig.greedy_client(), rig.next_inputs().len());
    let (_far, taken): (Vec<_>, Vec<_>) = (0..10).map(|_| greedy(&mut rig)).unzip();
    assert_eq!(taken, [32, 32, 32, 16, 8, 4, 2, 1, 1, 1]);
    for number in 1..10 {
        let client = Endpoint::Client(ConnectionId(number));
        rig.table.close(client, CloseReason::Closed, &mut Vec::new());
    }
    rig.table.on_tick(Time::ZERO + CHECK_PAUSED_EVERY);
    assert_eq!(rig.next_inputs().len(), 31);
}

#[test]
fn a_trim_gets_past_stuck_writes_when_the_budget_is_used_up() {
    let mut rig = Rig::new();
    let _others: Vec<_> = (0..10).map(|_| (rig.greedy_client(), rig.next_inputs())).collect();
    let (volume, generation, session) = (chunk().volume, Generation(1), SessionId(1));
    let stamp = RequestFence { chunk: chunk(), epoch: Epoch(1), generation, session };
    let DataMessage::Fetched { data, .. } = large() else { panic!() };
    let write = |id, data| DataMessage::Write { id: RequestId(id), stamp, data };
    let trim = write(3, BlockData::holes(data.range));
    let attachment = ClientAttachment { volume, generation, session, rights: Rights::ReadWrite };
    let remote = Remote::Client(attachment, crate::sessions::SessionEnd::default());
    let mut far =
        rig.accept(remote, encoded([write(1, data.clone()), write(2, data), trim.clone()]));
    assert_eq!(rig.next_inputs().len(), 1);
    rig.table.on_tick(Time::ZERO + CHECK_PAUSED_EVERY);
    assert!(rig.turn(false).is_empty(), "the write may only be slow");
    rig.table.on_tick(Time::ZERO + 2 * CHECK_PAUSED_EVERY);
    assert!(messages(rig.next_inputs()) == [trim]);
    let refusal = Refusal::NotReady(NotReady::QueueFull);
    let expected = encoded([DataMessage::Refused { id: RequestId(2), refusal }]);
    let mut arrived = vec![0; expected.len()];
    far.read_exact(&mut arrived).unwrap();
    assert_eq!(arrived, expected);
}

#[test]
fn no_peer_stays_connected_whose_handshake_listed_a_failed_store() {
    let mut rig = Rig::new();
    let working = watch::Sender::new(vec![StoreId(1), StoreId(2)]);
    rig.stores = working.subscribe();
    let mut connected = rig.peer_open(1, 1);
    assert_eq!(rig.next_inputs().len(), 1);
    working.send_replace(vec![StoreId(1)]);
    rig.table.close_accepted_peers();
    assert_eq!(connected.read(&mut [0]).unwrap(), 0);
    let mut connecting = rig.peer_open(1, 2);
    assert_eq!(connecting.read(&mut [0]).unwrap(), 0);
}

#[test]
fn throttled_clients_leave_the_budget_to_the_others() {
    let (mut rig, mut far) = (Rig::new(), Vec::new());
    for number in 1..6 {
        far.push(rig.greedy_client());
        assert_eq!(rig.next_inputs().len(), 32);
        rig.table.send(Endpoint::Client(ConnectionId(number)), &THROTTLED, &mut Vec::new());
        assert!(rig.turn(false).is_empty());
    }
}

#[test]
fn queries_about_many_slow_chunks_get_no_request_refused() {
    let mut rig = Rig::new();
    let (volume, generation, session) = (chunk().volume, Generation(1), SessionId(1));
    let stamp = RequestFence { chunk: chunk(), epoch: Epoch(1), generation, session };
    let request = |id| match id {
        900..1_200 => DataMessage::FindConfig { id: RequestId(id), chunk: chunk() },
        _ => DataMessage::Read { id: RequestId(id), stamp, range: BlockRange::new(0, 1) },
    };
    let attachment = ClientAttachment { volume, generation, session, rights: Rights::Read };
    let remote = Remote::Client(attachment, crate::sessions::SessionEnd::default());
    let _far = rig.accept(remote, encoded((0..1_201).map(request)));
    assert_eq!(rig.next_inputs().len(), 1_201);
}

#[test]
fn a_load_report_has_fixed_bytes_and_may_arrive_in_pieces() {
    let requests = BucketUse { taken_micros: 1, debt_micros: 2 };
    let used = VolumeUse { volume: chunk().volume, requests, bytes: BucketUse::default() };
    let report = LoadReport { is_contended: true, volumes: vec![used], projects: Vec::new() };
    let (mut queue, mut bytes) = (FrameQueue::default(), Vec::new());
    push_load_report(&report, &mut queue);
    queue.write(|slices| bytes.write_vectored(slices)).unwrap();
    let volume = ashlar_types::codec::encode(&used.volume);
    let body = [&[1, 1, 0, 0, 0][..], &volume, &[1, 0, 0, 0, 2], &[0; 15]].concat();
    assert_eq!((bytes[4], &bytes[24..]), (54, &body[..]));

    let mut rig = Rig::new();
    let mut far = rig.peer_open(1, 1);
    rig.next_inputs();
    far.write_all(&bytes[..30]).unwrap();
    assert!(rig.turn(true).is_empty());
    far.write_all(&bytes[30..]).unwrap();
    assert_eq!(rig.next_inputs(), [NodeInput::Load { node: PEER, report }]);
}

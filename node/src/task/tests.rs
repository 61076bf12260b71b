//! The machine's loop with a core and a store that misbehaves.

use super::*;
use crate::attach_tokens::AttachTokens;
use crate::net::NetContext;
use crate::net::dial::{Diallers, Sources};
use ashlar_env::clock::ManualClock;
use ashlar_env::disk::DiskError;
use ashlar_node_core::record::Record;
use ashlar_node_core::{ConnectionId, Endpoint, JournalSeq, NodeTiming};
use ashlar_types::ControlTerm;
use ashlar_types::message::data::{DataMessage, Lane, RequestFence};
use ashlar_types::{
    BLOCK_SIZE, BlockChecksums, BlockData, BlockRange, ChunkConfig, ChunkId, ChunkIndex, Epoch,
    Generation, Incarnation, NodeId, ReplicaId, RequestId, SessionId, StoreId, VolumeId,
};
use bytes::Bytes;
use std::net::{IpAddr, Ipv4Addr};

/// An order of the control plane.
fn order(message: ControlDown) -> Order {
    Order { term: ControlTerm(1), message }
}

/// A store that accepts records while it has space, and notes them in order.
#[derive(Debug, Default)]
struct Scripted {
    full: bool,
    /// Blocks of reserve.
    kept: usize,
    contents: Vec<(ChunkId, usize)>,
    taken: Vec<JournalSeq>,
    writes: usize,
    reads: Vec<ReadRequest>,
}

impl Storage for Scripted {
    fn append(&mut self, records: &mut Vec<NumberedRecord>) -> Result<(), NoSpace> {
        let has_blocks = records.iter().any(|(_, record)| record.content().is_some());
        if self.full && has_blocks {
            return Err(NoSpace::Full { needed: 1, free_space: 0 });
        }
        for (seq, record) in records.drain(..) {
            if let Some(data) = record.content() {
                self.contents.push((record.chunk(), data.data_blocks()));
            }
            self.taken.push(seq);
            self.writes += usize::from(matches!(record, Record::Write { .. }));
        }
        Ok(())
    }

    fn append_using_reserve(&mut self, records: &mut Vec<NumberedRecord>) -> Result<(), NoSpace> {
        let blocks: usize =
            records.iter().filter_map(|(_, r)| r.content()).map(BlockData::data_blocks).sum();
        if blocks > self.kept {
            return Err(NoSpace::Full { needed: 1, free_space: 0 });
        }
        self.kept -= blocks;
        let full = std::mem::take(&mut self.full);
        let taken = self.append(records);
        self.full = full;
        taken
    }

    fn read(&mut self, requests: Vec<ReadRequest>) -> Vec<ReadDone> {
        self.reads.extend(requests);
        Vec::new()
    }

    fn space(&self) -> StoreUsage {
        StoreUsage { total_slots: 4, used_slots: 1 }
    }

    fn release_space(&mut self) {}

    fn verify(&mut self) {}
}

fn chunk(index: u32) -> ChunkId {
    ChunkId { volume: VolumeId { zone: "t".parse().unwrap(), uuid: 1 }, index: ChunkIndex(index) }
}

const ME: ReplicaId = ReplicaId { node: NodeId(1), store: StoreId(5), incarnation: Incarnation(1) };

/// A configuration in which this node has the only replica, so that its own disk decides
/// everything.
fn alone(index: u32) -> ChunkConfig {
    ChunkConfig {
        chunk: chunk(index),
        blocks: 1024,
        epoch: Epoch(1),
        elected: Epoch(1),
        generation: Generation(1),
        primary: ME,
        in_sync: vec![ME],
        learners: Vec::new(),
        stale: Vec::new(),
        copies_wanted: 1,
        copies_min: 1,
    }
}

struct Rig {
    machine: NodeLoop<Scripted>,
    clock: Arc<ManualClock>,
    next: u64,
}

impl Rig {
    /// A node that serves two chunks.
    fn new() -> Self {
        let (net, _) = NetContext::of_test();
        let (me, living) = (net.me, watch::channel(vec![StoreId(5)]).0);
        let beats = BeatOrders::new(crate::bounded_sender::channel(Waker::noop().clone()).0);
        let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let diallers = Diallers::new(net, Lane::Data, Sources { primary: ip, replication: ip });
        let table = ConnectionTable::new(
            diallers,
            Poller::new(Duration::from_secs(1_000_000_000)).unwrap().registry(),
        );
        let mut out = NodeOutbox::default();
        let state = ashlar_node_core::durable::DurableState::default();
        let found = [(StoreId(5), state)];
        let core = DataCore::new(Time::ZERO, me, NodeTiming::default(), found, &mut out);
        let clock = Arc::new(ManualClock::new(0));
        let stores = vec![StoreQueue::new(0, StoreId(5), Scripted::default())];
        let links = Links {
            table,
            beats,
            working_stores: living,
            failed_stores: Arc::default(),
            zone: Arc::default(),
            attach_tokens: Arc::new(AttachTokens::empty()),
            relayed: mpsc::channel(1).0,
            waker: Waker::noop().clone(),
        };
        let machine = NodeLoop::new(core, out, clock.clone(), links, stores);
        let mut rig = Self { machine, clock, next: 0 };
        let configs = ControlDown::Configs(vec![alone(0), alone(1)]);
        rig.machine.on_control(ControlEvent::Down(order(configs)));
        rig.machine.round();
        rig.sync();
        rig
    }

    fn tick(&mut self) {
        self.clock.advance(u64::try_from(TICK.as_nanos()).unwrap());
        self.machine.has_timer_fired = true;
        self.machine.round();
    }

    /// Reports everything accepted as durable.
    fn sync(&mut self) {
        for _ in 0..4 {
            let durable = self.machine.stores[0].store.taken.last().copied();
            self.machine
                .on_store_events(0, MergedEvents { durable, ..MergedEvents::default() })
                .unwrap();
            self.machine.round();
        }
    }

    fn ask(&mut self, message: impl FnOnce(RequestId, RequestFence) -> DataMessage, index: u32) {
        self.next += 1;
        let stamp = RequestFence {
            chunk: chunk(index),
            epoch: Epoch(1),
            generation: Generation(1),
            session: SessionId(1),
        };
        let message = message(RequestId(self.next), stamp);
        let from = Endpoint::Client(ConnectionId(1));
        self.machine.inputs.push(NodeInput::Frame { from, message });
        self.machine.round();
    }

    fn write(&mut self, index: u32) {
        // Act like a remote primary that has not yet learned that the store is full.
        let space = NodeInput::Space { store: ME.store, capacity_bytes: 4, used_bytes: 1 };
        self.machine.inputs.push(space);
        let block = vec![7; BLOCK_SIZE];
        let sums = BlockChecksums::Full(vec![crc32c::crc32c(&block)].into());
        let data = BlockData { range: BlockRange::new(0, 1), sums, data: Bytes::from(block) };
        self.ask(|id, stamp| DataMessage::Write { id, stamp, data }, index);
    }

    fn trim(&mut self, index: u32) {
        let data = BlockData::holes(BlockRange::new(0, 1));
        self.ask(|id, stamp| DataMessage::Write { id, stamp, data }, index);
    }

    fn read(&mut self, index: u32) {
        let range = BlockRange::new(0, 1);
        self.ask(|id, stamp| DataMessage::Read { id, stamp, range }, index);
    }
}

#[test]
fn a_full_store_keeps_the_order_of_records_and_holds_reads_of_their_chunks() {
    let mut rig = Rig::new();
    rig.write(0);
    rig.sync();
    assert_eq!(rig.machine.stores[0].store.writes, 1);

    rig.machine.stores[0].store.full = true;
    rig.write(0);
    rig.write(0);
    rig.read(0);
    rig.read(1);
    let read: Vec<_> = rig.machine.stores[0].store.reads.iter().map(|read| read.chunk).collect();
    assert_eq!(read, [chunk(1)], "a read must not miss a write that waits");
    assert_eq!(rig.machine.stores[0].store.writes, 1);

    rig.machine.stores[0].store.full = false;
    rig.write(1);
    assert_eq!(rig.machine.stores[0].store.writes, 4);
    let read: Vec<_> = rig.machine.stores[0].store.reads.iter().map(|read| read.chunk).collect();
    assert_eq!(read, [chunk(1), chunk(0)]);
    let taken: Vec<u64> = rig.machine.stores[0].store.taken.iter().map(|seq| seq.0).collect();
    let in_order: Vec<u64> = (1..).take(taken.len()).collect();
    assert_eq!(taken, in_order, "no record is left out or overtaken");
}

#[test]
fn an_erasure_gets_through_a_full_store_with_what_is_kept_for_it() {
    let mut rig = Rig::new();
    rig.machine.stores[0].store.full = true;
    rig.machine.stores[0].store.kept = 1;
    rig.write(1);
    rig.write(0);
    rig.write(0);
    rig.machine.on_control(ControlEvent::Down(order(ControlDown::Erase(vec![(chunk(0), ME)]))));
    rig.machine.round();
    assert_eq!(rig.machine.stores[0].store.writes, 0, "primaries may not know yet that it is full");
    wait_a_second(&mut rig);
    assert!(rig.machine.stores[0].full.records.is_empty(), "the erasure still waits");
    // In order: what the other chunk wrote, and only holes for the erased one.
    assert_eq!(rig.machine.stores[0].store.contents, [(chunk(1), 1), (chunk(0), 0), (chunk(0), 0)]);
    let taken: Vec<u64> = rig.machine.stores[0].store.taken.iter().map(|seq| seq.0).collect();
    assert_eq!(taken, (1..).take(taken.len()).collect::<Vec<u64>>());
}

#[test]
fn trims_and_erasures_pass_content_of_other_chunks_for_which_even_the_reserve_is_too_small() {
    let erase = |rig: &mut Rig| {
        let erase = ControlDown::Erase(vec![(chunk(1), ME)]);
        rig.machine.on_control(ControlEvent::Down(order(erase)));
    };
    for frees in [|rig: &mut Rig| rig.trim(1), erase] {
        let mut rig = Rig::new();
        rig.machine.stores[0].store.full = true;
        let before = *rig.machine.stores[0].store.taken.last().unwrap();
        rig.write(0);
        frees(&mut rig);
        rig.read(0);
        wait_a_second(&mut rig);
        let queue = &mut rig.machine.stores[0];
        assert!(queue.full.records.iter().all(|(_, record)| record.chunk() == chunk(0)));
        assert!(queue.store.reads.is_empty(), "a read must not miss a write that waits");
        let passed = *queue.store.taken.last().unwrap();
        assert!(passed > before);
        assert_eq!(
            queue.full.durable(passed),
            before,
            "the write that waits would be acknowledged"
        );

        queue.store.kept = 1;
        queue.retry_full(&mut Vec::new());
        let taken: Vec<u64> = queue.store.taken.iter().map(|seq| seq.0).collect();
        assert_eq!(taken, (1..).take(taken.len()).collect::<Vec<u64>>());
        let last = *queue.store.taken.last().unwrap();
        assert_eq!(queue.full.durable(last), last);
    }
}

#[test]
fn a_store_that_lacks_room_for_a_record_counts_as_full_at_once_whatever_it_says() {
    let mut rig = Rig::new();
    rig.machine.stores[0].store.full = true;
    rig.write(0);
    let data = BlockData::holes(BlockRange::new(0, 1));
    let data = BlockData {
        sums: BlockChecksums::Full(vec![0].into()),
        data: vec![0; BLOCK_SIZE].into(),
        ..data
    };
    rig.ask(|id, stamp| DataMessage::Write { id, stamp, data }, 1);
    assert_eq!(rig.machine.stores[0].full.records.len(), 1, "the second one has a position");
}

/// Waits until blocked records may use the store's reserve.
fn wait_a_second(rig: &mut Rig) {
    for _ in 0..20 {
        rig.tick();
    }
}

#[test]
fn a_trim_passes_although_content_of_its_chunk_follows_it() {
    let mut rig = Rig::new();
    rig.machine.stores[0].store.full = true;
    rig.write(0);
    rig.trim(1);
    rig.write(1);
    wait_a_second(&mut rig);
    assert_eq!(rig.machine.stores[0].store.contents, [(chunk(1), 0)]);
}

#[test]
fn a_chunk_whose_write_got_the_last_of_the_reserve_is_read() {
    let mut rig = Rig::new();
    (rig.machine.stores[0].store.full, rig.machine.stores[0].store.kept) = (true, 1);
    rig.write(1);
    rig.write(0);
    rig.read(1);
    wait_a_second(&mut rig);
    assert_eq!(rig.machine.stores[0].store.reads.len(), 1);
}

#[test]
fn a_second_wait_withholds_nothing_of_the_first() {
    let mut rig = Rig::new();
    rig.machine.stores[0].store.full = true;
    for _ in 0..2 {
        rig.write(0);
        rig.trim(1);
        wait_a_second(&mut rig);
        rig.machine.stores[0].store.kept = 1;
        wait_a_second(&mut rig);
    }
    let queue = &mut rig.machine.stores[0];
    let last = queue.store.taken.last().unwrap().0;
    assert_eq!(queue.full.durable(JournalSeq(last - 1)), JournalSeq(last - 2));
}

#[test]
fn a_trim_behind_writes_that_find_no_room_is_taken_within_a_second() {
    let mut rig = Rig::new();
    rig.machine.stores[0].store.full = true;
    rig.machine.stores[0].store.kept = 2;
    rig.write(0);
    rig.write(0);
    rig.trim(0);
    rig.read(0);
    for _ in 0..4 {
        rig.tick();
    }
    assert_eq!(rig.machine.stores[0].store.writes, 0, "others may still get a position");
    for _ in 4..20 {
        rig.tick();
    }
    let store = &rig.machine.stores[0].store;
    assert_eq!(store.contents, [(chunk(0), 1), (chunk(0), 1), (chunk(0), 0)]);
    assert_eq!(store.reads.len(), 1, "and the read behind it");
}

/// Sources with these events of the control plane, and the sender that keeps the loop running.
fn sources(control: mpsc::Receiver<ControlEvent>) -> (EventSources, oneshot::Sender<()>) {
    let mut poller = Poller::new(Duration::from_secs(1_000_000_000)).unwrap();
    let (doorbell, store_doorbell) = (poller.doorbell(), poller.doorbell());
    let store = Arc::new(StoreEvents::new(1, store_doorbell.waker()));
    let (net, beats, (runs, stop)) = (mpsc::channel(1).1, mpsc::channel(1).1, oneshot::channel());
    let ring = None;
    (
        EventSources { poller, doorbell, net, control, beats, stop, store, store_doorbell, ring },
        runs,
    )
}

#[test]
fn a_failed_store_ends_the_loop() {
    let (sources, _runs) = sources(mpsc::channel(1).1);
    let disk = DiskError::NotFound { name: "journal".into() };
    sources.store.put(0, crate::store::StoreEvent::Failed(StoreFailure::Disk(disk.clone())));
    assert_eq!(Rig::new().machine.run(sources).err(), Some(StoreFailure::Disk(disk)));
}

#[test]
fn a_failed_store_leaves_the_table_and_another_one_works_on() {
    let mut rig = Rig::new();
    let other = StoreId(6);
    rig.machine.stores.push(StoreQueue::new(1, other, Scripted::default()));
    let living = rig.machine.working_stores.subscribe();
    let failed = Some(StoreFailure::SlotsExhausted);
    let events = |failed| MergedEvents { failed, ..MergedEvents::default() };
    rig.machine.on_store_events(0, events(failed.clone())).unwrap();
    assert_eq!(*living.borrow(), [other], "hellos no longer name the failed store");
    // Late events of the removed store are ignored.
    let late =
        MergedEvents { durable: Some(JournalSeq(1)), space: true, ..MergedEvents::default() };
    rig.machine.on_store_events(0, late).unwrap();
    rig.write(0);
    assert!(rig.machine.stores[0].store.taken.is_empty());
    assert_eq!(rig.machine.on_store_events(1, events(failed)), Err(StoreFailure::SlotsExhausted));
}

#[test]
fn discarded_writes_make_the_node_register_again_once() {
    let mut rig = Rig::new();
    let mut stores = rig.machine.working_stores.subscribe();
    for is_reported in [true, false] {
        let alarm = Alarm::TailDiscarded { chunk: chunk(0), node: NodeId(2), writes: 1 };
        rig.machine.out.push(NodeEffect::Alarm(alarm));
        rig.machine.round();
        assert_eq!(stores.borrow_and_update().has_changed(), is_reported);
    }
    assert_eq!(rig.machine.last_discard.get().unwrap().volume, chunk(0).volume.to_string());
}

#[test]
fn a_control_plane_that_reads_nothing_for_a_minute_keeps_its_stream() {
    let mut rig = Rig::new();
    let (stream, mut messages) = mpsc::channel(4);
    rig.machine.on_control(ControlEvent::Open(stream));
    for _ in 0..1_200 {
        rig.tick();
    }
    let mut said = 0;
    while messages.try_recv().is_ok() {
        said += 1;
        rig.tick();
    }
    assert!((5..10).contains(&said), "{said} messages of a minute");
    assert_eq!(messages.try_recv().err(), Some(mpsc::error::TryRecvError::Empty));
}

/// The channel wakes the loop only for an event that arrives after it was found empty.
#[test]
fn all_waiting_orders_are_handled_without_a_tick_or_another_event() {
    let (events, control) = mpsc::channel(1_000);
    (1..1_000).for_each(|_| events.try_send(ControlEvent::Closed).unwrap());
    let (stream, mut messages) = mpsc::channel(1);
    events.try_send(ControlEvent::Open(stream)).unwrap();
    let (sources, runs) = sources(control);
    let machine = std::thread::spawn(|| Rig::new().machine.run(sources));
    assert!(messages.blocking_recv().is_some(), "the node reports its replicas");
    drop(runs);
    assert!(machine.join().unwrap().is_ok());
}

/// Otherwise a node with hundreds of busy connections would look silent.
#[test]
fn a_tick_comes_although_the_timer_is_not_reported_but_never_just_after_another() {
    let mut rig = Rig::new();
    let mut ticks_after = |millis: u64, has_timer_fired| {
        rig.clock.advance(millis * 1_000_000);
        rig.machine.has_timer_fired = has_timer_fired;
        let before = rig.machine.last_tick;
        rig.machine.round();
        rig.machine.last_tick > before
    };
    let turns = [(60, false), (20, false), (5, true), (45, true)];
    assert_eq!(turns.map(|(millis, timer)| ticks_after(millis, timer)), [false, true, false, true]);
}

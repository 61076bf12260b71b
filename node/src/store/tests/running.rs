//! The store with its threads on a real disk: order, back pressure, reads during a checkpoint,
//! restart.

use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use ashlar_env::clock::{Clock, ManualClock};
use ashlar_env::rng::Rng;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(60);

fn open_in(folder: &std::path::Path, options: StoreOptions) -> (OpenedStore, Receiver<StoreEvent>) {
    let (tx, events) = channel();
    let sink: Events = Arc::new(move |event| drop(tx.send(event)));
    let mut rng = SeededRng::new(1);
    let opened = Store::open_folder(folder, options, owner(), &mut rng, sink).unwrap();
    (opened, events)
}

/// A new folder next to the test binary: the default temporary folder may be in memory.
fn folder_on_disk() -> tempfile::TempDir {
    tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap()
}

/// A store under test and its expected content.
struct Live {
    opened: OpenedStore,
    events: Receiver<StoreEvent>,
    ring: Option<Arc<RingReader>>,
    seq: u64,
    durable: u64,
    model: Model,
    answers: BTreeMap<u64, Result<BlockData, ReadError>>,
}

impl Live {
    fn new((opened, events): (OpenedStore, Receiver<StoreEvent>), model: Model) -> Self {
        Self { opened, events, ring: None, seq: 0, durable: 0, model, answers: BTreeMap::new() }
    }

    /// `false` if the host or the file system does not support the ring.
    #[allow(clippy::print_stdout, reason = "a test that is skipped says so")]
    fn read_through_ring(&mut self, clock: Arc<dyn Clock>) -> bool {
        self.ring = self.opened.store.read_through_ring(clock);
        if self.ring.is_none() {
            ashlar_test_size::skip_outside_ci("no io_uring, or no O_DIRECT");
        }
        self.ring.is_some()
    }

    fn append(&mut self, record: Record) {
        self.seq += 1;
        self.model.apply(&record);
        let mut records = vec![(JournalSeq(self.seq), record)];
        while let Err(full) = self.opened.store.append(&mut records) {
            assert_eq!(full, NoSpace::Soon);
            self.take_event();
        }
    }

    fn take_event(&mut self) {
        self.ring.iter().for_each(|ring| ring.complete_all());
        match self.events.recv_timeout(TIMEOUT).expect("an event in time") {
            StoreEvent::Durable(seq) => {
                assert!(seq.0 > self.durable, "durable numbers rise");
                self.durable = seq.0;
            }
            StoreEvent::Read(done) => {
                self.answers.extend(done.into_iter().map(|d| (d.ticket, d.result)));
            }
            StoreEvent::Space(_) => {}
            StoreEvent::Failed(e) => panic!("{e}"),
        }
    }

    fn await_durable(&mut self) {
        while self.durable < self.seq {
            self.take_event();
        }
    }

    /// Starts a read. The answer is awaited later, while other writes continue.
    fn begin_read(&mut self, ticket: u64, n: u32, block: u32) {
        let request = ReadRequest {
            ticket,
            chunk: chunk(n),
            range: BlockRange::new(block, 1),
            status_only: false,
        };
        for done in self.opened.store.read(vec![request]) {
            self.answers.insert(done.ticket, done.result);
        }
    }

    fn answer(&mut self, ticket: u64) -> Option<u8> {
        loop {
            if let Some(answer) = self.answers.remove(&ticket) {
                return answer.unwrap().data.first().copied();
            }
            self.take_event();
        }
    }
}

fn mixed_load(engine: EngineChoice, by_ring: bool) {
    let dir = folder_on_disk();
    let options = StoreOptions { engine, journal_bytes: 1 << 20, ..SMALL };
    let mut live = Live::new(open_in(dir.path(), options), Model::default());
    assert!(live.opened.new);
    if by_ring && !live.read_through_ring(Arc::new(ManualClock::new(0))) {
        return;
    }
    let mut rng = SeededRng::new(5);
    live.append(adopt(0, 1, 1));
    let pick = |rng: &mut SeededRng| u32::try_from(rng.below(1000)).unwrap();
    for i in 0..200_u32 {
        for _ in 0..8 {
            let first = pick(&mut rng);
            live.append(fill(first % 3, first, 1 + first % 2, (i % 250) as u8 + 1));
        }
        // Each read returns exactly what was appended before it and nothing later, whatever the
        // threads are doing.
        let mut expected = Vec::new();
        for ticket in 0..4 {
            let (n, block) = (pick(&mut rng) % 3, pick(&mut rng));
            expected.push(live.model.blocks.get(&(n, block)).copied());
            live.begin_read(ticket, n, block);
            live.append(fill(n, block, 1, 251));
        }
        for (ticket, expected) in (0..4).zip(expected) {
            assert_eq!(live.answer(ticket), expected, "round {i}");
        }
        if i % 50 == 0 {
            live.append(zero(i % 3, 100, 600));
        }
        if i % 16 == 0 {
            live.await_durable();
        }
    }
    live.await_durable();
    live.ring = None;
    let Live { opened, model, .. } = live;
    let (id, start, state) = (opened.id, opened.start, model.state.clone());
    drop(opened);
    let mut live = Live::new(open_in(dir.path(), options), model);
    assert!(!live.opened.new);
    assert_eq!(live.opened.id, id);
    assert!(live.opened.start > start);
    assert_eq!(live.opened.state, state);
    for n in 0..3 {
        for block in 0..CHUNK_BLOCKS {
            live.begin_read(u64::from(block), n, block);
            let expected = live.model.blocks.get(&(n, block)).copied();
            assert_eq!(live.answer(u64::from(block)), expected, "chunk {n}, block {block}");
        }
    }
}

#[test]
fn a_mixed_load_reads_its_own_writes_and_survives_a_restart_by_threads() {
    mixed_load(EngineChoice::Threads, false);
}

#[test]
fn a_mixed_load_reads_its_own_writes_and_survives_a_restart_by_the_chosen_engine() {
    mixed_load(EngineChoice::Auto, false);
}

#[test]
fn a_mixed_load_reads_its_own_writes_and_survives_a_restart_by_the_ring() {
    mixed_load(EngineChoice::Auto, true);
}

/// A store that reads through a ring, with blocks 0 to 15 of chunk 0 only in its data file.
fn with_ring(folder: &std::path::Path) -> Option<Live> {
    let mut live = Live::new(open_in(folder, SMALL), Model::default());
    live.append(fill(0, 0, 16, 2));
    live.await_durable();
    live.read_through_ring(Arc::new(ManualClock::new(0))).then_some(live)
}

fn wait_until(what: &str, holds: impl Fn() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < TIMEOUT, "not in time: {what}");
        std::thread::yield_now();
    }
}

#[test]
fn an_idle_store_drops_its_content_from_memory_on_request_unless_its_file_system_is_full() {
    let dir = folder_on_disk();
    let mut live = Live::new(open_in(dir.path(), SMALL), Model::default());
    let shared = live.opened.store.shared().clone();
    let begins_checkpoint = |live: &Live| {
        live.opened.store.release_memory();
        let state = shared.lock();
        state.checkpoint_wanted || state.periods.len() > 1 || state.checkpoints > 0
    };
    assert!(!begins_checkpoint(&live));
    live.append(fill(0, 0, 2, 2));
    live.await_durable();
    shared.lock().growth.failed = true;
    assert!(!begins_checkpoint(&live));
    shared.lock().growth.failed = false;
    assert!(begins_checkpoint(&live));
    wait_until("the checkpoint", || shared.lock().checkpoints == 1);
    assert!(shared.lock().periods.iter().all(|period| period.layer.chunks.is_empty()));
    live.begin_read(1, 0, 1);
    assert_eq!(live.answer(1), Some(2));
}

fn begin_checkpoint(shared: &StoreShared) {
    shared.lock().checkpoint_wanted = true;
    shared.journal_wake.notify();
    wait_until("a checkpoint", || shared.lock().applying);
}

#[test]
fn a_read_in_the_ring_counts_for_a_checkpoint_and_is_completed_when_the_store_ends() {
    let dir = folder_on_disk();
    let Some(mut live) = with_ring(dir.path()) else { return };
    let shared = live.opened.store.shared().clone();
    live.begin_read(1, 0, 3);
    live.append(fill(0, 3, 1, 4));
    begin_checkpoint(&shared);
    assert!(!apply::Applier::earlier_reads_done(&shared.lock()));
    let Live { opened, events, .. } = live;
    drop(opened);
    assert_eq!(shared.lock().checkpoints, 1);
    let reads = events.try_iter().filter_map(|event| match event {
        StoreEvent::Read(done) => Some(done),
        _other => None,
    });
    let marks: Vec<u8> = reads.flatten().map(|done| done.result.unwrap().data[0]).collect();
    assert_eq!(marks, [2], "what was there when the read began");
}

/// The read thread has exited with the store, so failed ring reads are not retried.
#[test]
fn a_failed_store_ends_although_a_checkpoint_waits_for_a_read_that_fails() {
    let dir = folder_on_disk();
    let Some(mut live) = with_ring(dir.path()) else { return };
    let (shared, data) = (live.opened.store.shared().clone(), dir.path().join("data"));
    std::fs::File::create(&data).unwrap();
    live.begin_read(1, 0, 3);
    begin_checkpoint(&shared);
    std::fs::remove_file(data).unwrap();
    // The remaining references: this test, the handle, its committer and its ring.
    wait_until("the end of its threads", || Arc::strong_count(&shared) == 4);
    drop(live);
    assert_eq!(shared.lock().checkpoints, 0);
}

#[test]
fn a_ring_that_has_held_its_caller_up_leaves_reads_to_the_thread_for_a_while() {
    /// Advances by 10 ms per reading.
    #[derive(Debug)]
    struct Slow(ManualClock);
    impl Clock for Slow {
        fn now_nanos(&self) -> u64 {
            self.0.advance(10_000_000);
            self.0.now_nanos()
        }
        fn wall_millis(&self) -> u64 {
            0
        }
    }
    let dir = folder_on_disk();
    let mut live = Live::new(open_in(dir.path(), SMALL), Model::default());
    let clock = Arc::new(Slow(ManualClock::new(0)));
    if !live.read_through_ring(clock.clone()) {
        return;
    }
    live.append(fill(0, 0, 16, 2));
    live.await_durable();
    // From now on, reads in the ring are never completed.
    let ring = live.ring.take().unwrap();
    live.begin_read(1, 0, 3);
    live.begin_read(2, 0, 3);
    assert_eq!(live.answer(2), Some(2));
    clock.0.advance(5_000_000_000);
    live.begin_read(3, 0, 3);
    live.begin_read(4, 0, 3);
    assert_eq!(live.answer(4), Some(2));
    assert!(live.answers.is_empty(), "the first read and the third are in the ring");
    ring.complete_all();
    assert_eq!([live.answer(1), live.answer(3)], [Some(2); 2]);
}

#[test]
fn reads_for_which_the_ring_has_no_room_go_to_the_thread() {
    let dir = folder_on_disk();
    let Some(mut live) = with_ring(dir.path()) else { return };
    // Reads in the ring are never completed.
    live.ring = None;
    (0..40).for_each(|ticket| live.begin_read(ticket, 0, 3));
    assert!((32..40).all(|ticket| live.answer(ticket) == Some(2)));
    assert!(live.answers.is_empty());
}

#[test]
fn a_read_in_the_ring_finds_damage_and_the_read_thread_names_a_failure() {
    use std::os::unix::fs::FileExt;
    let dir = folder_on_disk();
    let Some(mut live) = with_ring(dir.path()) else { return };
    let data = std::fs::File::options().write(true).open(dir.path().join("data")).unwrap();
    data.write_all_at(&[3], 5 * BLOCK_SIZE as u64).unwrap();
    data.set_len(8 * BLOCK_SIZE as u64).unwrap();
    for block in [4, 5, 9] {
        live.begin_read(block.into(), 0, block);
    }
    while live.answers.len() < 3 {
        live.take_event();
    }
    assert_eq!(live.answer(4), Some(2));
    assert!(matches!(live.answers[&5], Err(ReadError::Damaged { .. })));
    let short = &live.answers[&9];
    assert!(
        matches!(short, Err(ReadError::Disk { cause: DiskError::PastEnd { .. }, .. })),
        "{short:?}"
    );
}

#[test]
fn a_burst_larger_than_the_journal_waits_and_ends() {
    let dir = tempfile::tempdir().unwrap();
    let mut live = Live::new(open_in(dir.path(), SMALL), Model::default());
    // 32 MiB through a journal of 256 KiB.
    for i in 0..2000u32 {
        live.append(fill(i % 3, (i * 37) % 1000, 4, (i % 250) as u8 + 1));
    }
    live.await_durable();
    assert_eq!(live.opened.store.queued_bytes(), 0);
}

#[test]
fn a_burst_of_new_slots_is_taken_as_the_file_gets_longer() {
    let dir = tempfile::tempdir().unwrap();
    let options = StoreOptions { capacity_bytes: 1 << 30, journal_bytes: 1 << 20, ..SMALL };
    let mut live = Live::new(open_in(dir.path(), options), Model::default());
    for nth in 0..300_u32 {
        live.append(fill(nth / 4, nth % 4 * 256, 1, (nth % 250) as u8 + 1));
    }
    live.await_durable();
    for nth in 0..300_u32 {
        live.begin_read(u64::from(nth), nth / 4, nth % 4 * 256);
        assert_eq!(live.answer(u64::from(nth)), Some((nth % 250) as u8 + 1));
    }
}

#[test]
fn a_failure_is_reported_once_and_ends_everything() {
    let disk = MemDisk::new();
    Rig::open(&disk).append([fill(0, 0, 1, 1)]).unwrap();
    let (tx, events) = channel();
    let sink: Events = Arc::new(move |event| drop(tx.send(event)));
    let mut rng = SeededRng::new(1);
    let opened = Store::open(Arc::new(disk.clone()), SMALL, owner(), &mut rng, sink).unwrap();
    disk.fail(ashlar_env::disk::mem::FaultOn::Sync, "journal", 0, 5);
    for seq in 1..100 {
        opened.store.append(&mut vec![(JournalSeq(seq), fill(0, 0, 1, 1))]).unwrap();
    }
    let first = events.recv_timeout(TIMEOUT).unwrap();
    assert!(matches!(first, StoreEvent::Failed(StoreFailure::Disk(_))), "{first:?}");
    drop(opened);
    assert_eq!(events.try_iter().count(), 0, "nothing after the failure");
}

#[test]
fn a_store_whose_folder_is_deleted_fails() {
    let dir = tempfile::tempdir().unwrap();
    let (_opened, events) = open_in(dir.path(), SMALL);
    std::fs::remove_dir_all(dir.path()).unwrap();
    let event = events.recv_timeout(TIMEOUT).unwrap();
    assert!(matches!(event, StoreEvent::Failed(StoreFailure::Disk(DiskError::NotFound { .. }))));
}

#[test]
fn dropping_the_store_writes_what_was_handed_over() {
    let dir = tempfile::tempdir().unwrap();
    let mut live = Live::new(open_in(dir.path(), SMALL), Model::default());
    live.append(adopt(0, 1, 1));
    live.append(fill(0, 7, 1, 42));
    let lsn = ashlar_types::Lsn::ZERO.next();
    live.append(Record::Committed { chunk: chunk(0), lsn });
    let Live { opened, model, .. } = live;
    drop(opened);
    let mut live = Live::new(open_in(dir.path(), SMALL), model);
    assert_eq!(live.opened.state, live.model.state);
    live.begin_read(1, 0, 7);
    assert_eq!(live.answer(1), Some(42));
}

/// Flips a bit of the last block of the journal that is not zero.
fn flip_last_block(folder: &std::path::Path, blocks_behind: usize) {
    let path = folder.join("journal");
    let mut bytes = std::fs::read(&path).unwrap();
    let written = bytes.iter().rposition(|byte| *byte != 0).unwrap() / BLOCK_SIZE;
    bytes[(written - blocks_behind) * BLOCK_SIZE + 100] ^= 1;
    std::fs::write(&path, bytes).unwrap();
}

#[test]
fn damage_to_the_last_block_is_noticed_after_an_orderly_end() {
    let dir = tempfile::tempdir().unwrap();
    let mut live = Live::new(open_in(dir.path(), SMALL), Model::default());
    live.append(adopt(0, 1, 1));
    live.append(fill(0, 7, 1, 42));
    live.await_durable();
    drop(live);
    flip_last_block(dir.path(), 1);
    let (opened, _events) = open_in(dir.path(), SMALL);
    assert!(opened.state.get(chunk(0)).unwrap().suspect);
}

#[test]
fn a_journal_that_falls_idle_is_sealed() {
    let dir = tempfile::tempdir().unwrap();
    let mut live = Live::new(open_in(dir.path(), SMALL), Model::default());
    live.append(fill(0, 7, 1, 42));
    live.await_durable();
    let blocks = || {
        let bytes = std::fs::read(dir.path().join("journal")).unwrap();
        bytes.iter().rposition(|byte| *byte != 0).unwrap() / BLOCK_SIZE
    };
    // The record takes a page for the header and a block.
    let since = Instant::now();
    while blocks() < 2 {
        assert!(since.elapsed() < TIMEOUT, "no seal came");
        std::thread::yield_now();
    }
}

#[test]
fn a_record_that_may_wait_does_not_wait_for_ever() {
    let dir = tempfile::tempdir().unwrap();
    let mut live = Live::new(open_in(dir.path(), SMALL), Model::default());
    live.append(adopt(0, 1, 1));
    live.await_durable();
    // No record follows, and later messages depend on this one.
    let lsn = ashlar_types::Lsn::ZERO.next();
    live.append(Record::Committed { chunk: chunk(0), lsn });
    live.await_durable();
}

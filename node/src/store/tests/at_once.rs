//! An in-memory store: callers do small writes and reads inline, and leave the rest to the threads.

use std::sync::mpsc::{Receiver, channel};

use super::*;

/// Writes the appended records inline. Returns whether no work remains for the journal thread.
fn write(rig: &mut Rig) -> bool {
    rig.parts.committer.try_write_inline().unwrap()
}

#[test]
fn a_caller_writes_a_few_records_also_those_that_may_wait() {
    let mut rig = Rig::open(&MemDisk::new());
    rig.append([adopt(0, 1, 1), fill(0, 7, 1, 42)]).unwrap();
    assert!(write(&mut rig));
    assert_eq!(rig.durable(), 2);
    let lsn = ashlar_types::Lsn::ZERO.next();
    rig.append([Record::Committed { chunk: chunk(0), lsn }]).unwrap();
    assert!(write(&mut rig));
    assert_eq!(rig.durable(), 3);
}

#[test]
fn many_and_large_records_are_left_to_the_journal_thread() {
    let mut rig = Rig::open(&MemDisk::new());
    rig.append((0..60).map(|block| fill(0, block, 1, 1))).unwrap();
    assert!(!write(&mut rig));
    assert_eq!(rig.durable(), 0);
    rig.settle().unwrap();
    assert_eq!(rig.durable(), 60);
    // A large write goes directly to the data file.
    rig.append([fill(1, 0, 16, 2)]).unwrap();
    assert!(!write(&mut rig));
    assert_eq!(rig.durable(), 60);
    rig.settle().unwrap();
    assert_eq!(rig.durable(), 61);
}

#[test]
fn a_checkpoint_that_is_due_is_left_to_the_journal_thread() {
    let disk = MemDisk::new();
    let mut rig = Rig::open(&disk);
    let mut appended = 0;
    while rig.durable() == u64::from(appended) {
        rig.append([fill(0, appended, 1, 1)]).unwrap();
        appended += 1;
        write(&mut rig);
    }
    assert!(appended > 10, "no more than {appended} fit the journal");
    assert!(rig.parts.shared.lock().journal_has_work());
    rig.settle().unwrap();
    assert_eq!(rig.durable(), u64::from(appended));
    assert_eq!(rig.parts.shared.lock().checkpoints, 1);
    let blocks = rig.blocks().unwrap();
    drop(rig);
    assert_eq!(blocks.len(), appended as usize);
    assert_eq!(Rig::open(&disk).blocks().unwrap(), blocks);
}

/// A tick requests the reclaiming of trimmed space, and that turn's record may be the last for a long time.
#[test]
fn a_checkpoint_that_was_requested_is_not_forgotten_when_a_caller_writes_first() {
    let mut rig = Rig::open(&MemDisk::new());
    rig.append([adopt(0, 1, 1), fill(0, 0, 1, 1)]).unwrap();
    assert!(write(&mut rig));
    rig.parts.shared.lock().checkpoint_wanted = true;
    rig.append([zero(0, 0, 1)]).unwrap();
    assert!(!write(&mut rig), "the journal thread has to be woken");
    assert!(rig.parts.shared.lock().journal_has_work());
    assert_eq!(rig.durable(), 3);
    rig.settle().unwrap();
    assert_eq!(rig.parts.shared.lock().checkpoints, 1);
}

/// The journal thread may run before it has seen the failure.
#[test]
fn a_write_of_a_caller_that_has_failed_is_not_tried_again_by_the_journal_thread() {
    let disk = MemDisk::new();
    let mut rig = Rig::open(&disk);
    rig.append([adopt(0, 1, 1), fill(0, 0, 1, 1)]).unwrap();
    disk.fail(ashlar_env::disk::mem::FaultOn::Sync, "journal", 0, 5);
    let failure = rig.parts.committer.try_write_inline().unwrap_err();
    assert_eq!(rig.step(), Err(failure));
    assert_eq!(rig.durable(), 0);
}

/// A store in memory with its threads, and its events.
fn running(disk: &MemDisk) -> (OpenedStore, Receiver<StoreEvent>) {
    // This grows the data file, and writes no record.
    Rig::open(disk).append([fill(0, 0, 1, 1)]).unwrap();
    disk.report_never_waits();
    let (tx, events) = channel();
    let sink: Events = Arc::new(move |event| {
        if !matches!(event, StoreEvent::Space(_)) {
            drop(tx.send(event));
        }
    });
    let mut rng = SeededRng::new(1);
    let opened = Store::open(Arc::new(disk.clone()), SMALL, owner(), &mut rng, sink).unwrap();
    (opened, events)
}

#[test]
fn a_caller_reads_a_few_blocks_and_the_read_thread_many() {
    let (opened, events) = running(&MemDisk::new());
    // Once durable, large content is only in the data file.
    opened.store.append(&mut vec![(JournalSeq(1), fill(0, 0, 128, 7))]).unwrap();
    assert!(matches!(events.recv().unwrap(), StoreEvent::Durable(JournalSeq(1))));
    let read = |first, count| {
        let range = BlockRange::new(first, count);
        let request = ReadRequest { ticket: 1, chunk: chunk(0), range, status_only: false };
        opened.store.read(vec![request])
    };
    let done = read(3, 2).pop().unwrap().result.unwrap();
    assert_eq!((done.range, done.data.len()), (BlockRange::new(3, 2), 2 * BLOCK_SIZE));
    assert!(done.data.iter().all(|byte| *byte == 7));
    assert!(read(0, 128).is_empty());
    assert!(matches!(events.recv().unwrap(), StoreEvent::Read(done) if done.len() == 1));
}

#[test]
fn an_event_comes_before_the_return_and_a_failure_once() {
    let disk = MemDisk::new();
    let (opened, events) = running(&disk);
    let put = |seq| opened.store.append(&mut vec![(JournalSeq(seq), fill(0, 0, 1, 1))]).unwrap();
    // The journal thread may still be looking for work at first.
    let is_at_once = |seq| {
        put(seq);
        let event = events.try_recv();
        let at_once = event.is_ok();
        let event = event.unwrap_or_else(|_| events.recv().unwrap());
        assert!(matches!(event, StoreEvent::Durable(JournalSeq(durable)) if durable == seq));
        at_once
    };
    let seq = (1..).find(|seq| is_at_once(*seq)).unwrap();
    disk.fail(ashlar_env::disk::mem::FaultOn::Sync, "journal", 0, 5);
    (seq + 1..seq + 9).for_each(put);
    assert!(matches!(events.recv().unwrap(), StoreEvent::Failed(StoreFailure::Disk(_))));
    drop(opened);
    assert_eq!(events.try_iter().count(), 0, "nothing after the failure");
}

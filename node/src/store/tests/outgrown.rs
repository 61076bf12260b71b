//! Stores with so many replicas that their state has outgrown the journal.

use std::sync::mpsc::channel;
use std::time::Duration;

use ashlar_env::disk::DiskOpenOptions;
use ashlar_env::disk::mem::Survivors;
use ashlar_types::{Lsn, Term};

use super::super::format::{PAGE, StateEnd, VERSION_DEFAULT, VERSION_OUTGROWN};
use super::stored::disk_of;
use super::*;

/// Only these stores show by their version where the state is.
type Rig = RigOf<false>;

/// More replicas than fit a journal of this size, at about 300 bytes of state each.
const MANY: u32 = 1_200;

fn state_end(rig: &Rig) -> Option<StateEnd> {
    rig.parts.applier.superblock.state
}

/// A store with [`MANY`] replicas, of which the first one has content.
fn with_many(disk: &MemDisk) -> Rig {
    let mut rig = Rig::open(disk);
    rig.append([adopt(0, 1, 1), fill(0, 0, 3, 9)]).unwrap();
    for first in (1..MANY).step_by(40) {
        rig.append((first..MANY.min(first + 40)).map(|n| adopt(n, 1, 1))).unwrap();
        rig.settle().unwrap();
    }
    assert!(state_end(&rig).is_some(), "it has not outgrown the journal");
    rig
}

/// Reopens the store and checks that the state is unchanged.
fn again(disk: &MemDisk, rig: Rig) -> Rig {
    let state = rig.parts.committer.state().clone();
    drop(rig);
    let mut rig = Rig::open(disk);
    assert!(!rig.parts.new && rig.parts.state == state, "another state");
    assert_eq!(rig.read(0, 0, 4).unwrap().data_blocks(), 3);
    rig
}

#[test]
fn writes_wait_for_no_large_state_however_large_the_journal_is() {
    let disk = MemDisk::new();
    let mut rig = Rig::try_open(&disk, &StoreOptions { journal_bytes: 64 << 20, ..SMALL }).unwrap();
    // Less than an eighth of this journal.
    for first in (0..24_000).step_by(8_000) {
        rig.append((first..first + 8_000).map(|n| adopt(n, 1, 1))).unwrap();
        rig.checkpoint().unwrap();
    }
    rig.checkpoint().unwrap();
    assert!(state_end(&rig).is_some_and(|end| end.whole < 8 << 20));
    assert!(rig.parts.applier.state_files.reserved >= 16 << 20, "as if it had outgrown an eighth");
}

#[test]
fn starts_do_not_take_longer_and_longer_in_a_journal_that_is_far_from_full() {
    let (disk, options) = (MemDisk::new(), StoreOptions { journal_bytes: 64 << 20, ..SMALL });
    let mut replayed = Vec::new();
    for start in 1..=4 {
        let mut rig = Rig::try_open(&disk, &options).unwrap();
        replayed.push(rig.parts.committer.period.small_records);
        let term = Term { elected: Epoch(1), start: StartNumber(start) };
        rig.append([adopt(0, 1, 1)]).unwrap();
        rig.append((1..30_000).map(|_| Record::FollowTerm { chunk: chunk(0), term })).unwrap();
        rig.settle().unwrap();
    }
    assert!(matches!(replayed[..], [0, 30_000, 60_000, ..30_000]), "{replayed:?}");
}

#[test]
fn room_is_taken_for_a_state_as_it_is_and_not_as_it_was_written_whole() {
    let disk = MemDisk::new();
    let mut rig = with_many(&disk);
    for first in (MANY..8 * MANY).step_by(40) {
        rig.append((first..first + 40).map(|n| adopt(n, 1, 1))).unwrap();
        rig.checkpoint().unwrap();
        let bytes = rig.parts.committer.state().estimated_bytes() as u64;
        assert!(rig.parts.applier.state_files.reserved >= 2 * bytes, "{first} replicas");
    }
}

#[test]
fn chunks_that_came_and_went_do_not_end_the_store() {
    let disk = MemDisk::new();
    let mut rig = Rig::open(&disk);
    // The store never holds more than a few replicas.
    for first in (0..8_000).step_by(20) {
        rig.append((first..first + 20).map(|n| adopt(n, 1, 1))).unwrap();
        rig.append((first..first + 20).map(|n| Record::Erase { chunk: chunk(n) })).unwrap();
        rig.settle().unwrap();
    }
    rig.append([adopt(0, 2, 2), fill(0, 0, 3, 9)]).unwrap();
    rig.settle().unwrap();
    for n in 1..3 {
        rig = again(&disk, rig);
        rig.append([adopt(n, 2, 2)]).unwrap();
        rig.checkpoint().unwrap();
    }
}

#[test]
fn a_state_that_has_outgrown_the_journal_is_kept_beside_it() {
    let disk = MemDisk::new();
    let mut rig = again(&disk, with_many(&disk));
    for round in 2..40 {
        rig.append((0..20).map(|n| adopt(n * 50, round, 1))).unwrap();
        rig.append([Record::Erase { chunk: chunk(u32::try_from(round).unwrap()) }]).unwrap();
        rig.settle().unwrap();
        if round % 9 == 0 {
            rig = again(&disk, rig);
        }
    }
    // With few replicas the state returns to the journal, and earlier releases can open the store again.
    rig.append((1..MANY).map(|n| Record::Erase { chunk: chunk(n) })).unwrap();
    rig.outgrow_at(128 << 10);
    rig.checkpoint().unwrap();
    rig.checkpoint().unwrap();
    assert_eq!(state_end(&rig), None);
    again(&disk, rig);
}

/// A node that starts opens a term for all its chunks at once.
#[test]
fn terms_of_a_thousand_chunks_share_a_few_checkpoints() {
    let disk = MemDisk::new();
    let mut rig = with_many(&disk);
    let checkpoints = |rig: &Rig| rig.parts.shared.lock().checkpoints;
    let before = checkpoints(&rig);
    let term = Term { elected: Epoch(1), start: StartNumber(2) };
    let (base, lsn) = (Lsn::ZERO, Lsn::opening(term));
    let follow = |n| Record::FollowTerm { chunk: chunk(n), term };
    let open = |n| Record::OpenTerm { chunk: chunk(n), term, base, overwrite: vec![] };
    let commit = |n| Record::Committed { chunk: chunk(n), lsn };
    rig.append((0..MANY).map(follow)).unwrap();
    rig.append((0..MANY).map(open)).unwrap();
    rig.append((0..MANY).map(commit)).unwrap();
    rig.settle().unwrap();
    // A journal of this size can queue only 240 at a time.
    let made = checkpoints(&rig) - before;
    assert!(made <= 20, "{made} checkpoints for 3,600 short records");
    again(&disk, rig);
}

#[test]
fn both_superblocks_are_of_the_usual_version_once_the_state_is_back_in_the_journal() {
    let disk = MemDisk::new();
    let versions = || {
        let mut pages = vec![0; 2 * PAGE];
        disk.open("super", DiskOpenOptions::EXISTING).unwrap().read_at(&mut pages, 0).unwrap();
        [12, PAGE + 12].map(|at| u32::from_le_bytes(*pages[at..].first_chunk().unwrap()))
    };
    let mut rig = Rig::open(&disk);
    rig.outgrow_at(0);
    rig.append([adopt(0, 1, 1)]).unwrap();
    rig.checkpoint().unwrap();
    assert!(versions().contains(&VERSION_OUTGROWN));
    rig.outgrow_at(128 << 10);
    rig.checkpoint().unwrap();
    assert_eq!(state_end(&rig), None);
    assert_eq!(versions(), [VERSION_DEFAULT; 2]);
}

/// `stored/ended.zst` is a store that failed permanently under an earlier release: the state of its 314 replicas did
/// not fit the journal, whatever `journal_bytes` was set to later.
#[test]
fn a_store_that_an_earlier_release_ended_goes_on_whole() {
    let disk = disk_of(include_bytes!("stored/ended.zst"));
    let larger = StoreOptions { journal_bytes: 1 << 20, ..SMALL };
    for options in [SMALL, larger] {
        let disk = disk.fork();
        let mut rig = Rig::try_open(&disk, &options).unwrap();
        let found: Vec<u32> = rig.parts.state.iter().map(|(chunk, _)| chunk.index.0).collect();
        assert_eq!(found, (0..ENDED).collect::<Vec<_>>());
        assert!(rig.parts.state.iter().all(|(_, replica)| !replica.suspect));
        rig.append([adopt(ENDED, 1, 1)]).unwrap();
        rig.settle().unwrap();
        rig.append((1..MANY).map(|n| adopt(ENDED + n, 1, 1))).unwrap();
        rig.checkpoint().unwrap();
        again(&disk, rig);
    }
}

/// Replicas of that store.
const ENDED: u32 = 314;

#[test]
fn a_checkpoint_costs_what_has_changed_and_not_what_there_is() {
    let disk = MemDisk::new();
    let mut rig = with_many(&disk);
    rig.parts.applier.state_files.renew = true;
    rig.checkpoint().unwrap();
    let whole = state_end(&rig).unwrap();
    assert!(whole.end == whole.whole && whole.whole > u64::from(MANY) * 200, "{whole:?}");
    let (mut last, mut written, mut wholes) = (whole, 0, 0);
    for round in 2..202 {
        rig.append([adopt(7, round, 1)]).unwrap();
        let before = rig.parts.committer.journalled();
        rig.checkpoint().unwrap();
        assert!(rig.parts.committer.journalled() <= before.max(2 * 4096), "in the journal as well");
        let now = state_end(&rig).unwrap();
        let is_whole = now.copy != last.copy;
        wholes += u32::from(is_whole);
        written += if is_whole { now.whole } else { now.end - last.end };
        // This bounds what is read at startup.
        assert!(now.end <= 2 * now.whole + 4096, "{now:?}");
        last = now;
    }
    // One page per delta, and one full snapshot each time the deltas reach its size.
    assert!(wholes <= 3, "written whole {wholes} times");
    assert!(written <= 3 * 200 * 4096, "{written} bytes for 200 changes");
}

#[test]
fn writes_are_journalled_while_a_large_state_is_written() {
    let disk = MemDisk::new();
    let mut rig = with_many(&disk);
    rig.parts.shared.lock().checkpoint_wanted = true;
    while rig.parts.shared.lock().job.is_none() {
        assert_eq!(rig.step(), Ok(CommitStep::Wrote));
    }
    let durable = rig.durable();
    rig.append([fill(0, 0, 3, 8)]).unwrap();
    assert_eq!(rig.step(), Ok(CommitStep::Wrote));
    assert_eq!(rig.durable(), durable + 1);
    rig.settle().unwrap();
    again(&disk, rig);
}

#[test]
fn a_state_that_is_not_synced_is_noticed() {
    for lies in [false, true] {
        let disk = MemDisk::new();
        let mut rig = Rig::open(&disk);
        if lies {
            disk.lie_about_sync("state-");
        }
        rig.outgrow_at(0);
        rig.append([adopt(0, 1, 1)]).unwrap();
        rig.checkpoint().unwrap();
        disk.crash_with(Survivors::Nothing, &mut SeededRng::new(0));
        assert_eq!(Rig::open(&disk).parts.new, lies);
    }
}

/// Limits the file system to its current usage; `false` removes the limit.
fn fill_up(disk: &MemDisk, full: bool) {
    let size = |name: &String| disk.open(name, DiskOpenOptions::EXISTING).unwrap().size().unwrap();
    let used = disk.list().unwrap().iter().map(size).sum();
    disk.set_capacity(full.then_some(used));
}

#[test]
fn without_space_for_the_state_the_store_waits_and_then_goes_on() {
    for refuse in [fill_up, MemDisk::refuse_files] {
        let disk = MemDisk::new();
        let mut rig = Rig::open(&disk);
        rig.append([adopt(0, 1, 1), fill(0, 0, 3, 9)]).unwrap();
        rig.checkpoint().unwrap();
        refuse(&disk, true);
        let mut taken = 1;
        while rig.waiting.is_none() {
            // Few enough that their worst case does not close the period.
            rig.append((0..5).map(|n| adopt(taken + n, 1, 1))).unwrap();
            taken += 5;
            rig.settle().unwrap();
            assert!(taken < MANY, "the state needs no space");
        }
        // The store still serves reads, and journals what fits the ring.
        assert_eq!(rig.read(0, 0, 4).unwrap().data_blocks(), 3);
        let durable = rig.durable();
        rig.append([adopt(taken, 1, 1)]).unwrap();
        rig.settle().unwrap();
        assert_eq!(rig.durable(), durable + 1);
        // A process that exits meanwhile loses nothing.
        let ended = disk.fork();
        refuse(&ended, false);
        assert_eq!(Rig::open(&ended).parts.state.len(), usize::try_from(taken + 1).unwrap());
        refuse(&disk, false);
        rig.settle().unwrap();
        assert!(rig.waiting.is_none());
        again(&disk, rig);
    }
}

/// The smallest journal that a store has outside these tests.
const USUAL: StoreOptions = StoreOptions { journal_bytes: 16 << 20, ..SMALL };

/// Adopts these replicas, a few hundred at a time.
fn adopt_all(rig: &mut Rig, replicas: std::ops::Range<u32>, epoch: u64) {
    for first in replicas.clone().step_by(400) {
        rig.append((first..replicas.end.min(first + 400)).map(|n| adopt(n, epoch, 1))).unwrap();
        rig.settle().unwrap();
    }
}

#[test]
fn on_a_full_file_system_a_state_that_changes_much_goes_on_in_the_other_file() {
    let disk = MemDisk::new();
    let mut rig = Rig::try_open(&disk, &USUAL).unwrap();
    rig.outgrow_at(0);
    adopt_all(&mut rig, 0..8_000, 1);
    rig.checkpoint().unwrap();
    fill_up(&disk, true);
    for epoch in 2..8 {
        adopt_all(&mut rig, 0..7_200, epoch);
        rig.checkpoint().unwrap();
        assert!(rig.waiting.is_none(), "no space in round {epoch}");
    }
}

#[test]
fn a_state_that_earlier_releases_kept_in_the_journal_needs_no_other_room() {
    let disk = MemDisk::new();
    let mut rig = Rig::try_open(&disk, &USUAL).unwrap();
    fill_up(&disk, true);
    for epoch in 1..8 {
        adopt_all(&mut rig, 0..9_000, epoch);
        rig.checkpoint().unwrap();
        assert!(rig.waiting.is_none(), "it waits for space in round {epoch}");
        if epoch == 4 {
            drop(rig);
            rig = Rig::try_open(&disk, &USUAL).unwrap();
        }
    }
    assert_eq!(state_end(&rig), None);
    // The state leaves the journal as soon as there is space.
    fill_up(&disk, false);
    rig.checkpoint().unwrap();
    rig.checkpoint().unwrap();
    assert!(state_end(&rig).is_some());
}

#[test]
fn a_store_that_waits_for_space_says_so_and_can_be_closed() {
    let disk = MemDisk::new();
    drop(Rig::open(&disk));
    fill_up(&disk, true);
    let (tx, events) = channel();
    let sink: Events = Arc::new(move |event| drop(tx.send(event)));
    let opened = Store::open(handle(&disk), SMALL, owner(), &mut SeededRng::new(1), sink).unwrap();
    let mut records = (0..MANY).map(|n| (JournalSeq(u64::from(n) + 1), adopt(n, 1, 1))).collect();
    opened.store.append(&mut records).unwrap();
    let mut durable = 0;
    loop {
        match events.recv_timeout(Duration::from_secs(60)).expect("an event in time") {
            StoreEvent::Space(space) if space.used_slots > space.total_slots => break,
            StoreEvent::Durable(seq) => durable = seq.0,
            StoreEvent::Failed(failure) => panic!("{failure}"),
            StoreEvent::Space(_) | StoreEvent::Read(_) => {}
        }
    }
    drop(opened);
    let later = events.try_iter().filter_map(|event| match event {
        StoreEvent::Durable(seq) => Some(seq.0),
        _ => None,
    });
    let durable = later.fold(durable, u64::max);
    fill_up(&disk, false);
    let mut rig = Rig::open(&disk);
    assert!(rig.parts.state.len() as u64 >= durable, "{durable} replicas were durable");
    rig.checkpoint().unwrap();
}

#[test]
fn a_state_that_decays_is_written_anew_by_a_verification() {
    for verified in [true, false] {
        let disk = MemDisk::new();
        let mut rig = with_many(&disk);
        let state = state_end(&rig).unwrap();
        disk.flip(&format!("state-{}", state.copy), state.end / 2).unwrap();
        if verified {
            rig.parts.shared.lock().verify_at = Some(0);
            while rig.parts.shared.lock().verify_at.is_some() {
                rig.parts.applier.verify_some().unwrap();
            }
            rig.settle().unwrap();
            again(&disk, rig);
            continue;
        }
        // Otherwise the store's replicas are unknown, so it is moved aside, like one whose journal does not begin with
        // a complete checkpoint.
        drop(rig);
        let rig = Rig::open(&disk);
        assert!(rig.parts.new && rig.parts.state.is_empty());
        let aside = format!("state-{}.damaged-1", state.copy);
        assert!(disk.open(&aside, DiskOpenOptions::EXISTING).is_ok());
    }
}

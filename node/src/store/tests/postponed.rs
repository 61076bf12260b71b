//! A large trim or erasure takes several checkpoints. In tests, each frees two slots.

use super::*;
use crate::store::postpone::HOLE_BYTES;

/// An erasure, a trim, and a new replica in place of the old one.
fn removals() -> [Record; 3] {
    [Record::Erase { chunk: chunk(0) }, zero(1, 0, CHUNK_BLOCKS), adopt(2, 1, 1)]
}

/// Runs one checkpoint, if one is due.
fn next_checkpoint(rig: &mut Rig) -> bool {
    while rig.step().unwrap() == CommitStep::Wrote {}
    rig.apply().unwrap()
}

#[test]
fn each_checkpoint_frees_a_limited_number_of_slots_and_an_idle_store_goes_on_by_itself() {
    let mut rig = Rig::with_twelve_slots(&MemDisk::new());
    rig.append(removals()).unwrap();
    rig.begin_checkpoint();
    let mut used = Vec::new();
    while next_checkpoint(&mut rig) {
        used.push(rig.used_slots());
        assert_eq!(rig.blocks().unwrap(), Blocks::new());
        rig.check_slots();
    }
    assert_eq!(used, [10, 8, 6, 4, 2, 0]);
}

#[test]
fn a_busy_store_pauses_between_these_checkpoints() {
    let mut rig = Rig::with_twelve_slots(&MemDisk::new());
    rig.append([Record::Erase { chunk: chunk(0) }]).unwrap();
    rig.begin_checkpoint();
    rig.append([fill(1, 0, 1, 2)]).unwrap();
    assert!(!rig.parts.shared.lock().release_space());
    rig.append([fill(1, 0, 1, 3)]).unwrap();
    rig.settle().unwrap();
    assert_eq!(rig.used_slots(), 10);
    assert!(rig.parts.shared.lock().release_space());
    rig.settle().unwrap();
    assert_eq!(rig.used_slots(), 8);
}

#[test]
fn a_busy_store_begins_to_free_an_erased_replica_soon_and_continues_after_a_restart() {
    let disk = MemDisk::new();
    let mut rig = Rig::with_twelve_slots(&disk);
    rig.append([Record::Erase { chunk: chunk(0) }]).unwrap();
    for _start in 0..2 {
        rig.append([fill(1, 0, 1, 2)]).unwrap();
        assert!(rig.parts.shared.lock().release_space());
        while rig.step().unwrap() == CommitStep::Wrote {}
        assert!(rig.apply().unwrap());
        rig = Rig::open(&disk);
    }
    assert_eq!(rig.used_slots(), 8);
}

#[test]
fn adjacent_trims_are_postponed_as_one() {
    let mut rig = Rig::with_twelve_slots(&MemDisk::new());
    rig.append((0..4).map(|part| zero(0, part * 256, 256))).unwrap();
    rig.begin_checkpoint();
    assert!(rig.apply().unwrap());
    assert_eq!(rig.used_slots(), 10);
}

#[test]
fn after_a_restart_old_content_stays_gone_new_content_stays_and_no_slot_is_lost() {
    for checkpoints in 0..6 {
        let disk = MemDisk::new();
        let mut rig = Rig::with_twelve_slots(&disk);
        rig.append(removals().into_iter().chain([fill(2, 1, 1, 2)])).unwrap();
        rig.begin_checkpoint();
        rig.append([fill(2, 769, 1, 3)]).unwrap();
        for _ in 0..checkpoints {
            next_checkpoint(&mut rig);
        }
        while rig.step().unwrap() == CommitStep::Wrote {}
        disk.crash(&mut SeededRng::new(checkpoints));
        let (mut rig, expected) = (Rig::open(&disk), Blocks::from([((2, 1), 2), ((2, 769), 3)]));
        assert_eq!(rig.blocks().unwrap(), expected);
        rig.checkpoint().unwrap();
        assert_eq!((rig.blocks().unwrap(), rig.used_slots()), (expected, 2));
    }
}

/// A replay finds the erasure again, and the checkpoint of an earlier release then frees all old slots.
#[test]
fn a_large_write_uses_no_slot_of_an_erased_replica_before_the_checkpoint_is_complete() {
    let mut rig = Rig::with_twelve_slots(&MemDisk::new());
    rig.append([Record::Erase { chunk: chunk(0) }]).unwrap();
    rig.begin_checkpoint();
    rig.append([fill(0, 16, 16, 2)]).unwrap();
    assert!(rig.parts.shared.lock().has_claim(12));
}

#[test]
fn a_large_write_to_such_a_slot_survives_a_replay_from_the_older_superblock() {
    let disk = MemDisk::new();
    let mut rig = Rig::with_twelve_slots(&disk);
    rig.append([Record::Erase { chunk: chunk(0) }]).unwrap();
    rig.begin_checkpoint();
    rig.append([fill(1, 0, 1, 2)]).unwrap();
    assert!(rig.apply().unwrap());
    rig.append([fill(0, 784, 16, 2)]).unwrap();
    assert!(rig.parts.shared.lock().has_claim(3));
    rig.settle().unwrap();
    let blocks = rig.blocks().unwrap();
    disk.flip("super", rig.parts.applier.superblock.sequence % 2 * 4096 + 100).unwrap();
    let mut rig = Rig::open(&disk);
    rig.parts.committer.freed_slots_max = usize::MAX;
    rig.checkpoint().unwrap();
    rig.check_slots();
    assert_eq!(Rig::open(&disk).blocks().unwrap(), blocks);
}

#[test]
fn a_crash_loop_does_not_fill_the_journal_with_postponed_holes() {
    let disk = MemDisk::new();
    let mut rig = Rig::with_twelve_slots(&disk);
    rig.append(removals()).unwrap();
    rig.settle().unwrap();
    let journalled = [(); 3].map(|()| {
        let mut rig = Rig::open(&disk);
        rig.begin_checkpoint();
        rig.parts.committer.journalled()
    });
    assert_eq!(journalled, [journalled[0]; 3]);
}

#[test]
fn damage_to_postponed_holes_is_noticed_and_leaks_no_slot() {
    let disk = MemDisk::new();
    let mut rig = Rig::with_twelve_slots(&disk);
    rig.append((0..3).map(|n| Record::Erase { chunk: chunk(n) })).unwrap();
    rig.begin_checkpoint();
    assert!(rig.apply().unwrap());
    disk.flip("journal", rig.parts.applier.superblock.tail + 4096).unwrap();
    let mut rig = Rig::open(&disk);
    assert!(rig.parts.state.has_gaps());
    rig.checkpoint().unwrap();
    assert_eq!(rig.used_slots(), 0);
}

#[test]
fn holes_for_which_the_journal_has_no_share_are_applied_at_once() {
    let mut rig = Rig::open(&MemDisk::new());
    rig.append((0..20).map(|n| fill(n, 0, 1, 1))).unwrap();
    rig.checkpoint().unwrap();
    for n in 0..20 {
        rig.append([Record::Erase { chunk: chunk(n) }]).unwrap();
        rig.settle().unwrap();
    }
    rig.begin_checkpoint();
    assert!(rig.apply().unwrap());
    assert_eq!(u64::from(rig.used_slots()), SMALL.journal_bytes / 256 / HOLE_BYTES);
    let mut fields = Vec::new();
    zero(0, 0, 1).put_fields(&mut fields);
    assert!((format::ENTRY_HEAD + fields.len()) as u64 <= HOLE_BYTES);
}

#[test]
fn no_holes_are_postponed_in_a_journal_that_is_nearly_full() {
    let disk = MemDisk::new();
    let mut rig = Rig::with_twelve_slots(&disk);
    // A crash at the end of a checkpoint leaves two periods in the journal.
    rig.append([Record::Fill { chunk: chunk(1), data: content(0, 45, 2, true) }]).unwrap();
    while rig.step().unwrap() == CommitStep::Wrote {}
    rig.parts.shared.lock().progress = 1_000;
    rig.append([Record::Erase { chunk: chunk(0) }]).unwrap();
    while rig.step().unwrap() == CommitStep::Wrote {
        rig.append([fill(1, 1, 1, 2)]).unwrap();
    }
    let mut rig = Rig::open(&disk);
    assert!(rig.parts.committer.journalled() > SMALL.journal_bytes / 8 * 7);
    assert!(next_checkpoint(&mut rig));
    assert_eq!(rig.used_slots(), 8);
}

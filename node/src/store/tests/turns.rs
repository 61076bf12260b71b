//! A checkpoint changes the map in turns, and the store is used between them.

use super::*;

#[test]
fn a_turn_publishes_only_a_few_slots() {
    let mut rig = Rig::with_twelve_slots(&MemDisk::new());
    rig.parts.committer.freed_slots_max = 8;
    rig.append([Record::Erase { chunk: chunk(0) }, zero(1, 0, CHUNK_BLOCKS)]).unwrap();
    rig.begin_checkpoint();
    assert!(rig.apply_one_turn().unwrap());
    let (mut publication, mut used) = (rig.publishing.take().unwrap(), Vec::new());
    rig.parts.shared.in_turns(|state, slots| {
        used.push(state.space().used_slots);
        publication.install(state, slots)
    });
    assert_eq!((used, rig.used_slots()), (vec![12, 10, 8, 6], 4));
}

/// Otherwise the zone would refuse snapshots, or stop writes, for as long as the checkpoint takes.
#[test]
fn a_first_write_counts_once_while_its_checkpoint_runs() {
    let mut rig = Rig::open(&MemDisk::new());
    rig.append((0..4).map(|part| fill(0, part * 256, 1, 1))).unwrap();
    rig.begin_checkpoint();
    while rig.apply_one_turn().unwrap() {
        assert_eq!(rig.used_slots(), 4);
    }
    assert_eq!(rig.parts.shared.lock().map.promised(), 0);
    assert_eq!(rig.used_slots(), 4);
}

#[test]
fn other_threads_get_the_lock_between_turns() {
    let shared = Rig::open(&MemDisk::new()).parts.shared;
    let began = std::time::Instant::now();
    std::thread::scope(|scope| {
        let mut other = None;
        shared.in_turns(|state, _slots| {
            other.get_or_insert_with(|| scope.spawn(|| shared.lock().progress = 7));
            assert!(began.elapsed().as_secs() < 60, "the lock is never released");
            state.progress == 7
        });
    });
}

/// Otherwise other writes could take the slot meanwhile, and a full store would have none for accepted content.
#[test]
fn a_slot_that_is_freed_stays_reserved_for_a_later_write_to_its_part() {
    let mut rig = Rig::with_twelve_slots(&MemDisk::new());
    rig.append([zero(0, 0, 512)]).unwrap();
    rig.begin_checkpoint();
    assert!(rig.apply_one_turn().unwrap());
    rig.append([fill(0, 5, 1, 2)]).unwrap();
    let used = [(); 3].map(|()| {
        rig.apply_one_turn().unwrap();
        rig.used_slots()
    });
    assert_eq!(used, [12, 11, 11]);
}

#[test]
fn a_part_that_is_merged_reads_the_same_after_each_turn() {
    let options = StoreOptions { journal_bytes: 2 << 20, capacity_bytes: 32 << 20, ..SMALL };
    let mut rig = Rig::try_open(&MemDisk::new(), &options).unwrap();
    for record in [fill(0, 0, 256, 1), fill(0, 0, 64, 2)] {
        rig.append([record]).unwrap();
        rig.checkpoint().unwrap();
    }
    let blocks = rig.blocks().unwrap();
    // Only a store that is short of space merges.
    rig.append((12..38).map(|part| fill(part / 4, part % 4 * 256, 1, 3))).unwrap();
    assert_eq!(rig.parts.shared.lock().map.split_parts(), 1);
    rig.parts.shared.lock().checkpoint_wanted = true;
    while rig.step().unwrap() == CommitStep::Wrote {}
    while rig.apply_one_turn().unwrap() {
        assert_eq!(rig.blocks().unwrap(), blocks);
    }
    assert_eq!(rig.parts.shared.lock().map.split_parts(), 0);
}

//! Full stores: at their capacity, or on a full file system.

use super::*;

/// Capacity in slots; chunks have four each.
const SLOTS: u32 = 32;

const PROMISED: StoreOptions =
    StoreOptions { journal_bytes: 2 << 20, capacity_bytes: (SLOTS as u64) << 20, ..SMALL };

/// One block in a separate slot for each `nth`.
fn slot(nth: u32, mark: u8) -> Record {
    fill(nth / 4, nth % 4 * 256, 1, mark)
}

fn trim(nth: u32) -> Record {
    zero(nth / 4, nth % 4 * 256, 256)
}

/// Appends a record like a `StoreQueue`: retries after space was freed.
fn take(rig: &mut Rig, record: &Record) {
    for _ in 0..8 {
        match rig.append([record.clone()]) {
            Ok(()) => return,
            Err(NoSpace::Soon) => {
                rig.grow();
                rig.settle().unwrap();
            }
            Err(full) => panic!("{full}"),
        }
    }
    panic!("the store announced space, but there is none");
}

fn space(rig: &Rig) -> StoreUsage {
    rig.parts.shared.lock().space()
}

fn of(total_slots: u32, used_slots: u32) -> StoreUsage {
    StoreUsage { total_slots, used_slots }
}

/// A full data file on a full file system: all slots of the file are allocated, except for the
/// reserve.
fn without_more(disk: &MemDisk) -> Rig {
    let mut rig = Rig::try_open(disk, &PROMISED).unwrap();
    rig.append([slot(0, 1)]).unwrap();
    // Space for data, journal and map, but less than another step.
    disk.set_capacity(Some(u64::from(SLOTS + 5) << 20));
    let usable = SLOTS / 8 * 7;
    for nth in 1..usable {
        rig.append([slot(nth, 1)]).unwrap();
    }
    assert_eq!(rig.append([slot(usable, 1)]), Err(NoSpace::Soon));
    assert!(rig.grow());
    assert_eq!(rig.append([slot(usable, 1)]), Err(NoSpace::Full { needed: 1, free_space: 0 }));
    assert_eq!(space(&rig), of(usable, usable + 1), "new writes must wait");
    rig
}

#[test]
fn nothing_of_a_rejected_batch_is_written() {
    let disk = MemDisk::new();
    let mut rig = without_more(&disk);
    let fits = fill(0, 1, 1, 3);
    assert!(rig.append([fits.clone(), slot(SLOTS / 8 * 7, 3)]).is_err());
    rig.settle().unwrap();
    assert_eq!(rig.read(0, 1, 1).unwrap().data_blocks(), 0);
    rig.check_slots();
    rig.append([fits]).unwrap();
}

#[test]
fn only_a_file_that_is_shorter_than_the_capacity_keeps_slots_for_the_writes_of_all_nodes() {
    // Slots allocated before new writes must wait, and then by writes that already have a position.
    let taken = |capacity_slots: u64, in_flight_max| {
        let disk = MemDisk::new();
        let options = StoreOptions { capacity_bytes: capacity_slots << 20, ..PROMISED };
        let mut rig = Rig::try_open(&disk, &options).unwrap();
        disk.set_capacity(Some(u64::from(SLOTS + 5) << 20));
        rig.parts.shared.lock().map.reserve_for_writes(in_flight_max);
        let mut used = 0;
        loop {
            match rig.append([slot(used, 1)]) {
                Ok(()) => used += 1,
                Err(NoSpace::Soon) => assert!(rig.grow()),
                Err(NoSpace::Full { .. }) => return (used, rig.parts.shared.lock().map.spare()),
            }
        }
    };
    assert_eq!(taken(1_024, 12), (SLOTS - 12, 12));
    assert_eq!(taken(1_024, 100), (SLOTS / 2, SLOTS / 2));
    assert_eq!(taken(u64::from(SLOTS), 12), (SLOTS / 8 * 7, SLOTS / 8));
}

#[test]
fn a_write_over_a_large_one_that_took_the_last_slot_waits_only_for_a_checkpoint() {
    let disk = MemDisk::new();
    let options = StoreOptions { capacity_bytes: 1 << 30, ..PROMISED };
    let mut rig = Rig::try_open(&disk, &options).unwrap();
    disk.set_capacity(Some(u64::from(SLOTS + 5) << 20));
    let last = SLOTS / 8 * 7 - 1;
    (0..last).for_each(|nth| take(&mut rig, &slot(nth, 1)));
    rig.checkpoint().unwrap();
    take(&mut rig, &fill(last / 4, last % 4 * 256, 64, 1));
    while rig.append([slot(last, 2)]) == Err(NoSpace::Soon) {
        assert!(rig.grow());
    }
    assert!(rig.parts.shared.lock().checkpoint_wanted);
    rig.settle().unwrap();
    assert_eq!(rig.append([slot(last, 2)]), Ok(()));
}

#[test]
fn a_store_is_filled_to_its_last_promised_slot_and_again_after_a_trim() {
    let disk = MemDisk::new();
    // When space is short, records of 1 MiB are journalled.
    let options = StoreOptions { journal_bytes: 16 << 20, ..PROMISED };
    let mut rig = Rig::try_open(&disk, &options).unwrap();
    for (mark, blocks) in [(1, 1), (2, 256), (3, 64), (4, 1)] {
        for nth in 0..SLOTS {
            take(&mut rig, &fill(nth / 4, nth % 4 * 256, blocks, mark));
            if nth % 3 == 0 {
                rig.settle().unwrap();
            }
            rig.check_slots();
        }
        assert_eq!(space(&rig), of(SLOTS, SLOTS));
        // Overwrite existing content, with small and large writes.
        for nth in 0..SLOTS {
            take(&mut rig, &fill(nth / 4, nth % 4 * 256 + 64, 100, mark));
        }
        for nth in 0..SLOTS {
            let data = rig.read(nth / 4, nth % 4 * 256, 1).unwrap();
            assert_eq!(data.data.first(), Some(&mark), "slot {nth}");
        }
        for nth in 0..SLOTS {
            take(&mut rig, &trim(nth));
        }
    }
    let grown = rig.parts.shared.lock().map.grown();
    assert!(grown <= SLOTS + SLOTS / 2, "{grown} slots for a promise of {SLOTS}");
}

#[test]
fn what_was_erased_or_trimmed_comes_back_without_another_write() {
    let disk = MemDisk::new();
    let mut rig = Rig::try_open(&disk, &PROMISED).unwrap();
    rig.append((0..8).map(|nth| slot(nth, 1))).unwrap();
    rig.append([fill(2, 0, 256, 1)]).unwrap();
    rig.checkpoint().unwrap();
    assert_eq!(space(&rig).used_slots, 9);
    let back = |rig: &mut Rig| {
        // With plenty of space, only when nothing was written since the last attempt.
        rig.parts.shared.lock().release_space();
        let asked = rig.parts.shared.lock().release_space();
        rig.settle().unwrap();
        (asked, space(rig).used_slots)
    };
    assert_eq!(back(&mut rig), (false, 9), "an idle store has nothing to do");
    rig.append([fill(0, 1, 1, 2)]).unwrap();
    assert_eq!(back(&mut rig), (false, 9), "nor one that is only written");
    rig.append([trim(0), trim(2)]).unwrap();
    assert_eq!(back(&mut rig), (true, 7));
    rig.append([Record::Erase { chunk: chunk(1) }]).unwrap();
    assert_eq!(back(&mut rig), (true, 3));
    // The same for erased data that no checkpoint has seen yet.
    rig.append([slot(12, 1), fill(3, 256, 256, 1), zero(3, 0, CHUNK_BLOCKS)]).unwrap();
    assert_eq!(back(&mut rig).1, 3);
    assert_eq!(back(&mut rig), (false, 3));
}

#[test]
fn what_is_erased_is_waited_for_before_the_file_gets_longer_than_promised() {
    let disk = MemDisk::new();
    let mut rig = Rig::try_open(&disk, &PROMISED).unwrap();
    (0..SLOTS).for_each(|nth| take(&mut rig, &slot(nth, 1)));
    rig.checkpoint().unwrap();
    rig.append((0..4).map(|n| Record::Erase { chunk: chunk(n) })).unwrap();
    let other = |nth| slot(SLOTS + nth, 2);
    assert_eq!(rig.append([other(0)]), Err(NoSpace::Soon));
    rig.settle().unwrap();
    (0..16).for_each(|nth| rig.append([other(nth)]).unwrap());
    // More than the capacity is requested; the file system has space, so it is used.
    (16..20).for_each(|nth| take(&mut rig, &other(nth)));
    rig.checkpoint().unwrap();
    assert_eq!(space(&rig), of(SLOTS, SLOTS), "the store is full, but writes need not wait");
}

#[test]
fn a_full_store_whose_chunks_come_and_go_keeps_its_file_as_long_as_it_is() {
    let disk = MemDisk::new();
    let mut rig = Rig::try_open(&disk, &PROMISED).unwrap();
    (0..SLOTS).for_each(|nth| take(&mut rig, &slot(nth, 1)));
    let grown = |rig: &Rig| rig.parts.shared.lock().map.grown();
    let mut whole = None;
    for round in 0..4 {
        rig.checkpoint().unwrap();
        rig.append((0..4).map(|n| Record::Erase { chunk: chunk(round * 4 + n) })).unwrap();
        (0..16).for_each(|nth| take(&mut rig, &slot(SLOTS + round * 16 + nth, 2)));
        assert_eq!(grown(&rig), *whole.get_or_insert(grown(&rig)), "round {round}");
    }
}

#[test]
fn without_room_of_the_file_system_what_has_a_position_is_taken_and_trims_bring_room_back() {
    let disk = MemDisk::new();
    let mut rig = without_more(&disk);
    let free_space = SLOTS / 8 * 7;
    // The reserve, plus the most that can be carried over: 244 KiB.
    let positioned = SLOTS - free_space + 61;
    for nth in free_space..free_space + positioned {
        assert!(rig.append([slot(nth, 2)]).is_err(), "it is not for others");
        rig.append_as([slot(nth, 2)], true).unwrap();
    }
    let more = [slot(free_space + positioned, 2)];
    assert!(rig.append_as(more, true).is_err(), "more than a checkpoint can carry on");
    rig.checkpoint().unwrap();
    rig.append([fill(4, 7, 1, 3)]).expect("a part that has a slot");
    rig.append([fill(4, 16, 64, 3)]).expect("a large write to its absent blocks");
    assert!(rig.append_as([fill(12, 3, 16, 3)], true).is_err(), "one that has none");
    for block in 8..11 {
        rig.append([fill(4, block, 1, 3)]).unwrap();
        rig.checkpoint().unwrap();
        rig.check_slots();
    }
    let all = |rig: &mut Rig| firsts(rig, free_space + positioned);
    let mut expected = [vec![1; free_space as usize], vec![2; positioned as usize]].concat();
    assert_eq!(all(&mut rig), expected);
    // Carried-over content survives a power cut, and a start without space.
    disk.crash(&mut SeededRng::new(3));
    let mut rig = Rig::try_open(&disk, &PROMISED).unwrap();
    assert_eq!(all(&mut rig), expected);
    rig.append([fill(4, 12, 1, 3)]).unwrap();
    rig.checkpoint().unwrap();
    assert_eq!(all(&mut rig), expected);
    // Trims are accepted, and carried-over content is the first to use what they free.
    rig.append((20..84).map(trim)).unwrap();
    expected[20..84].fill(0);
    rig.checkpoint().unwrap();
    assert!(rig.append([slot(20, 4)]).is_err());
    rig.checkpoint().unwrap();
    assert_eq!(rig.parts.shared.lock().map.overfull(), 0);
    rig.append([Record::Erase { chunk: chunk(21) }, Record::Erase { chunk: chunk(22) }]).unwrap();
    expected[84..92].fill(0);
    rig.checkpoint().unwrap();
    rig.append([slot(20, 4)]).expect("room for others");
    expected[20] = 4;
    rig.checkpoint().unwrap();
    rig.check_slots();
    assert_eq!(all(&mut rig), expected);
    assert_eq!(all(&mut Rig::try_open(&disk, &PROMISED).unwrap()), expected);
}

/// The first block of each of this many slots.
fn firsts(rig: &mut Rig, slots: u32) -> Vec<u8> {
    let first = |nth: u32| {
        let data = rig.read(nth / 4, nth % 4 * 256, 1).unwrap();
        data.data.first().copied().unwrap_or(0)
    };
    (0..slots).map(first).collect()
}

#[test]
fn kills_in_the_middle_of_checkpoints_that_carry_content_on_use_up_no_journal() {
    let disk = MemDisk::new();
    let mut rig = without_more(&disk);
    let (free_space, all) = (SLOTS / 8 * 7, SLOTS + 60);
    (free_space..all).for_each(|nth| rig.append_as([slot(nth, 2)], true).unwrap());
    rig.checkpoint().unwrap();
    let mut used = None;
    for kill in 0..8 {
        rig.parts.shared.lock().checkpoint_wanted = true;
        while rig.parts.shared.lock().job.is_none() {
            assert_eq!(rig.step(), Ok(CommitStep::Wrote), "after {kill} kills");
        }
        drop(rig);
        rig = Rig::try_open(&disk, &PROMISED).unwrap();
        let journalled = rig.parts.committer.journalled();
        assert_eq!(*used.get_or_insert(journalled), journalled, "after {kill} kills");
    }
    assert!(rig.parts.shared.lock().map.overfull() > 0, "nothing was carried on");
    let expected = [vec![1; free_space as usize], vec![2; (all - free_space) as usize]].concat();
    assert_eq!(firsts(&mut rig, all), expected);
    rig.checkpoint().unwrap();
    assert_eq!(firsts(&mut rig, all), expected);
    assert_eq!(firsts(&mut Rig::try_open(&disk, &PROMISED).unwrap(), all), expected);
}

#[test]
fn content_that_is_carried_on_does_not_close_the_next_period() {
    let mut rig = without_more(&MemDisk::new());
    (SLOTS / 8 * 7..SLOTS + 60).for_each(|nth| rig.append_as([slot(nth, 2)], true).unwrap());
    rig.checkpoint().unwrap();
    assert_eq!(rig.parts.shared.lock().map.overfull(), 60);
    rig.parts.committer.content_limit = BLOCK_SIZE as u64;
    assert_eq!(rig.step(), Ok(CommitStep::Idle));
}

#[test]
fn the_larger_the_state_the_less_is_carried_on_and_load_ends_no_store() {
    let mut rig = without_more(&MemDisk::new());
    // A checkpoint of them takes a twelfth of the journal.
    rig.append((1_000..1_700).map(|n| adopt(n, 1, u64::from(n)))).unwrap();
    rig.checkpoint().unwrap();
    let free_space = SLOTS / 8 * 7;
    let taken = (free_space..free_space + 96)
        .take_while(|nth| rig.append_as([slot(*nth, 2)], true).is_ok());
    let taken = u32::try_from(taken.count()).unwrap();
    assert!(taken > SLOTS - free_space, "something is carried on");
    // Writes to parts that have a slot continue, in bursts that the journal thread cannot keep up
    // with.
    for burst in 0..60 {
        for nth in 0..burst {
            let part = (burst + nth) % free_space;
            rig.append([fill(part / 4, part % 4 * 256 + 16, 15, 3)]).unwrap();
        }
        rig.settle().unwrap();
    }
    let expected = [vec![1; free_space as usize], vec![2; taken as usize]].concat();
    assert_eq!(firsts(&mut rig, free_space + taken), expected);
}

#[test]
fn large_writes_never_go_behind_the_end_of_the_file() {
    let disk = MemDisk::new();
    let mut rig = without_more(&disk);
    // Reads may still be using freed slots, so large writes get them only after the next
    // checkpoint.
    rig.append((0..16).map(trim)).unwrap();
    rig.checkpoint().unwrap();
    for nth in 0..12 {
        if rig.append([fill(20 + nth, 0, 256, 7)]).is_err() {
            break;
        }
        let state = rig.parts.shared.lock();
        assert!(
            state.map.used() <= state.map.grown(),
            "slot {} of {}",
            state.map.used(),
            state.map.grown()
        );
    }
}

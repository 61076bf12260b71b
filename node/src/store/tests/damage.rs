//! Damage to known replicas: the store opens, and the affected replicas are suspect from then on.

use ashlar_env::disk::{Disk, DiskOpenOptions};

use super::*;

/// Two replicas with a block each, one group per record: adopt, adopt, fill, fill.
///
/// A group takes a page for its header and a page for each block.
pub(super) fn two_replicas() -> MemDisk {
    let disk = MemDisk::new();
    let mut rig = Rig::open(&disk);
    for record in [adopt(0, 1, 1), adopt(1, 1, 1), fill(0, 0, 1, 9), fill(1, 0, 1, 8)] {
        rig.append([record]).unwrap();
        rig.settle().unwrap();
    }
    disk
}

/// Chunks of the replicas marked as suspect.
pub(super) fn suspects(rig: &Rig) -> Vec<u32> {
    let replicas = rig.parts.state.iter().filter(|(_, replica)| replica.suspect);
    replicas.map(|(chunk, _)| chunk.index.0).collect()
}

#[test]
fn damage_to_a_head_ends_the_replay_there_and_no_replica_is_believed() {
    for (at, blocks, known) in [(0, 0, 0), (4096 + 30, 0, 1), (2 * 4096 + 100, 0, 2)] {
        let disk = two_replicas();
        disk.flip("journal", at).unwrap();
        let mut rig = Rig::open(&disk);
        assert_eq!(suspects(&rig), (0..known).collect::<Vec<_>>(), "{at}");
        assert!(rig.parts.state.has_gaps(), "{at}: it knows all that it ever held");
        assert_eq!(rig.blocks().unwrap().len(), blocks);
        // The store keeps working, and the lost groups are not reported as damage again.
        let opened = Record::OpenFill { chunk: chunk(2), base: ashlar_types::Lsn::ZERO.next() };
        rig.append([adopt(2, 1, 1), opened, fill(2, 5, 1, 7)]).unwrap();
        rig.checkpoint().unwrap();
        let mut rig = Rig::open(&disk);
        assert_eq!(suspects(&rig), (0..known).collect::<Vec<_>>(), "{at}: the new one is whole");
        assert!(rig.parts.state.has_gaps(), "gaps stay");
        // A new replica that should be in sync may be a forgotten one.
        rig.append([adopt(1, 9, 9)]).unwrap();
        rig.checkpoint().unwrap();
        assert!(suspects(&Rig::open(&disk)).contains(&1), "{at}");
    }
}

#[test]
fn the_last_group_cannot_be_told_from_a_torn_one() {
    for at in [4 * 4096 + 3, 5 * 4096 + 9] {
        let disk = two_replicas();
        disk.flip("journal", at).unwrap();
        let mut rig = Rig::open(&disk);
        assert_eq!(rig.blocks().unwrap().len(), 1);
        assert_eq!(suspects(&rig), [0; 0]);
        assert!(!rig.parts.state.has_gaps());
    }
}

/// [`two_replicas`], followed by idle time.
pub(super) fn two_replicas_at_rest() -> MemDisk {
    let disk = two_replicas();
    let mut rig = Rig::open(&disk);
    rig.parts.committer.seal().unwrap();
    let written = disk.changes();
    rig.parts.committer.seal().unwrap();
    assert_eq!(disk.changes(), written, "one seal is enough");
    disk
}

#[test]
fn the_last_group_of_a_sealed_journal_is_told_from_a_torn_one() {
    // The blocks of the last record; its header.
    for (at, suspected, gaps) in [(5 * 4096 + 9, vec![1], false), (4 * 4096 + 3, vec![0, 1], true)]
    {
        let disk = two_replicas_at_rest();
        disk.flip("journal", at).unwrap();
        let rig = Rig::open(&disk);
        assert_eq!(suspects(&rig), suspected, "{at}");
        assert_eq!(rig.parts.state.has_gaps(), gaps, "{at}");
    }
}

#[test]
fn a_damaged_seal_costs_nothing() {
    let disk = two_replicas_at_rest();
    disk.flip("journal", 6 * 4096 + 3).unwrap();
    let mut rig = Rig::open(&disk);
    assert_eq!(suspects(&rig), [0; 0]);
    assert_eq!(rig.blocks().unwrap().len(), 2);
    // The journal is sealed again, in the same place.
    rig.parts.committer.seal().unwrap();
    disk.flip("journal", 5 * 4096 + 9).unwrap();
    assert_eq!(suspects(&Rig::open(&disk)), [1]);
}

#[test]
fn seals_of_one_start_after_another_do_not_fill_the_ring() {
    let disk = two_replicas();
    for start in 0..200 {
        let mut rig = Rig::open(&disk);
        rig.settle().unwrap();
        rig.parts.committer.seal().unwrap();
        assert!(rig.parts.committer.journalled() < 128 << 10, "start {start}");
        assert_eq!(rig.blocks().unwrap().len(), 2, "start {start}");
    }
}

#[test]
fn damage_to_blocks_concerns_their_replica_alone_and_what_follows_is_kept() {
    let disk = two_replicas();
    disk.flip("journal", 3 * 4096 + 17).unwrap();
    let mut rig = Rig::open(&disk);
    assert_eq!(suspects(&rig), [0]);
    assert!(!rig.parts.state.has_gaps());
    assert_eq!(rig.blocks().unwrap().into_iter().collect::<Vec<_>>(), [((1, 0), 8)]);
    rig.checkpoint().unwrap();
    assert_eq!(suspects(&Rig::open(&disk)), [0], "the mark is in the checkpoint");
}

#[test]
fn another_incarnation_is_not_marked() {
    let disk = two_replicas();
    disk.flip("journal", 3 * 4096 + 17).unwrap();
    let mut rig = Rig::open(&disk);
    rig.checkpoint().unwrap();
    rig.append([adopt(0, 7, 7), fill(0, 3, 1, 5)]).unwrap();
    rig.settle().unwrap();
    let mut rig = Rig::open(&disk);
    assert_eq!(suspects(&rig), [0; 0]);
    assert_eq!(rig.read(0, 0, 1).unwrap().data_blocks(), 0, "what the former one held is gone");
    assert_eq!(rig.read(0, 3, 1).unwrap().data_blocks(), 1);
}

#[test]
fn doubt_outlives_a_crash_at_every_change() {
    // A header in the middle; blocks.
    for (file, at, expected) in
        [("journal", 2 * 4096 + 30, vec![0, 1]), ("journal", 3 * 4096 + 17, vec![0])]
    {
        let mut stop = 1;
        loop {
            let disk = two_replicas();
            disk.flip(file, at).unwrap();
            disk.stop_after(stop);
            if let Ok(mut rig) = Rig::try_open(&disk, &SMALL) {
                let _ended = rig.checkpoint();
            }
            let stopped = disk.is_powered_off();
            disk.crash(&mut SeededRng::new(stop));
            let rig = Rig::open(&disk);
            assert_eq!(suspects(&rig), expected, "{file}, change {stop}");
            assert_eq!(rig.parts.state.has_gaps(), expected.len() > 1, "{file}, change {stop}");
            if !stopped {
                break;
            }
            stop += 1;
        }
        assert!(stop > 6, "the run has only {stop} changes");
    }
}

/// Opens with a different random stream, so that a new store gets a different id.
fn open_anew(disk: &MemDisk) -> Result<StoreComponents, OpenError> {
    let reporter = Reporter(Arc::new(|_| {}));
    open::open(&handle(disk), &SMALL, owner(), &mut SeededRng::new(77), &reporter)
}

fn bytes_of(disk: &MemDisk, name: &str) -> Option<Vec<u8>> {
    let file = disk.open(name, DiskOpenOptions::EXISTING).ok()?;
    let mut bytes = vec![0; usize::try_from(file.size().unwrap()).unwrap()];
    file.read_at(&mut bytes, 0).unwrap();
    Some(bytes)
}

/// The files of a store, or of one that was moved aside.
fn files(disk: &MemDisk, ending: &str) -> Vec<Option<Vec<u8>>> {
    let names = ["super", "journal", "data"].iter().chain(Rig::MAP_FILES);
    names.map(|name| bytes_of(disk, &format!("{name}{ending}"))).collect()
}

/// Stores damaged so that it is unknown which replicas they held.
fn nameless(nth: u32) -> MemDisk {
    let disk = two_replicas();
    let mut rig = Rig::open(&disk);
    rig.checkpoint().unwrap();
    match nth {
        0 => {
            let tail = rig.parts.applier.superblock.tail;
            assert!(tail > 0);
            disk.flip("journal", tail + 30).unwrap();
        }
        1 => [60, 4096 + 60].iter().for_each(|at| disk.flip("super", *at).unwrap()),
        2 => disk.remove("super").unwrap(),
        _ => disk.remove("journal").unwrap(),
    }
    disk.sync_dir().unwrap();
    disk
}

#[test]
fn a_store_that_cannot_name_what_it_held_is_kept_aside_and_another_begun() {
    for nth in 0..4 {
        let disk = nameless(nth);
        let before = files(&disk, "");
        let parts = open_anew(&disk).unwrap();
        assert!(parts.new && parts.state.is_empty(), "damage {nth}");
        assert_ne!(parts.superblock.store, Rig::open(&MemDisk::new()).parts.superblock.store);
        assert!(files(&disk, ".damaged-1") == before, "damage {nth}: something of it is gone");
        drop(parts);
        let mut rig = Rig::open(&disk);
        assert!(!rig.parts.new, "damage {nth}: the new one stays");
        rig.append([adopt(0, 9, 9), fill(0, 0, 1, 3)]).unwrap();
        rig.checkpoint().unwrap();
        // The next store to be moved aside gets the next number.
        disk.remove("super").unwrap();
        assert!(open_anew(&disk).unwrap().new);
        assert!(files(&disk, ".damaged-1") == before, "damage {nth}");
        assert!(bytes_of(&disk, "data.damaged-2").is_some());
    }
}

#[test]
#[ignore = "slow"]
fn setting_a_store_aside_may_be_cut_off_anywhere() {
    for nth in 0..4 {
        let mut stop = 1;
        loop {
            let disk = nameless(nth);
            let before = files(&disk, "");
            disk.stop_after(stop);
            let cut = open_anew(&disk).is_err();
            disk.crash(&mut SeededRng::new(stop));
            let parts = open_anew(&disk).unwrap();
            assert!(parts.state.is_empty());
            let kept = files(&disk, ".damaged-1") == before;
            assert!(kept, "damage {nth}, change {stop}: something is gone");
            assert!(bytes_of(&disk, "data.damaged-2").is_none(), "damage {nth}, change {stop}");
            if !cut {
                break;
            }
            stop += 1;
        }
        assert!(stop > 8, "damage {nth}: only {stop} changes");
    }
}

/// Runs a complete verification and everything that follows from it.
pub(super) fn verify(rig: &mut Rig) -> Result<(), StoreFailure> {
    rig.parts.shared.lock().verify_at = Some(0);
    while rig.parts.shared.lock().verify_at.is_some() {
        rig.parts.applier.verify_some()?;
    }
    while rig.tend_table()? {}
    Ok(())
}

/// Two replicas in the data file, a freed slot, and records after the checkpoint.
pub(super) fn used(disk: &MemDisk) -> Rig {
    let mut rig = Rig::open(disk);
    rig.append([fill(2, 0, 1, 1)]).unwrap();
    rig.checkpoint().unwrap();
    rig.append([Record::Erase { chunk: chunk(2) }, fill(0, 1, 1, 7)]).unwrap();
    rig.checkpoint().unwrap();
    rig.append([fill(1, 3, 1, 5)]).unwrap();
    rig.settle().unwrap();
    rig
}

/// One byte of everything that a start depends on: the table and both copies of a summary, or current map pages (of a
/// slot in use and of a freed one), both superblocks, the first checkpoint, and a record after it.
pub(super) fn relied_upon(rig: &Rig) -> Vec<(&'static str, u64)> {
    let tail = rig.parts.applier.superblock.tail % SMALL.journal_bytes;
    let [first, second, third] = match rig.parts.applier.superblock.table {
        Some(_) => [("table", 1), ("summary-1", 50), ("summary-1", 4096 + 9)],
        None => [("map", 4096 + 200), ("map", 2 * 4096 + 9), ("map", 5 * 4096 + 50)],
    };
    vec![
        first,
        second,
        third,
        ("super", 70),
        ("super", 4096 + 70),
        ("journal", tail + 120),
        ("journal", tail + 4096 + 120),
        ("journal", tail + 2 * 4096 + 7),
    ]
}

#[test]
fn whatever_rots_while_the_store_runs_is_found_by_a_verification_and_written_anew() {
    for nth in 0..8 {
        let disk = two_replicas();
        let mut rig = used(&disk);
        let expected = rig.blocks().unwrap();
        let (file, at) = relied_upon(&rig)[nth];
        disk.flip(file, at).unwrap();
        verify(&mut rig).unwrap();
        let mut rig = Rig::open(&disk);
        assert_eq!(suspects(&rig), [0; 0], "{file} at {at}");
        assert!(!rig.parts.state.has_gaps());
        assert_eq!(rig.blocks().unwrap(), expected, "{file} at {at}");
        // The store keeps working.
        rig.append([fill(0, 2, 1, 4)]).unwrap();
        rig.checkpoint().unwrap();
        assert_eq!(suspects(&Rig::open(&disk)), [0; 0]);
    }
}

#[test]
fn without_a_verification_the_same_damage_shows_at_the_next_start() {
    let damaged = (0..8).filter(|nth| {
        let disk = two_replicas();
        let rig = used(&disk);
        let (file, at) = relied_upon(&rig)[*nth];
        disk.flip(file, at).unwrap();
        let mut rig = Rig::open(&disk);
        rig.parts.new || !suspects(&rig).is_empty() || rig.blocks().is_err()
    });
    // One superblock or summary is enough; a freed slot has no owner; the last group looks torn.
    assert_eq!(
        damaged.collect::<Vec<_>>(),
        if Rig::MAP_FILES == ["map"] { &[0, 1, 5][..] } else { &[0, 5] }
    );
}

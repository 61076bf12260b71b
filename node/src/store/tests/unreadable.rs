//! Sectors that cannot be read: each costs no more than what it held, and a dead disk is left as it is.

use ashlar_env::disk::DiskOpenOptions;
use ashlar_env::disk::mem::FaultOn;

use super::damage::{relied_upon, suspects, two_replicas, two_replicas_at_rest, used, verify};
use super::*;

#[test]
fn an_unreadable_sector_that_holds_nothing_needed_costs_nothing_and_is_rewritten() {
    // Among them an earlier group, an older copy of a map page, and pages that were never written.
    let pages = [
        ("super", 0),
        ("super", 1),
        ("journal", 0),
        ("journal", 40),
        ("map", 0),
        ("map", 3),
        ("map", 50),
    ];
    for (file, page) in
        pages.into_iter().filter(|(file, _)| *file != "map" || Rig::MAP_FILES == ["map"])
    {
        let disk = two_replicas();
        let expected = used(&disk).blocks().unwrap();
        disk.make_unreadable(file, page * 4096).unwrap();
        let mut rig = Rig::open(&disk);
        assert_eq!(suspects(&rig), [0; 0], "{file}, page {page}");
        assert_eq!(rig.blocks().unwrap(), expected, "{file}, page {page}");
        assert!(is_readable(&disk, file, page * 4096), "{file}, page {page}");
    }
}

fn is_readable(disk: &MemDisk, file: &str, at: u64) -> bool {
    let file = disk.open(file, DiskOpenOptions::EXISTING).unwrap();
    file.read_at(&mut [0], at).is_ok()
}

#[test]
fn an_unreadable_group_is_never_taken_for_a_torn_one() {
    // Blocks in the middle, and of the last group; its header; all of it with its seal.
    for (disk, pages, expected) in [
        (two_replicas(), 3..4, &[0][..]),
        (two_replicas(), 5..6, &[1]),
        (two_replicas(), 4..5, &[0, 1]),
        (two_replicas_at_rest(), 4..7, &[0, 1]),
    ] {
        pages.clone().for_each(|page| disk.make_unreadable("journal", page * 4096).unwrap());
        for stop in 1..12 {
            let disk = disk.fork();
            disk.stop_after(stop);
            let _cut = Rig::try_open(&disk, &SMALL);
            disk.crash(&mut SeededRng::new(stop));
            assert_eq!(suspects(&Rig::open(&disk)), expected, "{pages:?}, change {stop}");
        }
    }
}

#[test]
fn an_unreadable_last_group_is_noticed_where_the_ring_wraps() {
    let disk = two_replicas();
    let mut rig = Rig::open(&disk);
    let end = |rig: &Rig| rig.parts.committer.cursor().end;
    while end(&rig) < SMALL.journal_bytes - 8 * 4096 {
        rig.append([fill(0, 0, 1, 1)]).unwrap();
        rig.checkpoint().unwrap();
    }
    rig.append([fill(0, 0, 10, 2)]).unwrap();
    assert_eq!(rig.step(), Ok(CommitStep::Wrote));
    disk.make_unreadable("journal", 0).unwrap();
    assert_eq!(suspects(&Rig::open(&disk)), [0, 1]);
}

#[test]
fn a_store_that_cannot_be_read_is_refused_and_not_changed() {
    let disk = two_replicas();
    let tail = used(&disk).parts.applier.superblock.tail / 4096;
    let map = if Rig::MAP_FILES == ["map"] { ("map", 0..100) } else { ("summary-1", 0..2) };
    for (file, pages) in [("super", 0..2), ("journal", tail..tail + 1), map] {
        let disk = disk.fork();
        pages.for_each(|page| disk.make_unreadable(file, page * 4096).unwrap());
        let before = disk.changes();
        let refused = Rig::try_open(&disk, &SMALL).err();
        assert!(matches!(refused, Some(OpenError::Disk(_))), "{file}: {refused:?}");
        assert_eq!(disk.changes(), before, "{file}");
    }
}

#[test]
fn an_error_that_passes_or_is_not_of_the_medium_is_no_damage() {
    let disk = two_replicas();
    disk.fail(FaultOn::Read, "journal", 0, libc::EIO);
    assert_eq!(suspects(&Rig::open(&disk)), [0; 0]);
    (0..2).for_each(|_| disk.fail(FaultOn::Read, "journal", 0, libc::ENOMEM));
    assert!(matches!(Rig::try_open(&disk, &SMALL), Err(OpenError::Disk(_))));
}

#[test]
fn a_verification_makes_up_for_any_unreadable_sector() {
    for nth in 0..9 {
        let disk = two_replicas();
        let mut rig = used(&disk);
        let expected = rig.blocks().unwrap();
        let older_copy = (Rig::MAP_FILES[0], 0);
        let (file, at) = relied_upon(&rig).get(nth).copied().unwrap_or(older_copy);
        disk.make_unreadable(file, at).unwrap();
        verify(&mut rig).unwrap();
        // Only these are repaired in place.
        assert!(
            !["super", "map"].contains(&file) || is_readable(&disk, file, at),
            "{file} at {at}"
        );
        let mut rig = Rig::open(&disk);
        assert_eq!(suspects(&rig), [0; 0], "{file} at {at}");
        assert_eq!(rig.blocks().unwrap(), expected, "{file} at {at}");
    }
}

#[test]
fn an_unreadable_block_costs_that_block_until_it_is_rewritten() {
    let disk = two_replicas();
    used(&disk);
    disk.make_unreadable("data", 4096).unwrap();
    let mut rig = Rig::open(&disk);
    assert!(matches!(rig.read(0, 1, 1), Err(ReadError::Disk { .. })));
    assert_eq!(rig.read(0, 0, 1).unwrap().data_blocks(), 1);
    rig.append([fill(0, 1, 1, 7)]).unwrap();
    rig.checkpoint().unwrap();
    assert_eq!(rig.read(0, 0, 2).unwrap().data_blocks(), 2);
}

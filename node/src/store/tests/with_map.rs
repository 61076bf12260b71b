//! Formats 4 and 5, which a store keeps until it is converted: the main suites again, and damage to map pages.
#![allow(clippy::duplicate_mod, reason = "the suites use the `Rig` of their parent")]

#[path = "crash.rs"]
mod crash;
#[path = "damage.rs"]
mod damage;
#[path = "full.rs"]
mod full;
#[path = "points.rs"]
mod points;
#[path = "postponed.rs"]
mod postponed;
#[path = "random.rs"]
mod random;
#[path = "unreadable.rs"]
mod unreadable;

use ashlar_env::disk::DiskOpenOptions;

use super::*;
use damage::{suspects, two_replicas, used, verify};

type Rig = RigOf<false>;

fn map_page(disk: &MemDisk, slot: u64, copy: u64) -> u64 {
    let at = (slot * 2 + copy) * 4096;
    let mut page = vec![0; 4096];
    disk.open("map", DiskOpenOptions::EXISTING).unwrap().read_at(&mut page, at).unwrap();
    assert!(page.iter().any(|byte| *byte != 0), "nothing was written there");
    at
}

#[test]
fn a_damaged_page_of_the_map_concerns_the_owner_that_its_older_copy_names() {
    // A checksum in the page; the checksum of the page itself.
    for byte in [200, 9] {
        let disk = two_replicas();
        let mut rig = Rig::open(&disk);
        rig.checkpoint().unwrap();
        rig.append([fill(0, 1, 1, 7)]).unwrap();
        rig.checkpoint().unwrap();
        // Slot 0 belongs to chunk 0 and was written twice, the second time to copy 1.
        disk.flip("map", map_page(&disk, 0, 1) + byte).unwrap();
        let mut rig = Rig::open(&disk);
        assert_eq!(suspects(&rig), [0], "byte {byte}");
        assert_eq!(rig.read(1, 0, 1).unwrap().data_blocks(), 1, "the other is whole");
        rig.append([fill(1, 1, 1, 3)]).unwrap();
        rig.checkpoint().unwrap();
        let mut rig = Rig::open(&disk);
        assert_eq!(suspects(&rig), [0], "byte {byte}");
        assert_eq!(rig.read(1, 0, 2).unwrap().data_blocks(), 2);
    }
}

#[test]
fn a_damaged_page_of_the_map_without_an_older_owner_concerns_all() {
    let disk = two_replicas();
    let mut rig = Rig::open(&disk);
    rig.checkpoint().unwrap();
    disk.flip("map", map_page(&disk, 1, 0) + 100).unwrap();
    let mut rig = Rig::open(&disk);
    assert_eq!(suspects(&rig), [0, 1]);
    assert!(!rig.parts.state.has_gaps(), "the records are all there");
    rig.checkpoint().unwrap();
    assert_eq!(suspects(&Rig::open(&disk)), [0, 1]);
}

#[test]
fn two_damaged_pages_are_not_pinned_on_one() {
    let disk = two_replicas();
    let mut rig = Rig::open(&disk);
    rig.checkpoint().unwrap();
    rig.append([fill(0, 1, 1, 7), fill(1, 1, 1, 7)]).unwrap();
    rig.checkpoint().unwrap();
    for slot in 0..2 {
        disk.flip("map", map_page(&disk, slot, 1) + 100).unwrap();
    }
    assert_eq!(suspects(&Rig::open(&disk)), [0, 1]);
}

#[test]
fn a_slot_that_damage_brings_back_does_not_take_the_place_of_a_later_one() {
    let disk = two_replicas();
    let mut rig = Rig::open(&disk);
    rig.checkpoint().unwrap();
    for n in [0, 1] {
        rig.append([Record::Erase { chunk: chunk(n) }]).unwrap();
    }
    rig.checkpoint().unwrap();
    rig.append([adopt(1, 3, 3), fill(1, 0, 1, 4)]).unwrap();
    rig.checkpoint().unwrap();
    // Chunk 1 is in slot 0 now; the page that marks slot 1 as free gets damaged.
    disk.flip("map", map_page(&disk, 1, 1) + 100).unwrap();
    let mut rig = Rig::open(&disk);
    assert_eq!(suspects(&rig), [1]);
    assert_eq!(rig.read(1, 0, 1).unwrap().data.first(), Some(&4));
    rig.append([adopt(1, 5, 5), fill(1, 0, 1, 6)]).unwrap();
    rig.checkpoint().unwrap();
    let mut rig = Rig::open(&disk);
    assert_eq!(suspects(&rig), [0; 0], "it is doubted once");
    assert_eq!(rig.read(1, 0, 1).unwrap().data.first(), Some(&6));
}

#[test]
fn a_verification_may_be_cut_off_anywhere() {
    let mut stop = 1;
    loop {
        let disk = two_replicas();
        let mut rig = used(&disk);
        let expected = rig.blocks().unwrap();
        disk.flip("map", map_page(&disk, 0, 1) + 200).unwrap();
        disk.flip("super", 70).unwrap();
        disk.stop_after(stop);
        let cut = verify(&mut rig).is_err();
        disk.crash(&mut SeededRng::new(stop));
        let mut rig = Rig::open(&disk);
        let marked = suspects(&rig);
        assert!(marked.is_empty() || (cut && marked == [0]), "change {stop}: {marked:?}");
        if marked.is_empty() {
            assert_eq!(rig.blocks().unwrap(), expected, "change {stop}");
        }
        if !cut {
            break;
        }
        stop += 1;
    }
    assert!(stop > 4, "the verification has only {stop} changes");
}

#[test]
fn an_unreadable_page_of_the_map_costs_its_owner_unless_that_is_unknown() {
    // Page 1 has an older copy with an owner, and page 2 has none.
    for (pages, expected) in [(&[1][..], &[0][..]), (&[2], &[0, 1]), (&[1, 2], &[0, 1])] {
        let disk = two_replicas();
        used(&disk);
        pages.iter().for_each(|page| disk.make_unreadable("map", page * 4096).unwrap());
        let mut rig = Rig::open(&disk);
        assert_eq!(suspects(&rig), expected, "{pages:?}");
        rig.checkpoint().unwrap();
        assert_eq!(suspects(&Rig::open(&disk)), expected, "{pages:?}");
    }
}

//! The checksum table: damage to it and its summaries, its cache, and its bounds.

use ashlar_env::disk::DiskOpenOptions;
use ashlar_env::disk::mem::FaultOn;
use ashlar_env::rng::Rng;

use super::damage::{suspects, verify};
use super::*;

fn file(disk: &MemDisk, name: &str) -> Arc<dyn ashlar_env::disk::DiskFile> {
    disk.open(name, DiskOpenOptions::EXISTING).unwrap()
}

pub(super) fn size_of_files(disk: &MemDisk) -> u64 {
    disk.list().unwrap().iter().map(|name| file(disk, name).size().unwrap()).sum()
}

/// Undoes the writes to a file, like a disk that has lost them.
fn put_back(disk: &MemDisk, earlier: &MemDisk, name: &str) {
    let mut pages = vec![0; usize::try_from(file(earlier, name).size().unwrap()).unwrap()];
    file(earlier, name).read_at(&mut pages, 0).unwrap();
    file(disk, name).write_at(&pages, 0).unwrap();
}

fn misses(rig: &Rig) -> u64 {
    rig.parts.shared.lock().table_status().lookups[1]
}

#[test]
fn a_lost_page_costs_its_blocks_until_they_are_rewritten_even_across_a_sweep() {
    for damage in [MemDisk::flip, MemDisk::make_unreadable] {
        let disk = MemDisk::new();
        Rig::with_twelve_slots(&disk);
        damage(&disk, "table", 4096 + 99).unwrap();
        let mut rig = Rig::open(&disk);
        for first in [0, 256, 512, 768] {
            assert!(matches!(rig.read(0, first, 1), Err(ReadError::Damaged { .. })));
            assert_eq!(rig.read(1, first, 1).unwrap().data_blocks(), 1);
            rig.append([fill(0, first, 1, 2)]).unwrap();
            verify(&mut rig).unwrap();
        }
        assert_eq!(Rig::open(&disk).blocks().unwrap().len(), 12);
    }
}

#[test]
fn a_sweep_reports_the_parts_of_a_lost_page() {
    let disk = MemDisk::new();
    Rig::with_twelve_slots(&disk);
    disk.flip("table", 4096 + 99).unwrap();
    let mut rig = Rig::open(&disk);
    verify(&mut rig).unwrap();
    let parts = [0, 256, 512, 768].map(|first| (chunk(0), BlockRange::new(first, 256)));
    assert_eq!(rig.parts.shared.lock().table.lost[..4], parts);
}

#[test]
fn an_outdated_page_does_not_vouch_for_outdated_blocks() {
    let disk = MemDisk::new();
    let mut rig = Rig::with_twelve_slots(&disk);
    let earlier = disk.fork();
    for mark in [2, 3] {
        rig.append([fill(0, 0, 1, mark)]).unwrap();
        verify(&mut rig).unwrap();
    }
    ["table", "data"].iter().for_each(|name| put_back(&disk, &earlier, name));
    let mut rig = Rig::open(&disk);
    assert!(rig.read(0, 0, 1).is_err());
    rig.append([fill(0, 1, 1, 4)]).unwrap();
    verify(&mut rig).unwrap();
    assert!(rig.read(0, 0, 1).is_err(), "a sweep has made the page valid");
}

#[test]
fn a_start_replaces_a_lost_copy_of_a_summary_and_gives_up_without_both() {
    let disk = MemDisk::new();
    Rig::with_twelve_slots(&disk);
    disk.flip("summary-0", 60).unwrap();
    let both = disk.fork();
    both.flip("summary-0", 4096 + 60).unwrap();
    assert!(Rig::open(&both).parts.new);
    let mut rig = Rig::open(&disk);
    while rig.tend_table().unwrap() {}
    disk.flip("summary-0", 4096 + 60).unwrap();
    let mut rig = Rig::open(&disk);
    assert_eq!((rig.blocks().unwrap().len(), suspects(&rig)), (12, vec![]));
}

#[test]
fn a_summary_of_an_unfinished_checkpoint_does_not_pass_for_a_later_one() {
    let disk = MemDisk::new();
    let mut rig = Rig::with_twelve_slots(&disk);
    rig.append([fill(2, 1, 1, 2)]).unwrap();
    disk.fail(FaultOn::Write, "super", 0, libc::EIO);
    assert!(rig.checkpoint().is_err());
    let earlier = disk.fork();
    let mut rig = Rig::open(&disk);
    rig.append([fill(2, 2, 1, 3)]).unwrap();
    rig.checkpoint().unwrap();
    put_back(&disk, &earlier, "summary-0");
    put_back(&disk, &earlier, "summary-1");
    assert!(Rig::open(&disk).parts.new, "a written block reads as a hole");
}

#[test]
fn a_page_that_a_sweep_has_replaced_during_its_read_is_not_cached() {
    let disk = MemDisk::new();
    let mut rig = Rig::with_twelve_slots(&disk);
    rig.read(1, 0, 1).unwrap();
    rig.append([fill(0, 256, 1, 2)]).unwrap();
    rig.begin_checkpoint();
    let range = BlockRange::new(0, 1);
    let request = ReadRequest { ticket: 0, chunk: chunk(0), range, status_only: false };
    let read = StoreShared::begin_read(&mut rig.parts.shared.lock(), request);
    let ResolvedRead::Disk(job) = read else { panic!("the block is in memory") };
    rig.settle().unwrap();
    assert_eq!(rig.parts.reader.run(vec![job]).remove(0).result.unwrap().data[0], 1);
    assert_eq!(rig.read(0, 256, 1).unwrap().data[0], 2);
}

#[test]
fn a_scan_reads_each_page_once_and_evicts_nothing() {
    let disk = MemDisk::new();
    let mut rig = Rig::with_twelve_slots(&disk);
    for part in 4..12 {
        for first in (0..64).step_by(8) {
            rig.append([fill(part / 4, part % 4 * 256 + first, 8, 2)]).unwrap();
            rig.settle().unwrap();
        }
    }
    verify(&mut rig).unwrap();
    let mut rig = Rig::open(&disk);
    rig.read(0, 0, 1).unwrap();
    rig.blocks().unwrap();
    rig.read(0, 0, 1).unwrap();
    assert_eq!(misses(&rig), 3);
}

#[test]
fn many_rounds_over_many_segments_need_no_space_and_lose_nothing() {
    const CHUNKS: u32 = 40;
    let options = StoreOptions { journal_bytes: 4 << 20, capacity_bytes: 256 << 20, ..SMALL };
    let (disk, mut rng, mut model) = (MemDisk::new(), SeededRng::new(5), Model::default());
    let mut below = |end: u32| u32::try_from(rng.below(end.into())).unwrap();
    let mut rig = Rig::try_open(&disk, &options).unwrap();
    for turn in 1..=nightly(40, 250) {
        for _ in 0..[1, 20, 300][below(3) as usize] {
            let (n, first) = (below(CHUNKS), below(4) * 256 + below(6));
            let record = match below(40) {
                0 => Record::Erase { chunk: chunk(n) },
                1..8 => zero(n, first, 3),
                8 => fill(n, first, 16, turn),
                _ => fill(n, first, 1, turn),
            };
            model.apply(&record);
            rig.append([record]).unwrap();
        }
        disk.set_capacity(Some(size_of_files(&disk)));
        rig.checkpoint().unwrap();
        if turn % 4 == 0 {
            rig = Rig::try_open(&disk, &options).unwrap();
            rig.check_slots();
            let mut found = Blocks::new();
            for n in 0..CHUNKS {
                let data = rig.read(n, 0, CHUNK_BLOCKS).unwrap();
                found.extend(data.iter().filter_map(|(block, it)| Some(((n, block), it?.1[0]))));
            }
            assert!(found == model.blocks, "turn {turn}");
        }
    }
    assert!(rig.parts.applier.superblock.table.unwrap().round > 5);
}

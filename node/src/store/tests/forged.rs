//! Volume content that looks like a group of the journal or like its blocks, also across upgrades and rollbacks.

use super::super::format::{GROUP_HEAD, GroupHead, GroupKind, JournalSecret, Superblock, as_u32};
use super::super::journal::Journal;
use super::super::journal_bypass::QueuedRecord;
use super::damage::{suspects, two_replicas};
use super::*;

/// Writes a block that is a header with a high number, at the place that it names. Call it before the ring wraps.
fn write_forged_head(rig: &mut Rig) {
    let end = rig.parts.committer.cursor().end;
    let head = GroupHead {
        head_bytes: as_u32(GROUP_HEAD),
        payload_blocks: 0,
        entries: 0,
        store: rig.parts.superblock.store,
        position: end + 4096,
        previous_end: 0,
        number: 1 << 60,
        start: StartNumber(0),
        previous_crc: 0,
        kind: GroupKind::Records,
        tag: 0,
        block_ends: 0,
    };
    let mut block = vec![0; BLOCK_SIZE];
    head.seal(&mut block);
    let sums = BlockChecksums::Full([crc32c::crc32c(&block)].into_iter().collect());
    let data = BlockData { range: BlockRange::new(0, 1), sums, data: block.into() };
    rig.append([Record::Fill { chunk: chunk(0), data }]).unwrap();
    rig.settle().unwrap();
}

#[test]
fn content_that_looks_like_a_group_makes_no_replica_suspect() {
    let upgraded = stored::disk_of(include_bytes!("stored/version-4.zst"));
    for disk in [two_replicas(), upgraded] {
        write_forged_head(&mut Rig::open(&disk));
        let mut rig = Rig::open(&disk);
        assert_eq!(suspects(&rig), [0; 0]);
        rig.checkpoint().unwrap();
        assert_eq!(suspects(&Rig::open(&disk)), [0; 0]);
    }
}

/// What a release without tags does: it clears the secret, and then journals two records of two pages each.
fn roll_back(disk: &MemDisk) {
    let rig = Rig::open(disk);
    let sb = Superblock { secret: JournalSecret::default(), ..rig.parts.superblock };
    for sequence in [sb.sequence + 1, sb.sequence + 2] {
        apply::write_superblock(&*rig.parts.applier.super_file, &Superblock { sequence, ..sb })
            .unwrap();
    }
    let file = disk.open("journal", ashlar_env::disk::DiskOpenOptions::EXISTING).unwrap();
    let cursor = rig.parts.committer.cursor();
    let mut journal =
        Journal::new(file, sb.journal_bytes, (sb.store, 0), sb.start, cursor, sb.tail);
    for record in [fill(0, 1, 1, 2), fill(1, 1, 1, 2)] {
        let staged =
            journal.stage_records(&[QueuedRecord { seq: JournalSeq(1), record, slots: vec![] }]);
        journal.write(&staged).unwrap();
    }
}

#[test]
fn groups_of_a_rollback_are_replayed_and_prove_damage_wherever_the_next_upgrade_is_cut_off() {
    for stop in 1..14 {
        let disk = two_replicas();
        roll_back(&disk);
        disk.stop_after(stop);
        let _cut = Rig::try_open(&disk, &SMALL);
        disk.crash(&mut SeededRng::new(stop));
        let damaged = disk.fork();
        damaged.flip("journal", 6 * 4096 + 30).unwrap();
        assert_eq!(suspects(&Rig::open(&damaged)), [0, 1], "change {stop}");
        let mut rig = Rig::open(&disk);
        assert_eq!(rig.blocks().unwrap().len(), 4, "change {stop}");
        write_forged_head(&mut rig);
        assert_eq!(suspects(&Rig::open(&disk)), [0; 0], "change {stop}");
    }
}

/// All such blocks have the same checksum.
fn ending_in_its_crc(mark: u8) -> Vec<u8> {
    let mut block = vec![mark; BLOCK_SIZE - 4];
    block.extend(crc32c::crc32c(&block).to_le_bytes());
    block
}

#[test]
fn an_older_block_with_the_same_checksum_does_not_pass_for_the_content_of_a_group() {
    // The write of the block is torn off, or lost by the disk.
    for (is_sealed, expected) in [(false, &[][..]), (true, &[0])] {
        let disk = two_replicas();
        let mut rig = Rig::open(&disk);
        let (block, at) = (ending_in_its_crc(1), rig.parts.committer.cursor().end + 4096);
        let sums = BlockChecksums::Full([crc32c::crc32c(&block)].into_iter().collect());
        let data = BlockData { range: BlockRange::new(0, 1), sums, data: block.into() };
        rig.append([Record::Fill { chunk: chunk(0), data }]).unwrap();
        rig.settle().unwrap();
        if is_sealed {
            rig.parts.committer.seal().unwrap();
        }
        let journal = disk.open("journal", ashlar_env::disk::DiskOpenOptions::EXISTING).unwrap();
        journal.write_durable(&ending_in_its_crc(2), at).unwrap();
        let mut rig = Rig::open(&disk);
        assert_eq!(rig.read(0, 0, 1).unwrap().data[0], 9);
        assert_eq!(suspects(&rig), expected);
    }
}

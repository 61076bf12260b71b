//! What a store keeps in memory between two checkpoints, and how writes wait for one.

use ashlar_env::disk::mem::FaultOn;

use super::*;

/// A store that closes a period after this many blocks.
fn with_periods_of(blocks: u64) -> StoreOptions {
    StoreOptions { checkpoint_bytes: blocks * BLOCK_SIZE as u64, ..SMALL }
}

/// Writes blocks, but applies nothing. Returns the step that ended the journal's work.
fn journal(rig: &mut Rig, blocks: u32) -> CommitStep {
    rig.append([fill(0, 0, blocks, 2)]).unwrap();
    let steps = std::iter::repeat_with(|| rig.step().unwrap());
    steps.take(9).find(|step| *step != CommitStep::Wrote).unwrap()
}

#[test]
fn journalled_content_does_not_keep_the_buffer_that_it_arrived_in() {
    let mut rig = Rig::open(&MemDisk::new());
    let received = Bytes::from(vec![3; 32 * BLOCK_SIZE]);
    let data = BlockData { data: received.slice(..BLOCK_SIZE), ..content(0, 1, 3, false) };
    rig.append([Record::Fill { chunk: chunk(0), data }]).unwrap();
    assert!(received.is_unique());
    rig.settle().unwrap();
    assert!(rig.read(0, 0, 1).unwrap().data == received[..BLOCK_SIZE]);
}

#[test]
fn much_content_closes_a_period_and_holds_the_next_one_back() {
    let mut rig = Rig::try_open(&MemDisk::new(), &with_periods_of(4)).unwrap();
    let mut write = |blocks| (journal(&mut rig, blocks), rig.parts.shared.lock().is_applying());
    assert_eq!(write(4), (CommitStep::Idle, false));
    assert_eq!(write(1), (CommitStep::Idle, true));
    assert_eq!(write(2), (CommitStep::Idle, true));
    assert_eq!(write(1), (CommitStep::NeedsApply, true));
    rig.settle().unwrap();
    assert_eq!((rig.durable(), rig.parts.shared.lock().checkpoints), (4, 1));
}

/// Otherwise it would be full long before the checkpoint ends, and all writes would wait for the rest of it.
#[test]
fn the_next_period_is_not_full_before_the_checkpoint_ends() {
    let mut rig = Rig::try_open(&MemDisk::new(), &with_periods_of(10)).unwrap();
    assert_eq!([11, 8].map(|blocks| journal(&mut rig, blocks)), [CommitStep::Idle; 2]);
    rig.parts.shared.lock().progress = 600;
    assert_eq!(journal(&mut rig, 1), CommitStep::NeedsApply);
    rig.parts.shared.lock().progress = 700;
    assert_eq!(rig.step(), Ok(CommitStep::Wrote));
}

#[test]
fn a_checkpoint_that_only_frees_slots_reports_its_progress_by_pages() {
    const CHUNKS: u32 = 150;
    let options = StoreOptions { journal_bytes: 16 << 20, capacity_bytes: 1 << 30, ..SMALL };
    let disk = MemDisk::new();
    let mut rig = RigOf::<false>::try_open(&disk, &options).unwrap();
    for slot in 0..4 * CHUNKS {
        while rig.append([fill(slot / 4, slot % 4 * 256, 1, 2)]).is_err() {
            assert!(rig.grow());
        }
    }
    rig.checkpoint().unwrap();
    rig.parts.committer.freed_slots_max = usize::MAX;
    rig.append((0..CHUNKS).map(|n| Record::Erase { chunk: chunk(n) })).unwrap();
    // The failure stops the checkpoint in its second batch of pages.
    disk.fail(FaultOn::Write, "map", 300, libc::EIO);
    assert!(rig.checkpoint().is_err());
    assert_eq!(rig.parts.shared.lock().progress, 1000 * 256 / 600);
}

#[test]
fn replayed_content_counts_for_the_first_period() {
    let (disk, options) = (MemDisk::new(), with_periods_of(4));
    journal(&mut Rig::try_open(&disk, &options).unwrap(), 4);
    let mut rig = Rig::try_open(&disk, &options).unwrap();
    journal(&mut rig, 1);
    assert!(rig.parts.shared.lock().is_applying());
}

#[test]
fn a_period_takes_at_least_as_much_content_as_its_checkpoint_has_journalled() {
    let mut rig = Rig::try_open(&MemDisk::new(), &with_periods_of(1)).unwrap();
    rig.append((0..100).map(|n| adopt(n, 1, 1))).unwrap();
    rig.checkpoint().unwrap();
    let blocks = u32::try_from(rig.parts.committer.journalled()).unwrap() / 4096;
    assert!(blocks > 3, "{blocks}");
    let closes = [blocks - 1, 3].map(|blocks| {
        journal(&mut rig, blocks);
        rig.parts.shared.lock().is_applying()
    });
    assert_eq!(closes, [false, true]);
}

#[test]
fn a_large_checkpoint_does_not_use_up_the_head_start_of_the_next_period() {
    let mut rig = Rig::open(&MemDisk::new());
    rig.append((0..100).map(|n| adopt(n, 1, 1))).unwrap();
    rig.settle().unwrap();
    rig.parts.shared.lock().checkpoint_wanted = true;
    assert_eq!(rig.step(), Ok(CommitStep::Wrote));
    let steps = [3, 3, 1].map(|blocks| journal(&mut rig, blocks));
    assert_eq!(steps, [CommitStep::Idle, CommitStep::Idle, CommitStep::NeedsApply]);
}

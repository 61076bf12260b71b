//! What a store keeps in memory between two checkpoints.

use super::*;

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
    let options = StoreOptions { checkpoint_bytes: 4 * BLOCK_SIZE as u64, ..SMALL };
    let mut rig = Rig::try_open(&MemDisk::new(), &options).unwrap();
    let mut write = |blocks| {
        rig.append([fill(0, 0, blocks, 2)]).unwrap();
        let steps = std::iter::repeat_with(|| rig.step().unwrap());
        let end = steps.take(9).find(|step| *step != CommitStep::Wrote);
        (end, rig.parts.shared.lock().is_applying())
    };
    assert_eq!(write(4), (Some(CommitStep::Idle), false));
    assert_eq!(write(1), (Some(CommitStep::Idle), true));
    assert_eq!(write(2), (Some(CommitStep::Idle), true));
    assert_eq!(write(1), (Some(CommitStep::NeedsApply), true));
    rig.settle().unwrap();
    assert_eq!((rig.durable(), rig.parts.shared.lock().checkpoints), (4, 1));
}

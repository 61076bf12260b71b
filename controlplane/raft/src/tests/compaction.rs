//! What stays in the log behind a snapshot.

use super::*;
use crate::storage::RaftStorage;
use raft::prelude::Entry;

#[test]
fn few_large_entries_stay_behind_a_snapshot_however_many_may() {
    let (log, snapshots) = (Arc::new(MemDisk::new()), Arc::new(MemDisk::new()));
    let sizes = LogOptions { segment_bytes: 64 << 10, spare_segments: 1 };
    let mut storage = RaftStorage::open(log, snapshots, sizes, &[1], StartMode::Bootstrap).unwrap();
    let entry = |index| Entry { index, term: 1, data: vec![7; 20_000].into(), ..Entry::default() };
    storage.append((2..=41).map(entry).collect()).unwrap();
    storage.sync().unwrap();
    assert_eq!(storage.entry_bytes(), 800_000);
    // The last one is not applied yet.
    storage.compact(40, Vec::new(), 0).unwrap();
    assert_eq!((storage.entry_bytes(), storage.base_index()), (260_000, 28));
    storage.compact(41, Vec::new(), 41).unwrap();
    assert_eq!(storage.base_index(), 40, "fewer stay if fewer may");
}

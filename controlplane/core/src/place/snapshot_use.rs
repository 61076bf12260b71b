//! What local snapshots count for in the quotas of projects.
//!
//! They count for what the stores have been promised for them: all that a chunk has written, but at most its size for
//! each snapshot. So a volume and its snapshots never hold more than they count for, however it is written later.

use crate::liveness::written::WrittenChunks;
use crate::state::ZoneState;
use alloc::collections::BTreeMap;
use ashlar_types::limit::PART_BLOCKS;
use ashlar_types::{BLOCK_SIZE, VolumeId};

/// The part that a layered chunk takes for its table. It is no data of the project.
const TABLE_BYTES: u64 = PART_BLOCKS as u64 * BLOCK_SIZE as u64;

/// The local snapshots of a volume or a project.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotCharge {
    /// The number of listed local snapshots.
    pub count: u64,
    /// The most that they hold in one replica, with the deleted ones that linked clones keep.
    pub bytes: u64,
}

/// Counts local snapshots in one state of the zone.
#[derive(Debug)]
pub struct SnapshotMeter<'a> {
    state: &'a ZoneState,
    written: &'a WrittenChunks,
    /// How many deleted snapshots each parent keeps for its clones.
    unlisted: BTreeMap<VolumeId, usize>,
}

impl<'a> SnapshotMeter<'a> {
    /// With the sizes that nodes have reported.
    #[must_use]
    pub fn new(state: &'a ZoneState, written: &'a WrittenChunks) -> Self {
        let unlisted = state.clones().into_iter().filter_map(|(parent, clones)| {
            Some((parent, state.layers(parent)?.unlisted(clones.into_iter().map(|(_, base)| base))))
        });
        Self { state, written, unlisted: unlisted.collect() }
    }

    /// The snapshots that a volume has.
    #[must_use]
    pub fn of_volume(&self, volume: VolumeId) -> SnapshotCharge {
        self.after(volume, 0, 0)
    }

    /// The same after so many have been added and deleted.
    #[must_use]
    pub fn after(&self, volume: VolumeId, added: usize, deleted: usize) -> SnapshotCharge {
        let listed = self.state.layers(volume).map_or(0, |layers| layers.snapshots.len());
        let count = (listed + added).saturating_sub(deleted) as u64;
        let frozen = count + self.unlisted.get(&volume).copied().unwrap_or(0) as u64;
        let chunks = self.written.in_volume(volume).take_while(|_| frozen > 0);
        let held = chunks.map(|(chunk, charge)| {
            let lanes = self.state.config(chunk).and_then(|config| config.layout().lanes());
            let data = charge.written.saturating_sub(lanes.map_or(0, |_| TABLE_BYTES));
            data.min(self.state.bytes_of(chunk) * frozen)
        });
        SnapshotCharge { count, bytes: held.sum() }
    }

    /// The sums for the projects that `is_meant` selects, with their volumes in the recycle bin.
    pub fn of_projects(
        &self,
        is_meant: impl Fn(&str) -> bool,
    ) -> BTreeMap<&'a str, SnapshotCharge> {
        let mut all = BTreeMap::<_, SnapshotCharge>::new();
        for (id, _) in self.state.layered_volumes() {
            let project = self.state.volume(id).and_then(|volume| self.state.owner(volume));
            if let Some(project) = project.filter(|project| is_meant(project)) {
                let (sum, own) = (all.entry(project).or_default(), self.of_volume(id));
                sum.count += own.count;
                sum.bytes += own.bytes;
            }
        }
        all
    }
}

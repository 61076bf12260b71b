//! The descriptors that nodes have returned to the leader of a rescued zone, and the commands that follow from them.
//!
//! A node returns them before it answers a query, so a volume's descriptors are here before it settles.

use crate::state::command::ZoneAction;
use crate::state::rescue::FOLLOWS_NODES;
use crate::state::rescue::descriptor::VolumeDescriptor;
use crate::state::restore::RestoreChange;
use crate::state::{VOLUMES_MAX, VolumeRecord, ZoneState};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use ashlar_types::{ByteSize, VolumeId};
use thiserror::Error;

/// Most descriptors that are kept: those of the zone's volumes, and as many of unknown ones.
const KEPT_MAX: usize = 2 * VOLUMES_MAX;
/// Most volumes that one command changes, and most restores that advance at a time.
const FOLLOWED_MAX: usize = 128;

/// Why a volume's record cannot be relied on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum OutdatedRecord {
    /// Its size may be wrong.
    #[error(
        "no node has reported on the volume since the control plane was rescued; start its nodes"
    )]
    Unconfirmed,
    /// Its size is wrong.
    #[error(
        "the rescued control plane has missed the volume's growth to {}; start all nodes and run \
         `ashlar upgrade finalize`, or repeat the growth",
        ByteSize(*.0)
    )]
    TooSmall(u64),
}

/// What the leader has heard, as long as it may matter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReturnedDescriptors {
    /// The newest of each volume.
    newest: BTreeMap<VolumeId, VolumeDescriptor>,
    /// Volumes that a client has attached after their restore had finished.
    restored: BTreeSet<VolumeId>,
    /// The revision of the state from which nothing followed.
    checked_at: Option<u64>,
}

impl ReturnedDescriptors {
    pub(crate) const fn new() -> Self {
        Self { newest: BTreeMap::new(), restored: BTreeSet::new(), checked_at: None }
    }

    /// A node has returned a descriptor.
    pub fn on_returned(&mut self, id: VolumeId, found: VolumeDescriptor) {
        let is_new = |known: &VolumeDescriptor| found.revision > known.revision;
        if self.newest.get(&id).map_or(self.newest.len() < KEPT_MAX, is_new) {
            self.newest.insert(id, found);
            self.checked_at = None;
        }
    }

    /// A client has proved that the volume's restore has finished.
    pub fn on_restored(&mut self, id: VolumeId) {
        self.restored.insert(id);
        self.checked_at = None;
    }

    pub(crate) fn get(&self, id: VolumeId) -> Option<&VolumeDescriptor> {
        self.newest.get(&id)
    }

    /// The size that clients have seen, if the zone knows a smaller one.
    #[must_use]
    pub fn missed_size(&self, volume: &VolumeRecord) -> Option<u64> {
        Some(self.get(volume.id)?.size_bytes).filter(|size| *size > volume.geometry.size_bytes())
    }

    /// Checks that a volume's record has its true size.
    ///
    /// # Errors
    /// It has not, or that is not known yet.
    pub fn check(&self, state: &ZoneState, volume: &VolumeRecord) -> Result<(), OutdatedRecord> {
        if self.get(volume.id).is_none() && state.check_settled(volume.id).is_err() {
            return Err(OutdatedRecord::Unconfirmed);
        }
        self.missed_size(volume).map_or(Ok(()), |size| Err(OutdatedRecord::TooSmall(size)))
    }

    /// The descriptor for the nodes of a volume; none while theirs may be the better one.
    #[must_use]
    pub fn for_nodes(&self, state: &ZoneState, id: VolumeId) -> Option<VolumeDescriptor> {
        let is_sure =
            state.check_settled(id).is_ok() && self.missed_size(state.volume(id)?).is_none();
        state.descriptor(id).filter(|_| is_sure)
    }

    /// The next commands by which the state, at this revision, follows. No chunk may settle before there are none.
    pub fn due(&mut self, state: &ZoneState, revision: u64) -> Vec<ZoneAction> {
        if self.checked_at == Some(revision) {
            return Vec::new();
        }
        self.restored.retain(|id| state.restoring(*id).is_some());
        let ids: BTreeSet<&VolumeId> = self.newest.keys().chain(&self.restored).collect();
        let restores = ids.into_iter().filter_map(|id| self.restore_step(state, *id));
        let mut actions: Vec<ZoneAction> = restores.take(FOLLOWED_MAX).collect();
        let all = self.newest.iter().filter(|_| state.level() >= FOLLOWS_NODES);
        let ahead = all.filter(|(id, found)| state.followed(**id, found).is_some());
        let ahead = ahead.take(FOLLOWED_MAX).map(|(id, found)| (*id, found.clone()));
        let found: Vec<_> = ahead.collect();
        actions.extend((!found.is_empty()).then_some(ZoneAction::FollowNodes { found }));
        if actions.is_empty() {
            self.checked_at = Some(revision);
            self.newest.retain(|id, found| {
                let largest = found.size_bytes.max(found.growing_to_bytes);
                state.check_settled(*id).is_err()
                    || state.volume(*id).is_none_or(|known| known.geometry.size_bytes() < largest)
            });
        }
        actions
    }

    fn restore_step(&self, state: &ZoneState, id: VolumeId) -> Option<ZoneAction> {
        let known = state.restoring(id)?;
        let found = self.get(id).map(|found| found.restore.as_ref());
        let finished = self.restored.contains(&id)
            || found.is_some_and(|restore| restore.is_none_or(|restore| restore.finished));
        let is_prepared = found.flatten().is_some_and(|restore| restore.prepared);
        let change = RestoreChange { generation: state.volume(id)?.generation.0, finished };
        (finished || (is_prepared && !known.prepared))
            .then_some(ZoneAction::AdvanceRestore { volume: id, change })
    }
}

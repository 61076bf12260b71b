//! Decides which volumes have ended, so that nodes can forget their erased replicas.
//!
//! A volume unknown to this state has not necessarily ended: a deposed leader, or one running after a rescue, may never
//! have seen it.

use crate::state::ZoneState;
use ashlar_types::VolumeId;
use ashlar_types::message::cluster::NotedVolume;

/// Position of the creation time in a volume id (UUID version 7).
const TIME_SHIFT: u32 = 80;

impl ZoneState {
    /// Whether a volume that a node had replicas of is deleted, and none of its replicas is left. Ids are never used
    /// again, so this is for ever.
    #[must_use]
    pub fn has_ended(&self, noted: &NotedVolume) -> bool {
        let volume = noted.volume;
        // Since a rescue all epochs are above those of the lost members, and only volumes with such epochs are
        // certain to have been known here.
        let is_of_this_state = volume.zone == self.zone()
            && volume.uuid >> TIME_SHIFT <= u128::from(self.clock_millis())
            && noted.upto >= self.floor();
        is_of_this_state && self.volume(volume).is_none() && !self.is_erasing(volume)
    }

    /// Whether replicas of a volume are still to be erased.
    fn is_erasing(&self, volume: VolumeId) -> bool {
        self.erasures_of_volume(volume).next().is_some()
    }
}

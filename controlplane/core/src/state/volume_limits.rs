//! The IOPS and bandwidth limits of volumes. Nodes enforce them.

use crate::state::apply::{CommandRefusal, CommandResult};
use crate::state::records::TaggedRecord;
use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use ashlar_types::message::load::IoLimit;
use ashlar_types::{VolumeId, codec};

/// Its id is the volume's. It stays when the limits are removed, so that a node that was away is told.
///
/// 0 means unlimited. In a command, an absent limit stays as it is.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct VolumeLimitRecord {
    /// Requests per second.
    #[prost(uint64, optional, tag = "1")]
    pub iops: Option<u64>,
    /// Bytes per second.
    #[prost(uint64, optional, tag = "2")]
    pub bytes_per_second: Option<u64>,
}

impl VolumeLimitRecord {
    /// The volume whose limits have this key.
    #[must_use]
    pub fn volume_of(key: &Key) -> Option<VolumeId> {
        let Key::Record(Self::KIND, id) = key else { return None };
        codec::decode(id).ok()
    }

    /// The limits after this change.
    #[must_use]
    pub fn applied_to(self, before: Option<IoLimit>) -> IoLimit {
        let before = before.unwrap_or_default();
        IoLimit {
            iops: self.iops.unwrap_or(before.iops),
            bytes_per_second: self.bytes_per_second.unwrap_or(before.bytes_per_second),
            ..before
        }
    }
}

impl ZoneState {
    /// The limits that hold for a volume; `None` if it never had any, and its project has no ceiling.
    #[must_use]
    pub fn volume_limits(&self, volume: VolumeId) -> Option<IoLimit> {
        let own = self.own_limits(volume);
        let limits = self.below_ceiling(&self.volume(volume)?.name, own.unwrap_or_default());
        (own.is_some() || limits != IoLimit::default()).then_some(limits)
    }

    /// Those that were set for the volume itself.
    #[must_use]
    pub fn own_limits(&self, volume: VolumeId) -> Option<IoLimit> {
        let all = Some(&self.records.volume_limits).filter(|all| !all.is_empty())?;
        Some(all.get(&codec::encode(&volume))?.applied_to(None))
    }

    pub(super) fn limit_volume(
        &mut self,
        id: VolumeId,
        change: VolumeLimitRecord,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        let volume = self.volume(id).ok_or(CommandRefusal::VolumeNotFound(id))?.clone();
        let IoLimit { iops, bytes_per_second, .. } = change.applied_to(self.own_limits(id));
        let record =
            VolumeLimitRecord { iops: Some(iops), bytes_per_second: Some(bytes_per_second) };
        self.put_record(&codec::encode(&id), record, changed);
        Ok(CommandResult::Volume { volume })
    }

    pub(super) fn forget_volume_limits(&mut self, volume: VolumeId, changed: &mut BTreeSet<Key>) {
        if let Some((id, _)) = self.records.volume_limits.remove_entry(&codec::encode(&volume)) {
            changed.insert(Key::Record(VolumeLimitRecord::KIND, id));
        }
    }
}

//! Takes in a volume that only the nodes knew. Its chunks are then settled like all others.
//!
//! `plan/adopt.rs` decides whether a volume may be adopted, and as what.

use super::FOLLOWS_NODES;
use crate::state::apply::{CommandRefusal, CommandResult};
use crate::state::command::StoreLocation;
use crate::state::modify::VolumeChange;
use crate::state::operation::OperationChange;
use crate::state::rescue::descriptor::VolumeDescriptor;
use crate::state::salvage::AtRisk;
use crate::state::{Chunk, Key, VolumeRecord, ZoneState};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use alloc::{format, vec};
use ashlar_types::{ChunkConfig, ChunkIndex, Epoch, Generation, VolumeId, wire_struct};

/// A volume that is to be adopted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundVolume {
    /// Its id.
    pub id: VolumeId,
    /// What it becomes.
    pub descriptor: VolumeDescriptor,
    /// A configuration of each chunk that nodes have.
    pub configs: Vec<ChunkConfig>,
    /// Where the other chunks begin again, empty.
    pub place: StoreLocation,
}

wire_struct! { FoundVolume { id, descriptor, configs, place } }

/// Every node has reported since a rescue, and all that they held is adopted. A zone has one, with an empty id.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct AdoptionEndRecord {
    /// The floor of that rescue.
    #[prost(uint64, tag = "1")]
    pub floor: u64,
}

impl ZoneState {
    /// Whether a known node may still hold a volume that the latest rescue has lost.
    pub(crate) fn is_adopting(&self) -> bool {
        let has_ended = self.records.adoption_end.values().any(|end| end.floor == self.floor().0);
        self.rescued().is_some() && self.level() >= FOLLOWS_NODES && !has_ended
    }

    pub(in crate::state) fn adopt(
        &mut self,
        found: &FoundVolume,
        changed: &mut BTreeSet<Key>,
    ) -> Result<(), CommandRefusal> {
        let FoundVolume { id, descriptor, .. } = found;
        // The call may have come twice.
        let Some(rescue) = self.rescued().filter(|_| self.volume(*id).is_none()).cloned() else {
            return Ok(());
        };
        let geometry = descriptor.geometry(descriptor.size_bytes);
        let geometry = geometry.ok_or(CommandRefusal::Placement)?;
        if !self.may_add(1, geometry.chunk_count() as usize) {
            return Err(CommandRefusal::TooManyVolumes);
        }
        let first = found.configs.first();
        let volume = VolumeRecord {
            id: *id,
            name: Default::default(),
            geometry,
            copies_wanted: first.map_or(1, |config| config.copies_wanted),
            copies_min: first.map_or(1, |config| config.copies_min),
            ready: true,
            generation: Generation(descriptor.generation),
            attachment: None,
            // The rules for volumes from before the rescue apply, whatever the clocks said.
            created_millis: descriptor.created_millis.min(rescue.at_millis),
        };
        let configs = self.configs_of_found(&volume, found).ok_or(CommandRefusal::Placement)?;
        self.put_volume(volume);
        let name = self.adopted_name(*id, descriptor);
        self.take_name(descriptor, changed);
        let kept_until = self.clock_millis + self.recycle_millis();
        let purge_millis = descriptor.purge_millis.map(|millis| millis.max(kept_until));
        let next = VolumeDescriptor { name, purge_millis, ..descriptor.clone() };
        self.put_described(*id, &next, changed);
        for config in configs {
            let ChunkConfig { chunk, epoch, primary, .. } = config;
            if self.is_settled(&config) {
                let (at_millis, by) = (rescue.at_millis, rescue.by.clone());
                let risk = AtRisk { epoch, primary, complete_to: Epoch(0), at_millis, by };
                self.note_risk(chunk, risk, changed);
            }
            self.put_chunk(Chunk { config, readopting: Vec::new() });
            changed.insert(Key::Chunk(chunk));
        }
        if let Some(restore) = next.restore {
            if !restore.finished {
                self.continue_restore(*id, &restore.source, changed);
            }
            self.put_restore(*id, restore, changed);
        }
        if next.error_after_millis > 0 {
            self.error_after.insert(*id, next.error_after_millis);
            changed.insert(Key::ErrorAfter(*id));
        }
        let keys =
            VolumeChange { key: next.key, master_key: next.master_key, ..Default::default() };
        self.modify(*id, &keys, changed).map(drop)
    }

    /// Starts a restore's operation again, after the steps that made its volume. Without room for it, the volume still
    /// fills while it is attached.
    fn continue_restore(&mut self, id: VolumeId, snapshot: &str, changed: &mut BTreeSet<Key>) {
        // The snapshot is field 1 of the request.
        let (kind, text, mut bytes) =
            ("volume-restore".into(), format!("{id} from {snapshot}"), Vec::new());
        prost::encoding::string::encode(1, &snapshot.into(), &mut bytes);
        let start = OperationChange { kind, text, bytes, ..Default::default() };
        if let Ok(CommandResult::Operation { number }) = self.operate(&start, changed)
            && let Some(operation) =
                self.records.operations.get_mut(number.to_be_bytes().as_slice())
        {
            operation.outputs = vec![Vec::new(), format!("{id}").into()];
        }
    }

    /// One for each chunk. Only those of missing chunks are settled.
    fn configs_of_found(
        &self,
        volume: &VolumeRecord,
        found: &FoundVolume,
    ) -> Option<Vec<ChunkConfig>> {
        let fits = |config: &&ChunkConfig| {
            config.chunk.volume == volume.id
                && config.layout().visible_blocks() == volume.geometry.chunk_blocks()
                && !self.is_settled(config)
                && config.check().is_ok()
        };
        let held = found.configs.iter().filter(fits);
        let held: BTreeMap<_, _> = held.map(|config| (config.chunk.index, config)).collect();
        let single = VolumeRecord { copies_wanted: 1, copies_min: 1, ..volume.clone() };
        let (copies_wanted, copies_min) = (volume.copies_wanted, volume.copies_min);
        let config = |index| match held.get(&index) {
            Some(config) => Some((*config).clone()),
            None => {
                let empty = self.first_chunk(&single, index, &[found.place])?.config;
                Some(ChunkConfig { copies_wanted, copies_min, ..empty })
            }
        };
        let all = (0..volume.geometry.chunk_count()).map(ChunkIndex).map(config);
        all.collect::<Option<_>>().filter(|_| held.len() == found.configs.len())
    }
}

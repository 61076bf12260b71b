//! What a volume can have besides its size: limits, a key, and another number of replicas.
//!
//! Writes need two replicas if three or more are wanted, and otherwise one. So a change across that line takes two steps
//! (design.md section 3):
//! - up: writes need two only once all replicas are filled, or they would wait for the fill;
//! - down: first two are wanted and needed, until no other replica exists. So no replica is left that believes in a
//!   minimum of two while a single one acknowledges writes: snapshots and rescues rely on that.

use crate::state::apply::{CommandRefusal, CommandResult};
use crate::state::volume_limits::VolumeLimitRecord;
use crate::state::{Chunk, Key, VolumeRecord, ZoneState};
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::{ChunkConfig, VolumeId, codec};

/// What is absent stays as it is. Its first two fields are those of [`VolumeLimitRecord`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct VolumeChange {
    /// Requests per second.
    #[prost(uint64, optional, tag = "1")]
    pub iops: Option<u64>,
    /// Bytes per second.
    #[prost(uint64, optional, tag = "2")]
    pub bytes_per_second: Option<u64>,
    /// The wrapped key of a new volume.
    #[prost(string, tag = "3")]
    pub key: String,
    /// The number of replicas to change to.
    #[prost(uint32, optional, tag = "4")]
    pub copies: Option<u32>,
    /// The leader has seen every replica adopt the first step. Only if the volume's first chunk still has this epoch.
    #[prost(uint64, optional, tag = "5")]
    pub second_step_at: Option<u64>,
}

impl From<VolumeLimitRecord> for VolumeChange {
    fn from(VolumeLimitRecord { iops, bytes_per_second }: VolumeLimitRecord) -> Self {
        Self { iops, bytes_per_second, ..Self::default() }
    }
}

impl VolumeChange {
    /// The change of limits in it, if any.
    #[must_use]
    pub fn limits(&self) -> Option<VolumeLimitRecord> {
        self.iops
            .or(self.bytes_per_second)
            .map(|_| VolumeLimitRecord { iops: self.iops, bytes_per_second: self.bytes_per_second })
    }
}

/// Its id is its volume's.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct VolumeKeyRecord {
    #[prost(string, tag = "1")]
    wrapped: String,
}

/// A change of replicas that awaits its second step. Its id is its volume's.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct CopiesRecord {
    #[prost(uint32, tag = "1")]
    target: u32,
}

impl ZoneState {
    /// The wrapped key of a volume; empty if it is not encrypted.
    #[must_use]
    pub fn volume_key(&self, volume: VolumeId) -> &str {
        let all = Some(&self.records.volume_keys).filter(|all| !all.is_empty());
        all.and_then(|all| all.get(&codec::encode(&volume))).map_or("", |record| &record.wrapped)
    }

    /// The number of replicas after the second step, while that is to come.
    #[must_use]
    pub fn copies_target(&self, volume: VolumeId) -> Option<u32> {
        let all = Some(&self.records.copies).filter(|all| !all.is_empty())?;
        Some(all.get(&codec::encode(&volume))?.target)
    }

    /// The volumes whose second step the state allows: each chunk has the wanted replicas, and no other exists.
    pub fn due_for_second_step(&self) -> impl Iterator<Item = VolumeId> {
        self.records
            .copies
            .keys()
            .filter_map(|id| codec::decode(id).ok())
            .filter(|id| self.allows_second_step(*id))
    }

    fn allows_second_step(&self, id: VolumeId) -> bool {
        let is_exact = |config: &ChunkConfig| {
            config.is_whole() && config.replicas().count() == usize::from(config.copies_wanted)
        };
        let goes_up = self.copies_target(id) > Some(2);
        self.short_of(id).next().is_none()
            && self.check_settled(id).is_ok()
            && (goes_up
                || (self.volume_configs(id).all(is_exact)
                    && self.erasures_of_volume(id).all(|(_, replica)| self.is_store_gone(replica))))
    }

    pub(super) fn modify(
        &mut self,
        id: VolumeId,
        change: &VolumeChange,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        let found =
            |state: &Self| state.volume(id).cloned().ok_or(CommandRefusal::VolumeNotFound(id));
        let (volume, record) = (found(self)?, codec::encode(&id));
        if let Some(target) = change.copies {
            self.check_settled(id)?;
            // After a rescue the chunks may be further than the volume.
            let needs_two = self.volume_configs(id).any(|config| config.copies_min > 1);
            let wanted = u8::try_from(target).unwrap_or(u8::MAX);
            self.set_copies(
                &volume,
                if needs_two { (wanted.max(2), 2) } else { (wanted, 1) },
                changed,
            );
            match needs_two == (target > 2) {
                true => self.remove_record::<CopiesRecord>(&record, changed),
                false => self.put_record(&record, CopiesRecord { target }, changed),
            }
        } else if let (Some(target), Some(epoch)) = (self.copies_target(id), change.second_step_at)
            && self.volume_configs(id).next().is_some_and(|first| first.epoch.0 == epoch)
            && self.allows_second_step(id)
        {
            self.set_copies(
                &volume,
                (u8::try_from(target).unwrap_or(u8::MAX), if target > 2 { 2 } else { 1 }),
                changed,
            );
            self.remove_record::<CopiesRecord>(&record, changed);
        }
        if !change.key.is_empty() {
            self.put_record(&record, VolumeKeyRecord { wrapped: change.key.clone() }, changed);
        }
        change.limits().map(|limits| self.limit_volume(id, limits, changed)).transpose()?;
        Ok(CommandResult::Volume { volume: found(self)? })
    }

    fn set_copies(
        &mut self,
        volume: &VolumeRecord,
        (copies_wanted, copies_min): (u8, u8),
        changed: &mut BTreeSet<Key>,
    ) {
        self.put_volume(VolumeRecord { copies_wanted, copies_min, ..volume.clone() });
        changed.insert(Key::Volume(volume.id));
        let chunks: Vec<Chunk> = self
            .volume_configs(volume.id)
            .filter_map(|config| self.chunks.get(&config.chunk).cloned())
            .collect();
        for mut chunk in chunks {
            chunk.config = ChunkConfig {
                epoch: chunk.config.epoch.next(),
                copies_wanted,
                copies_min,
                ..chunk.config
            };
            changed.insert(Key::Chunk(chunk.config.chunk));
            self.put_chunk(chunk);
        }
    }

    pub(super) fn forget_modifications(&mut self, volume: VolumeId, changed: &mut BTreeSet<Key>) {
        self.remove_record::<VolumeKeyRecord>(&codec::encode(&volume), changed);
        self.remove_record::<CopiesRecord>(&codec::encode(&volume), changed);
    }
}

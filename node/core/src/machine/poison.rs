//! Leaves alone the volumes that crash nodes (docs/operate/poison.md).
//!
//! For the protocol, such a volume's connections hang and its timers stand still: requests are refused, messages of
//! peers are lost, and configurations are late. Only an order to erase is carried out.

use super::{ConfigSource, DataCore};
use crate::outbox::NodeOutbox;
use crate::replica::ReplicaRole;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use ashlar_types::message::cluster::ControlDown;
use ashlar_types::message::cut::CutBody;
use ashlar_types::message::data::DataMessage;
use ashlar_types::{ChunkConfig, ChunkId, ReplicaId, Time, VolumeId};

#[derive(Debug, Default)]
pub(super) struct ContainedVolumes {
    pub(super) volumes: BTreeSet<VolumeId>,
    /// Those of which a peer's message was dropped.
    lossy: BTreeSet<VolumeId>,
    /// The newest configurations from the stream. Relayed ones are repeated anyway.
    configs: BTreeMap<ChunkId, ChunkConfig>,
}

impl ContainedVolumes {
    pub(super) fn holds_back(&mut self, config: &ChunkConfig, source: ConfigSource) -> bool {
        let is_contained = self.volumes.contains(&config.chunk.volume);
        if is_contained && source == ConfigSource::Stream {
            self.configs.insert(config.chunk, config.clone());
        }
        is_contained
    }

    /// A configuration that was held back must not create a replica that was erased since.
    pub(super) fn forget(&mut self, chunk: ChunkId, erased: ReplicaId) {
        if self.configs.get(&chunk).is_some_and(|held| held.replicas().any(|one| one == erased)) {
            self.configs.remove(&chunk);
        }
    }
}

impl DataCore {
    /// Makes the core say which volume it works on, and how, so that the shell can blame a crash on it.
    pub fn note_work_with(&mut self, note: fn(Option<VolumeId>, &'static str)) {
        self.note_work = note;
    }

    /// Whether connections from peers must be closed before only these volumes stay contained. The protocol allows a
    /// connection to lose its last messages, but none in the middle.
    #[must_use]
    pub fn must_reconnect(&self, contained: &BTreeSet<VolumeId>) -> bool {
        !self.poison.lossy.is_subset(contained)
    }

    pub(super) fn contain(&mut self, now: Time, volumes: BTreeSet<VolumeId>, out: &mut NodeOutbox) {
        for volume in &volumes - &self.poison.volumes {
            self.with_primaries_of(now, volume, out, |primary, durable, context| {
                primary.pause(durable, context)
            });
        }
        self.tick_schedule.wake_all();
        self.poison.lossy.retain(|volume| volumes.contains(volume));
        let due = self.poison.configs.extract_if(.., |chunk, _| !volumes.contains(&chunk.volume));
        let due = ControlDown::Configs(due.map(|(_, config)| config).collect());
        self.poison.volumes = volumes;
        self.on_control(now, due, ConfigSource::Stream, out);
    }

    /// Begins work on a volume, unless it is contained.
    pub(super) fn admits(&self, volume: VolumeId, work: &'static str) -> bool {
        let is_free = !self.poison.volumes.contains(&volume);
        (self.note_work)(is_free.then_some(volume), work);
        is_free
    }

    pub(super) fn admits_from_peer(&mut self, message: &DataMessage) -> bool {
        let Some(ChunkId { volume, .. }) = message.peer_chunk() else { return true };
        let is_free = self.admits(volume, "peer");
        self.poison.lossy.extend((!is_free).then_some(volume));
        is_free
    }

    pub(super) fn admits_cut(&self, request: &CutBody) -> bool {
        match request {
            CutBody::Hold { volumes, .. } => {
                volumes.iter().all(|(volume, _)| self.admits(*volume, "cut"))
            }
            CutBody::Describe { volume, .. } | CutBody::Narrow { volume, .. } => {
                self.admits(*volume, "cut")
            }
            CutBody::List { chunk, .. } | CutBody::Read { chunk, .. } => {
                self.admits(chunk.volume, "cut")
            }
            _of_no_volume => true,
        }
    }

    /// Takes the contained chunks out of a tick. They stay on the schedule, for their release.
    pub(super) fn pause_contained(
        &mut self,
        now: Time,
        due: &mut Vec<ChunkId>,
        out: &mut NodeOutbox,
    ) {
        let paused =
            Vec::from_iter(due.extract_if(.., |chunk| self.poison.volumes.contains(&chunk.volume)));
        let (replicas, mut common) = self.split(now, out);
        for chunk in paused {
            let Some(replica) = replicas.get_mut(&chunk) else { continue };
            let mut context = common.at(replica.store());
            if let ReplicaRole::Primary(primary) = &mut replica.role {
                primary.pause(&replica.durable, &mut context);
            }
            let is_idle = replica.is_idle(&context);
            common.tick_schedule.on_visited(replica, is_idle);
        }
    }
}

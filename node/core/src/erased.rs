//! Tombstones ("notes") of erased replicas: the epoch up to which no incarnation of a chunk is created here again.
//!
//! A primary that was replaced long ago may still send a configuration that names the erased replica. That must not
//! recreate it, empty and in sync with that primary.
//!
//! A note is kept in every checkpoint for as long as its volume exists. Volume ids are never reused, so once a volume
//! has ended one note covers all of it. Only the control plane knows when it has:
//! ```text
//!  node -- Heartbeat { noted: some volumes, with the highest noted epoch } --> control plane
//!       <-- Ended: those that are deleted and have no replica left --
//!  node: Refuse { chunk 0, upto: ENDED } in the journal of each store
//! ```
//! - A volume has not ended merely because the control plane does not know it.
//! - A volume is reported only after a delay ([`NodeTiming::ended_asked`]). By then a leader that was deposed before
//!   the volume was created knows that it is deposed, and cannot mistake the volume for a deleted one.
//! - From then on the whole volume is refused. A primary that was away may still name its replicas, and a rescued
//!   control plane may ask for it: it must not come back empty. For the newest volumes this survives a restart.

use crate::by_chunk::differences;
use crate::timing::NodeTiming;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use ashlar_types::message::cluster::NotedVolume;
use ashlar_types::{ChunkId, ChunkIndex, Epoch, ReplicaId, Time, VolumeId};
use core::ops::RangeInclusive;

/// A volume is reported again after this multiple of the first delay: it may have ended meanwhile, or a reply was lost.
const REPORT_AGAIN_FACTOR: u32 = 6;
/// Maximum volumes per heartbeat: more than a zone can delete in one interval.
const VOLUMES_PER_HEARTBEAT_MAX: usize = 256;
/// Number of ended volumes that remain refused as a whole.
const ENDED_KEPT: usize = 1 << 16;
/// How many of these survive a restart.
pub(crate) const ENDED_STORED: usize = 1 << 12;

/// Epoch value for chunk 0 that marks the whole volume as ended. Releases that do not know the marker refuse just this
/// chunk.
pub(crate) const ENDED: Epoch = Epoch(u64::MAX);

/// Per chunk, the epoch up to which incarnations are refused.
type RefusedEpochs = BTreeMap<ChunkId, Epoch>;

/// The notes of one store, or of all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ErasureRecords {
    refused: RefusedEpochs,
    /// The newest ended volumes: ids begin with their creation time.
    ended: BTreeSet<VolumeId>,
}

impl ErasureRecords {
    /// Records an erased replica, or an ended volume.
    pub(crate) fn note(&mut self, chunk: ChunkId, upto: Epoch) {
        if upto == ENDED {
            forget(&mut self.refused, chunk.volume);
            self.set(chunk, upto);
        } else {
            note_erased(&mut self.refused, chunk, upto);
        }
    }

    /// Loads a stored note unchanged.
    pub(crate) fn set(&mut self, chunk: ChunkId, upto: Epoch) {
        if upto != ENDED {
            self.refused.insert(chunk, upto);
            return;
        }
        self.ended.insert(chunk.volume);
        if self.ended.len() > ENDED_STORED {
            self.ended.pop_first();
        }
    }

    /// Merges a note from another store.
    pub(crate) fn merge(&mut self, chunk: ChunkId, upto: Epoch) {
        let known = self.refused.get(&chunk).copied().unwrap_or_default();
        self.set(chunk, upto.max(known));
    }

    pub(crate) fn has(&self, chunk: ChunkId) -> bool {
        self.refused.contains_key(&chunk)
    }

    /// Removes the note of a chunk that has a new replica here.
    pub(crate) fn remove(&mut self, chunk: ChunkId) {
        self.refused.remove(&chunk);
    }

    pub(crate) fn len(&self) -> usize {
        self.refused.len() + self.ended.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (ChunkId, Epoch)> + '_ {
        self.refused.iter().map(|(chunk, upto)| (*chunk, *upto)).chain(all_ended(&self.ended))
    }

    /// The differences from earlier notes; `None`: the chunk's note was removed.
    pub(crate) fn changes<'a>(
        &'a self,
        before: &'a Self,
    ) -> impl Iterator<Item = (ChunkId, Option<Epoch>)> + 'a {
        let entries = |of: &'a Self| of.refused.iter().map(|(chunk, upto)| (*chunk, *upto));
        let refused = differences(entries(self), entries(before), |a, b| a == b);
        let ended = all_ended(self.ended.difference(&before.ended));
        let ended = ended.map(|(chunk, upto)| (chunk, Some(upto)));
        refused.map(|(chunk, upto, _)| (chunk, upto)).chain(ended)
    }
}

fn all_ended<'a>(
    volumes: impl IntoIterator<Item = &'a VolumeId>,
) -> impl Iterator<Item = (ChunkId, Epoch)> {
    let note = |volume: &VolumeId| (ChunkId { volume: *volume, index: ChunkIndex(0) }, ENDED);
    volumes.into_iter().map(note)
}

fn note_erased(notes: &mut RefusedEpochs, chunk: ChunkId, upto: Epoch) {
    let known = notes.entry(chunk).or_default();
    *known = upto.max(*known);
}

/// Removes all chunks of a volume.
pub(crate) fn forget(notes: &mut BTreeMap<ChunkId, Epoch>, volume: VolumeId) {
    let ended: Vec<ChunkId> = notes.range(chunks_of(volume)).map(|(chunk, _)| *chunk).collect();
    for chunk in ended {
        notes.remove(&chunk);
    }
}

/// All chunks that a volume can have.
pub(crate) fn chunks_of(volume: VolumeId) -> RangeInclusive<ChunkId> {
    let at = |index| ChunkId { volume, index: ChunkIndex(index) };
    at(0)..=at(u32::MAX)
}

/// The replicas that a node refuses to create.
#[derive(Debug, Default)]
pub(crate) struct ErasedReplicas {
    notes: RefusedEpochs,
    /// When each volume with notes is next reported to the control plane.
    told_at: BTreeMap<VolumeId, Time>,
    /// The same, ordered by time.
    turns: BTreeSet<(Time, VolumeId)>,
    /// The most recently ended volumes, in the order in which they ended.
    ended: VecDeque<VolumeId>,
    /// The same, ordered by id.
    refused: BTreeSet<VolumeId>,
}

impl ErasedReplicas {
    /// Starts from the notes found on all stores at startup.
    pub(crate) fn found(now: Time, notes: ErasureRecords, timing: &NodeTiming) -> Self {
        let mut erased = Self::default();
        notes.ended.iter().for_each(|volume| erased.refuse(*volume));
        for (chunk, upto) in notes.refused {
            erased.note(now, chunk, upto, timing);
        }
        erased
    }

    /// Records a replica that was erased, or was ordered to be.
    pub(crate) fn note(&mut self, now: Time, chunk: ChunkId, upto: Epoch, timing: &NodeTiming) {
        note_erased(&mut self.notes, chunk, upto);
        if !self.told_at.contains_key(&chunk.volume) {
            self.schedule_report(now + timing.ended_asked, chunk.volume);
        }
    }

    fn schedule_report(&mut self, at: Time, volume: VolumeId) {
        if let Some(before) = self.told_at.insert(volume, at) {
            self.turns.remove(&(before, volume));
        }
        self.turns.insert((at, volume));
    }

    /// Whether this incarnation, or a later one, was erased here. The sender's epoch is irrelevant: a paused primary
    /// may have a configuration with this replica that the replica itself never adopted. It would find an empty
    /// secondary that accepts writes.
    pub(crate) fn refuses(&self, chunk: ChunkId, named: ReplicaId) -> bool {
        self.notes.get(&chunk).is_some_and(|upto| named.incarnation.0 <= upto.0)
            || self.refused.contains(&chunk.volume)
    }

    /// Whether a replica of the chunk was erased here, as far as is known.
    pub(crate) fn knows(&self, chunk: ChunkId) -> bool {
        self.notes.contains_key(&chunk) || self.refused.contains(&chunk.volume)
    }

    /// How many notes there are.
    pub(crate) fn len(&self) -> usize {
        self.notes.len()
    }

    /// The volumes with notes.
    pub(crate) fn volumes(&self) -> impl Iterator<Item = VolumeId> {
        self.told_at.keys().copied()
    }

    /// The volumes to report to the control plane now.
    pub(crate) fn take_due(&mut self, now: Time, timing: &NodeTiming) -> Vec<NotedVolume> {
        let mut told = Vec::new();
        while told.len() < VOLUMES_PER_HEARTBEAT_MAX
            && let Some((_, volume)) = self.turns.first().copied().filter(|(at, _)| *at <= now)
        {
            self.schedule_report(now + timing.ended_asked * REPORT_AGAIN_FACTOR, volume);
            let upto = self.notes.range(chunks_of(volume)).map(|(_, upto)| *upto).max();
            told.extend(upto.map(|upto| NotedVolume { volume, upto }));
        }
        told
    }

    /// Handles the control plane's notice that a volume has ended. Returns false if the volume had no notes.
    pub(crate) fn end(&mut self, volume: VolumeId) -> bool {
        let Some(at) = self.told_at.remove(&volume) else { return false };
        self.turns.remove(&(at, volume));
        forget(&mut self.notes, volume);
        self.refuse(volume);
        true
    }

    /// Refuses a volume as a whole.
    fn refuse(&mut self, volume: VolumeId) {
        if self.refused.insert(volume) {
            self.ended.push_back(volume);
        }
        if self.ended.len() > ENDED_KEPT
            && let Some(first) = self.ended.pop_front()
        {
            self.refused.remove(&first);
        }
    }
}

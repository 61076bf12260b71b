//! An immutable copy of all volumes as lists show them, so that lists are made off the thread that elects.
//!
//! Committed changes are in it before any read sees it. What the leader only observes (stuck chunks, silent clients)
//! takes a pass over all volumes. In a large zone that pass is made about once a second, however many callers ask.

use crate::time::Now;
use crate::view::View;
use crate::zone::Zone;
use ashlar_controlplane_core::describe::HealthCounts;
use ashlar_controlplane_core::describe::failover::UnservedChunks;
use ashlar_controlplane_core::describe::filter::{Filter, VolumeState};
use ashlar_controlplane_core::state::{Key, VOLUMES_MAX, VolumeRecord};
use ashlar_proto::v1;
use ashlar_types::{Time, VolumeId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

/// The time between passes, per volume beyond those that cost next to nothing.
const REST_MICROS_PER_VOLUME: usize = 100;
const VOLUMES_FOR_FREE: usize = 100;
/// This many stuck chunks cost as much as a volume.
const STUCK_PER_VOLUME: usize = 50;

type SharedVolumes = Arc<BTreeMap<VolumeId, Arc<v1::Volume>>>;

#[derive(Debug)]
pub(crate) struct VolumeCatalogue {
    volumes: SharedVolumes,
    /// Volumes whose entries are out of date.
    changed: BTreeSet<VolumeId>,
    next_pass: Time,
    unserved: Option<Arc<UnservedChunks>>,
    pub(crate) longest_stuck: Vec<v1::StuckChunk>,
    pub(crate) missed_growths: Vec<String>,
}

impl VolumeCatalogue {
    fn of(now: Now, zone: &Zone) -> Self {
        let view = View::of_many(now, zone);
        let all = || zone.state.listed_volumes();
        let volumes: BTreeMap<_, _> =
            all().map(|volume| (volume.id, Arc::new(view.volume(volume)))).collect();
        let work =
            volumes.len() + view.unserved.as_ref().map_or(0, |all| all.count() / STUCK_PER_VOLUME);
        let rest = work.saturating_sub(VOLUMES_FOR_FREE) * REST_MICROS_PER_VOLUME;
        let has_missed = |volume: &&VolumeRecord| {
            zone.observations().is_some_and(|seen| {
                seen.inquiry.has_missed_growth(volume)
                    || seen.descriptors.missed_size(volume).is_some()
            })
        };
        Self {
            volumes: Arc::new(volumes),
            changed: BTreeSet::new(),
            next_pass: now.time + Duration::from_micros(rest as u64),
            longest_stuck: view.longest_stuck(),
            missed_growths: all().filter(has_missed).map(|volume| volume.id.to_string()).collect(),
            unserved: view.unserved,
        }
    }

    fn update(&mut self, now: Now, zone: &Zone) {
        let mut view = View::new(now, zone);
        view.unserved.clone_from(&self.unserved);
        let volumes = Arc::make_mut(&mut self.volumes);
        for id in std::mem::take(&mut self.changed) {
            match zone.state.listed_volume(id) {
                Some(volume) => volumes.insert(id, Arc::new(view.volume(volume))),
                None => volumes.remove(&id),
            };
        }
    }

    pub(crate) fn select(
        &self,
        filter: Filter,
        after: Option<VolumeId>,
        size: usize,
    ) -> VolumeSelection {
        VolumeSelection { volumes: Arc::clone(&self.volumes), filter, after, size }
    }
}

/// The volumes as lists show them, if somebody has asked lately.
#[derive(Debug, Default)]
pub(crate) struct CatalogueCache(Option<VolumeCatalogue>);

impl CatalogueCache {
    /// Makes the next list look at all volumes again.
    pub(crate) fn discard(&mut self) {
        self.0 = None;
    }

    pub(crate) fn current(&mut self, zone: &Zone, now: Now) -> &VolumeCatalogue {
        let recent = self.0.take().filter(|catalogue| now.time < catalogue.next_pass);
        let mut catalogue = recent.unwrap_or_else(|| VolumeCatalogue::of(now, zone));
        if !catalogue.changed.is_empty() {
            catalogue.update(now, zone);
        }
        self.0.insert(catalogue)
    }

    pub(crate) fn note_changed(&mut self, changed: &BTreeSet<Key>) {
        if let Some(catalogue) = &mut self.0 {
            catalogue.changed.extend(changed.iter().filter_map(Key::volume));
        }
        self.0.take_if(|catalogue| catalogue.changed.len() > VOLUMES_MAX);
    }
}

/// A page that has yet to be made.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct VolumeSelection {
    volumes: SharedVolumes,
    filter: Filter,
    after: Option<VolumeId>,
    size: usize,
}

impl VolumeSelection {
    /// All volumes, whatever was selected.
    pub(crate) fn all(&self) -> impl Iterator<Item = &v1::Volume> {
        self.volumes.values().map(|volume| &**volume)
    }

    /// The volumes, and the token of the next page.
    pub(crate) fn page(&self) -> (Vec<v1::Volume>, String) {
        let from = self.after.map_or(Bound::Unbounded, Bound::Excluded);
        let all = self.volumes.range((from, Bound::Unbounded)).map(|(_, volume)| &**volume);
        let mut rest = all.filter(|volume| self.admits(volume));
        let page: Vec<v1::Volume> = rest.by_ref().take(self.size).cloned().collect();
        let token = rest.next().and(page.last()).map(|last| last.id.clone());
        (page, token.unwrap_or_default())
    }

    fn admits(&self, volume: &v1::Volume) -> bool {
        let state = match volume.state() {
            v1::VolumeState::InUse => VolumeState::InUse,
            v1::VolumeState::Available => VolumeState::Available,
            v1::VolumeState::Reverting => VolumeState::Reverting,
            _creating => VolumeState::Creating,
        };
        let v1::ChunkCounts { total, whole, degraded, stuck } = volume.chunks.unwrap_or_default();
        let counts = HealthCounts { total, whole, degraded, stuck };
        self.filter.admits(&volume.name, state, volume.growing_to_bytes > 0, counts)
    }
}

//! The leader's view of the zone, published to watchers as numbered states.
//!
//! While a client watches, the leader builds a [`PublishedZone`] after entries are applied, and every second for its
//! own observations. Each volume and node carries the number of the state in which it last changed. A watcher at state
//! 7 gets every later change from the newest state, however many states lie between. So there is no backlog, and a slow
//! watcher costs no more than a fast one.
//!
//! A published state contains neither deleted volumes nor removed nodes. Every member therefore keeps the most recent
//! ones, with the log indexes of their deletion, for watchers that resume from another leader.
//!
//! The states also carry the zone's events (`events.rs`).

use crate::time::Now;
use crate::view::View;
use crate::view::records::recorded_events;
use crate::zone::Zone;
use ashlar_controlplane_core::state::Key;
use ashlar_controlplane_core::state::events::EVENTS_KEPT;
use ashlar_proto::v1;
use ashlar_types::{NodeId, Time, VolumeId, ZoneId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// How long states are published after the last sign of a watcher.
const WATCHED_FOR: Duration = Duration::from_secs(10);
/// Minimum interval between published states: no watcher could follow more.
const PUBLISH_EVERY: Duration = Duration::from_millis(100);
/// How often a state is published although nothing was applied: space, health and heartbeats change
/// without log entries.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Deleted volumes, and removed nodes, that are remembered.
const DELETED_MAX: usize = 1_024;

/// An object of a published state.
#[derive(Clone, Debug, PartialEq)]
pub struct Revisioned<T> {
    /// Number of the published state in which it last changed.
    pub since: u64,
    /// As it is.
    pub value: T,
}

/// The zone at one moment.
#[derive(Clone, Debug, PartialEq)]
pub struct PublishedZone {
    /// The zone.
    pub zone: ZoneId,
    /// Counts the published states of one member, from 1.
    pub number: u64,
    /// Last applied log entry.
    pub revision: u64,
    /// All volumes.
    pub volumes: BTreeMap<VolumeId, Arc<Revisioned<v1::Volume>>>,
    /// All nodes by their numbers.
    pub nodes: BTreeMap<u32, Arc<Revisioned<v1::Node>>>,
    /// Every volume that was deleted after this entry is in `deleted`, and every node in `removed`.
    pub deleted_after: u64,
    /// Entries that deleted a volume, and which, in order.
    pub deleted: VecDeque<(u64, VolumeId)>,
    /// Entries that removed a node, and which, in order.
    pub removed: VecDeque<(u64, NodeId)>,
    /// All events, in order. Recorded ones count as of the first state: their revisions tell which are new.
    pub events: VecDeque<Arc<Revisioned<v1::Event>>>,
}

/// What a member keeps for watchers.
#[derive(Debug, Default)]
pub(crate) struct PublishedStates {
    /// States are published until this time.
    until: Option<Time>,
    /// Number of the last published state.
    number: u64,
    /// The last published state, and when it was made.
    published: Option<(Time, Arc<PublishedZone>)>,
    /// Volumes that entries have changed since. `None`: any may have changed.
    changed: Option<BTreeSet<VolumeId>>,
    deleted_after: u64,
    deleted: VecDeque<(u64, VolumeId)>,
    removed: VecDeque<(u64, NodeId)>,
    events: VecDeque<Arc<Revisioned<v1::Event>>>,
}

impl PublishedStates {
    /// Keeps events that the zone's level does not let it record.
    pub(crate) fn note_events(&mut self, events: impl Iterator<Item = v1::Event>) {
        // The next published state is the first that has them.
        let since = self.number + 1;
        self.events.extend(events.map(|value| Arc::new(Revisioned { since, value })));
        self.events.drain(..self.events.len().saturating_sub(EVENTS_KEPT));
    }

    pub(crate) fn unrecorded_events(&self) -> impl Iterator<Item = &v1::Event> {
        self.events.iter().map(|event| &event.value)
    }

    /// Deletions up to this entry are not remembered.
    pub(crate) fn begin_after(&mut self, index: u64) {
        self.deleted_after = index;
        self.changed = None;
        self.deleted.clear();
        self.removed.clear();
    }

    /// A client is watching. This signal is repeated periodically.
    pub(crate) fn on_watched(&mut self, now: Now) {
        self.until = Some(now.time + WATCHED_FOR);
    }

    /// Remembers which volumes an entry changed or deleted, and which nodes it removed.
    pub(crate) fn note_changed(&mut self, zone: &Zone, index: u64, changed: &BTreeSet<Key>) {
        if let Some(volumes) = &mut self.changed {
            volumes.extend(changed.iter().filter_map(Key::volume));
        }
        for key in changed {
            // A volume that is back from the recycle bin is no longer deleted.
            if let Key::Volume(id) = key
                && zone.state.listed_volume(*id).is_some()
            {
                self.deleted.retain(|(_, deleted)| deleted != id);
            }
            let forgotten = match key {
                Key::Volume(id) if zone.state.listed_volume(*id).is_none() => {
                    remember(&mut self.deleted, index, *id)
                }
                Key::Node(id) if zone.state.node(*id).is_none() => {
                    remember(&mut self.removed, index, *id)
                }
                _there => None,
            };
            self.deleted_after = self.deleted_after.max(forgotten.unwrap_or(0));
        }
    }

    /// What watchers are to get, if anything is due: a new state, or `Some(None)` once no more states are published.
    pub(crate) fn publish_state(
        &mut self,
        zone: &Zone,
        now: Now,
    ) -> Option<Option<Arc<PublishedZone>>> {
        if !zone.is_serving() || self.until.is_none_or(|until| until <= now.time) {
            self.changed = None;
            return self.published.take().map(|_| None);
        }
        if let Some((made, published)) = &self.published {
            let age = now.time.since(*made);
            let is_same = published.revision == zone.applied.0;
            let due = if is_same { CHECK_EVERY } else { publish_every(published.volumes.len()) };
            if age < due {
                return None;
            }
        }
        let before = self.published.take().map(|(_, published)| published);
        self.number += 1;
        let published = Arc::new(self.published(zone, now, before.as_deref()));
        self.published = Some((now.time, Arc::clone(&published)));
        self.changed = Some(BTreeSet::new());
        Some(Some(published))
    }

    fn published(&self, zone: &Zone, now: Now, before: Option<&PublishedZone>) -> PublishedZone {
        let number = self.number;
        let view = View::of_many(now, zone);
        let is_unchanged = |id| self.changed.as_ref().is_some_and(|ids| !ids.contains(&id));
        let volumes = zone.state.listed_volumes().map(|volume| {
            let known = before.and_then(|published| published.volumes.get(&volume.id));
            // Without a log entry, only a volume's stuck chunks and attachment wait can change.
            if let Some(known) = known.filter(|known| !shows_waiting(&known.value))
                && is_unchanged(volume.id)
                && !view.is_waiting(volume)
            {
                return (volume.id, Arc::clone(known));
            }
            // Ignore the client's silence, which always differs.
            let still = |volume: &mut v1::Volume| {
                if let Some(attachment) = &mut volume.attachment {
                    (attachment.heard_millis_ago, attachment.unheard_millis) = (None, 0);
                }
            };
            (volume.id, shown(number, known, view.whole_volume(volume), still))
        });
        let nodes = view.nodes().into_iter().map(|node| {
            // Ignore the heartbeat age and the outgoing traffic, which always differ.
            let still = |node: &mut v1::Node| {
                node.heartbeat_millis_ago = 0;
                (node.primary_use, node.replication_use) = (None, None);
            };
            let known = before.and_then(|published| published.nodes.get(&node.id));
            (node.id, shown(number, known, node, still))
        });
        let recorded =
            recorded_events(zone, usize::MAX).map(|value| Arc::new(Revisioned { since: 1, value }));
        PublishedZone {
            zone: zone.options.zone,
            number,
            revision: zone.applied.0,
            volumes: volumes.collect(),
            nodes: nodes.collect(),
            deleted_after: self.deleted_after,
            deleted: self.deleted.clone(),
            removed: self.removed.clone(),
            events: self.events.iter().cloned().chain(recorded).collect(),
        }
    }
}

/// Records a deletion. Returns the log index of the one that it evicts.
fn remember<T>(deleted: &mut VecDeque<(u64, T)>, index: u64, id: T) -> Option<u64> {
    deleted.push_back((index, id));
    let forgotten = if deleted.len() > DELETED_MAX { deleted.pop_front() } else { None };
    forgotten.map(|(index, _)| index)
}

/// Whether a volume is shown with a stuck chunk, or an attachment that waits.
fn shows_waiting(volume: &v1::Volume) -> bool {
    volume.chunks.is_some_and(|chunks| chunks.stuck > 0)
        || volume.attachment.as_ref().is_some_and(|attachment| attachment.waits.is_some())
}

/// Minimum publishing interval for this many volumes: every state has an entry for each.
fn publish_every(volumes: usize) -> Duration {
    PUBLISH_EVERY * u32::try_from(1 + volumes / 2_000).unwrap_or(u32::MAX)
}

/// A value for a published state: the previous one, if nothing has changed but what `still`
/// removes.
fn shown<T: Clone + PartialEq>(
    number: u64,
    before: Option<&Arc<Revisioned<T>>>,
    mut value: T,
    still: impl Fn(&mut T),
) -> Arc<Revisioned<T>> {
    let told = value.clone();
    still(&mut value);
    if let Some(before) = before {
        let mut known = before.value.clone();
        still(&mut known);
        if known == value {
            return Arc::clone(before);
        }
    }
    Arc::new(Revisioned { since: number, value: told })
}

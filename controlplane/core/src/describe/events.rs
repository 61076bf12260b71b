//! Zone events for operators: nodes that died or returned, volumes whose writes waited, missing replicas, large
//! interruptions. No decision depends on them.
//!
//! The leader samples once a second and reports what changed. A condition shorter than that, or than two seconds for
//! writes, produces no event: a failover takes no longer. A new leader continues from the recorded events.

use crate::describe::{ChunkHealth, health};
use crate::liveness::observe::Observations;
use crate::liveness::{Verdict, Verdicts};
use crate::state::ZoneState;
use crate::state::events::EventRecord;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use ashlar_types::texts::MemberEvent;
use ashlar_types::{ChunkId, NodeId, Time, VolumeId};
use core::time::Duration;

/// Shorter write stalls produce no event.
const WAITS_AFTER: Duration = Duration::from_secs(2);
/// Most volumes that are named at a time: others are counted.
const VOLUMES_NAMED_MAX: usize = 16;

/// What has happened. The numbers are those of cluster.proto, which has more kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventKind {
    /// A member became leader.
    Leader = 1,
    /// A node is declared dead: others take over.
    NodeDead = 2,
    /// A node lives, but its peers or clients do not reach it.
    NodeCutOff = 3,
    /// A node is healthy again.
    NodeUp = 4,
    /// Writes to a volume have waited for two seconds.
    WritesWait = 5,
    /// Writes have resumed.
    WritesResumed = 6,
    /// Chunks lack replicas; before, none did.
    ReplicasMissing = 7,
    /// No chunk lacks replicas any more.
    ReplicasWhole = 8,
    /// Many nodes are lost at once.
    Interruption = 9,
    /// That is over.
    InterruptionOver = 10,
    /// A node cannot use one of its stores.
    StoreFailed = 11,
    /// That store works again, or was replaced or removed.
    StoreRestored = 12,
    /// A node's registration was refused for a reason that needs an operator.
    NodeRefused = 13,
    /// The feature level was raised.
    UpgradeFinalized = 14,
    /// A throttle was set.
    ThrottleSet = 15,
    /// A throttle was cleared, or has expired.
    ThrottleEnded = 16,
    /// A caller makes more changes than the zone can remember.
    CallerSlowed = 17,
    /// A node has discarded writes that a restore may have lost.
    WritesDiscarded = 18,
}

/// One of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ZoneEvent {
    /// What has happened.
    pub kind: EventKind,
    /// The node that it is about.
    pub node: Option<NodeId>,
    /// The volume concerned; none if there are many.
    pub volume: Option<VolumeId>,
    /// Human-readable description.
    pub text: String,
}

impl ZoneEvent {
    /// An event about the whole zone.
    const fn of_zone(kind: EventKind, text: String) -> Self {
        Self { kind, node: None, volume: None, text }
    }
}

/// What the leader sees now.
#[derive(Clone, Copy, Debug)]
pub struct LeaderView<'a> {
    /// When.
    pub now: Time,
    /// The member that leads.
    pub member: u64,
    /// What is committed.
    pub state: &'a ZoneState,
    /// What it sees, and which chunks are stuck.
    pub seen: &'a Observations,
    /// Its verdicts about nodes.
    pub verdicts: &'a Verdicts,
    /// There is a large interruption.
    pub is_interrupted: bool,
}

/// Detects changes since the leader's last sample.
#[derive(Clone, Debug, Default)]
pub struct EventDetector {
    /// That it leads.
    leads: bool,
    /// Nodes that are unhealthy.
    nodes: BTreeMap<NodeId, EventKind>,
    /// Volumes whose writes wait, since when.
    waiting: BTreeMap<VolumeId, Time>,
    /// Since when chunks lack replicas.
    missing_since: Option<Time>,
    is_interrupted: bool,
}

impl EventDetector {
    /// Takes over what an earlier leader has recorded at this time, so that it is ended and not repeated.
    pub fn resume(&mut self, event: &EventRecord, since: Time) {
        let is = |kind: EventKind| event.kind == kind as i32;
        let (node, volume) = (NodeId(event.node), event.volume.parse().ok());
        if let Some(kind) =
            [EventKind::NodeDead, EventKind::NodeCutOff].into_iter().find(|kind| is(*kind))
        {
            self.nodes.insert(node, kind);
        } else if is(EventKind::NodeUp) {
            self.nodes.remove(&node);
        } else if is(EventKind::WritesWait) {
            self.waiting.extend(volume.map(|volume| (volume, since)));
        } else if let Some(volume) = volume.filter(|_| is(EventKind::WritesResumed)) {
            self.waiting.remove(&volume);
        } else if is(EventKind::ReplicasMissing) || is(EventKind::ReplicasWhole) {
            self.missing_since = is(EventKind::ReplicasMissing).then_some(since);
        } else if is(EventKind::Interruption) || is(EventKind::InterruptionOver) {
            self.is_interrupted = is(EventKind::Interruption);
        }
    }

    /// The events since the last sample.
    pub fn detect(&mut self, look: LeaderView<'_>) -> Vec<ZoneEvent> {
        let mut events = Vec::new();
        if !core::mem::replace(&mut self.leads, true) {
            let text = MemberEvent { member: look.member, what: "is now the control plane leader" }
                .encode();
            events.push(ZoneEvent::of_zone(EventKind::Leader, text));
        }
        if look.seen.is_grace_period_over(look.now) {
            self.detect_interruption_events(look, &mut events);
            self.detect_node_events(look, &mut events);
            self.detect_write_events(look, &mut events);
            self.detect_replica_events(look, &mut events);
        }
        events
    }

    fn detect_interruption_events(&mut self, look: LeaderView<'_>, events: &mut Vec<ZoneEvent>) {
        let before = core::mem::replace(&mut self.is_interrupted, look.is_interrupted);
        if before == look.is_interrupted {
            return;
        }
        let (kind, text) = if look.is_interrupted {
            let text = "large interruption: many nodes were lost within 30 s; searches for space \
                        are limited";
            (EventKind::Interruption, text)
        } else {
            (EventKind::InterruptionOver, "the large interruption has ended")
        };
        events.push(ZoneEvent::of_zone(kind, text.into()));
    }

    fn detect_node_events(&mut self, look: LeaderView<'_>, events: &mut Vec<ZoneEvent>) {
        self.nodes.retain(|node, _| look.state.node(*node).is_some());
        for (node, verdict) in look.verdicts {
            let (kind, text) = match verdict {
                Verdict::Up { cut: false } => (EventKind::NodeUp, format!("{node} is up again")),
                Verdict::Dead { cause, .. } => {
                    (EventKind::NodeDead, format!("{node} is dead: {cause}"))
                }
                Verdict::Up { cut: true } | Verdict::Hidden { .. } => {
                    let text = format!("{node} is up, but cut off: {}", verdict.cause());
                    (EventKind::NodeCutOff, text)
                }
                // The node's state will be clear soon, or is unchanged.
                Verdict::Unknown { .. } | Verdict::Relayed { .. } => continue,
            };
            let is_news = match kind {
                EventKind::NodeUp => self.nodes.remove(node).is_some(),
                _not_well => self.nodes.insert(*node, kind) != Some(kind),
            };
            if is_news {
                events.push(ZoneEvent { kind, node: Some(*node), volume: None, text });
            }
        }
    }

    fn detect_write_events(&mut self, look: LeaderView<'_>, events: &mut Vec<ZoneEvent>) {
        // One chunk of each volume.
        let mut waiting: BTreeMap<VolumeId, (Time, ChunkId)> = BTreeMap::new();
        let mut last = None;
        for (chunk, since) in look.seen.stuck() {
            let known = self.waiting.get(&chunk.volume).copied();
            if last != Some(chunk.volume)
                && (known.is_some() || look.now.since(since) >= WAITS_AFTER)
            {
                last = Some(chunk.volume);
                waiting.insert(chunk.volume, (known.unwrap_or(since), chunk));
            }
        }
        // New volumes need some time before they serve.
        waiting.retain(|volume, _| look.state.volume(*volume).is_some_and(|known| known.ready));
        let begun = waiting.iter().filter(|(volume, _)| !self.waiting.contains_key(*volume));
        let begun = begun.map(|(volume, (_, chunk))| (*volume, waits(look, *volume, *chunk)));
        emit(EventKind::WritesWait, begun.collect(), events);
        let ended = self.waiting.iter().filter(|(volume, _)| {
            !waiting.contains_key(*volume) && look.state.volume(**volume).is_some()
        });
        let ended = ended.map(|(volume, since)| {
            let seconds = look.now.since(*since).as_secs();
            (*volume, format!("writes to {} resumed after {seconds} s", name(look, *volume)))
        });
        emit(EventKind::WritesResumed, ended.collect(), events);
        self.waiting = waiting.into_iter().map(|(volume, (since, _))| (volume, since)).collect();
    }

    fn detect_replica_events(&mut self, look: LeaderView<'_>, events: &mut Vec<ZoneEvent>) {
        let is_missing = !look.state.short().is_empty();
        match self.missing_since {
            None if is_missing => {
                self.missing_since = Some(look.now);
                let text = "replicas are missing; see `ashlar remirror list`";
                events.push(ZoneEvent::of_zone(EventKind::ReplicasMissing, text.into()));
            }
            Some(since) if !is_missing => {
                self.missing_since = None;
                let seconds = look.now.since(since).as_secs();
                let text = format!("all replicas restored after {seconds} s");
                events.push(ZoneEvent::of_zone(EventKind::ReplicasWhole, text));
            }
            Some(_) | None => {}
        }
    }
}

/// Events about volumes, with their texts: the first ones are named.
fn emit(kind: EventKind, volumes: Vec<(VolumeId, String)>, events: &mut Vec<ZoneEvent>) {
    let others = volumes.len().saturating_sub(VOLUMES_NAMED_MAX);
    let named = volumes.into_iter().take(VOLUMES_NAMED_MAX);
    let event = |(volume, text)| ZoneEvent { kind, node: None, volume: Some(volume), text };
    events.extend(named.map(event));
    if others > 0 {
        let what = if kind == EventKind::WritesWait { "are blocked" } else { "resumed" };
        let text = format!("writes to {others} more volumes {what}");
        events.push(ZoneEvent::of_zone(kind, text));
    }
}

fn name(look: LeaderView<'_>, id: VolumeId) -> String {
    match look.state.volume(id) {
        Some(volume) if !volume.name.is_empty() => volume.name.clone(),
        Some(_) | None => id.to_string(),
    }
}

fn waits(look: LeaderView<'_>, volume: VolumeId, chunk: ChunkId) -> String {
    let name = name(look, volume);
    let health = |config| health(config, look.state, look.seen, look.verdicts);
    match look.state.config(chunk).map(health) {
        Some(ChunkHealth::Stuck(stuck)) => format!("writes to {name} are blocked: {}", stuck.cause),
        Some(ChunkHealth::Whole | ChunkHealth::Degraded) | None => {
            format!("writes to {name} are blocked")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_many_volumes_the_first_are_named_and_the_others_counted() {
        let volume = |uuid| VolumeId { zone: "a".parse().unwrap(), uuid };
        let many = (0..20).map(|uuid| (volume(uuid), String::new())).collect();
        let mut events = Vec::new();
        emit(EventKind::WritesWait, many, &mut events);
        assert_eq!(events.len(), VOLUMES_NAMED_MAX + 1);
        assert_eq!(events[VOLUMES_NAMED_MAX].text, "writes to 4 more volumes are blocked");
    }
}

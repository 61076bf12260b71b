//! The limits of a drill: zone states that abort it.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use ashlar_proto::v1;
use serde::Serialize;

use crate::verdict::seconds;

/// Longest failover in a healthy zone (docs/internals/design.md, section 6). A single-process fault does not explain a
/// chunk whose writes are blocked for longer.
const FAIL_OVER_MAX: Duration = Duration::from_secs(4);

/// Reasons to abort a drill.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum AbortLimit {
    /// The operator's time limit.
    Time,
    /// The operator, by Ctrl-C.
    Stopped,
    /// The control plane of the zone no longer answers.
    ControlPlane,
    /// A request has blocked for too long, or has failed.
    Stall,
    /// A watched volume accepts no writes.
    WatchedVolume,
    /// Another volume is affected more than the faults explain.
    OtherVolume,
    /// A node outside the drill's scope has failed.
    OtherNode,
    /// Another zone does not answer.
    OtherZone,
}

impl fmt::Display for AbortLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Time => "time",
            Self::Stopped => "stopped",
            Self::ControlPlane => "control-plane",
            Self::Stall => "stall",
            Self::WatchedVolume => "watched-volume",
            Self::OtherVolume => "other-volume",
            Self::OtherNode => "other-node",
            Self::OtherZone => "other-zone",
        })
    }
}

/// A limit that was exceeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PassedLimit {
    pub(crate) limit: AbortLimit,
    /// What was observed.
    pub(crate) found: String,
}

impl PassedLimit {
    pub(crate) fn new(limit: AbortLimit, found: impl Into<String>) -> Self {
        Self { limit, found: found.into() }
    }
}

/// The limits that the zone's state is checked against.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rules {
    /// Time limit of the drill.
    pub(crate) lasts_max: Duration,
    /// Maximum request latency.
    pub(crate) stall_max: Duration,
    /// Numbers of the nodes that may be targeted.
    pub(crate) nodes: BTreeSet<u32>,
    /// Ids of the watched volumes.
    pub(crate) watched: BTreeSet<String>,
    /// Ids of the volumes that have no replica on these nodes.
    pub(crate) apart: BTreeSet<String>,
    /// Name of the volume of the drill itself.
    pub(crate) own: String,
}

impl Rules {
    /// The first limit that this zone state exceeds.
    pub(crate) fn check(&self, status: &v1::GetStatusResponse) -> Option<PassedLimit> {
        let stuck = || status.stuck.iter().find_map(|stuck| self.check_stuck_limit(stuck, status));
        self.check_node_limit(status).or_else(stuck).or_else(|| self.check_apart(status))
    }

    fn check_node_limit(&self, status: &v1::GetStatusResponse) -> Option<PassedLimit> {
        // A node that is only silent may not have reached a new leader yet.
        let is_dead = |node: &&v1::Node| node.state() == v1::NodeState::Dead;
        let mut others = status.nodes.iter().filter(|node| !self.nodes.contains(&node.id));
        let node = others.find(is_dead)?;
        let found = format!("node-{}, which is outside the drill's scope, is dead", node.id);
        Some(PassedLimit::new(AbortLimit::OtherNode, found))
    }

    fn check_apart(&self, status: &v1::GetStatusResponse) -> Option<PassedLimit> {
        let volume = status.volumes.iter().find(|volume| {
            let chunks = volume.chunks.unwrap_or_default();
            // New chunks get their replicas one after the other.
            let is_growing = volume.growing_to_bytes > 0;
            chunks.whole < chunks.total && !is_growing && self.apart.contains(&volume.id)
        })?;
        let name = name_of(volume);
        let found =
            format!("volume {name} lacks replicas, although it has none on the target nodes");
        Some(PassedLimit::new(self.limit_of(&volume.id), found))
    }

    fn limit_of(&self, volume: &str) -> AbortLimit {
        if self.watched.contains(volume) {
            AbortLimit::WatchedVolume
        } else {
            AbortLimit::OtherVolume
        }
    }

    fn check_stuck_limit(
        &self,
        stuck: &v1::StuckChunk,
        status: &v1::GetStatusResponse,
    ) -> Option<PassedLimit> {
        let chunk = stuck.chunk.as_ref()?;
        let is_watched = self.watched.contains(&chunk.volume);
        let allowed = if is_watched { FAIL_OVER_MAX.min(self.stall_max) } else { FAIL_OVER_MAX };
        let since = Duration::from_millis(stuck.since_millis);
        if since <= allowed {
            return None;
        }
        let volume = status.volumes.iter().find(|volume| volume.id == chunk.volume)?;
        // The load of the drill's own volume shows how long its requests wait.
        if volume.name == self.own || volume.state() == v1::VolumeState::Creating {
            return None;
        }
        let (index, name, since) = (chunk.index, name_of(volume), seconds(since));
        let found =
            format!("chunk {index} of volume {name} has been stuck for {since}: {}", stuck.cause);
        Some(PassedLimit::new(self.limit_of(&chunk.volume), found))
    }
}

/// Name of a volume; its id if it has none.
pub(crate) fn name_of(volume: &v1::Volume) -> &str {
    if volume.name.is_empty() { &volume.id } else { &volume.name }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Rules of a drill on node 1 with the volume `demo`.
    pub(crate) fn rules() -> Rules {
        Rules {
            lasts_max: Duration::from_secs(300),
            stall_max: Duration::from_secs(10),
            nodes: BTreeSet::from([1]),
            watched: BTreeSet::from(["vol-a-1".to_owned()]),
            apart: BTreeSet::from(["vol-a-2".to_owned()]),
            own: "chaos-1".to_owned(),
        }
    }

    /// A zone with four nodes and three volumes.
    pub(crate) fn zone() -> v1::GetStatusResponse {
        let volume = |id: &str, name: &str| v1::Volume {
            id: id.to_owned(),
            name: name.to_owned(),
            state: v1::VolumeState::InUse.into(),
            ..Default::default()
        };
        let node = |id| v1::Node { id, state: v1::NodeState::Up.into(), ..Default::default() };
        let member = |id| v1::Member {
            id,
            leader: id == 1,
            reachable: true,
            role: v1::MemberRole::Voter.into(),
            ..Default::default()
        };
        v1::GetStatusResponse {
            leader: 1,
            members: (1..=3).map(member).collect(),
            nodes: (1..=4).map(node).collect(),
            chunks: Some(v1::ChunkCounts { total: 24, whole: 24, ..Default::default() }),
            volumes: vec![
                volume("vol-a-1", "demo"),
                volume("vol-a-2", "db"),
                volume("vol-a-3", "chaos-1"),
            ],
            ..Default::default()
        }
    }

    /// The same with a chunk whose writes are blocked.
    pub(crate) fn stuck(volume: &str, since_millis: u64) -> v1::GetStatusResponse {
        let chunk = Some(v1::ChunkId { volume: volume.to_owned(), index: 7 });
        let cause = "one replica left".to_owned();
        let stuck = v1::StuckChunk { chunk, since_millis, cause, ..Default::default() };
        v1::GetStatusResponse { stuck: vec![stuck], ..zone() }
    }

    #[test]
    fn a_chunk_may_be_stuck_for_as_long_as_a_fail_over_takes() {
        let passed = |volume, millis| rules().check(&stuck(volume, millis));
        assert_eq!((passed("vol-a-1", 4_000), passed("vol-a-2", 4_000)), (None, None));
        let demo = passed("vol-a-1", 4_100).unwrap();
        let found = "chunk 7 of volume demo has been stuck for 4.1 s: one replica left";
        assert_eq!((demo.limit, demo.found.as_str()), (AbortLimit::WatchedVolume, found));
        assert_eq!(passed("vol-a-2", 4_100).unwrap().limit, AbortLimit::OtherVolume);
        assert_eq!(passed("vol-a-3", 60_000), None, "the drill's own");
        let strict = Rules { stall_max: Duration::from_secs(1), ..rules() };
        assert!(strict.check(&stuck("vol-a-1", 1_100)).is_some());
        assert!(strict.check(&stuck("vol-a-2", 1_100)).is_none(), "no limit was set for it");
        let mut new = stuck("vol-a-2", 9_000);
        new.volumes[1].state = v1::VolumeState::Creating.into();
        assert_eq!(rules().check(&new), None);
    }

    #[test]
    fn a_volume_without_copies_on_the_nodes_of_the_drill_keeps_all_of_them() {
        let lacking = |volume: usize, growing_to_bytes| {
            let mut zone = zone();
            let chunks = v1::ChunkCounts { total: 8, whole: 7, degraded: 1, ..Default::default() };
            zone.volumes[volume].chunks = Some(chunks);
            zone.volumes[volume].growing_to_bytes = growing_to_bytes;
            rules().check(&zone)
        };
        assert_eq!(lacking(0, 0), None, "the faults explain it");
        assert_eq!(lacking(1, 1 << 30), None);
        let db = lacking(1, 0).unwrap();
        assert_eq!(db.limit, AbortLimit::OtherVolume);
        assert!(db.found.starts_with("volume db lacks replicas"), "{}", db.found);
    }

    #[test]
    fn only_the_nodes_of_the_drill_may_be_dead() {
        let with = |dead: usize, state: v1::NodeState| {
            let mut zone = zone();
            zone.nodes[dead].state = state.into();
            rules().check(&zone)
        };
        assert_eq!(with(0, v1::NodeState::Dead), None);
        assert_eq!(with(2, v1::NodeState::Unknown), None);
        let passed = with(2, v1::NodeState::Dead).unwrap();
        assert_eq!(passed.limit, AbortLimit::OtherNode);
        assert!(passed.found.starts_with("node-3, "), "{}", passed.found);
    }
}

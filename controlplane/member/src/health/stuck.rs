//! Describes chunks with blocked writes, one line per cause. Shared by `status`, `health` and `doctor`.
//!
//! A failover blocks writes for about a second, and the chunks of a new volume initially have no primary. Neither
//! counts as stuck here, because neither needs any action.

use std::collections::{BTreeMap, BTreeSet};

use ashlar_proto::v1;

use super::words::counted;

/// Writes blocked for longer than this indicate more than a normal failover.
pub const AFTER_MILLIS: u64 = 2_000;

/// Creating a volume takes about a second if all nodes answer.
const CREATING_MAX_MILLIS: u64 = 60_000;

/// Whether the volume is being created and is not overdue.
pub fn is_being_made(volume: &v1::Volume, now_unix_millis: u64) -> bool {
    // The zone's clock may be years ahead, which would make the volume count as new until then.
    let age_millis = now_unix_millis.abs_diff(volume.created_unix_millis);
    volume.state() == v1::VolumeState::Creating && age_millis <= CREATING_MAX_MILLIS
}

/// The stuck chunks of a zone.
#[derive(Debug, Default)]
pub struct StuckChunks {
    /// The total; a zone lists details only for the first ones.
    pub count: u32,
    /// The listed ones, by the reason that blocks them.
    pub groups: Vec<StuckGroup>,
    unlisted: u32,
}

/// Chunks that are blocked for the same reason.
#[derive(Debug)]
pub struct StuckGroup {
    /// Which chunks, the longest wait, and why.
    pub found: String,
    blocked_on: String,
    /// What happens next, and who acts.
    pub next: String,
    volumes: BTreeSet<String>,
}

impl StuckChunks {
    /// The stuck chunks in a zone's status.
    pub fn of(status: &v1::GetStatusResponse, now_unix_millis: u64) -> Self {
        let made = status.volumes.iter().filter(|volume| is_being_made(volume, now_unix_millis));
        let made: BTreeMap<&str, u32> = made
            .map(|volume| (volume.id.as_str(), volume.chunks.unwrap_or_default().stuck))
            .collect();
        let listed = u32::try_from(status.stuck.len()).unwrap_or(u32::MAX);
        let all = status.chunks.unwrap_or_default().stuck.max(listed);
        // Older releases list arbitrary stuck chunks; newer ones list the oldest.
        let has_oldest = listed == all || status.erasing_stalled_millis.is_some();
        let all = all.saturating_sub(made.values().sum());
        let others = status.stuck.iter().filter(|stuck| !made.contains_key(volume_of(stuck)));
        let (old, new): (Vec<&v1::StuckChunk>, Vec<_>) =
            others.partition(|stuck| stuck.since_millis >= AFTER_MILLIS);
        let count = match (old.len(), new.len()) {
            (0, 1..) if has_oldest => 0,
            (_, new) => all.saturating_sub(u32::try_from(new).unwrap_or(u32::MAX)),
        };
        let unlisted = count.saturating_sub(u32::try_from(old.len()).unwrap_or(u32::MAX));
        let mut groups: BTreeMap<_, Vec<&v1::StuckChunk>> = BTreeMap::new();
        for stuck in old {
            // The zone lists these nodes in a different order for each chunk.
            let nodes: BTreeSet<u32> = stuck.blocked_on.iter().copied().collect();
            groups.entry((&stuck.cause, nodes, &stuck.next_action)).or_default().push(stuck);
        }
        let all = groups.iter();
        let groups = all.filter_map(|((_, nodes, _), alike)| StuckGroup::of(alike, nodes, status));
        Self { count, groups: groups.collect(), unlisted }
    }

    /// Whether chunks of this volume are stuck, as far as that is known.
    pub fn concerns(&self, volume: &str) -> bool {
        self.unlisted > 0 || self.groups.iter().any(|group| group.volumes.contains(volume))
    }

    /// A line for each group.
    pub fn sentences(&self) -> Vec<String> {
        let mut lines: Vec<String> = self.groups.iter().map(StuckGroup::sentence).collect();
        if self.unlisted > 0 && !lines.is_empty() {
            lines.push(format!("stuck: {}", counted(self.unlisted, "more chunk", "more chunks")));
        }
        lines
    }
}

impl StuckGroup {
    /// `nodes`: the nodes that the chunks wait for.
    fn of(
        alike: &[&v1::StuckChunk],
        nodes: &BTreeSet<u32>,
        status: &v1::GetStatusResponse,
    ) -> Option<Self> {
        let first = alike.first()?;
        let seconds = alike.iter().map(|stuck| stuck.since_millis).max().unwrap_or(0) / 1000;
        let volumes: BTreeSet<String> =
            alike.iter().map(|stuck| volume_of(stuck).to_owned()).collect();
        let which = match (alike.len(), volumes.first()) {
            (1, _) | (_, None) => {
                let index = first.chunk.as_ref().map_or(0, |chunk| chunk.index);
                format!("{}/{index}", volume_of(first))
            }
            (chunks, Some(id)) if volumes.len() == 1 => {
                let volume = status.volumes.iter().find(|volume| volume.id == *id);
                let name = volume.map(|volume| &volume.name).filter(|name| !name.is_empty());
                format!("{chunks} chunks of {}", name.unwrap_or(id))
            }
            (chunks, _) => format!("{chunks} chunks of {} volumes", volumes.len()),
        };
        let nodes: Vec<String> = nodes.iter().map(|node| format!("node-{node}")).collect();
        Some(Self {
            found: format!("{which} for {seconds} s: {}", first.cause),
            blocked_on: nodes.join(", "),
            next: first.next_action.clone(),
            volumes,
        })
    }

    /// The finding, with the nodes that distinguish it from other groups with the same cause.
    pub fn with_nodes(&self) -> String {
        match self.blocked_on.as_str() {
            "" => self.found.clone(),
            nodes => format!("{} (waiting for {nodes})", self.found),
        }
    }

    fn sentence(&self) -> String {
        let Self { found, blocked_on, next, .. } = self;
        format!("stuck: {found}; waiting for {blocked_on}; next: {next}")
    }
}

fn volume_of(stuck: &v1::StuckChunk) -> &str {
    stuck.chunk.as_ref().map_or("", |chunk| &chunk.volume)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_000_000;

    fn stuck(volume: &str, index: u32, since_millis: u64) -> v1::StuckChunk {
        v1::StuckChunk {
            chunk: Some(v1::ChunkId { volume: volume.to_owned(), index }),
            cause: "one replica left".to_owned(),
            since_millis,
            blocked_on: vec![2],
            next_action: "node-2 comes back".to_owned(),
        }
    }

    fn status(stuck: Vec<v1::StuckChunk>, count: u32) -> v1::GetStatusResponse {
        let chunks = v1::ChunkCounts { total: 500, stuck: count, ..Default::default() };
        let volume = v1::Volume {
            id: "vol-a-1".to_owned(),
            name: "demo".to_owned(),
            state: v1::VolumeState::InUse.into(),
            ..Default::default()
        };
        v1::GetStatusResponse {
            stuck,
            chunks: Some(chunks),
            volumes: vec![volume],
            erasing_stalled_millis: Some(0),
            ..Default::default()
        }
    }

    #[test]
    fn chunks_that_wait_for_the_same_are_one_line_with_a_count() {
        let found = |stuck: Vec<_>, count| StuckChunks::of(&status(stuck, count), NOW).sentences();
        let all = (0..96).map(|index| stuck("vol-a-1", index, 12_000)).collect();
        assert_eq!(
            found(all, 96),
            [
                "stuck: 96 chunks of demo for 12 s: one replica left; waiting for node-2; next: node-2 \
                 comes back"
            ]
        );
        let two = vec![stuck("vol-a-1", 1, 3_000), stuck("vol-a-2", 1, 4_000)];
        let lines = found(two, 300);
        assert!(lines[0].starts_with("stuck: 2 chunks of 2 volumes for 4 s: "), "{lines:?}");
        assert_eq!(lines[1], "stuck: 298 more chunks");
        let waits_for = |index, nodes: [u32; 2]| v1::StuckChunk {
            blocked_on: nodes.into(),
            ..stuck("vol-a-1", index, 3_000)
        };
        let alike = found(vec![waits_for(0, [4, 3]), waits_for(1, [3, 4])], 2);
        assert!(
            alike.len() == 1 && alike[0].contains("; waiting for node-3, node-4;"),
            "{alike:?}"
        );
        let one = found(vec![stuck("vol-a-1", 7, 3_000)], 1);
        assert!(one[0].starts_with("stuck: vol-a-1/7 for 3 s: "), "{one:?}");
    }

    #[test]
    fn nothing_is_stuck_in_its_first_second() {
        let count = |stuck: Vec<_>, count| StuckChunks::of(&status(stuck, count), NOW).count;
        assert_eq!(count(vec![stuck("vol-a-1", 0, 900)], 400), 0);
        assert_eq!(count(vec![stuck("vol-a-1", 0, 900), stuck("vol-a-1", 1, 9_000)], 2), 1);
        assert_eq!(count(Vec::new(), 0), 0);
        assert_eq!(count(Vec::new(), 3), 3, "a zone that describes none of them");
    }

    #[test]
    fn fresh_chunks_hide_no_old_ones_that_an_earlier_release_does_not_list() {
        let fresh = (0..100).map(|index| stuck("vol-a-1", index, 900)).collect();
        let mut status = status(fresh, 130);
        assert_eq!(StuckChunks::of(&status, NOW).count, 0, "it lists the oldest first");
        status.erasing_stalled_millis = None;
        assert_eq!(StuckChunks::of(&status, NOW).count, 30);
        status.chunks = Some(v1::ChunkCounts { total: 500, stuck: 100, ..Default::default() });
        assert_eq!(StuckChunks::of(&status, NOW).count, 0, "there are no others");
    }

    #[test]
    fn a_volume_that_is_being_created_is_not_stuck_for_a_minute() {
        let mut status = status(vec![stuck("vol-a-1", 0, 5_000)], 1);
        status.volumes[0].state = v1::VolumeState::Creating.into();
        status.volumes[0].chunks = status.chunks;
        status.volumes[0].created_unix_millis = NOW - 5_000;
        assert_eq!(StuckChunks::of(&status, NOW).count, 0);
        assert_eq!(StuckChunks::of(&status, NOW + 60_000).count, 1);
        assert_eq!(StuckChunks::of(&status, 0).count, 1, "by a clock that is far ahead");
    }
}

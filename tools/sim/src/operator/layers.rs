//! An operator takes and deletes local snapshots of the first volume, whose client goes on.
//!
//! At the end, each listed snapshot must have what was acknowledged before its call and nothing that was written after
//! it was listed, and no chunk may keep a layer or a block that nothing needs.

use crate::checker::CellVersions;
use crate::client::attached::FIRST;
use crate::faults::kinds::FaultKind;

use crate::faults::SimFault;
use crate::node::blocks::Blocks;
use crate::world::{SimEvent, World};
use ashlar_controlplane::member::Request;
use ashlar_controlplane_core::state::layers::LocalSnapshot;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_proto::v1;
use ashlar_types::ChunkConfig;
use std::collections::BTreeMap;
use std::time::Duration;

const CALLS: u32 = 24;
const MERGED_WITHIN: Duration = Duration::from_secs(60);

/// By block: the least and the highest versions.
type VersionBounds = BTreeMap<u64, (CellVersions, u64)>;

/// By name: the bounds at the call, and when it was first seen in the list.
pub(crate) type AskedSnapshots = BTreeMap<String, (VersionBounds, Option<VersionBounds>)>;

impl World {
    pub(crate) fn schedule_layers(&mut self, seed: u64, storm: Duration) {
        let mut rng = SeededRng::stream(seed, "layers");
        for call in 0..if self.swarm.kinds.contains(FaultKind::Layers) { CALLS } else { 0 } {
            self.schedule_in(
                storm / CALLS * call,
                SimEvent::Fault(SimFault::Layers { nth: rng.below(5) }),
            );
            self.tally.count_injection(FaultKind::Layers.name());
        }
    }

    fn local_snapshots(&self) -> Vec<LocalSnapshot> {
        let layers = self.control.state().and_then(|state| state.layers(self.volume()?));
        layers.map(|layers| layers.snapshots.clone()).unwrap_or_default()
    }

    /// The call is not repeated if it fails.
    pub(crate) fn change_layers(&mut self, nth: u64) {
        let (listed, bounds) =
            (self.local_snapshots(), VersionBounds::from_iter(self.checker.bounds_of(FIRST)));
        for one in &listed {
            self.layers
                .entry(one.name.clone())
                .or_default()
                .1
                .get_or_insert_with(|| bounds.clone());
        }
        let Some(volume) = self.volume().map(|id| id.to_string()) else { return };
        let name = format!("s{}", self.layers.len());
        self.layers.insert(name.clone(), (bounds, None));
        self.control.find_leader();
        self.call(match (0..).zip(listed).find(|(at, _)| *at == nth) {
            Some((_, old)) => Request::DeleteLocalSnapshot(v1::DeleteLocalSnapshotRequest {
                volume,
                snapshot: old.name,
                ..Default::default()
            }),
            None => Request::CreateLocalSnapshot(v1::CreateLocalSnapshotRequest {
                volumes: vec![volume],
                name,
                ..Default::default()
            }),
        });
    }

    fn primaries_of_first(&self) -> impl Iterator<Item = (&ChunkConfig, &Blocks)> {
        let configs =
            self.control.configs().filter(|config| Some(config.chunk.volume) == self.volume());
        configs.filter_map(|it| {
            Some((it, &self.nodes.get(&it.primary.node)?.store(it.primary.store)?.live))
        })
    }

    fn unneeded_layers(&self) -> Option<String> {
        let listed = self.local_snapshots();
        self.primaries_of_first().find_map(|(config, blocks)| {
            let (lanes, table) = blocks.table(config)?;
            let wanted = table.keeping(|name| listed.iter().any(|one| one.number == name));
            let stray = blocks
                .sums(config.chunk)
                .into_keys()
                .find(|it| !lanes.used(Some(&table)).any(|used| used.contains(*it)));
            (wanted.next_merge().is_some() || stray.is_some())
                .then(|| format!("{}: {table:?}, block {stray:?}", config.chunk))
        })
    }

    pub(crate) fn check_layers(&mut self) {
        if self.layers.is_empty() {
            return;
        }
        self.run_until(self.now + MERGED_WITHIN, |world| world.unneeded_layers().is_none());
        if let Some(detail) = self.unneeded_layers() {
            self.checker.violated(self.now, "layers not merged", detail);
        }
        for snapshot in self.local_snapshots() {
            self.tally.note("local snapshots checked");
            if let Some(detail) = self.fault_of_snapshot(&snapshot) {
                self.checker.violated(self.now, "wrong local snapshot", detail);
            }
        }
    }

    fn fault_of_snapshot(&self, snapshot: &LocalSnapshot) -> Option<String> {
        let ((before, after), client, state) =
            (self.layers.get(&snapshot.name)?, self.client()?, self.control.state()?);
        let chunks = state.chunks_within(self.volume()?, snapshot.size_bytes) as usize;
        for (config, blocks) in self.primaries_of_first().take(chunks) {
            let is_salvaged =
                state.at_risk(config.chunk.volume).any(|(chunk, _)| chunk == config.chunk);
            for (at, block) in (0..).zip(client.blocks_of(config.chunk.index)) {
                let bounds =
                    |all: &VersionBounds| all.get(&block.number).copied().unwrap_or_default();
                let floor = if is_salvaged { CellVersions::default() } else { bounds(before).0 };
                let ceiling = after.as_ref().map_or(u64::MAX, |after| bounds(after).1);
                let found = match blocks.through_layers(config, Some(snapshot.number), at) {
                    None if is_salvaged => break,
                    content => content
                        .and_then(|it| client.content().versions_of(block.number, &floor, it)),
                };
                if found.is_none_or(|found| {
                    found.iter().zip(floor).any(|(it, floor)| !(floor..=ceiling).contains(it))
                }) {
                    return Some(format!(
                        "{} has {found:?} in {block}, not {floor:?} to {ceiling}",
                        snapshot.name
                    ));
                }
            }
        }
        None
    }
}

//! The answer to `WhatIf`, which another thread computes from a sketch of the zone.

use crate::health::words::counted;
use ashlar_controlplane_core::place::whatif::{
    LossCases, LossOutcome, RebuildPlan, Survival, ZoneSketch,
};
use ashlar_proto::v1;
use ashlar_types::{ByteSize, NodeId, VolumeId};
use std::collections::BTreeMap;

const PLACEMENT_MAX: usize = 10_000;

/// All that an answer needs.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LossQuestion {
    pub(crate) sketch: ZoneSketch,
    pub(crate) cases: LossCases,
    pub(crate) unit: [&'static str; 2],
    pub(crate) added_bytes: u64,
    pub(crate) names: BTreeMap<VolumeId, String>,
    /// Bytes per second at which each node can be filled, where that is measured.
    pub(crate) rates: BTreeMap<NodeId, u64>,
    /// The bytes that replicas have written, and what placement counts for them: only data is copied.
    pub(crate) written: (u64, u64),
}

impl LossQuestion {
    /// Takes up to some seconds.
    pub(crate) fn answer(&self, reply: &mut v1::WhatIfResponse) {
        let outcome = self.sketch.what_if(&self.cases, self.added_bytes);
        let name = |id: &VolumeId| {
            self.names
                .get(id)
                .filter(|name| !name.is_empty())
                .cloned()
                .unwrap_or_else(|| id.to_string())
        };
        let planned =
            |(chunk, node, bytes): &(ashlar_types::ChunkId, NodeId, u64)| v1::PlannedReplica {
                volume: chunk.volume.to_string(),
                chunk: chunk.index.0,
                node: node.0,
                bytes: *bytes,
            };
        let plan = &outcome.plan;
        reply.spare_bytes = self.sketch.spare_bytes(&self.cases);
        reply.set_verdict(match outcome.survival {
            Survival::Yes => v1::SurvivalVerdict::Yes,
            Survival::Unproven => v1::SurvivalVerdict::Unproven,
            Survival::No => v1::SurvivalVerdict::No,
        });
        (reply.lost_volumes, reply.blocked_volumes) =
            (outcome.lost.iter().map(name).collect(), outcome.blocked.iter().map(name).collect());
        (reply.worst_nodes, reply.placement) = (
            plan.nodes.iter().map(|node| node.0).collect(),
            plan.placed.iter().take(PLACEMENT_MAX).map(planned).collect(),
        );
        (reply.placed, reply.placed_bytes) =
            (plan.placed.len() as u64, plan.placed.iter().map(|(.., bytes)| bytes).sum());
        (reply.unplaced_bytes, reply.nodes_to_add) =
            (plan.unplaced_bytes, outcome.nodes_to_add.unwrap_or(0));
        (reply.finding, reply.rebuild_millis) =
            (finding(&outcome, self.unit), self.rebuild_millis(plan));
    }

    /// Until the slowest node has its share. One that has no rate is taken to be like the slowest.
    fn rebuild_millis(&self, plan: &RebuildPlan) -> Option<u64> {
        let (mut shares, slowest) = (BTreeMap::<NodeId, u128>::new(), self.rates.values().min()?);
        plan.placed
            .iter()
            .for_each(|(_, node, bytes)| *shares.entry(*node).or_default() += u128::from(*bytes));
        let (written, all) =
            (u128::from(self.written.0.min(self.written.1)), u128::from(self.written.1.max(1)));
        let millis = shares.iter().map(|(node, bytes)| {
            bytes * written / all * 1_000 / u128::from(*self.rates.get(node).unwrap_or(slowest))
        });
        u64::try_from(millis.max().unwrap_or(0)).ok()
    }
}

fn finding(
    LossOutcome { survival, lost, plan, nodes_to_add, zones_left, .. }: &LossOutcome,
    [one, many]: [&str; 2],
) -> String {
    let nodes: Vec<String> = plan.nodes.iter().map(ToString::to_string).collect();
    let case = if nodes.is_empty() {
        String::new()
    } else {
        format!("after the loss at {}, ", nodes.join(", "))
    };
    let add = nodes_to_add
        .map_or(format!("add {many}"), |count| format!("add {}", counted(count, one, many)));
    let verb = if *survival == Survival::No { "would" } else { "may" };
    let parts = [
        (!lost.is_empty()).then(|| format!("{} may be lost, having too few replicas or racks", counted(u32::try_from(lost.len()).unwrap_or(u32::MAX), "volume", "volumes"))),
        (plan.unplaced_bytes > 0).then(|| format!("{case}{} of replicas {verb} find no {one} that has room and no replica of their chunk: {add}", ByteSize(plan.unplaced_bytes))),
        (*survival == Survival::Unproven && plan.unplaced_bytes == 0).then(|| format!("{case}every replica has a place, but so little is spare that this is not proven for every order of rebuilds")),
        zones_left.map(|left| if left < 2 { "writes would wait until a second zone returns" } else { "two zones go on, and the third catches up when it returns" }.to_owned()),
        (*survival == Survival::Yes && zones_left.is_none()).then(|| "every replica can be rebuilt".to_owned()),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

//! `ExplainPlacement`: why each node holds a replica, would get the next one, or would not.
//!
//! `controlplane/core/src/place/explain.rs` has the reasons.

use crate::calls::capacity::reservations::part_for;
use crate::calls::capacity::space::whole_space;
use crate::calls::volumes::classes::known_class;
use crate::calls::volumes::degraded::{NewChunks, check_degraded_start, space_with_absent};
use crate::calls::volumes::parameters::{chunk_bytes_for, copies_or_default, geometry};
use crate::errors::api_error;
use crate::methods::Reply;
use crate::step::CallStep;
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::liveness;
use ashlar_controlplane_core::place::explain::{
    Explanation, NodeExplanation, NodeOutcome, explain_chunk, explain_volume,
};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::{ChunkId, ChunkIndex};

pub(crate) fn explain_placement(
    zone: &Zone,
    now: Now,
    request: &v1::ExplainPlacementRequest,
) -> Result<CallStep, ApiError> {
    let explanation = explain(zone, now, request)?;
    let reply = v1::ExplainPlacementResponse {
        nodes: explanation.nodes.into_iter().map(|node| explained(zone, node)).collect(),
        problem: explanation.problem,
        copy_bytes: explanation.bytes,
        revision: None,
    };
    Ok(CallStep::Done(Reply::ExplainPlacement(reply)))
}

fn explain(
    zone: &Zone,
    now: Now,
    request: &v1::ExplainPlacementRequest,
) -> Result<Explanation, ApiError> {
    let Some(lead) = &zone.lead else { return Err(zone.not_leader()) };
    if !lead.seen.is_grace_period_over(now.time) {
        return Err(api_error::just_elected());
    }
    let verdicts = liveness::evaluate_nodes(now.time, &zone.state, &lead.seen);
    if request.volume.is_empty() {
        let new = v1::CreateVolumeRequest { size_bytes: request.size_bytes, ..Default::default() };
        let class = known_class(zone, &request.drive_class)?;
        let chunks = NewChunks::of_new_volume("", class, copies_or_default(zone, request.copies)?);
        let whole = space_with_absent(zone, now, (lead, &verdicts), chunks)
            .filter(|(_, absent)| check_degraded_start(zone, lead, absent, chunks).is_ok())
            .map_or_else(|| whole_space(zone, lead, &verdicts), |(whole, _)| whole);
        let space = part_for(zone, lead, whole, "").0.of_class(class);
        let copies = usize::from(chunks.copies_wanted);
        let explain = |chunk_bytes| {
            geometry(request.size_bytes, chunk_bytes, false)
                .map(|chunks| explain_volume(chunks, copies, space.clone()))
        };
        let usual = explain(chunk_bytes_for(zone, &new))?;
        return if usual.problem.is_empty() { Ok(usual) } else { explain(0) };
    }
    let volume = zone.find(&request.volume)?;
    let chunk = ChunkId { volume: volume.id, index: ChunkIndex(request.chunk) };
    let config = zone.state.config(chunk).ok_or_else(|| {
        let chunks = volume.geometry.chunk_count();
        let problem = format!("the volume has {chunks} chunks, counted from 0");
        api_error::invalid("chunk", problem)
    })?;
    let space = lead.space(&zone.state, &verdicts, zone.options.peers_per_node_max);
    Ok(explain_chunk(config, &lead.seen, space))
}

fn explained(zone: &Zone, explained: NodeExplanation) -> v1::ExplainedNode {
    let NodeExplanation { node, outcome, why, free_bytes, copies } = explained;
    let outcome = match outcome {
        NodeOutcome::Holds => v1::PlacementOutcome::Holds,
        NodeOutcome::Chosen => v1::PlacementOutcome::Chosen,
        NodeOutcome::Possible => v1::PlacementOutcome::Possible,
        NodeOutcome::Refused => v1::PlacementOutcome::Refused,
    };
    let rack = zone.state.node(node).map(|record| record.rack.clone()).unwrap_or_default();
    v1::ExplainedNode { node: node.0, outcome: outcome.into(), why, rack, free_bytes, copies }
}

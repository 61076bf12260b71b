//! `DrainNode`: moves all replicas off a node, or cancels that (decisions/0014).
//!
//! `controlplane/core/src/plan/drain.rs` decides whether a node can be drained. Only a flag is committed; the leader's plans
//! move the replicas. This file parses the request and builds the reply: the node with the progress of its drain.

use crate::calls::volumes::degraded::soon_eligible_nodes;
use crate::errors::{self, api_error};
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, token};
use crate::time::Now;
use crate::view::View;
use crate::zone::Zone;
use crate::zone::leadership::Leadership;
use ashlar_controlplane_core::liveness::{self, Verdict, Verdicts};
use ashlar_controlplane_core::plan::drain::{self, DrainRefusal, ExpectedMoves};
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::{ChunkId, NodeId};
use std::time::Duration;

/// Retry delay for a drain that waits for a replica. One that was briefly away catches up in a second or two.
const REPLICA_WAIT: Duration = Duration::from_secs(1);

pub(crate) fn drain_node(
    zone: &Zone,
    now: Now,
    request: &v1::DrainNodeRequest,
) -> Result<CallStep, ApiError> {
    let (node, cancel) = (NodeId(request.node), request.cancel);
    let parameters: &[&[u8]] = &[&node.0.to_le_bytes(), &[u8::from(cancel)]];
    let token = token(&request.client_token, TokenNumber::DrainNode, parameters)?;
    if zone.replayed(token.as_ref())?.is_some() {
        return Ok(CallStep::Done(drain_answer(zone, now, node, ExpectedMoves::default(), false)));
    }
    if node.0 == 0 {
        return Err(api_error::invalid("node", "specify a node number; 0 is not valid"));
    }
    if zone.state.node(node).is_none() {
        return Err(api_error::node_not_found(node));
    }
    let is_together = |other: &NodeId| request.together.contains(&other.0);
    let together: Vec<_> =
        zone.state.nodes().map(|record| record.node).filter(is_together).collect();
    let expected =
        if cancel { ExpectedMoves::default() } else { check_drain(zone, now, node, &together)? };
    if request.dry_run {
        return Ok(CallStep::Done(drain_answer(zone, now, node, expected, true)));
    }
    tracing::info!(%node, cancel, replicas = expected.copies, "proposed a node drain");
    let action = ZoneAction::Drain { token, node, cancel };
    Ok(CallStep::commit(action, move |zone, now, _done| {
        drain_answer(zone, now, node, expected, false)
    }))
}

/// What the leader has observed, once that is enough to let a node go.
pub(super) fn lead_for_leaving(
    zone: &Zone,
    now: Now,
    node: NodeId,
) -> Result<&Leadership, ApiError> {
    let Some(lead) = &zone.lead else { return Err(zone.not_leader()) };
    if !lead.seen.is_grace_period_over(now.time) {
        return Err(api_error::just_elected());
    }
    // Two at once might count on the same free space, or on each other's replicas.
    if lead.pending.drained_nodes().any(|other| other != node) {
        return Err(api_error::throttled(
            "a drain or maintenance request for another node is pending",
        ));
    }
    Ok(lead)
}

fn check_drain(
    zone: &Zone,
    now: Now,
    node: NodeId,
    together: &[NodeId],
) -> Result<ExpectedMoves, ApiError> {
    let lead = lead_for_leaving(zone, now, node)?;
    let verdicts = liveness::evaluate_nodes(now.time, &zone.state, &lead.seen);
    let space = || lead.space(&zone.state, &verdicts, zone.options.peers_per_node_max);
    drain::check_together(node, together, &zone.state, space()).map_err(|refusal| {
        let chunk = match &refusal {
            DrainRefusal::NoHome { chunk, .. } => chunk,
            DrainRefusal::BelowMinimum { chunk, .. } => {
                let error = errors::not_drained(&refusal);
                let is_restored = is_being_restored(zone, *chunk, &verdicts);
                return if is_restored { error.retry_after(REPLICA_WAIT) } else { error };
            }
        };
        let reclaiming_nodes = space().reclaiming_nodes();
        let has_homes_soon =
            || drain::check_together(node, together, &zone.state, space().after_reclaim()).is_ok();
        if !reclaiming_nodes.is_empty() && has_homes_soon() {
            return api_error::space_being_reclaimed(&reclaiming_nodes);
        }
        // Nodes may have space shortly, unless they already hold a replica of the chunk.
        let mut settling = soon_eligible_nodes(zone, now, lead, &verdicts);
        let config = zone.state.config(*chunk);
        let has_replica =
            |host: NodeId| config.is_some_and(|c| c.replicas().any(|r| r.node == host));
        settling.retain(|host| *host != node && !has_replica(*host));
        if settling.is_empty() {
            errors::not_drained(&refusal)
        } else {
            api_error::nodes_not_yet_eligible(&settling)
        }
    })
}

/// Whether a chunk has all its replicas, some of which only need to catch up, and none of their nodes is away.
fn is_being_restored(zone: &Zone, chunk: ChunkId, verdicts: &Verdicts) -> bool {
    let follows = |node: NodeId| verdicts.get(&node).is_some_and(Verdict::can_follow);
    zone.state.config(chunk).is_some_and(|config| {
        config.replicas().count() >= usize::from(config.copies_wanted)
            && config.replicas().all(|replica| follows(replica.node))
    })
}

/// The reply, with the present state of the node.
fn drain_answer(
    zone: &Zone,
    now: Now,
    node: NodeId,
    expected: ExpectedMoves,
    dry_run: bool,
) -> Reply {
    let node = View::new(now, zone).nodes().into_iter().find(|known| known.id == node.0);
    Reply::DrainNode(v1::DrainNodeResponse {
        node,
        copies: expected.copies,
        bytes: expected.bytes,
        dry_run,
        revision: None,
    })
}

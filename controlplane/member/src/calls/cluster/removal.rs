//! `RemoveNode`: removes a permanently stopped node from the zone (decisions/0014).
//!
//! `controlplane/core/src/state/removal.rs` decides whether it can be removed, and what that revokes. This file parses the
//! request and builds the reply.

use crate::errors::{self, api_error};
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, token};
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::liveness;
use ashlar_controlplane_core::state::apply::CommandRefusal;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::removal::RemovalObstacle;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::NodeId;

pub(crate) fn remove_node(
    zone: &Zone,
    now: Now,
    request: &v1::RemoveNodeRequest,
) -> Result<CallStep, ApiError> {
    let node = NodeId(request.node);
    let parameters: &[&[u8]] = &[&node.0.to_le_bytes()];
    let token = token(&request.client_token, TokenNumber::RemoveNode, parameters)?;
    if zone.replayed(token.as_ref())?.is_some() {
        return Ok(CallStep::Done(removed(node, false)));
    }
    if node.0 == 0 {
        return Err(api_error::invalid("node", "specify a node number; 0 is not valid"));
    }
    let Some(start) = zone.state.node(node).map(|record| record.start) else {
        return Err(api_error::node_not_found(node));
    };
    check_removal(zone, now, node)?;
    let action = ZoneAction::RemoveNode { token, node, start };
    zone.check_level(now, &action, false)?;
    if request.dry_run {
        return Ok(CallStep::Done(removed(node, true)));
    }
    tracing::info!(%node, "proposed a node removal");
    Ok(CallStep::commit(action, move |_zone, _now, _done| removed(node, false)))
}

fn check_removal(zone: &Zone, now: Now, node: NodeId) -> Result<(), ApiError> {
    let Some(lead) = &zone.lead else { return Err(zone.not_leader()) };
    if !lead.seen.is_grace_period_over(now.time) {
        return Err(api_error::just_elected());
    }
    let verdicts = liveness::evaluate_nodes(now.time, &zone.state, &lead.seen);
    liveness::removable::check(node, &zone.state, &verdicts).map_err(|refusal| {
        let is_all =
            |obstacles: &[RemovalObstacle]| matches!(obstacles, [RemovalObstacle::Lives { .. }]);
        let lives_only =
            matches!(&refusal, CommandRefusal::NodeNeeded { obstacles, .. } if is_all(obstacles));
        if lives_only && liveness::is_undecided(now.time, node, &lead.seen, &verdicts) {
            return api_error::nodes_undecided(&[node]);
        }
        errors::refusal(&refusal, None)
    })
}

fn removed(node: NodeId, dry_run: bool) -> Reply {
    Reply::RemoveNode(v1::RemoveNodeResponse { node: node.0, dry_run, revision: None })
}

//! Carries out the rounds of `controlplane/core/src/plan/layers.rs`.

use crate::calls::commit::continue_call;
use crate::calls::volumes::adoption::PendingAttaches;
use crate::calls::volumes::unknown_clones::clone_doubt;
use crate::layers::reverts::commit_revert;
use crate::layers::schedules::{LocalRuns, end_scheduled_rounds};
use crate::layers::snapshots::attempted;
use crate::messages::MemberOutput;
use crate::methods::Reply;
use crate::nodes::sessions::NodeStreams;
use crate::reports::layers::LayerCaller;
use crate::step::{CallStep, layer_error, refuse};
use crate::time::Now;
use crate::zone::Zone;
use crate::zone::leadership::leading;
use ashlar_types::message::layers::LayerReport;
use ashlar_types::{ControlTerm, NodeId};

pub(crate) fn on_layer_reports(zone: &mut Zone, node: NodeId, reports: &[LayerReport]) {
    if let Some(lead) = &mut zone.lead {
        reports.iter().for_each(|report| lead.layers.on_report(&zone.state, node, report));
    }
}

/// True if it has proposed anything.
pub(crate) fn continue_layers(
    zone: &mut Zone,
    adoptions: &mut PendingAttaches,
    local_runs: &mut LocalRuns,
    now: Now,
    out: &mut Vec<MemberOutput>,
) -> bool {
    if !zone.is_serving() || leading(&mut zone.lead).behind_node.is_some() {
        return false;
    }
    local_runs.begin_scheduled_rounds(zone, now);
    let ended = leading(&mut zone.lead).layers.continue_attempts(now.time, &zone.state);
    let has_ended = !ended.is_empty();
    for (call, outcome) in ended {
        let call = match call {
            LayerCaller::Call(call, deadline) => (call, deadline),
            LayerCaller::Schedule(key) => {
                end_scheduled_rounds(zone, now, &key, outcome);
                continue;
            }
        };
        let attempt = match outcome {
            Ok(attempt) => attempt,
            Err(refusal) => {
                refuse(call.0, layer_error(refusal), out);
                continue;
            }
        };
        let volumes = attempt.volumes.clone();
        let step = if attempt.change.is_for_revert() {
            commit_revert(zone, attempt)
        } else if attempt.is_flattening() {
            CallStep::commit(attempt.commit(), |_, _, _| Reply::FinishFlatten(Default::default()))
        } else {
            let shown = volumes.clone();
            CallStep::commit(attempt.commit(), move |zone, _, answer| {
                attempted(zone, &shown, &answer)
            })
        };
        continue_call(zone, adoptions, now, call, step, out);
        let lead = leading(&mut zone.lead);
        lead.layers.on_proposed(&volumes, lead.pending.last_index().unwrap_or(0));
    }
    let doubt = clone_doubt(zone, now);
    let actions =
        leading(&mut zone.lead).layers.keep_up(now.time, (&zone.state, zone.applied.0), doubt);
    actions.into_iter().filter_map(|action| zone.propose(now, action).ok()).count() > 0 || has_ended
}

/// Call it after configurations are sent: a primary ignores an order until its chunk is wide.
pub(crate) fn send_layer_orders(
    zone: &mut Zone,
    streams: &mut NodeStreams,
    now: Now,
    out: &mut Vec<MemberOutput>,
) {
    let Some(lead) = zone.lead.as_mut().filter(|lead| lead.behind_node.is_none()) else {
        return;
    };
    for (node, orders) in lead.layers.orders(now.time, &zone.state) {
        if let Some(session) = streams.reserve_slot(node) {
            out.push(MemberOutput::LayerOrders { session, term: ControlTerm(lead.term), orders });
        }
    }
}

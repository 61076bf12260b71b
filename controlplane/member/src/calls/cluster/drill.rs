//! `InjectFault` and `ClaimFaults`. A process suffers only what the present leader tells it (`proto/src/drill.rs`).

use crate::errors::api_error;
use crate::methods::{Reply, TokenNumber};
use crate::step::{CallStep, commit_unless_done, token};
use crate::time::Now;
use crate::view::records::shown_faults;
use crate::zone::Zone;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::drill::{FAULT_SECONDS_MAX, FaultRecord};
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1;
use prost::Message;

pub(crate) fn inject_fault(
    zone: &Zone,
    now: Now,
    request: &v1::InjectFaultRequest,
) -> Result<CallStep, ApiError> {
    let token =
        token(&request.client_token, TokenNumber::InjectFault, &[&request.encode_to_vec()])?;
    let is_repeated = zone.replayed(token.as_ref())?.is_some();
    let wire = request.fault.clone().unwrap_or_default();
    let is_member =
        zone.members().addresses.keys().any(|id| wire.process == format!("member-{id}"));
    if !is_member && zone.state.nodes().all(|one| one.node.to_string() != wire.process) {
        return Err(api_error::invalid("process", "node-N or member-N of this zone"));
    }
    if wire.kind() == v1::FaultKind::Unspecified
        || (is_member && wire.kind() == v1::FaultKind::CutReplication)
    {
        return Err(api_error::invalid(
            "kind",
            "a pause, a restart, or a cut of a network that the process has",
        ));
    }
    let v1::DrillFault { process, kind, left_millis, .. } = wire;
    if left_millis > zone.state.fault_millis_max() {
        let (zone_id, seconds) = (zone.id(), left_millis.div_ceil(1_000));
        let why = format!(
            "zone {zone_id} allows no fault of {seconds} s; an admin can run `ashlar config set {FAULT_SECONDS_MAX} {seconds} --zone {zone_id}`"
        );
        return Err(ErrorReason::IncorrectState.error(why));
    }
    let until_millis = if left_millis == 0 { 0 } else { zone.command_millis(now) + left_millis };
    let action = ZoneAction::ChangeFault {
        token,
        fault: FaultRecord { process, kind, until_millis, ..Default::default() },
    };
    commit_unless_done(
        zone,
        now,
        action,
        Reply::InjectFault(Default::default()),
        request.dry_run || is_repeated,
    )
}

/// The claim is committed before the answer, so that one order restarts a process at most once.
pub(crate) fn claim_faults(
    zone: &Zone,
    now: Now,
    request: &v1::ClaimFaultsRequest,
) -> Result<CallStep, ApiError> {
    let (mut faults, process) = (shown_faults(zone, now), request.process.clone());
    faults.retain(|fault| fault.process == process);
    let newest = faults.iter().filter(|fault| !fault.claimed).map(|fault| fault.number).max();
    let reply = Reply::ClaimFaults(v1::ClaimFaultsResponse { faults, revision: None });
    let Some(number) = newest else { return Ok(CallStep::Done(reply)) };
    let fault = FaultRecord { process, number, is_claimed: true, ..Default::default() };
    commit_unless_done(zone, now, ZoneAction::ChangeFault { token: None, fault }, reply, false)
}

//! `InjectFault` and `ClaimFaults`. A process suffers only what the present leader tells it (`proto/src/drill.rs`).

use crate::calls::{self, CallStep};
use crate::errors::api_error;
use crate::methods::TokenNumber;
use crate::{Member, Now, Reply};
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::drill::{FAULT_SECONDS_MAX, FaultRecord};
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1;
use prost::Message;
use std::collections::BTreeMap;

impl crate::MemberAddresses {
    /// What makes a process ask for its faults: the number of the last, and whom to ask.
    #[must_use]
    pub fn fault_hint(&self, process: &str) -> Option<String> {
        let number = self.faults.get(process)?.to_string();
        Some(self.addresses.values().fold(number, |hint, address| hint + " " + address))
    }
}

impl Member {
    pub(crate) fn shown_faults(&self, now: Now) -> Vec<v1::DrillFault> {
        let millis = self.zone_millis(now);
        let shown =
            |FaultRecord { process, kind, until_millis, number, is_claimed }| v1::DrillFault {
                process,
                kind,
                left_millis: until_millis - millis,
                number,
                claimed: is_claimed,
            };
        self.state.faults(millis).cloned().map(shown).collect()
    }

    pub(crate) fn last_faults(&self) -> BTreeMap<String, u64> {
        let mut faults: Vec<_> = self.state.faults(self.state.clock_millis()).collect();
        faults.sort_by_key(|fault| fault.number);
        faults.into_iter().map(|fault| (fault.process.clone(), fault.number)).collect()
    }

    pub(crate) fn inject_fault(
        &mut self,
        now: Now,
        request: &v1::InjectFaultRequest,
    ) -> Result<CallStep, ApiError> {
        let token = calls::token(
            &request.client_token,
            TokenNumber::InjectFault,
            &[&request.encode_to_vec()],
        )?;
        let is_repeated = self.replayed(token.as_ref())?.is_some();
        let wire = request.fault.clone().unwrap_or_default();
        let is_member =
            self.members().addresses.keys().any(|id| wire.process == format!("member-{id}"));
        if !is_member && self.state.nodes().all(|one| one.node.to_string() != wire.process) {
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
        if left_millis > self.state.fault_millis_max() {
            let (zone, seconds) = (self.zone(), left_millis.div_ceil(1_000));
            let why = format!(
                "zone {zone} allows no fault of {seconds} s; an admin can run `ashlar config set {FAULT_SECONDS_MAX} {seconds} --zone {zone}`"
            );
            return Err(ErrorReason::IncorrectState.error(why));
        }
        let until_millis =
            if left_millis == 0 { 0 } else { self.command_millis(now) + left_millis };
        let action = ZoneAction::ChangeFault {
            token,
            fault: FaultRecord { process, kind, until_millis, ..Default::default() },
        };
        self.commit_unless_done(
            now,
            action,
            Reply::InjectFault(Default::default()),
            request.dry_run || is_repeated,
        )
    }

    /// The claim is committed before the answer, so that one order restarts a process at most once.
    pub(crate) fn claim_faults(
        &mut self,
        now: Now,
        request: &v1::ClaimFaultsRequest,
    ) -> Result<CallStep, ApiError> {
        let (mut faults, process) = (self.shown_faults(now), request.process.clone());
        faults.retain(|fault| fault.process == process);
        let newest = faults.iter().filter(|fault| !fault.claimed).map(|fault| fault.number).max();
        let reply = Reply::ClaimFaults(v1::ClaimFaultsResponse { faults, revision: None });
        let Some(number) = newest else { return Ok(CallStep::Done(reply)) };
        let fault = FaultRecord { process, number, is_claimed: true, ..Default::default() };
        self.commit_unless_done(now, ZoneAction::ChangeFault { token: None, fault }, reply, false)
    }
}

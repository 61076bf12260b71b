//! Callers that ask the leader for its status in a loop, through the real admission queues.

use super::ControlPlaneEvent;
use crate::world::{SimEvent, World};
use ashlar_controlplane::member::{CallId, Request};
use ashlar_controlplane_core::admission::caller::CallerId;
use ashlar_controlplane_core::admission::queues::{AdmissionDecisions, CallQueues};
use ashlar_controlplane_core::region::remote_calls::CallClass;
use ashlar_types::Time;
use std::collections::BTreeMap;
use std::time::Duration;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct SimFlood {
    until: Time,
    queues: CallQueues,
    /// The caller of each unanswered call.
    callers: BTreeMap<u64, u64>,
}

fn request() -> Request {
    Request::GetStatus(Default::default())
}

impl World {
    pub(crate) fn begin_flood(&mut self, callers: u64, length: Duration) {
        self.control.flood.until = self.now + length;
        (0..callers).for_each(|caller| self.flood_call(caller));
    }

    pub(super) fn flood_call(&mut self, caller: u64) {
        let (number, mut decisions) = (self.control.number(), Vec::new());
        let flood = &mut self.control.flood;
        if self.now < flood.until {
            let ticket = request()
                .ticket(CallerId(format!("flood/{caller}").into()), self.now + CALL_TIMEOUT);
            flood.callers.insert(number, caller);
            flood.queues.enter(self.now, number, ticket, &mut decisions);
            self.carry_out_admission(decisions);
        }
    }

    /// True if the call was one of the flood.
    pub(super) fn flood_answered(&mut self, call: CallId) -> bool {
        let (flood, mut decisions) = (&mut self.control.flood, Vec::new());
        let Some(caller) = flood.callers.remove(&call.0) else { return false };
        flood.queues.leave(self.now, call.0, CallClass::Describe, &mut decisions);
        self.tally.note("calls of a flood answered");
        self.carry_out_admission(decisions);
        self.flood_call(caller);
        true
    }

    fn carry_out_admission(&mut self, decisions: AdmissionDecisions) {
        for (number, decision) in decisions {
            if let Err(retry_after) = decision {
                self.tally.note("calls shed");
                let caller = self.control.flood.callers.remove(&number).unwrap_or_default();
                let wait = retry_after + self.draw(retry_after);
                self.control_in(wait, ControlPlaneEvent::FloodCall { caller });
                continue;
            }
            let (member, deadline) = (self.control.leader().unwrap_or(1), self.now + CALL_TIMEOUT);
            let (call, life) = (CallId(number), self.control.life(member));
            self.execute(SimEvent::Control(ControlPlaneEvent::Call {
                call,
                member,
                life,
                request: request(),
                deadline,
            }));
        }
    }
}

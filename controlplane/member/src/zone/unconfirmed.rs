//! Calls whose answers wait until a quorum confirms this member's leadership. `reads.rs` says why.

use crate::ids::CallId;
use crate::methods::Request;
use crate::zone::Zone;
use ashlar_proto::reason::ApiError;
use ashlar_types::Time;
use ashlar_zone_raft::ReadIndex;

/// A call whose answer waits.
#[derive(Debug)]
pub(crate) struct WaitingCall {
    pub(crate) call: CallId,
    pub(crate) request: Request,
    pub(crate) deadline: Time,
}

/// Calls waiting for leadership to be confirmed.
#[derive(Debug, Default)]
pub(crate) struct UnconfirmedCalls {
    /// The round in flight, and the calls that arrived before it.
    asked: Option<(u64, Vec<WaitingCall>)>,
    /// Later calls, waiting for the next round.
    next: Vec<WaitingCall>,
    /// The last round that a majority has answered.
    confirmed: Option<ReadIndex>,
}

impl UnconfirmedCalls {
    /// How many calls wait.
    pub(crate) fn len(&self) -> usize {
        self.next.len() + self.asked.as_ref().map_or(0, |(_, calls)| calls.len())
    }

    /// All calls that wait.
    pub(crate) fn into_calls(self) -> impl Iterator<Item = CallId> {
        let asked = self.asked.map(|(_, calls)| calls).unwrap_or_default();
        asked.into_iter().chain(self.next).map(|waiting| waiting.call)
    }

    /// Calls that can be answered now that the state is applied up to this index.
    fn take_confirmed_calls(&mut self, applied: u64) -> Vec<WaitingCall> {
        let Some(confirmed) = self.confirmed else { return Vec::new() };
        let is_it = |(round, _): &mut (u64, Vec<WaitingCall>)| {
            *round <= confirmed.round && confirmed.index <= applied
        };
        self.asked.take_if(is_it).map(|(_, calls)| calls).unwrap_or_default()
    }

    pub(crate) fn late(&mut self, now: Time) -> Vec<WaitingCall> {
        let asked = self.asked.iter_mut().map(|(_, calls)| calls);
        let lists = asked.chain([&mut self.next]);
        lists.flat_map(|calls| calls.extract_if(.., |waiting| waiting.deadline <= now)).collect()
    }
}

impl Zone {
    /// Holds a call until a quorum confirms this member's leadership.
    pub(crate) fn wait_for_lead(
        &mut self,
        call: CallId,
        request: Request,
        deadline: Time,
    ) -> Result<(), ApiError> {
        self.check_pending()?;
        let Some(lead) = &mut self.lead else { return Err(self.not_leader()) };
        lead.unsure.next.push(WaitingCall { call, request, deadline });
        Ok(())
    }

    /// Begins a round if calls wait for one and none is running.
    pub(crate) fn begin_leadership_check(&mut self) {
        if !self.is_serving() {
            return;
        }
        if let Some(lead) = &mut self.lead
            && lead.unsure.asked.is_none()
            && !lead.unsure.next.is_empty()
            && let Some(round) = self.raft.confirm_leadership()
        {
            lead.unsure.asked = Some((round, std::mem::take(&mut lead.unsure.next)));
        }
    }

    /// Dequeues the calls for which a round has confirmed leadership.
    pub(crate) fn take_confirmed_calls(
        &mut self,
        confirmed: Option<ReadIndex>,
    ) -> Vec<WaitingCall> {
        let Some(lead) = &mut self.lead else { return Vec::new() };
        lead.unsure.confirmed = confirmed.or(lead.unsure.confirmed);
        lead.unsure.take_confirmed_calls(self.applied.0)
    }
}

//! When a reply that rests on this member's present state may be sent.
//!
//! A leader that was replaced may not know it yet, and would send outdated replies. So every reply
//! without a log entry of its own (reads, dry runs, refusals) waits until a majority has confirmed,
//! in a round that began after the call, that this member is still the leader. One round serves all
//! calls that wait. A read that may be stale is answered at once, with the greatest age that the
//! state can have.

use super::{CallId, Member, MemberOutput, Now, Request};
use crate::errors::api_error;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::Time;
use ashlar_zone_raft::ReadIndex;
use std::time::Duration;

/// A call whose answer waits.
#[derive(Debug)]
pub(super) struct WaitingCall {
    pub(super) call: CallId,
    request: Request,
    deadline: Time,
}

/// Calls that wait until the lead is confirmed.
#[derive(Debug, Default)]
pub(super) struct UnconfirmedCalls {
    /// The running round, and the calls that came before it.
    asked: Option<(u64, Vec<WaitingCall>)>,
    /// Calls that came after it: the next round is for them.
    next: Vec<WaitingCall>,
    /// The last round that a majority has answered.
    confirmed: Option<ReadIndex>,
}

impl UnconfirmedCalls {
    /// How many calls wait.
    pub(super) fn len(&self) -> usize {
        self.next.len() + self.asked.as_ref().map_or(0, |(_, calls)| calls.len())
    }

    /// All calls that wait.
    pub(super) fn into_calls(self) -> impl Iterator<Item = CallId> {
        let asked = self.asked.map(|(_, calls)| calls).unwrap_or_default();
        asked.into_iter().chain(self.next).map(|waiting| waiting.call)
    }

    /// Calls that can be answered now that the state is applied up to this index.
    fn take_sure(&mut self, applied: u64) -> Vec<WaitingCall> {
        let Some(confirmed) = self.confirmed else { return Vec::new() };
        let is_it = |(round, _): &mut (u64, Vec<WaitingCall>)| {
            *round <= confirmed.round && confirmed.index <= applied
        };
        self.asked.take_if(is_it).map(|(_, calls)| calls).unwrap_or_default()
    }

    fn late(&mut self, now: Time) -> Vec<WaitingCall> {
        let asked = self.asked.iter_mut().map(|(_, calls)| calls);
        let lists = asked.chain([&mut self.next]);
        lists.flat_map(|calls| calls.extract_if(.., |waiting| waiting.deadline <= now)).collect()
    }
}

/// Up to which time this member is known to have everything that was committed.
#[derive(Debug, Default)]
pub(super) struct KnownCommitted {
    /// When the leader was last heard from, and the commit index that it had then.
    pub(super) told: Option<(Time, u64)>,
    /// The same time, once everything up to that index is applied here.
    whole: Option<Time>,
}

impl Member {
    /// Notes whether everything up to the leader's commit index is applied.
    pub(super) fn note_whole(&mut self) {
        if let Some((at, committed)) = self.known.told
            && committed <= self.applied.0
        {
            self.known.whole = Some(at);
        }
    }

    /// The greatest age that the state can have: entries committed within this time may be missing.
    fn behind(&self, now: Now) -> Duration {
        // A leader that is cut off still leads, and is believed, for two election time-outs.
        let believed = Duration::from_millis(super::TICK_MILLIS) * 2 * self.election_ticks();
        let known = if self.role.leads {
            // When a majority was last heard from, there was no other leader.
            self.majority_heard(now)
        } else {
            self.known.whole.map(|at| now.time.since(at) + believed)
        };
        // Every entry carries the time of its leader: missing entries were committed after the last
        // applied one. If that time is still to come, it says nothing.
        let entries = now.wall_millis.checked_sub(self.state.clock_millis());
        let entries = Duration::from_millis(entries.unwrap_or(now.wall_millis));
        known.map_or(entries, |known| known.min(entries))
    }

    /// How long ago a majority of the members was heard from.
    fn majority_heard(&self, now: Now) -> Option<Duration> {
        let me = self.options.raft.id;
        let heard = |(id, at)| if id == me { Some(now.time) } else { at };
        let mut heard: Vec<Option<Time>> =
            self.raft.voters_heard().into_iter().map(heard).collect();
        heard.sort_unstable_by(|one, other| other.cmp(one));
        heard.get(heard.len() / 2).copied().flatten().map(|at| now.time.since(at))
    }

    fn election_ticks(&self) -> u32 {
        u32::try_from(self.options.raft.election_ticks).unwrap_or(u32::MAX)
    }

    /// What an answer rests on.
    pub(super) fn revision(&self, stale: Option<Now>) -> v1::Revision {
        let millis = |behind: Duration| u64::try_from(behind.as_millis()).unwrap_or(u64::MAX);
        v1::Revision {
            zone: self.options.zone.to_string(),
            index: self.applied.0,
            behind_millis: stale.map(|now| millis(self.behind(now))),
        }
    }

    /// Keeps a call until a majority confirms that this member is still the leader.
    pub(super) fn wait_for_lead(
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
    pub(super) fn ask_who_leads(&mut self) {
        if !self.is_serving() {
            return;
        }
        if let Some(lead) = &mut self.lead
            && lead.unsure.asked.is_none()
            && !lead.unsure.next.is_empty()
            && let Some(round) = self.raft.confirm_lead()
        {
            lead.unsure.asked = Some((round, std::mem::take(&mut lead.unsure.next)));
        }
    }

    /// Answers the calls for which a round has confirmed the lead. True if there were any.
    pub(super) fn answer_sure(
        &mut self,
        now: Now,
        confirmed: Option<ReadIndex>,
        out: &mut Vec<MemberOutput>,
    ) -> bool {
        let Some(lead) = &mut self.lead else { return false };
        lead.unsure.confirmed = confirmed.or(lead.unsure.confirmed);
        let sure = lead.unsure.take_sure(self.applied.0);
        let any = !sure.is_empty();
        for WaitingCall { call, request, deadline } in sure {
            self.carry_out_call(now, (call, deadline), &request, out);
        }
        any
    }

    /// Answers calls whose deadline comes before the lead is confirmed.
    pub(super) fn expire_unsure(&mut self, now: Now, out: &mut Vec<MemberOutput>) {
        let Some(lead) = &mut self.lead else { return };
        let late = lead.unsure.late(now.time);
        if late.is_empty() {
            return;
        }
        // A call with little time learns nothing about the members from that.
        let election = Duration::from_millis(super::TICK_MILLIS) * self.election_ticks();
        let is_sure = self.majority_heard(now).is_some_and(|ago| ago < election);
        for waiting in late {
            let error = if is_sure { api_error::no_time() } else { api_error::lead_in_doubt() };
            let result = Box::new(Err(error));
            out.push(MemberOutput::Answer { call: waiting.call, result });
        }
    }
}

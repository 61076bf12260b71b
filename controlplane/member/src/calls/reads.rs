//! Read consistency: when a reply based on this member's current state may be sent.
//!
//! A deposed leader may not know it yet, and would send stale replies. So every reply without its own log entry (reads,
//! dry runs, rejections) waits until a quorum confirms this member's leadership, in a round that began after the call.
//! One round serves all waiting calls. A read that allows staleness is answered at once, with an upper bound on the
//! state's age.

use crate::calls::refuse;
use crate::errors::api_error;
use crate::{CallId, Member, MemberOutput, Now, Request};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::Time;
use ashlar_zone_raft::ReadIndex;
use std::time::Duration;

/// The cost of the reads that one turn answers: some milliseconds of work. Elections are planned between turns.
pub(crate) const COST_PER_TURN: usize = 64;
/// Copying this many chunks of a map costs as much as the read of a volume.
const CHUNKS_PER_COST: usize = 256;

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

    fn late(&mut self, now: Time) -> Vec<WaitingCall> {
        let asked = self.asked.iter_mut().map(|(_, calls)| calls);
        let lists = asked.chain([&mut self.next]);
        lists.flat_map(|calls| calls.extract_if(.., |waiting| waiting.deadline <= now)).collect()
    }
}

/// Up to which time this member is known to have everything that was committed.
#[derive(Debug, Default)]
pub(crate) struct KnownCommitted {
    /// When the leader was last heard from, and the commit index that it had then.
    pub(crate) leader_contact: Option<(Time, u64)>,
    /// The time in `leader_contact`, once everything up to its index is applied here.
    whole: Option<Time>,
}

impl Member {
    /// Notes whether everything up to the leader's commit index is applied.
    pub(crate) fn note_caught_up(&mut self) {
        if let Some((at, committed)) = self.known.leader_contact
            && committed <= self.applied.0
        {
            self.known.whole = Some(at);
        }
    }

    /// Upper bound on the state's age: entries committed within this time may be missing.
    fn behind(&self, now: Now) -> Duration {
        // A partitioned leader keeps leading, and is followed, for two election timeouts.
        let believed = Duration::from_millis(crate::TICK_MILLIS) * 2 * self.election_ticks();
        let known = if self.role.leads {
            // When a majority was last heard from, there was no other leader.
            self.time_since_quorum_heard(now)
        } else {
            self.known.whole.map(|at| now.time.since(at) + believed)
        };
        // Every entry carries its leader's timestamp, and missing entries were committed after the last applied one. A
        // timestamp in the future gives no bound.
        let entries = now.wall_millis.checked_sub(self.state.clock_millis());
        let entries = Duration::from_millis(entries.unwrap_or(now.wall_millis));
        known.map_or(entries, |known| known.min(entries))
    }

    /// How long ago a majority of the members was heard from.
    fn time_since_quorum_heard(&self, now: Now) -> Option<Duration> {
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

    /// The revision that a reply is based on.
    pub(crate) fn revision(&self, stale: Option<Now>) -> v1::Revision {
        let millis = |behind: Duration| u64::try_from(behind.as_millis()).unwrap_or(u64::MAX);
        v1::Revision {
            zone: self.options.zone.to_string(),
            index: self.applied.0,
            behind_millis: stale.map(|now| millis(self.behind(now))),
        }
    }

    /// Holds a call until a quorum confirms this member's leadership.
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

    /// Makes the calls ready for which a round has confirmed leadership. True if there were any.
    pub(crate) fn note_confirmed(&mut self, confirmed: Option<ReadIndex>) -> bool {
        let Some(lead) = &mut self.lead else { return false };
        lead.unsure.confirmed = confirmed.or(lead.unsure.confirmed);
        let sure = lead.unsure.take_confirmed_calls(self.applied.0);
        let any = !sure.is_empty();
        self.ready.extend(sure);
        any
    }

    /// Whether the next turn has work without a new input.
    #[must_use]
    pub fn has_ready_calls(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Answers ready calls while the turn's budget lasts. True if there were any.
    pub(crate) fn answer_ready_calls(
        &mut self,
        now: Now,
        budget: &mut usize,
        out: &mut Vec<MemberOutput>,
    ) -> bool {
        let before = *budget;
        while *budget > 0
            && let Some(WaitingCall { call, request, deadline }) = self.ready.pop_front()
        {
            if deadline <= now.time {
                refuse(call, api_error::deadline_passed_before_reply(), out);
            } else if request.may_be_stale() || self.is_serving() {
                let chunks = self.execute_call(now, (call, deadline), &request, out);
                *budget = budget
                    .saturating_sub(request.properties().cost as usize + chunks / CHUNKS_PER_COST);
            } else {
                refuse(call, self.not_leader(), out);
            }
        }
        *budget < before
    }

    /// Answers calls whose deadline passes before leadership is confirmed.
    pub(crate) fn expire_unconfirmed_calls(&mut self, now: Now, out: &mut Vec<MemberOutput>) {
        let Some(lead) = &mut self.lead else { return };
        let late = lead.unsure.late(now.time);
        if late.is_empty() {
            return;
        }
        // A short timeout is no evidence about the members.
        let election = Duration::from_millis(crate::TICK_MILLIS) * self.election_ticks();
        let is_sure = self.time_since_quorum_heard(now).is_some_and(|ago| ago < election);
        for waiting in late {
            let error = if is_sure {
                api_error::deadline_passed_before_reply()
            } else {
                api_error::leadership_unconfirmed()
            };
            let result = Box::new(Err(error));
            out.push(MemberOutput::Answer { call: waiting.call, result });
        }
    }
}

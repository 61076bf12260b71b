//! Read consistency: when a reply based on this member's current state may be sent.
//!
//! A deposed leader may not know it yet, and would send stale replies. So every reply without its own log entry (reads,
//! dry runs, rejections) waits until a quorum confirms this member's leadership, in a round that began after the call.
//! One round serves all waiting calls. A read that allows staleness is answered at once, with an upper bound on the
//! state's age.

use crate::errors::api_error;
use crate::messages::MemberOutput;
use crate::time::{Now, TICK_MILLIS, millis};
use crate::zone::Zone;
use ashlar_proto::v1;
use ashlar_types::Time;
use std::time::Duration;

/// The cost of the reads that one turn answers: some milliseconds of work. Elections are planned between turns.
pub(crate) const COST_PER_TURN: usize = 64;

/// Up to which time this member is known to have everything that was committed.
#[derive(Debug, Default)]
pub(crate) struct KnownCommitted {
    /// When the leader was last heard from, and the commit index that it had then.
    leader_contact: Option<(Time, u64)>,
    /// The time in `leader_contact`, once everything up to its index is applied here.
    whole: Option<Time>,
}

impl KnownCommitted {
    /// Notes whether everything up to the leader's commit index is applied.
    pub(crate) fn note_caught_up(&mut self, zone: &Zone) {
        if let Some((at, committed)) = self.leader_contact
            && committed <= zone.applied.0
        {
            self.whole = Some(at);
        }
    }

    /// Upper bound on the state's age: entries committed within this time may be missing.
    fn behind(&self, zone: &Zone, now: Now) -> Duration {
        // A partitioned leader keeps leading, and is followed, for two election timeouts.
        let believed = Duration::from_millis(TICK_MILLIS) * 2 * election_ticks(zone);
        let known = if zone.role.leads {
            // When a majority was last heard from, there was no other leader.
            time_since_quorum_heard(zone, now)
        } else {
            self.whole.map(|at| now.time.since(at) + believed)
        };
        // Every entry carries its leader's timestamp, and missing entries were committed after the last applied one. A
        // timestamp in the future gives no bound.
        let entries = now.wall_millis.checked_sub(zone.state.clock_millis());
        let entries = Duration::from_millis(entries.unwrap_or(now.wall_millis));
        known.map_or(entries, |known| known.min(entries))
    }

    /// The revision of a reply that may be based on a stale state.
    pub(crate) fn stale_revision(&self, zone: &Zone, now: Now) -> v1::Revision {
        v1::Revision { behind_millis: Some(millis(self.behind(zone, now))), ..zone.revision() }
    }

    /// Notes when the leader was last heard from, and the commit index that it had then.
    pub(crate) const fn on_leader_contact(&mut self, contact: Option<(Time, u64)>) {
        self.leader_contact = contact;
    }
}

/// How long ago a majority of the members was heard from.
fn time_since_quorum_heard(zone: &Zone, now: Now) -> Option<Duration> {
    let me = zone.options.raft.id;
    let heard = |(id, at)| if id == me { Some(now.time) } else { at };
    let mut heard: Vec<Option<Time>> = zone.raft.voters_heard().into_iter().map(heard).collect();
    heard.sort_unstable_by(|one, other| other.cmp(one));
    heard.get(heard.len() / 2).copied().flatten().map(|at| now.time.since(at))
}

fn election_ticks(zone: &Zone) -> u32 {
    u32::try_from(zone.options.raft.election_ticks).unwrap_or(u32::MAX)
}

/// Answers calls whose deadline passes before leadership is confirmed.
pub(crate) fn expire_unconfirmed_calls(zone: &mut Zone, now: Now, out: &mut Vec<MemberOutput>) {
    let Some(lead) = &mut zone.lead else { return };
    let late = lead.unsure.late(now.time);
    if late.is_empty() {
        return;
    }
    // A short timeout is no evidence about the members.
    let election = Duration::from_millis(TICK_MILLIS) * election_ticks(zone);
    let is_sure = time_since_quorum_heard(zone, now).is_some_and(|ago| ago < election);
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

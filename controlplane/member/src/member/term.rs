//! The beginning and the end of a term in which this member leads.

use crate::member::Member;
use crate::member::features::LeaderFeatures;
use crate::messages::MemberOutput;
use crate::raft::RaftRole;
use crate::reports::layers::LayerCaller;
use crate::time::Now;
use crate::zone::leadership::Leadership;
use ashlar_proto::reason::{ApiError, Reason};

impl Member {
    /// Tracks Raft when this member gains or loses leadership.
    pub(super) fn track_raft_role(&mut self, now: Now, out: &mut Vec<MemberOutput>) {
        let RaftRole { leader, term, leads } = self.zone.role;
        if let Some(lead) = self.zone.lead.take_if(|lead| !leads || lead.term != term) {
            self.step_down(lead, out);
            // A follower shows nothing of what it knew as the leader.
            self.leading = LeaderFeatures::new(now.time, term);
        }
        if leads && self.zone.lead.is_none() {
            tracing::info!(term, "this member is now the leader");
            self.zone.begin_term(now.time, term);
            self.leading = LeaderFeatures::new(now.time, term);
            self.crashes.invalidate_list();
        }
        let leadership = (leader, self.zone.is_serving());
        if self.reported_leadership != Some(leadership) {
            self.reported_leadership = Some(leadership);
            self.catalogue.discard();
            out.push(MemberOutput::Leader { leader: leadership.0, serving: leadership.1 });
        }
    }

    /// Ends the streams and answers the calls that waited for this member as the leader.
    fn step_down(&self, lead: Leadership, out: &mut Vec<MemberOutput>) {
        tracing::info!(term = lead.term, "this member is no longer the leader");
        let error = self.zone.not_leader();
        for session in self.leading.streams.keys() {
            out.push(MemberOutput::CloseNode { session, error: error.clone() });
        }
        for call in lead.pending.calls() {
            let error = ApiError::new(
                Reason::NoQuorum,
                "the leader changed before the commit was confirmed; the change may still be \
                     applied: retry with the same client token",
            )
            .with("outcome", "unknown");
            out.push(MemberOutput::Answer { call, result: Box::new(Err(error)) });
        }
        let attaching = self.leading.adoptions.calls();
        let attempts = lead.layers.into_calls().filter_map(LayerCaller::into_call);
        for call in attaching.chain(lead.unsure.into_calls()).chain(attempts) {
            out.push(MemberOutput::Answer { call, result: Box::new(Err(error.clone())) });
        }
    }
}

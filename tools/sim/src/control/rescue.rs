//! Loss of all members but one, including their disks. An operator rescues the zone from the survivor, which may lag,
//! and declares the permanently lost nodes fenced.

use crate::control::ControlPlaneEvent;
use crate::control::member::SimMember;
use crate::operator::salvage::FORMER_WRITES_FOR;
use crate::world::{SimEvent, World};
use ashlar_controlplane::member::{Request, RescueError, RescueRequest, RescueResult, rescue};
use ashlar_controlplane_core::state::ZoneState;
use ashlar_proto::v1;
use ashlar_types::{ChunkConfig, Time};
use ashlar_zone_raft::StartMode;
use std::time::Duration;

/// Time from a rescue to the first call that ends its hold, and between such calls.
const RESUME_EVERY: Duration = Duration::from_secs(3);

impl World {
    /// Loses all other members, and rescues the remaining one after a while.
    pub(crate) fn lose_other_members(&mut self, left: u64, away: Duration) {
        for member in self.control.ids() {
            self.crash_member(member);
            if member != left {
                self.control.replacements.lose(member);
            }
        }
        self.schedule_in(away, SimEvent::Control(ControlPlaneEvent::Rescue { left }));
    }

    pub(crate) fn rescue_control(&mut self, left: u64) {
        let lost = self.control.members().map(|(id, _)| id).filter(|id| *id != left).collect();
        let (now, fenced_nodes) = (self.now, self.lost.nodes.clone());
        let request = RescueRequest { lost, fenced_nodes, ..RescueRequest::default() };
        // The operator's first attempt omits a member.
        let mut hasty = request.clone();
        hasty.lost.pop_last();
        if self.control.member_mut(left).rescue(now, hasty).is_ok() {
            let detail = "a member was not declared lost".to_owned();
            self.checker.violated(now, "rescue not refused", detail);
        }
        match self.control.member_mut(left).rescue(now, request) {
            Ok(rescued) => {
                let dropped = rescued.dropped_entries as u64;
                self.tally.measure("entries dropped by a rescue", dropped);
                self.tally.note("rescues of the control plane");
            }
            Err(error) => {
                self.checker.violated(self.now, "rescue refused", error.to_string());
            }
        }
        self.start_member(left);
        self.control_in(RESUME_EVERY, ControlPlaneEvent::Resume);
        if !self.lost.nodes.is_empty() {
            // Writes may be lost with them, and then the volume has to be reattached.
            self.reattach(FORMER_WRITES_FOR);
        }
        let known = |chunk| self.control.state().and_then(|state| state.config(chunk));
        let missed = self
            .watch
            .configs()
            .filter(|newest| known(newest.chunk).is_some_and(|known| known.epoch < newest.epoch));
        for _ in 0..missed.count() {
            self.tally.note("chunks that a rescued member had missed");
        }
    }

    pub(crate) fn resume_zone(&mut self) {
        if self.control.state().is_none_or(ZoneState::is_on_hold) {
            let client_token = format!("resume-{}", self.now.as_nanos());
            self.control.find_leader();
            self.call(Request::ResumeZone(v1::ResumeZoneRequest {
                client_token,
                ..Default::default()
            }));
            self.control_in(RESUME_EVERY, ControlPlaneEvent::Resume);
        }
    }

    /// Whether a change of a configuration is the one that settles its chunk after a rescue.
    pub(crate) fn is_settling(&self, known: &ChunkConfig, config: &ChunkConfig) -> bool {
        let state = self.control.state();
        state.is_some_and(|state| !state.is_settled(known) && state.is_settled(config))
    }
}

impl SimMember {
    fn rescue(&self, now: Time, said: RescueRequest) -> Result<RescueResult, RescueError> {
        let (by, at_millis) = ("an operator".to_owned(), self.wall_millis(now));
        let request = RescueRequest { by, at_millis, ..said };
        rescue(&self.options(StartMode::Again), self.disks(), &request, false)
    }
}

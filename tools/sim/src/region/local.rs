//! A call inside its target zone. The receiving member forwards it to the leader, and retries while there is no leader,
//! as long as that is safe. `controlplane/src/region/local.rs` does the same over sockets, and learns of a new leader slightly
//! earlier.

use super::gateway::CallOrigin;
use super::{CallReply, RegionEvent, SimRegion};
use crate::control::ControlPlaneEvent;
use crate::net::SimHost;
use crate::world::SimEvent;
use ashlar_controlplane::gateway::{LEADER_POLL, Status, check_safe_to_retry};
use ashlar_controlplane::member::{CallId, Reply, Request};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_types::Time;

/// Such a call.
#[derive(Debug)]
pub(super) struct LocalCall {
    zone: usize,
    /// The member that got it.
    member: u64,
    ask: Request,
    until: Time,
    origin: CallOrigin,
    /// The leader that it was passed to.
    leader: Option<u64>,
}

impl SimRegion {
    pub(super) fn begin_local(
        &mut self,
        zone: usize,
        member: u64,
        ask: Request,
        until: Time,
        origin: CallOrigin,
    ) {
        let local = self.number();
        self.locals.insert(local, LocalCall { zone, member, ask, until, origin, leader: None });
        self.schedule(until, RegionEvent::LocalEnds { local });
        self.call_member(local);
    }

    /// Passes the call to the receiving member.
    pub(super) fn call_member(&mut self, id: u64) {
        if let Some(local) = self.locals.get_mut(&id) {
            local.leader = None;
            let member = local.member;
            self.put_to(id, member);
        }
    }

    fn put_to(&mut self, id: u64, member: u64) {
        let (Some(local), now) = (self.locals.get(&id), self.now) else { return };
        let Some(zone) = self.zones.get_mut(local.zone) else { return };
        let call = CallId(zone.next_call);
        zone.next_call += 1;
        zone.asked.insert(call, id);
        let life = zone.world.control.life_of(member);
        let (request, deadline) = (local.ask.clone(), local.until);
        let event = ControlPlaneEvent::Call { call, member, life, request, deadline };
        zone.world.schedule(now, SimEvent::Control(event));
    }

    /// The forwarded call reaches the leader.
    pub(super) fn forwarded(&mut self, id: u64, leader: u64) {
        let Some(local) = self.locals.get(&id) else { return };
        let (from, to) = (SimHost::Member(local.member), SimHost::Member(leader));
        let Some(zone) = self.zones.get(local.zone) else { return };
        if zone.world.is_cut_between(from, to) {
            // No reply arrives before the deadline.
            return;
        }
        if zone.world.control.is_running(leader) {
            if let Some(local) = self.locals.get_mut(&id) {
                local.leader = Some(leader);
            }
            self.put_to(id, leader);
        } else {
            self.broken(id);
        }
    }

    /// The connection to the leader broke: it is not known whether the call was carried out.
    fn broken(&mut self, id: u64) {
        let status = Status::unavailable("connection reset");
        self.failed(id, status);
    }

    /// Handles an error, and retries the call if that is safe.
    fn failed(&mut self, id: u64, status: Status) {
        let Some(local) = self.locals.get(&id) else { return };
        let again = check_safe_to_retry(&status, &local.ask);
        let in_time = self.now + LEADER_POLL < local.until;
        match again {
            Ok(()) if in_time => {
                self.schedule(self.now + LEADER_POLL, RegionEvent::Again { local: id });
            }
            Ok(()) => self.local_done(id, Err(status)),
            Err(status) => self.local_done(id, Err(status)),
        }
    }

    /// Handles a member's answer.
    pub(super) fn member_answers(
        &mut self,
        zone: usize,
        call: CallId,
        result: Result<Reply, ApiError>,
    ) {
        let known = self.zones.get_mut(zone).and_then(|zone| zone.asked.remove(&call));
        let Some((id, local)) = known.and_then(|id| Some((id, self.locals.get(&id)?))) else {
            return;
        };
        let error = match result {
            Ok(reply) => return self.local_done(id, Ok(reply)),
            Err(error) => error,
        };
        match error.reason {
            _ if local.leader.is_some() => self.failed(id, error.to_status()),
            Reason::NotLeader => {
                let leader = error.metadata.get("leader").and_then(|text| text.parse().ok());
                match leader {
                    Some(leader) => {
                        let wait = self.delay(zone, zone);
                        let event = RegionEvent::Forwarded { local: id, leader };
                        self.schedule(self.now + wait, event);
                    }
                    None => self.failed(id, error.to_status()),
                }
            }
            Reason::NoQuorum => self.failed(id, error.to_status()),
            _final => self.local_done(id, Err(error.to_status())),
        }
    }

    fn local_done(&mut self, id: u64, answer: CallReply) {
        if let Some(local) = self.locals.remove(&id) {
            self.answer(local.zone, local.origin, answer);
        }
    }

    /// The call has reached its deadline.
    pub(super) fn local_ends(&mut self, id: u64) {
        let late = Status::deadline_exceeded("timed out");
        self.local_done(id, Err(late));
    }

    /// A member's process has ended: its calls fail.
    pub(super) fn member_died(&mut self, zone: usize, member: u64) {
        let of_zone = |local: &LocalCall| local.zone == zone;
        let at = |id: Option<u64>| id == Some(member);
        let took: Vec<u64> = self.ids(|local| of_zone(local) && local.member == member);
        for id in took {
            self.local_done(id, Err(Status::unavailable("connection reset")));
        }
        let led: Vec<u64> = self.ids(|local| of_zone(local) && at(local.leader));
        for id in led {
            self.broken(id);
        }
        self.gateway_died(zone, member);
    }

    fn ids(&self, of: impl Fn(&LocalCall) -> bool) -> Vec<u64> {
        self.locals.iter().filter(|(_, local)| of(local)).map(|(id, _)| *id).collect()
    }
}

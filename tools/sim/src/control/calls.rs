//! Calls to the control plane: clients ask for maps, operators for everything else.

use super::{ControlPlaneEvent, REDIAL_MAX};
use crate::client::attached::FIRST;
use crate::net::SimHost;
use crate::setup::DEMO;
use crate::world::{SimEvent, World};
use ashlar_client_core::ClientInput;
use ashlar_controlplane::member::{CallId, Reply, Request};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use std::time::Duration;

/// Timeout of a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

impl World {
    /// Sends a call to the member that is currently being tried.
    pub(crate) fn call(&mut self, request: Request) -> CallId {
        let call = CallId(self.control.number());
        let known = &self.control.client_knows;
        let at = self.control.client_tries % known.len().max(1);
        let member = known.get(at).copied().unwrap_or(1);
        let deadline = self.now + CALL_TIMEOUT;
        let life = self.control.life(member);
        let event = ControlPlaneEvent::Call { call, member, life, request, deadline };
        self.execute(SimEvent::Control(event));
        call
    }

    /// Sends a call for a client or an operator. The answer comes as an event.
    pub(crate) fn ask(&mut self, request: Request) {
        let call = self.call(request.clone());
        self.control.calls.insert(call, request);
        self.control_in(CALL_TIMEOUT, ControlPlaneEvent::CallEnds { call });
    }

    /// A client asks for the map.
    pub(crate) fn refresh_map(&mut self, client: usize) {
        let volume = self.clients[client].volume;
        self.ask(Request::GetVolumeMap(v1::GetVolumeMapRequest {
            volume: volume.to_string(),
            ..Default::default()
        }));
    }

    /// Clients learn the members' addresses.
    fn client_learns(&mut self, addresses: &[String]) {
        let ids = self.control.numbers(addresses);
        if !ids.is_empty() && ids != self.control.client_knows {
            self.control.client_knows = ids;
        }
    }

    /// The client that waits for this answer or timeout. Operators are not paused with the client.
    pub(crate) fn caller_of(&self, event: &SimEvent) -> Option<SimHost> {
        let SimEvent::Control(
            ControlPlaneEvent::CallEnds { call } | ControlPlaneEvent::Answered { call, .. },
        ) = event
        else {
            return None;
        };
        match self.control.calls.get(call)? {
            Request::GetVolumeMap(request) => self.asks_for_map(request).map(SimHost::Client),
            Request::AttachVolume(request) if request.volume == DEMO => {
                Some(SimHost::Client(FIRST))
            }
            _of_an_operator => None,
        }
    }

    /// The client that asked for a map.
    fn asks_for_map(&self, request: &v1::GetVolumeMapRequest) -> Option<usize> {
        let volume = request.volume.parse().ok()?;
        self.client_of(volume).map(|(client, _)| client)
    }

    /// A call has failed. The next one goes to another member.
    pub(super) fn call_failed(&mut self, request: &Request) {
        self.control.client_tries += 1;
        if self.replacement_answered(request, None) || self.renewal_answered(request, None) {
            return;
        }
        match request {
            Request::GetVolumeMap(request) => {
                if let Some(client) = self.asks_for_map(request) {
                    self.client_input(client, ClientInput::MapFailed);
                }
            }
            Request::SalvageVolume(_) => self.schedule_in(REDIAL_MAX, SimEvent::SalvageAgain),
            // The caller polls again if needed.
            Request::GetStatus(_) => {}
            Request::DrainNode(_) | Request::RemoveNode(_) => {
                self.drain_answered(request, None);
            }
            Request::LimitRemirrors(_) => {
                self.limit_answered(request, None);
            }
            Request::GrowVolume(_) => {
                self.growth_answered(request, None);
            }
            Request::CreateVolume(_) | Request::DeleteVolume(_) => {
                self.churn_call_answered(request, None);
            }
            _attaching => self.schedule_in(REDIAL_MAX, SimEvent::AttachAgain),
        }
    }

    pub(super) fn answered(&mut self, call: CallId, result: Result<Reply, ApiError>) {
        if self.flood_answered(call) {
            return;
        }
        let Some(request) = self.control.calls.remove(&call) else {
            if self.control.awaited == Some(call) {
                self.control.answers.push(result);
            }
            return;
        };
        if self.salvage_answered(&request, &result)
            || self.drain_answered(&request, Some(&result))
            || self.limit_answered(&request, Some(&result))
            || self.growth_answered(&request, Some(&result))
            || self.renewal_answered(&request, Some(&result))
            || self.churn_call_answered(&request, Some(&result))
        {
            return;
        }
        if let Ok(reply) = &result
            && self.replacement_answered(&request, Some(reply))
        {
            return;
        }
        match result {
            Ok(Reply::GetVolumeMap(v1::GetVolumeMapResponse { map: Some(map), .. })) => {
                self.client_learns(&map.members);
                if let Request::GetVolumeMap(request) = &request
                    && let Some(client) = self.asks_for_map(request)
                {
                    self.client_maps(client, &map);
                }
            }
            Ok(Reply::GetStatus(status)) => self.note_status(&status),
            Ok(Reply::AttachVolume(v1::AttachVolumeResponse { map: Some(map), .. })) => {
                self.client_learns(&map.members);
                self.attached_elsewhere(&map);
            }
            Ok(Reply::DetachVolume(_)) => self.clone_has_detached(),
            // An earlier call was carried out, and its answer lost.
            Err(error)
                if error.reason == Reason::IncorrectState
                    && matches!(request, Request::DetachVolume(_)) =>
            {
                self.clone_has_detached()
            }
            Ok(_) | Err(_) => self.call_failed(&request),
        }
    }
}

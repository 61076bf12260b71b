//! Reuse of a name: an operator deletes a volume while its client uses it, creates another one with the same name,
//! and attaches that for another client.
//!
//! The former client does not know of it, and always has requests in progress. It may get any error, but no content of
//! others, and the new volume must not contain any of its writes: no two clients write the same bytes
//! (`client/content.rs`). At the end nothing of the deleted volume may be left (`volume_churn.rs`).

use crate::setup::settings_of;
use crate::world::{SimEvent, World};
use ashlar_controlplane::member::{Reply, Request};
use ashlar_env::rng::Rng;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::limit::CHUNK_BYTES_FLOOR;
use std::time::Duration;

/// Delay between two calls.
const NEXT_CALL: Duration = Duration::from_millis(300);

/// The current step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RenewalStep {
    Delete,
    Create,
    Attach,
}

/// The current reuse of a name, and their number.
#[derive(Debug, Default)]
pub(crate) struct Renewals {
    turn: u64,
    /// The client of the deleted volume, and the current step.
    asking: Option<(usize, RenewalStep)>,
}

impl Renewals {
    /// Whether every deleted volume was replaced and attached.
    pub(crate) const fn are_done(&self) -> bool {
        self.asking.is_none()
    }

    /// The client token of a step's call.
    fn token(&self, step: RenewalStep) -> String {
        format!("renew-{}-{step:?}", self.turn)
    }
}

impl World {
    /// A client whose volume may be deleted. Never the first one, which scenarios and operators use.
    pub(crate) fn renewable(&self) -> Option<usize> {
        let known = self.clients.iter().enumerate().skip(1);
        let mut able = known.filter(|(_, known)| !known.client.gone).map(|(client, _)| client);
        able.next().filter(|_| self.renewals.are_done())
    }

    /// Begins to replace the volume of a client.
    pub(crate) fn begin_renewal(&mut self, client: usize) {
        // It is not known whether an unanswered deletion was carried out.
        self.clients[client].client.gone = true;
        self.renewals.turn += 1;
        self.renewals.asking = Some((client, RenewalStep::Delete));
        self.renew_again();
    }

    pub(crate) fn renew_again(&mut self) {
        let Some((client, step)) = self.renewals.asking else { return };
        let name = self.clients[client].name.clone();
        let client_token = self.renewals.token(step);
        self.control.find_leader();
        self.ask(match step {
            RenewalStep::Delete => Request::DeleteVolume(v1::DeleteVolumeRequest {
                volume: name,
                force: true,
                client_token,
                ..Default::default()
            }),
            RenewalStep::Create => Request::CreateVolume(v1::CreateVolumeRequest {
                name,
                size_bytes: CHUNK_BYTES_FLOOR,
                copies: 3,
                chunk_bytes: CHUNK_BYTES_FLOOR,
                client_token,
                ..Default::default()
            }),
            RenewalStep::Attach => Request::AttachVolume(v1::AttachVolumeRequest {
                volume: name,
                client_name: "next client".into(),
                client_token,
                ..Default::default()
            }),
        });
    }

    /// Handles the answer to a call, or its timeout. True if it was such a call.
    pub(crate) fn renewal_answered(
        &mut self,
        request: &Request,
        result: Option<&Result<Reply, ApiError>>,
    ) -> bool {
        let token = match request {
            Request::DeleteVolume(request) => &request.client_token,
            Request::CreateVolume(request) => &request.client_token,
            Request::AttachVolume(request) => &request.client_token,
            _another => return false,
        };
        let Some((client, step)) = self.renewals.asking else { return false };
        if *token != self.renewals.token(step) {
            return false;
        }
        let next = match result {
            Some(Ok(Reply::DeleteVolume(_))) => {
                self.passing.note_deleted(self.clients[client].volume);
                Some(RenewalStep::Create)
            }
            Some(Ok(Reply::CreateVolume(_))) => Some(RenewalStep::Attach),
            Some(Ok(Reply::AttachVolume(v1::AttachVolumeResponse { map: Some(map), .. }))) => {
                self.renewed(client, map);
                None
            }
            _again => return self.renew_later(),
        };
        self.renewals.asking = next.map(|step| (client, step));
        self.renew_again();
        true
    }

    fn renew_later(&mut self) -> bool {
        self.schedule_in(NEXT_CALL, SimEvent::RenewAgain);
        true
    }

    /// Adds a client for the new volume.
    fn renewed(&mut self, former: usize, map: &v1::VolumeMap) {
        let (number, seed) = (self.clients.len(), self.rng.next_u64());
        let known = &self.clients[former];
        let Some((settings, configs)) = settings_of(map) else { return };
        let (name, volume) = (known.name.clone(), settings.volume);
        if known.client.unfinished() > 0 {
            self.tally.note("names used again with requests under way");
        }
        let next = known.client.beside(number, settings, configs, seed);
        self.attached(name, volume, next);
    }

    /// Stops the clients of deleted volumes, whose requests will never be answered.
    pub(crate) fn end_clients_without_volume(&mut self) {
        for client in 0..self.clients.len() {
            let known = &mut self.clients[client];
            if known.client.gone {
                known.process += 1;
                self.end_client_connections(client);
            }
        }
    }
}

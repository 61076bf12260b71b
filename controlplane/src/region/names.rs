//! Finds a volume's zone by the volume's name, which is unique only within a zone.
//!
//! All zones are asked. If several have a volume of that name, the error lists the ids. A zone that does not answer is
//! ignored, since one zone's failure must not stop work in another. Only an irreversible call then needs the zone or the id.

use super::fan_out::{GatewayStep, ZoneCall};
use super::unreachable;
use crate::errors::api_error;
use crate::methods::{Reply, Request, TargetZone, wrong_reply};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::ZoneId;
use tonic::Status;

/// A call that names a volume by its name.
#[derive(Debug)]
pub(super) struct NameLookup {
    name: String,
    request: Request,
    zones: Vec<ZoneId>,
    stage: NameStage,
}

#[derive(Debug)]
enum NameStage {
    /// Every zone is asked whether it has the volume.
    Looking,
    /// The call itself goes to the zone that has the volume.
    Found,
    /// No zone has the volume. If the call retries an earlier change, the zone that made it still has the result under
    /// the client token. Zones are called sequentially, so that only one of them changes a volume of that name created
    /// just now.
    Replaying { next: usize },
}

impl NameLookup {
    pub(super) fn new(name: String, request: Request, zones: Vec<ZoneId>) -> Self {
        Self { name, request, zones, stage: NameStage::Looking }
    }

    pub(super) fn begin(&self) -> GatewayStep {
        let look = |zone: &ZoneId| {
            let consistency = self.request.consistency().unwrap_or_default().into();
            let request = v1::GetVolumeRequest {
                volume: self.name.clone(),
                consistency,
                ..Default::default()
            };
            (*zone, Request::GetVolume(request))
        };
        GatewayStep::Each(self.zones.iter().map(look).collect())
    }

    pub(super) fn heard(&mut self, mut parts: Vec<ZoneCall>) -> GatewayStep {
        match self.stage {
            NameStage::Looking => self.looked(parts),
            NameStage::Found => GatewayStep::from_single_zone(parts),
            NameStage::Replaying { .. } => match parts.pop() {
                Some((_, Err(status))) if is_not_found(&status) => self.replay(),
                Some((_, answered)) => GatewayStep::Done(answered),
                None => self.replay(),
            },
        }
    }

    fn looked(&mut self, parts: Vec<ZoneCall>) -> GatewayStep {
        let found = match sort(parts) {
            Ok(found) => found,
            Err(status) => return GatewayStep::Done(Err(status)),
        };
        let name = &self.name;
        match found.volumes.as_slice() {
            // That zone does answer, and says when to come back.
            [] if let Some(shed) = found.shed => GatewayStep::Done(Err(shed)),
            [] if !found.missing.is_empty() => GatewayStep::Done(Err(
                api_error::name_not_found_everywhere(name, &found.missing).into(),
            )),
            [] if self.request.client_token().is_none_or(str::is_empty) => {
                GatewayStep::Done(Err(api_error::not_found(name).into()))
            }
            [] => {
                self.stage = NameStage::Replaying { next: 0 };
                self.replay()
            }
            [(zone, volume, revision)] => {
                if is_irreversible(&self.request) && !found.missing.is_empty() {
                    let command = command_in(*zone, name, &self.request);
                    let error = api_error::name_may_be_ambiguous(
                        name,
                        (&volume.id, &command),
                        &found.missing,
                    );
                    return GatewayStep::Done(Err(error.into()));
                }
                if let Request::GetVolume(_) = self.request {
                    let volume = Some(volume.clone());
                    let unreachable_zones = found.missing;
                    let revision = revision.clone();
                    let reply = v1::GetVolumeResponse { volume, unreachable_zones, revision };
                    return GatewayStep::Done(Ok(Reply::GetVolume(reply)));
                }
                self.stage = NameStage::Found;
                GatewayStep::One(*zone, self.request.clone())
            }
            several => {
                let ids: Vec<&str> =
                    several.iter().map(|(_, volume, _)| volume.id.as_str()).collect();
                GatewayStep::Done(Err(api_error::name_ambiguous(name, &ids).into()))
            }
        }
    }

    fn replay(&mut self) -> GatewayStep {
        let NameStage::Replaying { next } = &mut self.stage else {
            return GatewayStep::Done(Err(api_error::not_found(&self.name).into()));
        };
        match self.zones.get(*next) {
            Some(zone) => {
                *next += 1;
                GatewayStep::One(*zone, self.request.clone())
            }
            None => GatewayStep::Done(Err(api_error::not_found(&self.name).into())),
        }
    }
}

#[derive(Debug, Default)]
struct FoundVolumes {
    volumes: Vec<(ZoneId, v1::Volume, Option<v1::Revision>)>,
    missing: Vec<v1::UnreachableZone>,
    /// The refusal of one of these, if it was throttled.
    shed: Option<Status>,
}

fn sort(parts: Vec<ZoneCall>) -> Result<FoundVolumes, Status> {
    let mut found = FoundVolumes::default();
    for (zone, part) in parts {
        match part {
            Ok(Reply::GetVolume(v1::GetVolumeResponse {
                volume: Some(volume), revision, ..
            })) => {
                found.volumes.push((zone, volume, revision));
            }
            Ok(other) => return Err(wrong_reply(&other)),
            Err(status) if is_not_found(&status) => {}
            Err(status) => match unreachable(zone, &status) {
                Some(missing) => {
                    found.missing.push(missing);
                    if ApiError::from_status(&status)
                        .is_some_and(|error| error.reason == Reason::Throttled)
                    {
                        found.shed = Some(status);
                    }
                }
                None => return Err(status),
            },
        }
    }
    Ok(found)
}

/// How to make the call without asking other zones.
fn command_in(zone: ZoneId, name: &str, request: &Request) -> String {
    let command = match request {
        Request::AttachVolume(_) => "attach --force",
        Request::DetachVolume(_) => "detach --force",
        Request::DeleteVolume(delete) if delete.force => "volume delete --force",
        Request::DeleteVolume(_) => "volume delete",
        _other => return format!("add `--zone {zone}`"),
    };
    format!("`ashlar {command} {name} --zone {zone}`")
}

fn is_not_found(status: &Status) -> bool {
    ApiError::from_status(status).is_some_and(|error| error.reason == Reason::VolumeNotFound)
}

/// Whether the call needs a volume that is known for certain: see [`TargetZone::Volume`].
fn is_irreversible(request: &Request) -> bool {
    matches!(request.properties().target, TargetZone::Volume { irreversible: true, .. })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cuts_data_or_clients_off_is_never_done_on_a_guess() {
        let delete = |dry_run| {
            Request::DeleteVolume(v1::DeleteVolumeRequest { dry_run, ..Default::default() })
        };
        let attach =
            |force| Request::AttachVolume(v1::AttachVolumeRequest { force, ..Default::default() });
        let salvage = |dry_run| {
            Request::SalvageVolume(v1::SalvageVolumeRequest { dry_run, ..Default::default() })
        };
        assert!(is_irreversible(&delete(false)) && is_irreversible(&attach(true)));
        let grow =
            |dry_run| Request::GrowVolume(v1::GrowVolumeRequest { dry_run, ..Default::default() });
        assert!(is_irreversible(&salvage(false)) && !is_irreversible(&salvage(true)));
        assert!(is_irreversible(&grow(false)) && !is_irreversible(&grow(true)));
        assert!(!is_irreversible(&delete(true)) && !is_irreversible(&attach(false)));
    }
}

//! Changes for the zone `*`, and estimates over all zones.
//!
//! No change is atomic across zones. Each zone gets the caller's token, so a repeated call completes an interrupted one.

use super::{Gateway, RouteError, ZoneCall, projects};
use crate::errors::api_error;
use crate::methods::{Reply, Request, wrong_reply};
use crate::pipeline::CallContext;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::{capacity, v1};
use ashlar_types::ZoneId;
use tonic::Status;

pub(super) const EVERY_ZONE: &str = "*";

impl Gateway {
    pub(super) async fn change_every_zone(
        &self,
        context: &CallContext,
        request: Request,
    ) -> Result<Reply, Status> {
        let all = if request.project().is_some() { self.first_cells() } else { self.all() };
        let each = |request: &(dyn Fn(String) -> Request + Sync)| {
            Vec::from_iter(all.iter().map(|&zone| (zone, request(zone.to_string()))))
        };
        let mut isolated = None;
        let requests = match request {
            Request::ReserveCapacity(request) => return self.reserve(context, &request).await,
            Request::SetQuota(set) => {
                each(&|zone| Request::SetQuota(v1::SetQuotaRequest { zone, ..set.clone() }))
            }
            Request::ClearThrottles(clear) => each(&|zone| {
                Request::ClearThrottles(v1::ClearThrottlesRequest { zone, ..clear.clone() })
            }),
            Request::SetThrottle(set) => {
                let v1::Throttle { node, volume, to_zone, .. } =
                    set.throttle.clone().unwrap_or_default();
                if node != 0 || !volume.is_empty() {
                    return Err(
                        api_error::invalid("zone", "name that of the node or volume").into()
                    );
                }
                isolated = (!to_zone.is_empty()).then(|| self.known(to_zone)).transpose()?;
                each(&|zone| Request::SetThrottle(v1::SetThrottleRequest { zone, ..set.clone() }))
            }
            _for_one_zone => {
                return Err(RouteError::Unnamed.to_error(self.zone, &self.names()).into());
            }
        };
        let mut parts = self.call_zones(requests, context).await;
        // A zone is isolated because it does not answer.
        if self.first_cells().len() > 1 {
            parts.retain(|(zone, _)| {
                Some(*zone) != isolated && Some(self.directory().zone_of(*zone)) != isolated
            });
        }
        confirmed(parts)
    }

    async fn reserve(
        &self,
        context: &CallContext,
        request: &v1::ReserveCapacityRequest,
    ) -> Result<Reply, Status> {
        let mut zones = self.project_in(context, &request.project, self.first_cells()).await?;
        // A zone binds the token to its share. Since an earlier call, the project may have got volumes in other zones.
        // Or it was new then, and the call has reached only some zones.
        let earlier: [fn(&mut v1::ProjectCapacity); 2] = [|it| it.volumes = 0, |it| it.units = 0];
        for forget in earlier {
            let outcome = self.reserve_shares(context, request, &zones).await;
            let refusal = outcome.as_ref().err().and_then(ApiError::from_status);
            if refusal.is_none_or(|it| it.reason != Reason::IdempotentParameterMismatch) {
                return outcome;
            }
            zones.iter_mut().for_each(|(_, project)| forget(project));
        }
        self.reserve_shares(context, request, &zones).await
    }

    /// No zone is changed unless each would accept its share. They are changed in order, so that one which knows the
    /// token with another share refuses before the others take theirs.
    async fn reserve_shares(
        &self,
        context: &CallContext,
        request: &v1::ReserveCapacityRequest,
        zones: &[(String, v1::ProjectCapacity)],
    ) -> Result<Reply, Status> {
        let shares = capacity::shares(request.units.into(), &borrowed(zones));
        // A zone binds a token to `dry_run` too.
        let client_token = uuid::Uuid::new_v4().to_string();
        let trial = v1::ReserveCapacityRequest { dry_run: true, client_token, ..request.clone() };
        let mut reply = Reply::ReserveCapacity(Default::default());
        for request in [&trial, request] {
            for ((zone, _), &units) in zones.iter().zip(&shares) {
                let throughput_units = request.throughput_units.and_then(|all| {
                    capacity::throughput_share(units, request.units.into(), all.into())
                });
                let share = v1::ReserveCapacityRequest {
                    zone: zone.clone(),
                    units,
                    throughput_units,
                    ..request.clone()
                };
                reply = self.route_call(context.clone(), Request::ReserveCapacity(share)).await?;
            }
        }
        Ok(reply)
    }

    pub(crate) async fn estimate(
        &self,
        context: &CallContext,
        request: v1::EstimateCapacityRequest,
    ) -> Result<v1::EstimateCapacityResponse, Status> {
        let (project, caller) = (request.project, &context.principal);
        projects::check(caller, caller.project() == Some(&project))?;
        let times = request.times.unwrap_or(1.0);
        if !capacity::TIMES.contains(&times) {
            return Err(api_error::invalid("times", "a number from 0.001 to 10000").into());
        }
        let zones = match request.zone.as_str() {
            "" | EVERY_ZONE => self.first_cells(),
            _ => vec![self.known(request.zone)?],
        };
        let zones = self.project_in(context, &project, zones).await?;
        capacity::estimate(&borrowed(&zones), times).ok_or_else(|| {
            ApiError::new(Reason::IncorrectState, format!("{project} had no load in the last week"))
                .into()
        })
    }

    /// Fails unless all answer: a zone that does not may be in use.
    async fn project_in(
        &self,
        context: &CallContext,
        project: &str,
        zones: Vec<ZoneId>,
    ) -> Result<Vec<(String, v1::ProjectCapacity)>, Status> {
        if project.is_empty() {
            return Err(api_error::invalid("project", "the name of a project").into());
        }
        let get = |zone: ZoneId| {
            let get = v1::GetCapacityRequest { zone: zone.to_string(), project: project.into() };
            (zone, Request::GetCapacity(get))
        };
        let read = |(zone, reply): ZoneCall| match reply? {
            Reply::GetCapacity(found) => {
                let project = found.capacity.and_then(|mut capacity| capacity.projects.pop());
                Ok((zone.to_string(), project.unwrap_or_default()))
            }
            other => Err(wrong_reply(&other)),
        };
        let parts = self.call_zones(zones.into_iter().map(get).collect(), context).await;
        parts.into_iter().map(read).collect()
    }

    pub(super) fn known(&self, zone: String) -> Result<ZoneId, ApiError> {
        let known = zone.parse().ok().filter(|zone| self.all().contains(zone));
        known.ok_or_else(|| RouteError::Unknown(zone).to_error(self.zone, &self.names()))
    }
}

fn borrowed(zones: &[(String, v1::ProjectCapacity)]) -> Vec<(&String, &v1::ProjectCapacity)> {
    zones.iter().map(|(zone, project)| (zone, project)).collect()
}

/// The last reply, or the first refusal, which then names the zones where the change applies.
fn confirmed(parts: Vec<ZoneCall>) -> Result<Reply, Status> {
    let done = parts.iter().filter(|(_, reply)| reply.is_ok()).map(|(zone, _)| zone.to_string());
    let done = Vec::from_iter(done).join(", ");
    let outcome = parts.into_iter().map(|(_, reply)| reply).reduce(Result::and);
    outcome.unwrap_or_else(|| Err(api_error::no_quorum().into())).map_err(|status| {
        let refusal = ApiError::from_status(&status).filter(|_| !done.is_empty());
        refusal.map_or(status, |refusal| refusal.with("confirmed_by", done).into())
    })
}

//! The region gateway: every member serves the whole region and forwards by zone.
//!
//! Decides where a call goes: to this zone, to another one, to the zone that has a volume of some
//! name, or to all zones. Its only state are the connections to the other zones ([`way`]), each
//! behind bulkheads of its own, so that a zone that is down or hangs does not affect the others.
//! Streams of nodes and Raft messages do not pass through it.
//!
//! | file | does |
//! |---|---|
//! | `route.rs` | which zone a call belongs to |
//! | `cells.rs` | which cell of it; places projects, and shares the directory |
//! | `projects.rs` | confines a client to its project |
//! | `local.rs`, `watch.rs` | calls and watches for this zone |
//! | `shared_health.rs`, `history.rs`, `notices.rs` | its health under load, its last hours, notices in its errors |
//! | `others.rs` | which other zones there are |
//! | `remote_zone.rs` | calls to one other zone: bulkheads, members, retries, probes |
//! | `gate.rs` | a bulkhead with its waiting calls |
//! | `fan_out.rs` | a call to several zones, step by step |
//! | `names.rs` | finds a volume by its name |
//! | `lists.rs` | lists of all zones, merged |
//! | `every_zone.rs` | changes of all zones, and estimates over them |
//! | `trust.rs` | revocations and certificates, shared with all zones |

use crate::clock::now;
use crate::errors::api_error;
use crate::machine::MemberHandle;
use crate::methods::direct::DirectCall;
use crate::methods::{CALLS, CallKind, CallProperties, Reply, Request, TargetZone, wrong_reply};
use crate::pipeline::audit::AuditLog;
use crate::pipeline::conventions::{self, ReadMask};
use crate::pipeline::hop::Hop;
use crate::pipeline::{CallContext, CallPipeline, CallTerms};
use ashlar_controlplane_core::admission::queues::CallTicket;
use ashlar_controlplane_core::region::remote_calls::{CallClass, EACH_ZONE_WITHIN};
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_proto::connector::Connector;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_tls::Credentials;
use ashlar_types::{VolumeId, ZoneId};
use futures::TryStreamExt;
use futures::future::join_all;
use local::LocalCalls;
use others::KnownZones;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::transport::Error;
use watch::{WatchMessage, WatchRequest};

mod cells;
mod every_zone;
mod fan_out;
mod gate;
mod history;
mod lists;
pub(crate) mod local;
mod names;
pub(crate) mod notices;
mod others;
pub(crate) mod projects;
mod remote_zone;
mod route;
mod shared_health;
mod trust;
pub(crate) mod watch;

pub use cells::{cell_for, directory_for, redirection};
pub use fan_out::{FanOut, GatewayStep, ZoneCall};
pub use remote_zone::is_unanswered;
pub use route::{CallRoute, RouteError, route};

/// Serves clients, whichever zone their calls are for.
#[derive(Clone, Debug)]
pub(crate) struct Gateway {
    zone: ZoneId,
    own: LocalCalls,
    pipeline: Arc<CallPipeline>,
    others: KnownZones,
    credentials: Credentials,
    unrecorded: Arc<trust::UnrecordedCertificates>,
    watches: watch::ProjectWatches,
    stop: CancellationToken,
}

impl Gateway {
    /// The gateway of a member of this zone to the `zones` of the region. Probes and watches end
    /// with `stop`.
    ///
    /// # Errors
    /// An address of another zone is malformed.
    pub(crate) fn new(
        zone: ZoneId,
        member: MemberHandle,
        zones: &BTreeMap<ZoneId, Vec<String>>,
        reach: &Arc<dyn Connector>,
        (audit, stop): (AuditLog, &CancellationToken),
    ) -> Result<Self, Error> {
        let others = KnownZones::follow(zone, zones, &member, reach, stop)?;
        Ok(Self {
            zone,
            own: LocalCalls::new(member.clone(), Arc::clone(reach)),
            others,
            credentials: reach.credentials(),
            unrecorded: Arc::default(),
            watches: Default::default(),
            pipeline: Arc::new(CallPipeline::new(zone, audit, member)),
            stop: stop.clone(),
        })
    }

    /// Sheds a call by its method and headers, before its body is decoded. Only the body says whether a call is for another
    /// zone, so a call that may be is shed after decoding.
    pub(crate) fn shed_early<B>(
        &self,
        method: &str,
        request: &tonic::Request<B>,
    ) -> Option<impl Future<Output = Status> + use<B>> {
        let is_local = self.others.now().is_empty() || Hop::made(request.metadata()).is_some();
        // Nor do the headers say whether `GetHealth` waits in a queue.
        let &(name, class, cost) = CALLS
            .iter()
            .find(|(name, ..)| *name == method)
            .filter(|_| is_local && method != "GetHealth")?;
        let context = CallContext::of(request, conventions::timeout_of(request.metadata(), class));
        let ticket = CallTicket {
            caller: context.caller.clone(),
            class,
            cost,
            deadline: now().time + context.left(),
        };
        let refusal = api_error::jittered(self.own.admission.check(&ticket).err()?);
        let (pipeline, zone) = (Arc::clone(&self.pipeline), self.own.member().members());
        Some(async move {
            notices::with_notice(
                &zone.notices,
                &context,
                pipeline.refuse_unrouted(name, &context, refusal).await,
            )
        })
    }

    pub(crate) const fn zone(&self) -> ZoneId {
        self.zone
    }

    pub(crate) const fn own(&self) -> &LocalCalls {
        &self.own
    }

    pub(crate) fn pipeline(&self) -> &CallPipeline {
        &self.pipeline
    }

    /// For each other zone, the calls that wait for its bulkheads, and how long the oldest has.
    pub(crate) fn waiting(&self) -> Vec<(ZoneId, (usize, Duration))> {
        self.others.now().iter().map(|(zone, way)| (*zone, way.waiting())).collect()
    }

    /// Refuses to forward a call to an isolated zone. Operators' calls pass, so that any member can end the isolation.
    fn check_isolation(&self, zone: ZoneId, class: CallClass) -> Result<(), ApiError> {
        let known = self.own.member().members();
        let (theirs, ours) = (known.directory.zone_of(zone), known.directory.zone_of(self.zone));
        let isolated = [zone, theirs]
            .into_iter()
            .find(|one| *one != ours && known.isolated_zones.contains(one));
        if let Some(zone) = isolated.filter(|_| class != CallClass::Operate) {
            return Err(api_error::jittered(api_error::zone_isolated(zone)));
        }
        Ok(())
    }

    /// Gets the reply of the zone that the call is for.
    pub(crate) async fn answer(&self, request: tonic::Request<Request>) -> Result<Reply, Status> {
        let CallProperties { name, permission, kind, .. } = request.get_ref().properties();
        let terms = CallTerms { name, permission, is_change: matches!(kind, CallKind::Change(_)) };
        let route = |context: CallContext, mut request| async move {
            let (mask, caller) = (ReadMask::take(&mut request)?, context.principal.clone());
            self.check_origin(&context)?;
            trust::name_caller(&context, &mut request);
            if caller.project().is_some() {
                Box::pin(projects::confine(self, &context, &mut request)).await?;
            }
            let mut reply = match request.properties().target {
                TargetZone::NamedZone(every_zone::EVERY_ZONE) if context.hop.is_none() => {
                    Box::pin(self.change_every_zone(&context, request)).await?
                }
                _ if let (Request::PlaceProject(place), None) = (&request, context.hop) => {
                    Box::pin(self.place(&context, place.clone())).await?
                }
                _ => self.route_call(context, request).await?,
            };
            projects::filter(&caller, &mut reply);
            mask.apply(&mut reply);
            Ok(reply)
        };
        Ok(self.pipeline.run(terms, request, conventions::admit, route).await?.into_inner())
    }

    /// Takes a call that this member answers for itself through the pipeline.
    pub(crate) async fn answer_here<M: DirectCall, R>(
        &self,
        request: tonic::Request<M>,
        answer: impl AsyncFnOnce(&CallContext, M) -> Result<R, ApiError>,
    ) -> Result<tonic::Response<R>, Status> {
        let route = |context, message| async move {
            let answer = async {
                let _turn = self.own.turn::<M>(&context, Vec::new()).await?;
                Ok(answer(&context, message).await?)
            };
            self.pipeline.meter.time(&context, (self.zone, M::NAME), answer).await
        };
        self.pipeline.run(CallTerms::of::<M>(), request, conventions::admit_read, route).await
    }

    pub(crate) async fn route_call(
        &self,
        context: CallContext,
        request: Request,
    ) -> Result<Reply, Status> {
        let (others, directory) = (self.others.now(), self.directory());
        let is_other = |zone: &ZoneId| others.contains_key(zone);
        let is_alone = context.hop.is_some() || others.is_empty();
        let named = match route(&request, self.zone, is_alone, is_other) {
            Ok(CallRoute::Here) => self.zone,
            Ok(CallRoute::Zone(zone)) => zone,
            Ok(CallRoute::Named(name)) => match self.first_cells() {
                zones if zones.len() == 1 => self.zone,
                zones => return self.go(FanOut::by_name(name, request, zones), &context).await,
            },
            Ok(CallRoute::Everywhere) => return self.list(request, self.all(), &context).await,
            Err(RouteError::Unnamed)
                if request.project().is_some() && self.first_cells().len() == 1 =>
            {
                self.zone
            }
            // The gateway has chosen this cell. Other changes must name it, in case an address was given to another cell.
            Err(RouteError::Unknown(zone))
                if self.is_own_zone(&zone)
                    && (request.client_token().is_none() || cells::is_about_volumes(&request)) =>
            {
                self.zone
            }
            Err(wrong) => return Err(wrong.to_error(self.zone, &self.names()).into()),
        };
        if matches!(request, Request::ListVolumes(_))
            && !is_alone
            && request.project().is_none()
            && directory.cells_of(named).next().is_some()
        {
            // Who names a zone does not expect a part of it.
            return match self.list(request, directory.cells_of(named).collect(), &context).await? {
                Reply::ListVolumes(ref page) if let Some(cell) = page.unreachable_zones.first() => {
                    let error = api_error::zone_unreachable(cell.zone.parse().unwrap_or(named), "");
                    Err(ApiError {
                        message: format!("cell {} is missing: {}", cell.zone, cell.cause),
                        ..error
                    }
                    .into())
                }
                whole => Ok(whole),
            };
        }
        self.call_zone(named, request, &context).await
    }

    /// Merges the lists of these cells, or of those where its project lives.
    async fn list(
        &self,
        request: Request,
        cells: Vec<ZoneId>,
        context: &CallContext,
    ) -> Result<Reply, Status> {
        let cells = BTreeSet::from_iter(
            cells.into_iter().map(|cell| self.cell_for(cell, &request, context)),
        );
        self.go(FanOut::of_all(request, Vec::from_iter(cells)), context).await
    }

    /// Opens a watch in the zone that the request names.
    pub(crate) async fn watch<W: WatchRequest>(
        &self,
        context: CallContext,
        mut watch: W,
    ) -> Result<WatchMessage<W::WatchMessage>, Status> {
        self.check_origin(&context)?;
        let mut named = watch.zone().to_owned();
        if let Some(volume) = watch.volume() {
            projects::check_volume(self, &context, volume, true).await?;
            let id = self.volume_id(&context, &named, volume).await?;
            (*volume, named) = (id.to_string(), id.zone.to_string());
        } else if let Some(project) = context.principal.project()
            && let Some(zone) = named.parse().ok().or(named.is_empty().then_some(self.zone))
        {
            named = self.directory().cell_of(zone, project).to_string();
        }
        let others = self.others.now();
        let other = named.parse().ok().and_then(|zone: ZoneId| others.get_key_value(&zone));
        let other = other.filter(|_| context.hop.is_none());
        if other.is_none() && !named.is_empty() && !self.is_own_zone(&named) {
            return Err(RouteError::Unknown(named).to_error(self.zone, &self.names()).into());
        }
        let mut confined = self.watches.open(&context.principal, &mut watch)?;
        let open = async {
            let Some((zone, way)) = other else { return self.own.watch(watch, &context).await };
            self.check_isolation(*zone, CallClass::Describe)?;
            way.watch(watch, &context).await
        };
        let call = (other.map_or(self.zone, |(zone, _)| *zone), W::NAME);
        let news = self.pipeline.meter.time(&context, call, open).await?;
        let news = news.and_then(move |mut message| {
            let shown = confined.as_mut().map_or(Ok(()), |it| W::confine(&mut message, it));
            std::future::ready(shown.map(|()| message).map_err(Status::from))
        });
        Ok(watch::until_stopped(Box::pin(news), self.stop.clone()))
    }

    /// Looks a name up, in `zone` if there is one. An id need not exist: its watcher may resume to learn that.
    async fn volume_id(
        &self,
        context: &CallContext,
        zone: &str,
        volume: &str,
    ) -> Result<VolumeId, Status> {
        if let Ok(id) = volume.parse() {
            return Ok(id);
        }
        let volume = if zone.is_empty() || volume.contains('/') {
            volume.to_owned()
        } else {
            format!("{zone}/{volume}")
        };
        let get = Request::GetVolume(v1::GetVolumeRequest { volume, ..Default::default() });
        match self.route_call(context.clone(), get).await? {
            Reply::GetVolume(v1::GetVolumeResponse { volume: Some(found), .. })
                if let Ok(id) = found.id.parse() =>
            {
                Ok(id)
            }
            other => Err(wrong_reply(&other)),
        }
    }

    /// Carries out a call to several zones, step by step.
    async fn go(&self, mut asking: FanOut, context: &CallContext) -> Result<Reply, Status> {
        let mut step = asking.begin();
        loop {
            let parts = match step {
                GatewayStep::Done(answered) => return answered,
                GatewayStep::Each(requests) => self.call_zones(requests, context).await,
                GatewayStep::One(zone, request) => {
                    vec![(zone, self.call_zone(zone, request, context).await)]
                }
            };
            step = asking.heard(parts);
        }
    }

    /// The zones of the region, as this member sees them. Makes no call.
    pub(crate) fn zones(&self) -> v1::ListZonesResponse {
        let leader = self.has_leader();
        let own = v1::Zone {
            name: self.zone.to_string(),
            members: self.own.member().members().addresses.values().cloned().collect(),
            reachable: leader,
            cause: if leader { String::new() } else { "no leader is known".to_owned() },
            ..Default::default()
        };
        let mut zones: BTreeMap<ZoneId, v1::Zone> =
            self.others.now().iter().map(|(zone, way)| (*zone, way.describe())).collect();
        zones.insert(self.zone, own);
        let known = self.own.member().members();
        let directory = &known.directory;
        for (cell, zone) in &mut zones {
            (zone.part_of, zone.projects) =
                (directory.part_of(*cell), directory.counts.get(cell).copied().unwrap_or_default());
            if [*cell, directory.zone_of(*cell)]
                .iter()
                .any(|one| known.isolated_zones.contains(one))
            {
                (zone.reachable, zone.cause) = (false, "an operator has isolated it".to_owned());
            }
        }
        let (zones, cells) = zones.into_values().partition(|one| one.zone() == one.name);
        v1::ListZonesResponse {
            zone: self.zone.to_string(),
            part_of: directory.part_of(self.zone),
            zones,
            cells,
            halted: known.poison.halted.clone(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            build: Some(v1::Build::current()),
            now_unix_millis: SystemClock.wall_millis(),
        }
    }

    /// All cells of all zones, in order of name.
    fn all(&self) -> Vec<ZoneId> {
        let mut all: Vec<ZoneId> = self.others.now().keys().copied().chain([self.zone]).collect();
        all.sort_unstable();
        all
    }

    fn names(&self) -> Vec<String> {
        self.all().iter().map(ToString::to_string).collect()
    }

    fn has_leader(&self) -> bool {
        self.own.member().leadership().borrow().leader.is_some()
    }

    /// Calls the cell of a zone that the request belongs to.
    async fn call_zone(
        &self,
        zone: ZoneId,
        request: Request,
        context: &CallContext,
    ) -> Result<Reply, Status> {
        let cell = self.cell_for(zone, &request, context);
        let again = (context.hop.is_none() && self.directory().zones.contains_key(&cell))
            .then(|| request.clone());
        let answer = Box::pin(self.call_cell(cell, request, context)).await;
        match again.zip(answer.as_ref().err().and_then(redirection)) {
            Some((request, cell)) if self.all().contains(&cell) => {
                Box::pin(self.call_cell(cell, request, context)).await
            }
            _ => answer,
        }
    }

    /// Calls one cell, which may be this one.
    async fn call_cell(
        &self,
        zone: ZoneId,
        request: Request,
        context: &CallContext,
    ) -> Result<Reply, Status> {
        let CallProperties { name, class, .. } = request.properties();
        let call = async {
            let others = self.others.now();
            let Some(way) = others.get(&zone) else {
                let answer = self.own.answer(request, context).await;
                return answer.map_err(|error| {
                    notices::with_notice(&self.own.member().members().notices, context, error)
                });
            };
            self.check_isolation(zone, class)?;
            way.call(request, context).await
        };
        self.pipeline.meter.time(context, (zone, name), call).await
    }

    /// Calls several zones at once, each with a request of its own, and waits a bounded time for
    /// each.
    async fn call_zones(
        &self,
        requests: Vec<(ZoneId, Request)>,
        context: &CallContext,
    ) -> Vec<ZoneCall> {
        let until = Instant::now() + EACH_ZONE_WITHIN.min(context.left().mul_f32(0.75));
        let context = &CallContext { until, ..context.clone() };
        join_all(requests.into_iter().map(|(zone, request)| async move {
            // An election in this zone must not delay the replies of the others.
            if self.cell_for(zone, &request, context) == self.zone
                && !self.has_leader()
                && !request.may_be_stale()
            {
                return (zone, Err(api_error::no_quorum().into()));
            }
            (zone, self.call_zone(zone, request, context).await)
        }))
        .await
    }
}

/// Why the part of a zone is missing, unless the call itself was invalid.
fn unreachable(zone: ZoneId, status: &Status) -> Option<v1::UnreachableZone> {
    let typed = ApiError::from_status(status);
    let asked_wrongly = typed.is_some_and(|error| error.reason == Reason::InvalidParameter);
    (!asked_wrongly)
        .then(|| v1::UnreachableZone { zone: zone.to_string(), cause: status.message().to_owned() })
}

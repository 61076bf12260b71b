//! The steps that every call and watch passes at each member: identify, authorise, admit, route, record.
//!
//! The forwarding headers only keep a call from being forwarded again, which confines it to this zone just as naming
//! the zone does. With TLS only members are believed. Without, any caller can set them, so a forwarded change is
//! audited again. Streams of nodes and of Raft are only checked for whom they claim to be.

pub(crate) mod audit;
pub(crate) mod conventions;
pub(crate) mod hop;
pub(crate) mod meter;

use crate::clock::now;
use crate::machine::MemberHandle;
use crate::methods::direct::DirectCall;
use crate::pipeline::audit::AuditLog;
use crate::pipeline::hop::Hop;
use crate::pipeline::meter::CallMeter;
use ashlar_controlplane_core::admission::caller::CallerId;
use ashlar_controlplane_core::admission::held_refusals::HeldRefusals;
use ashlar_env::crash::{self, CallMark, CurrentWork};
use ashlar_proto::caller::{CALLER_BYTES_MAX, CALLER_HEADER, REQUEST_ID_HEADER, REQUEST_ID_KEY};
use ashlar_proto::reason::{ApiError, ErrorReason, Reason};
use ashlar_tls::{Permission, Principal, Subject};
use ashlar_types::ZoneId;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};
use tracing::Instrument;

/// Most refusals that are held back at a time.
const HELD_MAX: usize = 8_192;
/// Carries [`CallContext::origin`].
const ORIGIN_HEADER: &str = "ashlar-origin";

/// What the steps must know of a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallTerms {
    pub(crate) name: &'static str,
    pub(crate) permission: Permission,
    /// It is audited even if it is allowed.
    pub(crate) is_change: bool,
}

impl CallTerms {
    /// Of the call that takes this request, if only a permission to change things allows it.
    pub(crate) fn of<M: DirectCall>() -> Self {
        let permission = M::PERMISSION;
        let is_change = matches!(
            permission,
            Permission::Enrol | Permission::Provision | Permission::Administer
        );
        Self { name: M::NAME, permission, is_change }
    }
}

/// What is known about a call besides its message.
#[derive(Clone, Debug)]
pub(crate) struct CallContext {
    pub(crate) caller: CallerId,
    /// Who is at the other end of its connection.
    pub(crate) principal: Principal,
    /// The name in the first caller's certificate, and its `since`. A zone that forwards may have missed a revocation.
    pub(crate) origin: Option<(Arc<str>, u64)>,
    /// The same on every hop.
    pub(crate) id: Arc<str>,
    /// The forwarding that it has been through.
    pub(crate) hop: Option<Hop>,
    /// When it must be answered, or a watch be open.
    pub(crate) until: Instant,
}

impl CallContext {
    /// Of a call that has this long.
    pub(crate) fn of<M>(request: &Request<M>, within: Duration) -> Self {
        let metadata = request.metadata();
        let is_id = |id: &&str| {
            (1..=64).contains(&id.len())
                && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
        };
        let given = metadata.get(REQUEST_ID_HEADER).and_then(|id| id.to_str().ok()).filter(is_id);
        let principal = request.extensions().get().cloned().unwrap_or(Principal::Anybody);
        let hop = Hop::made(metadata).filter(|_| principal.may(Permission::Member).is_ok());
        let origin = match (&principal, hop) {
            (Principal::Certified(terms), None) => {
                Some((terms.subject.name().into(), terms.since_millis))
            }
            _ => metadata.get(ORIGIN_HEADER).and_then(|text| {
                let (name, since) = text.to_str().ok()?.split_once(' ')?;
                Some((name.into(), since.parse().ok()?))
            }),
        };
        Self {
            origin,
            caller: identify(metadata, request.remote_addr(), hop, principal.project()),
            principal,
            id: given
                .map_or_else(|| format!("req-{:016x}", rand::random::<u64>()).into(), Arc::from),
            hop,
            until: Instant::now() + within,
        }
    }

    /// Of a call that a member makes itself.
    pub(crate) fn own(within: Duration) -> Self {
        Self { caller: CallerId::default(), ..Self::of(&Request::new(()), within) }
    }

    /// The request for the next hop.
    pub(crate) fn pass_on<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        for (header, value) in [(CALLER_HEADER, &*self.caller.0), (REQUEST_ID_HEADER, &self.id)] {
            value.parse().ok().map(|value| request.metadata_mut().insert(header, value));
        }
        let origin =
            self.origin.as_ref().and_then(|(name, since)| format!("{name} {since}").parse().ok());
        origin.map(|origin| request.metadata_mut().insert(ORIGIN_HEADER, origin));
        request
    }

    pub(crate) fn left(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }
}

/// The refusal of a caller.
pub(crate) fn denied(caller: &Principal, why: impl Into<String>) -> ApiError {
    if caller.subject().is_some() {
        ErrorReason::PermissionDenied
    } else {
        ErrorReason::Unauthenticated
    }
    .error(why)
}

/// A member that forwards a call passes on the whole id. A project cannot choose its name: each new one would get
/// another share of the queues and of the client tokens.
fn identify(
    metadata: &MetadataMap,
    from: Option<SocketAddr>,
    hop: Option<Hop>,
    project: Option<&str>,
) -> CallerId {
    const HOST_BYTES_MAX: usize = 46;
    let name = metadata.get(CALLER_HEADER).and_then(|name| name.to_str().ok());
    let cut = |name: &str, bytes| name.get(..bytes).unwrap_or(name).replace([' ', '\t', ','], "-");
    let (host, port) =
        from.map(|from| (from.ip().to_canonical().to_string(), from.port())).unwrap_or_default();
    let id = match project.or(name).filter(|name| !name.is_empty()) {
        Some(id) if hop.is_some() => cut(id, HOST_BYTES_MAX + CALLER_BYTES_MAX),
        Some(name) => format!("{host}/{}", cut(name, CALLER_BYTES_MAX)),
        None => format!("{host}:{port}"),
    };
    CallerId(id.into())
}

/// What the steps keep between calls.
#[derive(Debug)]
pub(crate) struct CallPipeline {
    zone: ZoneId,
    refusals: Mutex<HeldRefusals>,
    held: Semaphore,
    pub(crate) meter: CallMeter,
    pub(crate) audit: AuditLog,
    member: MemberHandle,
}

impl CallPipeline {
    pub(crate) fn new(zone: ZoneId, audit: AuditLog, member: MemberHandle) -> Self {
        Self {
            member,
            zone,
            refusals: Mutex::default(),
            held: Semaphore::new(HELD_MAX),
            meter: CallMeter::default(),
            audit,
        }
    }

    /// Takes a request through all steps. `admit` checks it and returns its timeout; `route` gets it answered, within
    /// the limits of the zone that it is for (`admission.rs`), and tells the meter which zone that was.
    pub(crate) async fn run<M: std::fmt::Debug, R, F: Future<Output = Result<R, Status>>>(
        &self,
        CallTerms { name, permission, is_change }: CallTerms,
        request: Request<M>,
        admit: impl FnOnce(&MetadataMap, &M) -> Result<Duration, ApiError>,
        route: impl FnOnce(CallContext, M) -> F,
    ) -> Result<Response<R>, Status> {
        let began = Instant::now();
        let mut context = CallContext::of(&request, Duration::ZERO);
        let allowed =
            context.principal.may(permission).map_err(|why| denied(&context.principal, why));
        let mark = CallMark::of(name, request.get_ref(), &context.caller.0);
        let work = CurrentWork { call: Some(mark), entry: None };
        let admitted = allowed
            .and_then(|()| self.member.members().poison.check(self.zone, &mark))
            .and_then(|()| work.run(|| admit(request.metadata(), request.get_ref())));
        context.until += admitted.as_ref().copied().unwrap_or_default();
        // A project may be refused later, when the request is gone.
        let is_described = is_change || admitted.is_err() || context.principal.project().is_some();
        let audited = self.audit.begin(
            name,
            &context,
            is_change,
            is_described.then(|| request.get_ref() as &dyn std::fmt::Debug),
        );
        let span =
            tracing::info_span!("call", name, id = &*context.id, caller = &*context.caller.0);
        let answer = async {
            if let Err(refusal) = admitted {
                return Err(self.refuse_unrouted(name, &context, refusal).await);
            }
            crash::test_poison("gateway", request.get_ref());
            match route(context.clone(), request.into_inner()).await {
                Ok(reply) => {
                    tracing::debug!(hop = ?context.hop, took = ?began.elapsed(), "call answered");
                    Ok(Response::new(reply))
                }
                Err(status) => match ApiError::from_status(&status) {
                    Some(refusal) => Err(self.refuse(&context, refusal).await),
                    None => Err(status),
                },
            }
        };
        let mut answer = Box::pin(answer.instrument(span));
        let answer = std::future::poll_fn(|task| work.run(|| answer.as_mut().poll(task))).await;
        audited.end(answer.as_ref().err());
        answer
    }

    /// Refuses and records a caller whom a check outside [`Self::run`] has failed.
    pub(crate) fn deny(&self, name: &str, context: &CallContext, why: String) -> Status {
        let status = denied(&context.principal, why).with(REQUEST_ID_KEY, &*context.id).to_status();
        self.audit
            .begin(name, &CallContext { hop: None, ..context.clone() }, false, None)
            .end(Some(&status));
        status
    }

    /// Checks that a node or member speaks as itself.
    pub(crate) fn check_claim(
        &self,
        name: &str,
        context: &CallContext,
        claimed: &Subject,
    ) -> Result<(), Status> {
        context.principal.is(claimed).map_err(|why| self.deny(name, context, why))
    }

    /// Refuses a call before its zone is known.
    pub(crate) async fn refuse_unrouted(
        &self,
        name: &'static str,
        context: &CallContext,
        refusal: ApiError,
    ) -> Status {
        self.meter.count(context, (self.zone, name), Some(&refusal), Duration::ZERO);
        self.refuse(context, refusal).await
    }

    async fn refuse(&self, context: &CallContext, refusal: ApiError) -> Status {
        let is_shed = matches!(refusal.reason, Reason::Throttled | Reason::ZoneShedding);
        if is_shed {
            tracing::debug!(hop = ?context.hop, %refusal, "call shed");
        } else {
            tracing::info!(hop = ?context.hop, reason = refusal.reason_name(), %refusal, "call refused");
        }
        // Only where the caller is connected: a held call would take a stream between members.
        if let Some(retry_after) = refusal.retry_after.filter(|_| is_shed && context.hop.is_none())
        {
            let hold = self.refusals.lock().unwrap_or_else(PoisonError::into_inner).hold(
                now().time,
                context.caller.clone(),
                retry_after,
            );
            if !hold.is_zero()
                && let Ok(_place) = self.held.try_acquire()
            {
                tokio::time::sleep(hold.min(context.left())).await;
            }
        }
        refusal.with(REQUEST_ID_KEY, &*context.id).to_status()
    }
}

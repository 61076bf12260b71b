//! Calls to one other zone: connections to its members, and a bulkhead for each kind of call.
//!
//! Which member is asked, and for how long, is decided in `controlplane/core/src/region/remote_calls.rs`.

use super::gate::{Permit, ZoneGate, now};
use crate::errors::api_error;
use crate::methods::{Reply, Request, call_class_of};
use crate::pipeline::CallContext;
use crate::pipeline::conventions::DEADLINE_DEFAULT;
use crate::pipeline::hop::{Hop, endpoint, send};
use crate::region::watch::{self, WatchMessage, WatchRequest};
use ashlar_controlplane_core::region::bulkhead::CallOutcome;
use ashlar_controlplane_core::region::remote_calls::{
    Attempt, Attempts, CallClass, OPEN, PROBE_WITHIN,
};
use ashlar_env::task::spawn_named;
use ashlar_proto::client::root_cause;
use ashlar_proto::connector::Connector;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::{Time, ZoneId};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::transport::Error;
use tonic::{Code, Status};

/// The route to another zone.
#[derive(Clone, Debug)]
pub(super) struct ZoneRoute {
    zone: ZoneId,
    members: Arc<RemoteMembers>,
    gates: [ZoneGate; CallClass::ALL.len()],
}

#[derive(Debug)]
struct RemoteMembers {
    addresses: Vec<String>,
    channels: Vec<Channel>,
    /// The one that answered last.
    preferred: AtomicUsize,
}

impl ZoneRoute {
    /// Connections to a zone's members, made when they are first used. Probes end with `stop`.
    ///
    /// # Errors
    /// An address is malformed.
    pub(super) fn new(
        zone: ZoneId,
        addresses: &[String],
        reach: &dyn Connector,
        stop: &CancellationToken,
    ) -> Result<Self, Error> {
        let channels = addresses
            .iter()
            .map(|address| Ok(reach.way(&endpoint(address)?)))
            .collect::<Result<_, Error>>()?;
        let addresses = addresses.to_vec();
        let members = RemoteMembers { addresses, channels, preferred: AtomicUsize::new(0) };
        let gates = CallClass::ALL.map(|api| ZoneGate::new(api.limits()));
        let way = Self { zone, members: Arc::new(members), gates };
        for gate in &way.gates {
            let probes = probe(way.clone(), gate.clone());
            let stop = stop.clone();
            drop(spawn_named("zone-probe", async move {
                tokio::select! {
                    () = probes => {}
                    () = stop.cancelled() => {}
                }
            }));
        }
        Ok(way)
    }

    /// What is known of the zone.
    pub(super) fn describe(&self) -> v1::Zone {
        let open = [CallClass::Describe, CallClass::Lookup]
            .into_iter()
            .find_map(|class| class.of(&self.gates).open_since());
        v1::Zone {
            name: self.zone.to_string(),
            members: self.members.addresses.clone(),
            reachable: open.is_none(),
            cause: open.map_or_else(String::new, |since| {
                format!("it has not answered for {} s", now().since(since).as_secs())
            }),
            ..Default::default()
        }
    }

    /// Makes a call, if the bulkhead admits it.
    pub(super) async fn call(
        &self,
        request: Request,
        context: &CallContext,
    ) -> Result<Reply, Status> {
        let api = call_class_of(&request);
        let until = context.until.min(Instant::now() + api.timeout_max());
        let pass = self.enter(api, until).await?;
        let result = self.try_members(&request, context, until, &pass).await;
        let outcome = match &result {
            Err(status) if is_unanswered(status) => CallOutcome::Failed,
            Ok(_) | Err(_) => CallOutcome::Answered,
        };
        pass.end(outcome);
        result.map_err(|status| self.explain(status, &request))
    }

    /// The calls that wait for a slot, and how long the oldest has.
    pub(super) fn waiting(&self) -> (usize, Duration) {
        let sum = |(all, oldest): (usize, Duration), (calls, age)| (all + calls, oldest.max(age));
        self.gates.iter().map(ZoneGate::waiting).fold((0, Duration::ZERO), sum)
    }

    /// Waits for a slot in the bulkhead.
    async fn enter(&self, api: CallClass, until: Instant) -> Result<Permit, Status> {
        let left = until.saturating_duration_since(Instant::now());
        match timeout(left, api.of(&self.gates).enter(now() + left)).await {
            Ok(Ok(pass)) => Ok(pass),
            Ok(Err(refusal)) => {
                Err(api_error::zone_refused(self.zone, api.name(), &refusal).into())
            }
            Err(_elapsed) => Err(api_error::zone_full(self.zone, api.name(), OPEN.first).into()),
        }
    }

    /// Opens a watch at one of the zone's members. It holds a bulkhead slot only while opening.
    pub(super) async fn watch<W: WatchRequest>(
        &self,
        watch: W,
        context: &CallContext,
    ) -> Result<WatchMessage<W::WatchMessage>, Status> {
        let until = context.until;
        let pass = self.enter(CallClass::Describe, until).await?;
        let count = self.members.channels.len();
        let first = self.members.preferred.load(Ordering::Relaxed);
        let mut tries = Attempts::new(
            first,
            count,
            true,
            now() + until.saturating_duration_since(Instant::now()),
        );
        loop {
            let Attempt { member, until } = tries.next(now());
            let channel = self.members.channels.get(member).cloned();
            let silence = || Status::unavailable("no answer in time");
            let opened = match channel {
                Some(channel) => {
                    let open = Hop::Zone.send(watch.clone(), context, channel, DEADLINE_DEFAULT);
                    timeout(until.since(now()), open).await.unwrap_or_else(|_| Err(silence()))
                }
                None => Err(silence()),
            };
            let silent = opened.as_ref().is_err_and(is_unanswered);
            self.members.preferred.store(tries.preferred(!silent), Ordering::Relaxed);
            if !silent || !tries.may_try_next(now()) || !pass.may_retry() {
                pass.end(if silent { CallOutcome::Failed } else { CallOutcome::Answered });
                return opened.map(watch::proxy_stream).map_err(|status| {
                    let typed = ApiError::from_status(&status).is_some();
                    if typed { status } else { self.unreachable(&status).into() }
                });
            }
        }
    }

    /// Calls the member that answered last, then others while that may help.
    async fn try_members(
        &self,
        request: &Request,
        context: &CallContext,
        until: Instant,
        pass: &Permit,
    ) -> Result<Reply, Status> {
        let count = self.members.channels.len();
        let first = self.members.preferred.load(Ordering::Relaxed);
        let deadline = now() + until.saturating_duration_since(Instant::now());
        let mut tries = Attempts::new(first, count, request.is_repeatable(), deadline);
        loop {
            let Attempt { member, until } = tries.next(now());
            let result =
                self.call_member(member, request.clone(), context, until.since(now())).await;
            let silent = result.as_ref().is_err_and(is_unanswered);
            self.members.preferred.store(tries.preferred(!silent), Ordering::Relaxed);
            if !silent || !tries.may_try_next(now()) || !pass.may_retry() {
                return result;
            }
        }
    }

    async fn call_member(
        &self,
        index: usize,
        request: Request,
        context: &CallContext,
        limit: Duration,
    ) -> Result<Reply, Status> {
        let Some(channel) = self.members.channels.get(index) else {
            return Err(Status::unavailable("no member of the zone is configured"));
        };
        match timeout(limit, send(channel.clone(), request, limit, (Hop::Zone, context))).await {
            Ok(result) => result,
            Err(_elapsed) => Err(Status::deadline_exceeded("no answer in time")),
        }
    }

    fn unreachable(&self, status: &Status) -> ApiError {
        api_error::zone_unreachable(self.zone, &root_cause(status))
    }

    /// Passes on an error from the zone, and turns a missing reply into a typed error.
    fn explain(&self, status: Status, request: &Request) -> Status {
        if ApiError::from_status(&status).is_some() {
            return status;
        }
        let error = self.unreachable(&status);
        // Whether a member acted before the connection broke is unknown.
        let reads = request.consistency().is_some();
        if reads { error.into() } else { error.with("outcome", "unknown").into() }
    }
}

/// Whether the zone, or the member that was asked, did not answer.
#[must_use]
pub fn is_unanswered(status: &Status) -> bool {
    match ApiError::from_status(status) {
        // Its leader has to hear from nodes first.
        Some(error) if error.metadata.contains_key("nodes") => false,
        Some(error) => matches!(
            error.reason,
            Reason::NoQuorum | Reason::NotLeader | Reason::ShuttingDown | Reason::StorageFailed
        ),
        None => matches!(
            status.code(),
            Code::Unavailable | Code::Cancelled | Code::DeadlineExceeded | Code::Unknown
        ),
    }
}

/// Probes the zone whenever that is due, so that no call has to wait to find out whether it
/// answers.
async fn probe(way: ZoneRoute, gate: ZoneGate) {
    let mut due = gate.probe_at();
    while due.changed().await.is_ok() {
        let at: Option<Time> = *due.borrow_and_update();
        let Some(at) = at else { continue };
        tokio::time::sleep(at.since(now())).await;
        let index = way.members.preferred.load(Ordering::Relaxed);
        let request = Request::ListMembers(v1::ListMembersRequest::default());
        let context = CallContext::own(PROBE_WITHIN);
        let outcome = match way.call_member(index, request, &context, PROBE_WITHIN).await {
            Err(status) if is_unanswered(&status) => {
                // The next probe goes to another member.
                let next = (index + 1) % way.members.channels.len().max(1);
                way.members.preferred.store(next, Ordering::Relaxed);
                CallOutcome::Failed
            }
            Ok(_) | Err(_) => CallOutcome::Answered,
        };
        tracing::info!(zone = %way.zone, ?outcome, "probed an unreachable zone");
        gate.probed(outcome);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::NodeId;

    #[test]
    fn a_zone_whose_leader_has_to_hear_from_nodes_is_not_silent() {
        assert!(is_unanswered(&api_error::no_quorum().to_status()));
        assert!(!is_unanswered(&api_error::nodes_not_yet_eligible(&[NodeId(1)]).to_status()));
    }
}

//! Calls for this zone: answered by this member, or forwarded to the leader.
//!
//! Any member accepts any call for its zone; `region.rs` handles other zones. A follower forwards a call once, under
//! the caller's deadline. Without a leader, the call waits for one until its deadline.

use crate::admission::{CallAdmission, CallTurn, SNAPSHOT_CALLS, SNAPSHOT_READS};
use crate::clock::now;
use crate::errors::api_error;
use crate::health;
use crate::machine::MemberHandle;
use crate::member::{ThrottledCall, trouble_of};
use crate::methods::direct::{CallQueue, DirectCall};
use crate::methods::{Reply, Request};
use crate::pipeline::CallContext;
use crate::pipeline::conventions::DEADLINE_DEFAULT;
use crate::pipeline::hop::{Hop, endpoint, send};
use crate::pipeline::meter::ZoneIo;
use crate::region::history::ZoneHistory;
use crate::region::is_unanswered;
use crate::region::shared_health::{SharedHealth, is_shared};
use crate::region::watch::{self, WatchMessage, WatchRequest};
use ashlar_controlplane_core::admission::caller::CallerId;
use ashlar_controlplane_core::admission::queues::CallTicket;
use ashlar_controlplane_core::region::remote_calls::CallClass;
use ashlar_proto::client::{explain_unknown_call, is_broken};
use ashlar_proto::connector::Connector;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// How long to wait for a leader change before retrying a call.
pub const LEADER_POLL: Duration = Duration::from_millis(100);
/// Maximum cached connections: for twice the maximum number of members.
const CACHED_CHANNELS_MAX: usize = 16 * CallClass::ALL.len();
/// Most volumes in the answer of `GetHealth`.
const TROUBLED_VOLUMES_MAX: usize = 100;

/// An address and a class. Shared calls for health have none.
type ChannelKey = (String, Option<CallClass>);

/// Answers calls for the local zone.
#[derive(Clone, Debug)]
pub(crate) struct LocalCalls {
    member: MemberHandle,
    reach: Arc<dyn Connector>,
    /// Connections to members by address. Each class has its own, so that an attach does not wait behind lists.
    others: Arc<Mutex<BTreeMap<ChannelKey, Channel>>>,
    pub(crate) admission: Arc<CallAdmission>,
    /// That of snapshot calls, so that a slow repository takes no place from others.
    snapshot_admission: Arc<CallAdmission>,
    /// What nodes have reported of their clients.
    pub(crate) io: Arc<ZoneIo>,
    pub(crate) history: Arc<ZoneHistory>,
    health: Arc<SharedHealth>,
}

impl LocalCalls {
    pub(crate) fn new(member: MemberHandle, reach: Arc<dyn Connector>) -> Self {
        Self {
            member,
            reach,
            others: Arc::default(),
            admission: Arc::new(CallAdmission::new()),
            snapshot_admission: Arc::new(CallAdmission::of_snapshots()),
            io: Arc::default(),
            history: Arc::default(),
            health: Arc::new(SharedHealth::new()),
        }
    }

    /// The own member.
    pub(crate) fn member(&self) -> &MemberHandle {
        &self.member
    }

    /// Asks the own member when it is the call's turn. A follower answers at once, so only the leader's queues fill,
    /// and they see all callers of the zone.
    async fn ask_member(
        &self,
        request: &Request,
        context: &CallContext,
    ) -> Result<Reply, ApiError> {
        let caller = || context.caller.clone();
        let ask = async {
            let mut reply = self.ask_at_once(request, caller(), context.left()).await?;
            match (&mut reply, request) {
                (Reply::GetHealth(reply), Request::GetHealth(get)) if !get.with_status => {
                    reply.status = None
                }
                (Reply::GetHealth(reply), Request::GetHealth(get)) if get.with_history => {
                    reply.history = self.history.samples()
                }
                (
                    _,
                    Request::GetVolume(v1::GetVolumeRequest {
                        attached_report: Some(report), ..
                    }),
                ) => {
                    report
                        .activity
                        .iter()
                        .filter_map(|it| it.latency)
                        .for_each(|more| self.history.add_latency(more));
                }
                _ => {}
            }
            Ok(reply)
        };
        if is_shared(request) {
            return Box::pin(self.health.answer(context.left(), ask)).await;
        }
        let _turn =
            self.admission.turn(request.ticket(caller(), now().time + context.left())).await?;
        ask.await
    }

    /// Asks the own member without waiting for a turn, and adds what it leaves to other threads.
    pub(crate) async fn ask_at_once(
        &self,
        request: &Request,
        caller: CallerId,
        within: Duration,
    ) -> Result<Reply, ApiError> {
        let mut reply = self.member.call(request.clone(), caller, within).await?;
        let judge = |status: &mut v1::GetStatusResponse| {
            status.load.get_or_insert_default().classes = self.load();
            health::evaluate(status, now().wall_millis)
        };
        match &mut reply {
            Reply::GetStatus(status) => status.health = Some(judge(status)),
            Reply::GetHealth(reply) => {
                (reply.health, reply.io) =
                    (reply.status.as_mut().map(judge), Some(self.io.totals()));
                reply.sample = self.history.present(reply);
                if let Some(status) = &mut reply.status {
                    status.health = None;
                    status.volumes.retain(|volume| trouble_of(volume) > 0);
                    status.volumes.truncate(TROUBLED_VOLUMES_MAX);
                }
            }
            _complete => {}
        }
        Ok(reply)
    }

    /// Waits in the queue that a call's row names. Throttles may apply to its `volumes`.
    pub(crate) async fn turn<M: DirectCall>(
        &self,
        context: &CallContext,
        volumes: Vec<String>,
    ) -> Result<Option<CallTurn>, ApiError> {
        let (caller, snapshots, left) =
            (context.caller.clone(), &self.snapshot_admission, context.left());
        let (admission, class, cost, within) = match M::QUEUE {
            CallQueue::Unqueued => return Ok(None),
            CallQueue::Zone(class, cost) => (&self.admission, class, cost, left),
            CallQueue::SnapshotReads(cost) => (snapshots, SNAPSHOT_READS, cost, left / 2),
            CallQueue::Snapshots(class, cost) => {
                let call = ThrottledCall { name: M::NAME, class, volumes };
                if let Some(refusal) = self.member.throttle(call, caller.clone()).await {
                    return Err(api_error::jittered(refusal));
                }
                (snapshots, SNAPSHOT_CALLS, cost, context.left() / 2)
            }
        };
        let ticket = CallTicket { caller, class, cost, deadline: now().time + within };
        admission.turn(ticket).await.map(Some).map_err(api_error::jittered)
    }

    /// The counters of all classes.
    pub(crate) fn load(&self) -> Vec<v1::ClassLoad> {
        [self.admission.load(), self.snapshot_admission.load()].concat()
    }

    /// Gets a reply in time, from this member or from the leader. A call that a follower has forwarded is answered here
    /// or refused.
    pub(crate) async fn answer(
        &self,
        mut request: Request,
        context: &CallContext,
    ) -> Result<Reply, Status> {
        // Each member sheds snapshot calls by itself. The claims of its worker tell the leader.
        if let Request::ClaimOperation(v1::ClaimOperationRequest { worker: Some(worker), .. }) =
            &mut request
            && context.hop.is_none()
            && !self.member.leadership().borrow().serving
        {
            let shedding = self.snapshot_admission.load().into_iter().find(|class| class.shedding);
            worker.shedding_for = shedding.map(|class| class.busiest_caller).unwrap_or_default();
        }
        let place = if is_shared(&request) {
            self.health.place()
        } else {
            self.admission.call(request.properties().class)
        };
        let _place = place.map_err(api_error::jittered)?;
        let (until, had) = (context.until, context.left());
        let is_forwarded = context.hop == Some(Hop::Leader);
        let mut leadership = self.member.leadership();
        loop {
            // Only changes from here on count.
            leadership.mark_unchanged();
            let error = match self.ask_member(&request, context).await {
                Ok(reply) => return Ok(reply),
                Err(error) => api_error::jittered(error),
            };
            let again = match error.reason {
                Reason::NotLeader if !is_forwarded => {
                    match self.forward(&error, &request, context).await {
                        Some(Ok(reply)) => return Ok(reply),
                        Some(Err(status)) => check_safe_to_retry(&status, &request)
                            .map(|()| prefer_leader_error(status, error)),
                        None => Ok(error.into()),
                    }
                }
                Reason::NoQuorum if !is_forwarded => {
                    let status = error.to_status();
                    check_safe_to_retry(&status, &request).map(|()| status)
                }
                _ => Err(error.to_status()),
            };
            let last = again.map_err(|status| named(status, &request, had))?;
            if Instant::now() + LEADER_POLL >= until {
                return Err(last);
            }
            // Retry on a leader change, or after the poll interval.
            timeout(LEADER_POLL, leadership.changed()).await.ok();
        }
    }

    /// Serves a watch if this member is the leader, otherwise proxies the leader's.
    pub(crate) async fn watch<W: WatchRequest>(
        &self,
        watch: W,
        context: &CallContext,
    ) -> Result<WatchMessage<W::WatchMessage>, Status> {
        let (hop, until, class) = (context.hop, context.until, CallClass::Describe);
        let mut leadership = self.member.leadership();
        loop {
            let known = *leadership.borrow_and_update();
            if known.serving {
                let turn = self.turn::<W>(context, Vec::new()).await?;
                return watch::serve(watch, &self.member, &self.admission, turn);
            }
            if hop == Some(Hop::Leader) {
                return Err(api_error::watch_interrupted().into());
            }
            let address =
                known.leader.and_then(|id| self.member.members().addresses.get(&id).cloned());
            let way = address.and_then(|address| self.channel_to(&address, Some(class)));
            let left = until.saturating_duration_since(Instant::now());
            if let Some(channel) = way {
                match timeout(
                    left,
                    Hop::Leader.send(watch.clone(), context, channel, DEADLINE_DEFAULT),
                )
                .await
                {
                    Ok(Ok(news)) => return Ok(watch::proxy_stream(news)),
                    Ok(Err(status)) if status.code() == Code::Unimplemented => {
                        let leader =
                            format!("the leader, member-{},", known.leader.unwrap_or_default());
                        return Err(explain_unknown_call(status, &leader));
                    }
                    Ok(Err(status)) if !is_worth_retrying(&status) => return Err(status),
                    Ok(Err(_)) | Err(_) => {}
                }
            }
            if Instant::now() + LEADER_POLL >= until {
                return Err(api_error::no_quorum().into());
            }
            timeout(LEADER_POLL, leadership.changed()).await.ok();
        }
    }

    /// The cached connection to a member.
    fn channel_to(&self, address: &str, class: Option<CallClass>) -> Option<Channel> {
        let mut others = self.others.lock().ok()?;
        if let Some(channel) = others.get(&(address.to_owned(), class)) {
            return Some(channel.clone());
        }
        let channel = self.reach.way(&endpoint(address).ok()?);
        if others.len() >= CACHED_CHANNELS_MAX {
            others.clear();
        }
        others.insert((address.to_owned(), class), channel.clone());
        Some(channel)
    }

    /// Forwards the call to the leader; `None` if its address is unknown.
    async fn forward(
        &self,
        error: &ApiError,
        request: &Request,
        context: &CallContext,
    ) -> Option<Result<Reply, Status>> {
        let address = error.metadata.get("leader_address")?;
        let channel =
            self.channel_to(address, (!is_shared(request)).then_some(request.properties().class))?;
        let answer = send(channel, request.clone(), context.left(), (Hop::Leader, context)).await;
        Some(
            answer.map_err(|status| {
                explain_unknown_call(status, &format!("the leader at {address}"))
            }),
        )
    }
}

/// The reason for retrying a forwarded call. The leader's error is more informative than this member's "not leader".
fn prefer_leader_error(said: Status, not_leader: ApiError) -> Status {
    if ApiError::from_status(&said).is_some() { said } else { not_leader.into() }
}

/// The typed error for a call that the leader did not answer within `had`.
fn named(status: Status, request: &Request, had: Duration) -> Status {
    let is_late = matches!(status.code(), Code::Cancelled | Code::DeadlineExceeded);
    match ApiError::from_status(&status) {
        None if is_unanswered(&status) && request.client_token().is_some() => {
            api_error::deadline().into()
        }
        // A short timeout is no evidence about the leader.
        None if is_late && had < api_error::ELECTION_WAIT => {
            api_error::deadline_passed_before_reply().into()
        }
        None if is_unanswered(&status) => api_error::silent_leader().into(),
        Some(_) | None => status,
    }
}

/// Whether a retry, at another member or later at this one, may succeed.
pub(crate) fn is_worth_retrying(status: &Status) -> bool {
    ApiError::from_status(status)
        .is_none_or(|error| error.is_transient() && error.reason != Reason::Throttled)
}

/// Checks that a call that failed this way is safe to retry.
///
/// # Errors
/// The original error, if it is not.
pub fn check_safe_to_retry(status: &Status, request: &Request) -> Result<(), Status> {
    let typed = ApiError::from_status(status);
    let again = match &typed {
        Some(error) => match error.reason {
            Reason::NotLeader | Reason::ShuttingDown => true,
            Reason::NoQuorum => request.is_repeatable() || !error.metadata.contains_key("outcome"),
            _ => false,
        },
        // The connection broke: whether the leader acted is unknown. gRPC has several codes for that.
        None => {
            let is_gone = status.code() == Code::Unavailable || is_broken(status);
            is_gone && request.is_repeatable()
        }
    };
    if again { Ok(()) } else { Err(status.clone()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::tests::lone_member;
    use ashlar_proto::connector::TcpConnector;
    use ashlar_types::NodeId;
    use futures::FutureExt;

    fn reason(status: &Status) -> Reason {
        ApiError::from_status(status).unwrap().reason
    }

    #[tokio::test]
    async fn a_member_has_4096_calls_of_a_class_and_throttles_others_at_once() {
        let calls = LocalCalls::new(lone_member(), Arc::new(TcpConnector));
        let context = CallContext::of(&tonic::Request::new(()), Duration::from_secs(60));
        let list = || calls.answer(Request::ListNodes(Default::default()), &context);
        let mut places: Vec<_> =
            (0..4_096).map(|_| calls.admission.call(CallClass::Describe).unwrap()).collect();
        assert_eq!(reason(&list().await.unwrap_err()), Reason::Throttled);
        let lookup = calls.answer(Request::GetVolume(Default::default()), &context);
        assert!(lookup.now_or_never().is_none(), "another class waits for a leader");
        drop(places.pop());
        assert!(list().now_or_never().is_none(), "one has ended, and left its place");
    }

    #[tokio::test]
    async fn a_member_has_256_watchers_and_throttles_others_at_once() {
        let calls = LocalCalls::new(lone_member(), Arc::new(TcpConnector));
        let watch = || {
            watch::serve(v1::WatchNodesRequest::default(), &calls.member, &calls.admission, None)
        };
        // No task runs meanwhile, so no watch has failed with "not leader" yet.
        let watchers: Vec<_> = (0..256).map(|_| watch().unwrap()).collect();
        let Err(refused) = watch() else { panic!("one more is served") };
        assert_eq!((watchers.len(), reason(&refused)), (256, Reason::Throttled));
    }

    #[test]
    fn a_call_whose_time_is_up_fails_for_what_the_leader_said() {
        let not_leader = || ApiError::new(Reason::NotLeader, "another member leads");
        let last = |said: Status| reason(&prefer_leader_error(said, not_leader()));
        assert_eq!(last(api_error::no_quorum().into()), Reason::NoQuorum);
        assert_eq!(last(Status::unavailable("refused")), Reason::NotLeader);
    }

    #[test]
    fn a_forwarded_read_without_enough_time_does_not_blame_the_leader() {
        let read = Request::ListNodes(v1::ListNodesRequest::default());
        let after = |status, millis| reason(&named(status, &read, Duration::from_millis(millis)));
        assert_eq!(after(Status::cancelled("timeout"), 12), Reason::DeadlineExceeded);
        assert_eq!(after(Status::cancelled("timeout"), 5_000), Reason::NoQuorum);
        assert_eq!(after(Status::unavailable("refused"), 12), Reason::NoQuorum);
    }

    #[test]
    fn a_change_of_unknown_outcome_is_repeated_only_with_a_token() {
        let create = |token: &str| {
            Request::CreateVolume(v1::CreateVolumeRequest {
                client_token: token.into(),
                ..Default::default()
            })
        };
        let unknown = api_error::no_quorum().with("outcome", "unknown").to_status();
        assert!(check_safe_to_retry(&unknown, &create("t")).is_ok());
        assert!(check_safe_to_retry(&unknown, &create("")).is_err());
        assert!(check_safe_to_retry(&api_error::no_quorum().to_status(), &create("")).is_ok());
        let full = |error: ApiError| check_safe_to_retry(&error.to_status(), &create(""));
        assert!(full(api_error::space_being_reclaimed(&[NodeId(1)])).is_err(), "the caller waits");
        assert!(full(ApiError::new(Reason::InsufficientVolumeCapacity, "it is full")).is_err());
        let broken = Status::unavailable("connection reset");
        assert!(check_safe_to_retry(&broken, &create("t")).is_ok());
        assert!(check_safe_to_retry(&broken, &create("")).is_err());
        let mut killed = Status::unknown("transport error");
        assert!(check_safe_to_retry(&killed, &create("t")).is_err(), "the leader has said so");
        killed.set_source(Arc::new(std::io::Error::other("connection reset")));
        assert!(check_safe_to_retry(&killed, &create("t")).is_ok());
        assert!(check_safe_to_retry(&killed, &create("")).is_err());
    }
}

//! The control-plane API client. Any member accepts calls, so they are tried in turn until one answers.
//!
//! The caller decides which errors to retry ([`FailedTry`]): a command gives up sooner than a daemon. Calls between
//! members do not use this client, since a member knows the leader; nor does a node's stream, which is long-lived and
//! follows the leader.

use crate::address::Address;
use crate::connector::Connector;
use crate::deadline::{BoundedChannel, DefaultDeadline};
use crate::reason::Reason;
use crate::retry::{RetryBudget, pushback};
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use std::error::Error;
use std::fmt;
use std::future::Future;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Response, Status, TimeoutExpired};

/// Backoff between rounds over all members: an election takes about a second.
const BETWEEN_ROUNDS: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(100), max: Duration::from_secs(1) };
/// No round starts with less time left: its timeout would only mask the earlier error.
const ROUND_MIN: Duration = Duration::from_millis(200);
/// A member is pinged once a call has waited this long.
const PING_EVERY: Duration = Duration::from_secs(1);
/// Ping timeout. The connection is dropped before the call times out, and the next attempt uses a new one.
const PING_WITHIN: Duration = Duration::from_millis(1_500);

/// A control-plane member's address and channel.
#[derive(Clone, Debug)]
pub struct MemberChannel {
    address: String,
    channel: Channel,
}

impl MemberChannel {
    /// A channel to the member at this address (`ip:port` or `http://ip:port`), with connect timeout `connect_within`.
    /// Connects on first use; must be created within a tokio runtime.
    ///
    /// # Errors
    /// The address is invalid.
    pub fn at(
        address: &str,
        reach: &dyn Connector,
        connect_within: Duration,
    ) -> Result<Self, tonic::transport::Error> {
        let endpoint = Address::new(address)
            .endpoint()?
            .connect_timeout(connect_within)
            .http2_keep_alive_interval(PING_EVERY)
            .keep_alive_timeout(PING_WITHIN);
        Ok(Self { address: address.to_owned(), channel: reach.way(&endpoint) })
    }

    /// The address as it was given.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }
}

/// The timeouts of a call.
#[derive(Clone, Copy, Debug)]
pub struct CallLimits {
    /// Overall timeout; [`Duration::MAX`] retries until a member answers.
    pub within: Duration,
    /// Timeout per member, before the next is tried.
    pub each: PerMemberTimeout,
}

/// The timeout for one member.
#[derive(Clone, Copy, Debug)]
pub enum PerMemberTimeout {
    /// A fixed upper limit.
    AtMost(Duration),
    /// Half of the remaining time, or all of it for the last member of a round, so that a hung member does not use up
    /// the others' time.
    HalfOfRest,
}

/// A failed attempt at one member.
#[derive(Debug)]
pub struct FailedTry<'a> {
    /// Its address.
    pub address: &'a str,
    /// The member's or the connection's error; `None` on timeout.
    pub status: Option<&'a Status>,
    /// The time that is left for further tries.
    pub left: Duration,
}

impl fmt::Display for FailedTry<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.status {
            Some(status) => write!(f, "{}: {}", self.address, root_cause(status)),
            None => write!(f, "{}: no answer in time", self.address),
        }
    }
}

/// Why a call failed.
#[derive(Debug)]
pub enum CallError {
    /// A member rejected the call, and the caller chose not to retry.
    Refused(Status),
    /// No member answered.
    Unanswered {
        /// The last member's error; empty if there are no members.
        last: String,
        /// The last member did not answer in time.
        timed_out: bool,
    },
}

/// The members of a control plane, called until one answers.
#[derive(Clone, Debug)]
pub struct ControlPlaneClient {
    members: Vec<MemberChannel>,
    /// The one that answered last: it is called first. Clones share it.
    preferred: Arc<AtomicUsize>,
    /// RNG for jitter, which spreads out the retries of many clients.
    jitter: fn() -> u64,
    budget: RetryBudget,
}

impl ControlPlaneClient {
    /// A client of these members, called in this order.
    #[must_use]
    pub fn new(members: Vec<MemberChannel>, jitter: fn() -> u64) -> Self {
        Self { members, preferred: Arc::default(), jitter, budget: RetryBudget::default() }
    }

    /// The same from their addresses.
    ///
    /// # Errors
    /// See [`MemberChannel::at`].
    #[doc(hidden)]
    pub fn at(
        addresses: &[String],
        reach: &dyn Connector,
        connect_within: Duration,
    ) -> Result<Self, tonic::transport::Error> {
        let members = addresses.iter().map(|at| MemberChannel::at(at, reach, connect_within));
        Ok(Self::new(members.collect::<Result<_, _>>()?, || RandomState::new().hash_one(())))
    }

    /// Shares the retry budget of other clients.
    #[doc(hidden)]
    #[must_use]
    pub fn with_budget(self, budget: RetryBudget) -> Self {
        Self { budget, ..self }
    }

    /// The members, in the order in which they were given.
    #[must_use]
    pub fn members(&self) -> &[MemberChannel] {
        &self.members
    }

    /// Calls members in turn, round after round, until one answers. `may_ask_next` decides after each failed attempt
    /// whether to retry, at another member or later at the same one.
    ///
    /// A call that is shed or throttled waits as long as the zone says. It is refused if the time or the retry budget
    /// does not allow that.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn call<T, F, R>(
        &mut self,
        limits: CallLimits,
        mut may_ask_next: impl FnMut(&FailedTry<'_>) -> bool,
        call: F,
    ) -> Result<T, CallError>
    where
        F: Fn(BoundedChannel) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let time = TimeLeft { began: Instant::now(), within: limits.within };
        let mut waits = Backoff::new(BETWEEN_ROUNDS);
        self.budget.on_call();
        loop {
            let mut told = None;
            let mut ask_next = |failed: &FailedTry<'_>| {
                let may = may_ask_next(failed);
                told = failed.status.and_then(pushback).filter(|_| may);
                may && told.is_none()
            };
            let outcome = self.call_round(time, limits.each, &mut ask_next, &call).await;
            if let Some((reason, wait)) = told {
                let is_free =
                    reason == Reason::InsufficientVolumeCapacity || limits.within == Duration::MAX;
                if wait.saturating_add(ROUND_MIN) >= time.left()
                    || !(is_free || self.budget.take_retry())
                {
                    return outcome;
                }
                // Each gateway has its own bulkheads.
                self.preferred
                    .fetch_add(usize::from(reason == Reason::ZoneShedding), Ordering::Relaxed);
                sleep(wait).await;
                continue;
            }
            let wait = waits.next_wait((self.jitter)());
            let is_unanswered = matches!(outcome, Err(CallError::Unanswered { .. }));
            if !is_unanswered || wait + ROUND_MIN >= time.left() {
                return outcome;
            }
            sleep(wait).await;
            // This process may have been paused meanwhile.
            if time.left() < ROUND_MIN {
                return outcome;
            }
        }
    }

    /// Calls each member at most once, with timeout `each_within`, until one answers.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn call_once<T, F, R>(
        &mut self,
        each_within: Duration,
        mut may_ask_next: impl FnMut(&FailedTry<'_>) -> bool,
        call: F,
    ) -> Result<T, CallError>
    where
        F: Fn(BoundedChannel) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let time = TimeLeft { began: Instant::now(), within: Duration::MAX };
        self.call_round(time, PerMemberTimeout::AtMost(each_within), &mut may_ask_next, &call).await
    }

    async fn call_round<T, F, R>(
        &mut self,
        time: TimeLeft,
        each: PerMemberTimeout,
        may_ask_next: &mut impl FnMut(&FailedTry<'_>) -> bool,
        call: &F,
    ) -> Result<T, CallError>
    where
        F: Fn(BoundedChannel) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let count = self.members.len();
        let mut unanswered = CallError::Unanswered { last: String::new(), timed_out: false };
        let in_turn = self
            .members
            .iter()
            .enumerate()
            .cycle()
            .skip(self.preferred.load(Ordering::Relaxed))
            .take(count);
        for (turn, (index, MemberChannel { address, channel })) in in_turn.enumerate() {
            let left = time.left();
            let limit = match each {
                PerMemberTimeout::AtMost(most) => left.min(most),
                PerMemberTimeout::HalfOfRest if turn + 1 < count => left / 2,
                PerMemberTimeout::HalfOfRest => left,
            };
            let answer = timeout(limit, call(DefaultDeadline(limit).on(channel.clone()))).await;
            let error = match answer {
                Ok(Ok(answer)) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok(answer.into_inner());
                }
                // tonic watches the same deadline, and may be the first to see it pass.
                Ok(Err(status)) if status.code() == Code::Cancelled && !is_broken(&status) => None,
                Ok(Err(status)) => Some(explain_unknown_call(
                    status,
                    &format!("the member at {address} or its leader"),
                )),
                Err(_elapsed) => None,
            };
            let failed = FailedTry { address, status: error.as_ref(), left: time.left() };
            let ask_next = may_ask_next(&failed);
            unanswered =
                CallError::Unanswered { last: failed.to_string(), timed_out: error.is_none() };
            match error {
                Some(status) if !ask_next => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Err(CallError::Refused(status));
                }
                _ if time.left().is_zero() => break,
                _ => {}
            }
        }
        Err(unanswered)
    }
}

/// The time budget of a call.
#[derive(Clone, Copy, Debug)]
struct TimeLeft {
    began: Instant,
    within: Duration,
}

impl TimeLeft {
    fn left(self) -> Duration {
        self.within.saturating_sub(self.began.elapsed())
    }
}

/// Says whom to upgrade if `who` does not know a call: gRPC's own answer has no text.
#[must_use]
pub fn explain_unknown_call(status: Status, who: &str) -> Status {
    if status.code() != Code::Unimplemented || !status.message().is_empty() {
        return status;
    }
    Status::unimplemented(format!(
        "{who} runs a release without this call: upgrade it (see `ashlar upgrade status`)"
    ))
}

/// Whether the connection broke or was never established. An error sent by a member has no local source error.
#[must_use]
pub fn is_broken(status: &Status) -> bool {
    let mut causes = std::iter::successors(status.source(), |&cause| cause.source()).peekable();
    causes.peek().is_some() && !causes.any(|cause| cause.is::<TimeoutExpired>())
}

/// The innermost error: tonic wraps the OS error ("connection refused") in its own.
#[must_use]
pub fn root_cause(status: &Status) -> String {
    let deepest = std::iter::successors(status.source(), |&cause| cause.source()).last();
    deepest.map_or_else(|| status.message().to_owned(), ToString::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connector::TcpConnector;

    const SOON: Duration = Duration::from_millis(100);

    /// A client of three members; the tests answer in their place.
    fn client() -> ControlPlaneClient {
        let member = |port: u16| {
            MemberChannel::at(&format!("127.0.0.1:{port}"), &TcpConnector, SOON).unwrap()
        };
        ControlPlaneClient::new([1, 2, 3].map(member).into(), || 0)
    }

    #[tokio::test]
    async fn members_are_called_in_turn_beginning_with_the_one_that_answered_last() {
        let mut client = client();
        let mut failed = Vec::new();
        let mut note = |one: &FailedTry<'_>| {
            failed.push(one.address.to_owned());
            true
        };
        let calls = AtomicUsize::new(0);
        let third = client.call_once(SOON, &mut note, |_channel| {
            let nth = calls.fetch_add(1, Ordering::Relaxed);
            async move {
                if nth < 2 { Err(Status::unavailable("gone")) } else { Ok(Response::new(nth)) }
            }
        });
        assert!(matches!(third.await, Ok(2)));
        let gone = |_channel| async { Err::<Response<()>, _>(Status::unavailable("gone")) };
        let outcome = client.call_once(SOON, &mut note, gone).await;
        assert!(matches!(outcome, Err(CallError::Unanswered { timed_out: false, .. })));
        let order = [1, 2, 3, 1, 2].map(|port| format!("127.0.0.1:{port}"));
        assert_eq!(failed, order);
    }

    #[tokio::test]
    async fn a_round_without_time_does_not_hide_what_the_last_one_found() {
        let member = MemberChannel::at("127.0.0.1:1", &TcpConnector, SOON).unwrap();
        // The wait after the first round leaves a tenth of the time.
        let mut client = ControlPlaneClient::new(vec![member], || 90_000_000);
        let limits = CallLimits { within: SOON, each: PerMemberTimeout::HalfOfRest };
        let calls = AtomicUsize::new(0);
        let refused_once = |_channel| {
            let is_first = calls.fetch_add(1, Ordering::Relaxed) == 0;
            async move {
                if !is_first {
                    std::future::pending::<()>().await;
                }
                Err::<Response<()>, _>(Status::unavailable("refused"))
            }
        };
        let outcome = client.call(limits, |_failed| true, refused_once).await;
        assert!(matches!(outcome, Err(CallError::Unanswered { timed_out: false, .. })));
    }

    #[tokio::test]
    async fn a_shed_call_waits_as_told_within_the_budget_and_then_reports_the_refusal() {
        let (mut client, tries, began) = (client(), AtomicUsize::new(0), Instant::now());
        let limits =
            CallLimits { within: Duration::from_secs(60), each: PerMemberTimeout::HalfOfRest };
        let mut call = async |wait| {
            let shed = |_channel| {
                tries.fetch_add(1, Ordering::Relaxed);
                let error =
                    crate::reason::ApiError::new(Reason::Throttled, "busy").retry_after(wait);
                async { Err::<Response<()>, _>(error.into()) }
            };
            assert!(matches!(
                client.call(limits, |_failed| true, shed).await,
                Err(CallError::Refused(_))
            ));
        };
        call(Duration::from_secs(61)).await;
        assert_eq!(tries.swap(0, Ordering::Relaxed), 1, "no other member is asked");
        for _ in 0..101 {
            call(Duration::from_millis(5)).await;
        }
        assert_eq!(tries.load(Ordering::Relaxed), 101 + 10 + 10);
        assert!(began.elapsed() >= Duration::from_millis(20 * 5));
    }

    #[tokio::test]
    async fn a_refusal_ends_a_call_and_so_does_its_deadline() {
        let limits = CallLimits { within: SOON, each: PerMemberTimeout::HalfOfRest };
        let refuse = |_channel| async { Err::<Response<()>, _>(Status::not_found("no volume")) };
        let outcome = client().call(limits, |_failed| false, refuse).await;
        assert!(matches!(outcome, Err(CallError::Refused(_))));
        let hang = |_channel| std::future::pending::<Result<Response<()>, Status>>();
        let began = Instant::now();
        let outcome = client().call(limits, |_failed| true, hang).await;
        assert!(matches!(outcome, Err(CallError::Unanswered { timed_out: true, .. })));
        assert!(began.elapsed() >= SOON);
    }

    #[tokio::test]
    async fn a_call_that_stood_still_until_its_deadline_says_what_was_wrong_before() {
        let within = ROUND_MIN * 2;
        let limits = CallLimits { within, each: PerMemberTimeout::HalfOfRest };
        let calls = AtomicUsize::new(0);
        // No member would answer another round.
        let refuse_once = |_channel| {
            let is_first_round = calls.fetch_add(1, Ordering::Relaxed) < 3;
            async move {
                if !is_first_round {
                    std::future::pending::<()>().await;
                }
                Err::<Response<()>, _>(Status::unavailable("refused"))
            }
        };
        let mut client = ControlPlaneClient { jitter: || 1_000_000, ..client() };
        let stand_still = async { std::thread::sleep(within) };
        let call = client.call(limits, |_failed| true, refuse_once);
        // The thread sleeps while the call waits for its second round.
        let (outcome, ()) = tokio::join!(biased; call, stand_still);
        assert!(matches!(outcome, Err(CallError::Unanswered { timed_out: false, .. })));
    }
}

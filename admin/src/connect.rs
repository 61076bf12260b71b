//! Control-plane client for commands: endpoints, retries, timeouts and error mapping.
//!
//! Any member of any zone can serve a call, so endpoints are tried in turn until one responds or the deadline passes.
//! Each attempt carries its own deadline. Mutating calls carry a client token generated once per command, so retries
//! are idempotent. gRPC codes are mapped to exit codes in one place.

use std::future::Future;
use std::time::Duration;

use ashlar_client::control::ControlError;
use ashlar_client::encryption::{Keyring, check_encrypts, trial};
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_env::printable;
use ashlar_proto::address::Address;
use ashlar_proto::caller::REQUEST_ID_KEY;
use ashlar_proto::client::{
    CallError, CallLimits, ControlPlaneClient, FailedTry, MemberChannel, PerMemberTimeout,
    is_broken,
};
use ashlar_proto::connector::{Transport, credentials, transport};
use ashlar_proto::deadline::BoundedChannel;
use ashlar_proto::reason::{ABSENT_HOSTS, ApiError, ErrorReason, Reason, exit_code};
use ashlar_proto::retry::{RetryBudget, is_undecided, is_worth_retrying};
use ashlar_proto::rpc::{AnyReply, AnyRpc, Rpc, reply_to};
use ashlar_proto::v1;
use futures::future::{BoxFuture, LocalBoxFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tonic::{Code, Response, Status};

use crate::failure::{self, Failure, FailureKind};

/// Connect timeout per endpoint.
const CONNECT_WITHIN: Duration = Duration::from_secs(2);

/// How long to retry a zone that another zone reports as unreachable: it may be electing a leader.
const ZONE_BACK_WITHIN: Duration = Duration::from_secs(3);

/// How long to look for the nearest member.
const PROBE_WITHIN: Duration = Duration::from_millis(500);

const LIST_ZONES: &str = "list the zones of the region";

/// Example of the endpoint syntax.
const EXAMPLE: &str = "addresses with their ports, as in 10.1.0.11:7100,10.1.0.12:7100";
/// The next step when no member has answered a call.
const CHECK_QUORUM: &str = "`ashlar health`, which names the members that do not answer";

/// A command's client for the control plane: members of one or more zones.
#[derive(Debug, Clone)]
pub struct ZoneClient {
    endpoints: Vec<String>,
    /// Overall timeout of a command, including retries. A leader election takes about a second.
    within: Duration,
    /// The zone of calls that name none.
    default_zone: Option<String>,
    budget: RetryBudget,
    reach: Transport,
}

impl ZoneClient {
    /// The same members for the client library.
    pub(crate) fn for_data(
        &self,
        what: &str,
    ) -> Result<ashlar_client::control::ControlPlane, Failure> {
        let control =
            ashlar_client::control::ControlPlane::over(self.reach.clone(), self.endpoints());
        Ok(control.map_err(|error| from_control(what, &error))?.for_ciphertext())
    }

    /// A client for these endpoints, for callers that pass a timeout with each call.
    pub fn of(endpoints: Vec<String>) -> Self {
        Self {
            endpoints,
            within: Duration::ZERO,
            default_zone: None,
            budget: RetryBudget::default(),
            reach: transport(),
        }
    }

    pub(crate) fn credentials(&self) -> ashlar_tls::Credentials {
        self.reach.credentials()
    }

    /// Uses other credentials than those of the process.
    pub fn over(self, reach: Transport) -> Self {
        Self { reach, ..self }
    }

    /// The same client for other members, as `host:port`.
    pub fn at<'a>(&self, members: impl IntoIterator<Item = &'a String>) -> Self {
        Self { endpoints: members.into_iter().map(Address::url).collect(), ..self.clone() }
    }

    /// The name in its certificate, if it has one.
    pub(crate) fn own_name(&self) -> Option<String> {
        Some(self.reach.credentials().own().ok()??.subject.to_string())
    }

    /// Overall timeout of a command, including retries.
    pub fn within(&self) -> Duration {
        self.within
    }

    /// Sets that timeout.
    pub fn with_timeout(self, within: Duration) -> Self {
        Self { within, ..self }
    }

    /// The addresses, each with its scheme.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Parses a list of addresses.
    ///
    /// # Errors
    /// If it is empty, or one is not valid.
    pub fn from_addresses(text: &str, within: Duration) -> Result<Self, Failure> {
        let endpoints: Vec<String> = Address::list(text).map(Address::url).collect();
        for endpoint in &endpoints {
            let address = Address::new(endpoint);
            address.endpoint().map_err(|error| {
                Failure::new(FailureKind::Usage, format!("use endpoint {endpoint}"))
                    .because(error)
                    .try_next(EXAMPLE)
            })?;
            if address.asks_for_tls() && credentials().is_plain() {
                failure::warn(&format!(
                    "calls to {endpoint} are not encrypted: this command has no certificate (--tls-dir)"
                ));
            }
        }
        if endpoints.is_empty() {
            return Err(Failure::new(FailureKind::Usage, "use the endpoint")
                .because("it contains no address")
                .try_next(EXAMPLE));
        }
        Ok(Self::of(endpoints).with_timeout(within))
    }

    /// Makes one blocking call. Briefly retries an unreachable zone.
    ///
    /// # Errors
    /// As [`ZoneClient::call`].
    pub fn ask<R: Rpc>(&self, what: &str, request: &R) -> Result<R::Reply, Failure> {
        block_on(self.request(what, request))
    }

    /// [`ZoneClient::ask`] for async callers.
    pub(crate) async fn request<R: Rpc>(
        &self,
        what: &str,
        request: &R,
    ) -> Result<R::Reply, Failure> {
        self.call_any(what, self.within, ZONE_BACK_WITHIN, request).await.map(reply_to::<R>)
    }

    /// Tries each endpoint in turn until one responds.
    ///
    /// # Errors
    /// The control plane's error, or unavailable if no member responded within `within`.
    pub async fn call<R: Rpc>(
        &self,
        what: &str,
        within: Duration,
        request: &R,
    ) -> Result<R::Reply, Failure> {
        self.call_any(what, within, Duration::ZERO, request).await.map(reply_to::<R>)
    }

    fn call_any<'a>(
        &'a self,
        what: &'a str,
        within: Duration,
        zone_back_within: Duration,
        request: &'a dyn AnyRpc,
    ) -> BoxFuture<'a, Result<AnyReply, Failure>> {
        self.try_call(what, within, zone_back_within, |channel| request.send_any(channel)).boxed()
    }

    /// The same for any attempt, retrying an unreachable zone for `zone_back_within`.
    ///
    /// # Errors
    /// As [`ZoneClient::call`].
    pub async fn try_call<T, F, R>(
        &self,
        what: &str,
        within: Duration,
        zone_back_within: Duration,
        call: F,
    ) -> Result<T, Failure>
    where
        F: Fn(BoundedChannel) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        self.reach
            .credentials()
            .own()
            .map_err(|error| Failure::new(FailureKind::Usage, what.to_owned()).because(error))?;
        let client = ControlPlaneClient::at(&self.endpoints, &*self.reach, CONNECT_WITHIN)
            .map_err(|error| Failure::new(FailureKind::Usage, what.to_owned()).because(error))?;
        let limits = CallLimits { within, each: PerMemberTimeout::HalfOfRest };
        // The last transient error. On timeout it is more informative than "no member answered".
        let (mut passing, mut who) = (None, "member");
        let mut attempt_began = Duration::ZERO;
        let may_ask_next = |failed: &FailedTry<'_>| {
            // On a busy host, one attempt can take longer than `zone_back_within`. The zone still gets a second one.
            let awaits_zone = attempt_began < zone_back_within;
            attempt_began = within.saturating_sub(failed.left);
            let Some(status) = failed.status else { return true };
            // A member that is down must not hide what another one answered.
            if let Some(error) = ApiError::from_status(status) {
                who = "leader";
                passing = (!is_undecided(&error)).then(|| status.clone());
            }
            is_awaited(status, awaits_zone)
                .unwrap_or_else(|| is_worth_retrying(status, failed.left))
        };
        let answer = client.with_budget(self.budget.clone()).call(limits, may_ask_next, call).await;
        answer.map_err(|error| match error {
            CallError::Refused(status) => from_status(what, &status),
            CallError::Unanswered { last, timed_out } => match &passing {
                Some(status) => from_status(what, status),
                None => {
                    let kind =
                        if timed_out { FailureKind::Timeout } else { FailureKind::Unavailable };
                    self.nobody_answered((what, who), kind, within, last)
                }
            },
        })
    }

    fn nobody_answered(
        &self,
        (what, who): (&str, &str),
        kind: FailureKind,
        within: Duration,
        last: String,
    ) -> Failure {
        let failure = Failure::new(kind, what.to_owned()).because(format!(
            "no {who} of the control plane answered within {} s at {}",
            within.as_secs(),
            self.endpoints.join(", ")
        ));
        let failure = failure.because(last);
        let lacks_port = |endpoint: &&String| {
            Address::new(endpoint).endpoint().is_ok_and(|read| read.uri().port().is_none())
        };
        match self.endpoints.iter().find(lacks_port) {
            Some(endpoint) => failure.because(format!("{endpoint} has no port")).try_next(EXAMPLE),
            None => failure.try_next(CHECK_QUORUM),
        }
    }
}

impl ZoneClient {
    /// The zones of the region, according to the first member to respond.
    ///
    /// # Errors
    /// As [`ZoneClient::call`].
    pub fn zones(&self) -> Result<v1::ListZonesResponse, Failure> {
        self.ask(LIST_ZONES, &v1::ListZonesRequest {})
    }

    pub(crate) async fn region(&self) -> Result<v1::ListZonesResponse, Failure> {
        self.request(LIST_ZONES, &v1::ListZonesRequest {}).await
    }

    /// The named zone, or else all.
    pub async fn zone_names(&self, named: Option<&str>) -> Result<Vec<String>, Failure> {
        if let Some(zone) = named {
            return Ok(vec![zone.to_owned()]);
        }
        Ok(self.region().await?.zones.into_iter().map(|zone| zone.name).collect())
    }

    /// The named cell, those of the named zone, or else all. An empty name means the only zone.
    pub async fn cell_names(&self, named: Option<&str>) -> Result<Vec<String>, Failure> {
        let region = self.region().await?;
        Ok(match (named, &region.zones[..]) {
            (Some(""), [only]) => region.cells_of(&only.name),
            (Some(zone), _) => region.cells_of(zone),
            (None, _) => region.with_cells().zones.into_iter().map(|cell| cell.name).collect(),
        })
    }

    /// Resolves a command's target zone: the given one, the default, or that of the first member to respond. The call
    /// then names it, so that all retries go to the same zone.
    ///
    /// # Errors
    /// As [`ZoneClient::call`].
    pub fn meant(&self, named: Option<String>) -> Result<String, Failure> {
        if let Some(named) = named {
            return Ok(named);
        }
        let region = self.zones()?;
        // A host of a later cell has only that cell's members as its endpoints.
        let is_other_cell = |zone: &String| {
            *zone == region.part_of
                && region
                    .zones
                    .iter()
                    .flat_map(|first| &first.members)
                    .all(|member| !self.endpoints.contains(&Address::url(member)))
        };
        Ok(self.default_zone.clone().filter(|zone| !is_other_cell(zone)).unwrap_or(region.zone))
    }

    /// Gives a request a new key, and makes sure that the zone will keep it.
    ///
    /// # Errors
    /// The master key cannot be read, or the zone would refuse the volume.
    pub async fn encrypted(
        &self,
        what: &str,
        request: v1::CreateVolumeRequest,
    ) -> Result<v1::CreateVolumeRequest, Failure> {
        let failed = |error| from_control(what, &error);
        let request = Keyring::default().with_new_key(request).map_err(failed)?;
        check_encrypts(&self.call(what, self.within, &trial(&request)).await?).map_err(failed)?;
        Ok(request)
    }

    /// Sets the zone that [`Self::meant`] returns if none is named.
    pub fn with_default_zone(self, default_zone: Option<String>) -> Self {
        Self { default_zone, ..self }
    }

    /// That zone.
    pub fn default_zone(&self) -> Option<&str> {
        self.default_zone.as_deref()
    }

    /// Begins the endpoints with one that responds, of this zone if possible. A call then neither waits for each member
    /// of a frozen zone, nor passes through a flooded one.
    ///
    /// # Errors
    /// If no runtime can be started.
    pub fn nearest_first(self, zone: Option<&str>) -> Result<Self, Failure> {
        block_on(async { Ok(self.nearest(zone).await) })
    }

    pub(crate) async fn nearest(mut self, zone: Option<&str>) -> Self {
        if self.endpoints.len() < 2 {
            return self;
        }
        let Self { endpoints, reach, .. } = &self;
        let ask = |index: usize| async move {
            let member = MemberChannel::at(endpoints.get(index)?, &**reach, PROBE_WITHIN).ok()?;
            let mut client = ControlPlaneClient::new(vec![member], jitter);
            let zones =
                client.call_once(PROBE_WITHIN, |_| false, |way| v1::ListZonesRequest {}.send(way));
            let own = zones.await.ok()?.zone;
            Some((index, zone.is_none_or(|zone| zone == own)))
        };
        let find = async {
            let mut endpoints = 0..endpoints.len();
            let mut asked: FuturesUnordered<_> = endpoints.next().into_iter().map(ask).collect();
            let mut best = tokio::time::timeout(PROBE_WITHIN / 10, asked.next())
                .await
                .ok()
                .flatten()
                .flatten();
            asked.extend(endpoints.map(ask));
            while !matches!(best, Some((_, true)))
                && let Some(answer) = asked.next().await
            {
                best = answer.filter(|(_, is_own)| *is_own).or(best).or(answer);
            }
            best.map_or(0, |(index, _)| index)
        };
        let first = find.await;
        self.endpoints.rotate_left(first);
        self
    }
}

/// Conditions expected to last longer are reported immediately.
const PASSES_WITHIN: Duration = Duration::from_secs(60);

/// Whether a command waits for a refusal to pass; `None` where it does as the library.
fn is_awaited(status: &Status, awaits_zone: bool) -> Option<bool> {
    let Some(error) = ApiError::from_status(status) else {
        return (status.code() == Code::Unknown).then(|| is_broken(status));
    };
    match error.reason {
        // Another zone says so; asking a third would not help.
        Reason::ZoneUnreachable | Reason::ZoneShedding => Some(awaits_zone),
        // A volume is being created or grown, or a replica is catching up.
        Reason::IncorrectState | Reason::CopiesAtRisk => error.retry_after.map(|_| true),
        // A zone that has reached its daily call limit returns a retry delay of hours.
        Reason::Throttled => Some(error.retry_after.is_none_or(|wait| wait <= PASSES_WITHIN)),
        _ => None,
    }
}

/// A runtime for a single-task command or daemon.
///
/// # Errors
/// If the event queue cannot be created.
pub fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(FailureKind::Error, "start a runtime").because(error))
}

/// Runs `work` on a runtime of its own. Its type is erased, so that tokio's scheduler is compiled once.
pub fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    #[inline(never)]
    fn run(work: LocalBoxFuture<'_, ()>) -> Result<(), Failure> {
        runtime().map(|runtime| runtime.block_on(work))
    }
    let mut outcome = None;
    run(Box::pin(work.map(|result| outcome = Some(result))))?;
    outcome.unwrap_or_else(|| unreachable!("the work has ended"))
}

/// Gives a request a token, unless its caller has.
pub(crate) fn ensure_token(token: &mut String) {
    if token.is_empty() {
        *token = client_token();
    }
}

/// Generates the token that makes a command's retries idempotent.
pub fn client_token() -> String {
    format!("cli-{}", uuid::Uuid::now_v7().simple())
}

/// Unix time in milliseconds, by this host's clock.
pub fn unix_millis() -> u64 {
    SystemClock.wall_millis()
}

/// Random bits for retry jitter; their quality does not matter.
pub fn jitter() -> u64 {
    let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
    high ^ low
}

/// Converts a control-plane error into a command failure.
pub fn from_status(what: &str, status: &Status) -> Failure {
    let kind = FailureKind::from_exit_code(exit_code(status.code()));
    let mut failure =
        Failure::new(kind, what.to_owned()).because(printable::line(status.message()));
    failure.is_unknown_call = status.code() == Code::Unimplemented;
    match ApiError::from_status(status) {
        Some(error) => explain(failure, &error),
        None => failure,
    }
}

/// Converts an error from the client library's control-plane calls into a command failure.
pub fn from_control(what: &str, error: &ControlError) -> Failure {
    let failed = |kind| Failure::new(kind, what.to_owned());
    match error {
        ControlError::Refused(error) => {
            let kind = FailureKind::from_exit_code(exit_code(error.code()));
            explain(failed(kind).because(printable::line(&error.message)), error)
        }
        ControlError::Endpoint(_) => failed(FailureKind::Usage).because(error),
        ControlError::Unreachable { .. } => {
            failed(FailureKind::Unavailable).because(error).try_next(CHECK_QUORUM)
        }
        ControlError::Status { code, .. } => {
            failed(FailureKind::from_exit_code(exit_code(*code))).because(error)
        }
        ControlError::NoReaders => failed(FailureKind::Conflict).because(error),
        ControlError::Answer(_) | ControlError::Id(_) => failed(FailureKind::Error).because(error),
    }
}

/// Adds all details of the control plane's error.
fn explain(failure: Failure, error: &ApiError) -> Failure {
    let mut failure = failure.with_reason(error.reason_name());
    failure.refusal = Some(Box::new(error.clone()));
    failure.request_id = error.metadata.get(REQUEST_ID_KEY).map(|id| id.as_str().into());
    let is_for_programs = |key: &str| [REQUEST_ID_KEY, "configured"].contains(&key);
    for (key, value) in error.details().filter(|(key, _)| !is_for_programs(key)) {
        // Most messages already include the value; list items may each be followed by a remedy.
        if !value.split("; ").all(|item| names(&error.message, item)) {
            failure = failure.because(printable::line(&format!("{key}: {value}")));
        }
    }
    for (subject, problem) in error.fields.iter().chain(&error.quotas) {
        // Most messages already include the problem, as does the metadata of an error that names nodes.
        if !failure.says(&printable::line(problem)) {
            failure = failure.because(printable::line(&format!("{subject}: {problem}")));
        }
    }
    match error.retry_after {
        Some(wait)
            if error.reason != Reason::InsufficientVolumeCapacity || error.awaits_reclaim() =>
        {
            failure.try_next(format!(
                "again in {:?}",
                Duration::new(wait.as_secs(), wait.subsec_millis() * 1_000_000)
            ))
        }
        Some(_) => failure.try_next(match error.metadata.get(ABSENT_HOSTS) {
            Some(hosts) => printable::line(&format!("start {hosts}, then repeat the command")),
            None => "`ashlar status` shows the free space; add drives or hosts, or delete volumes with --purge. Those in the recycle \
                 bin (`ashlar volume list --deleted`) keep their space until `ashlar volume purge VOLUME`".to_owned(),
        }),
        None if error.exact_reason() == Some(ErrorReason::PermissionDenied) => failure.try_next(
            "run it as root on a host with a member (see `ashlar host list`), or with the --tls-dir of a role that may",
        ),
        None => failure,
    }
}

/// Whether `text` contains `words` as whole words: node-1 does not match node-12.
fn names(text: &str, words: &str) -> bool {
    let is_part = |next: Option<char>| next.is_some_and(char::is_alphanumeric);
    text.match_indices(words).any(|(at, _)| {
        let before = text.get(..at).and_then(|before| before.chars().next_back());
        let behind = text.get(at + words.len()..).and_then(|behind| behind.chars().next());
        !is_part(before) && !is_part(behind)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<ZoneClient, Failure> {
        ZoneClient::from_addresses(text, Duration::ZERO)
    }

    #[test]
    fn addresses_are_taken_with_and_without_a_scheme() {
        let zone = read("127.0.0.1:1, http://127.0.0.2:2").unwrap();
        assert_eq!(zone.endpoints(), ["http://127.0.0.1:1", "http://127.0.0.2:2"]);
        assert_eq!(read(" , ").unwrap_err().kind(), FailureKind::Usage);
        assert_eq!(read("http://[").unwrap_err().kind(), FailureKind::Usage);
    }

    #[test]
    fn addresses_are_separated_as_people_do_it_and_a_missing_port_is_named() {
        for text in ["a:1 b:2", "a:1;b:2", "a:1,\r\nb:2\r"] {
            assert_eq!(read(text).unwrap().endpoints(), ["http://a:1", "http://b:2"], "{text}");
        }
        let said = |text| {
            let zone = read(text).unwrap();
            zone.nobody_answered(
                ("ask", "member"),
                FailureKind::Unavailable,
                Duration::ZERO,
                String::new(),
            )
            .to_string()
        };
        assert!(said("a:1,b").contains("http://b has no port"));
        assert!(!said("a:1,[::1]:2").contains("no port"));
    }

    #[test]
    fn a_member_that_is_down_does_not_hide_a_refusal_and_an_unknown_call_names_its_member() {
        let zone =
            ZoneClient::from_addresses("127.0.0.1:1,127.0.0.1:2", Duration::from_millis(150))
                .unwrap();
        let said = |first: Status| {
            let first = std::cell::Cell::new(Some(first));
            let failed = zone.try_call("grow", zone.within, Duration::ZERO, |_channel| {
                let status = first.take().unwrap_or_else(|| Status::unavailable("refused"));
                async { Err::<Response<()>, _>(status) }
            });
            runtime().unwrap().block_on(failed).unwrap_err().to_string()
        };
        let pending = ErrorReason::RescuePending.error("waits");
        assert!(said(pending.into()).contains("RESCUE_PENDING"));
        assert!(said(Status::unknown("a proxy says no")).ends_with("a proxy says no"));
        assert!(
            said(Status::unimplemented(""))
                .contains("127.0.0.1:1 or its leader runs a release without")
        );
    }

    #[test]
    fn a_refusal_keeps_its_reason_and_gets_its_exit_code() {
        let status = ApiError::new(Reason::VolumeNotFound, "no volume demo").to_status();
        let failure = from_status("show volume demo", &status);
        assert_eq!(failure.kind(), FailureKind::NotFound);
        assert!(failure.to_string().contains("[VOLUME_NOT_FOUND]"));
        assert!(failure.to_string().contains("no volume demo"));
        assert_eq!(failure.refusal().unwrap().reason, Reason::VolumeNotFound);
        assert_eq!(
            failure.try_next("another").summary(),
            "show volume demo [VOLUME_NOT_FOUND]; why: no volume demo"
        );
    }

    #[test]
    fn a_refusal_says_each_cause_once_and_gives_advice_that_can_help() {
        let full = ApiError::new(Reason::InsufficientVolumeCapacity, "zone a is full: 0 nodes")
            .quota("zone a", "0 nodes")
            .retry_after(Duration::from_secs(5));
        let said = from_status("create volume x", &full.to_status()).to_string();
        assert_eq!(said.matches("0 nodes").count(), 1, "{said}");
        assert!(said.contains("try: `ashlar status` shows"), "{said}");
        let busy = ApiError::new(Reason::IncorrectState, "it is growing")
            .retry_after(Duration::from_secs(1));
        let said = from_status("grow volume x", &busy.to_status()).to_string();
        assert!(said.ends_with("try: again in 1s"), "{said}");
    }

    #[test]
    fn a_zone_that_gets_its_room_back_is_asked_again_and_a_full_one_is_not() {
        let full = ApiError::new(Reason::InsufficientVolumeCapacity, "node-1 gives back room")
            .retry_after(Duration::from_secs(1));
        let soon = full.clone().with("giving_back", "node-1").to_status();
        assert!(
            is_worth_retrying(&soon, PASSES_WITHIN)
                && !is_worth_retrying(&full.into(), PASSES_WITHIN)
        );
        let said = from_status("create volume x", &soon).to_string();
        assert!(said.ends_with("gives back room\n  try: again in 1s"), "{said}");
    }

    #[test]
    fn what_the_message_has_is_not_said_again() {
        let text = "no other node can take the replicas of node-12: node-2: it is full";
        let refused = ApiError::new(Reason::NoNewHome, text)
            .with("node", "node-12")
            .with("node-2", "it is full")
            .with("chunk", "vol-a-1/0");
        let said = from_status("drain a node", &refused.to_status()).to_string();
        assert!(said.ends_with("it is full\n  why: chunk: vol-a-1/0"), "{said}");
        let listed = ApiError::new(Reason::NodeLives, "it holds 3 (drain it); it lives (stop it)");
        let said = from_status("x", &listed.with("cause", "it holds 3; it lives").to_status());
        assert!(said.to_string().ends_with("(stop it)"), "{said}");
        assert!(names(text, "node-12") && !names(text, "node-1"));
    }

    #[test]
    fn every_reason_has_the_exit_code_of_the_registry() {
        for reason in Reason::ALL {
            let failure = from_status("x", &ApiError::new(*reason, "y").to_status());
            assert_eq!(failure.kind().exit_code(), reason.exit_code(), "{reason:?}");
        }
    }

    #[test]
    fn a_member_that_is_gone_before_it_answers_is_asked_again() {
        let tries = std::cell::Cell::new(0);
        let outcome = runtime().unwrap().block_on(async {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let zone = ZoneClient::of(vec![format!("http://{}", listener.local_addr().unwrap())]);
            // Closes each connection at once.
            let close = async move { while listener.accept().await.is_ok() {} };
            drop(ashlar_env::task::spawn_named("test-close", close));
            zone.try_call("list zones", Duration::from_secs(60), Duration::ZERO, |channel| {
                let is_first = tries.replace(tries.get() + 1) == 0;
                async move {
                    if is_first {
                        v1::ListZonesRequest {}.send(channel).await.map(drop)?;
                    }
                    Ok(Response::new(()))
                }
            })
            .await
        });
        assert_eq!((outcome.is_ok(), tries.get()), (true, 2));
    }

    /// Requests a volume growth that is rejected `refusals` times.
    fn grow(refusals: u32, within: Duration) -> Result<(), Failure> {
        let growing = ApiError::new(Reason::IncorrectState, "it is growing")
            .retry_after(Duration::from_secs(1));
        let tries = std::cell::Cell::new(0);
        let zone = ZoneClient::of(vec!["http://127.0.0.1:1".to_owned()]);
        runtime().unwrap().block_on(zone.try_call(
            "grow volume x",
            within,
            Duration::ZERO,
            |_channel| {
                let is_refused = tries.replace(tries.get() + 1) < refusals;
                let answer =
                    if is_refused { Err(growing.to_status()) } else { Ok(Response::new(())) };
                std::future::ready(answer)
            },
        ))
    }

    #[test]
    fn what_passes_by_itself_is_asked_for_again_and_named_when_the_time_is_up() {
        grow(2, Duration::from_secs(60)).unwrap();
        let refused = grow(u32::MAX, Duration::from_millis(500)).unwrap_err();
        assert!(refused.has_reason(Reason::IncorrectState), "{refused}");
        assert_eq!(refused.kind(), FailureKind::Conflict);
    }

    #[test]
    fn a_zone_that_does_not_answer_is_awaited_for_a_moment() {
        let status = ApiError::new(Reason::ZoneUnreachable, "zone b does not answer").to_status();
        assert!(is_awaited(&status, true).unwrap() && !is_awaited(&status, false).unwrap());
    }

    #[tokio::test]
    async fn a_zone_that_was_too_busy_for_the_first_attempt_gets_a_second() {
        let zone = ZoneClient::of(vec!["http://127.0.0.1:1".to_owned()]);
        let (tries, back_within) = (std::cell::Cell::new(0), Duration::from_millis(20));
        let attempt = |_channel| async {
            if tries.replace(tries.get() + 1) > 0 {
                return Ok(Response::new(()));
            }
            tokio::time::sleep(back_within * 2).await;
            Err(ApiError::new(Reason::ZoneUnreachable, "zone a does not answer").to_status())
        };
        let within = Duration::from_secs(60);
        zone.try_call("show volume db", within, back_within, attempt).await.unwrap();
    }

    #[test]
    fn a_zone_that_takes_no_more_calls_for_hours_is_not_asked_again() {
        let throttled = |seconds| {
            let error = ApiError::new(Reason::Throttled, "too many calls");
            error.retry_after(Duration::from_secs(seconds)).to_status()
        };
        assert!(
            is_awaited(&throttled(1), false).unwrap()
                && !is_awaited(&throttled(3_600), false).unwrap()
        );
    }

    #[test]
    fn nobody_at_any_address_is_unavailable() {
        let zone = ZoneClient::of(vec!["http://127.0.0.1:1".to_owned()]);
        let outcome: Result<(), Failure> = runtime().unwrap().block_on(zone.try_call(
            "call an unreachable zone",
            Duration::from_secs(1),
            Duration::ZERO,
            |channel| async {
                v1::ListZonesRequest {}.send(channel).await.map(|_| Response::new(()))
            },
        ));
        assert_eq!(outcome.unwrap_err().kind(), FailureKind::Unavailable);
    }
}

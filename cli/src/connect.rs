//! Asks the control plane, any member of any zone: which addresses, how often, how long, and what its errors mean here.
//!
//! Any member answers, so addresses are tried in turn until one does or the deadline passes. Every
//! call carries the deadline of its try; those that change something carry a client token made once per
//! command, so a second try is the same call. gRPC codes become exit codes in one place.

use std::future::Future;
use std::time::Duration;

use ashlar_client::control::ControlError;
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_proto::client::{
    CallError, CallLimits, ControlPlaneClient, EachWithin, FailedTry, MemberChannel, is_broken,
};
use ashlar_proto::connector::TcpConnector;
use ashlar_proto::deadline::BoundedChannel;
use ashlar_proto::reason::{ApiError, Reason, exit_code};
use ashlar_proto::v1::cluster_service_client::ClusterServiceClient;
use ashlar_proto::v1::region_service_client::RegionServiceClient;
use ashlar_proto::{GRPC_MESSAGE_BYTES_MAX, v1};
use tonic::transport::Endpoint;
use tonic::{Code, Response, Status};

use crate::GlobalArgs;
use crate::dev;
use crate::failure::{self, Failure, FailureKind};
use crate::settings::Settings;

/// How long one address may take to accept a connection.
const CONNECT_WITHIN: Duration = Duration::from_secs(2);

/// How long a zone that another one cannot reach is expected back: it may be electing a leader.
const ZONE_BACK_WITHIN: Duration = Duration::from_secs(3);

/// With less time left another try would bring no answer.
const WORTH_ASKING: Duration = Duration::from_millis(500);

/// How addresses of the control plane are written.
const EXAMPLE: &str = "addresses with their ports, as in 10.1.0.11:7100,10.1.0.12:7100";

/// The control plane, as a command sees it: members of one zone or of several.
#[derive(Debug, Clone)]
pub(crate) struct ZoneClient {
    endpoints: Vec<String>,
    /// How long one command tries in all. A member election takes about a second.
    within: Duration,
}

impl ZoneClient {
    /// From `--endpoint`, the environment, the `dev` cluster of the current folder, or the settings of the
    /// host.
    ///
    /// # Errors
    /// When none of them names a control plane.
    pub(crate) fn find(global: &GlobalArgs) -> Result<Self, Failure> {
        let within = Duration::from_secs(global.timeout);
        if let Some(text) = &global.endpoint {
            return Self::from_addresses(text, within);
        }
        let folder = dev::folder();
        if let Some(endpoints) = dev::endpoints(&folder) {
            return Ok(Self { endpoints, within });
        }
        match Settings::find()? {
            Some(settings) => Self::from_addresses(&settings.endpoint, within),
            None => Err(Failure::new(FailureKind::Usage, "find a control plane")
                .because(format!(
                    "no --endpoint was given, and {} has no cluster",
                    folder.display()
                ))
                .try_next("ashlar dev, or pass --endpoint ADDRESS (or set ASHLAR_ENDPOINT)")),
        }
    }

    /// The given addresses, for callers that say for each call how long to try.
    pub(crate) fn of(endpoints: Vec<String>) -> Self {
        Self { endpoints, within: Duration::ZERO }
    }

    /// How long one command tries in all.
    pub(crate) fn within(&self) -> Duration {
        self.within
    }

    /// The addresses, each with its scheme.
    pub(crate) fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    fn from_addresses(text: &str, within: Duration) -> Result<Self, Failure> {
        let endpoints: Vec<String> = text
            .split(|letter: char| matches!(letter, ',' | ';') || letter.is_whitespace())
            .filter(|address| !address.is_empty())
            .map(|address| {
                if address.contains("://") {
                    address.to_owned()
                } else {
                    format!("http://{address}")
                }
            })
            .collect();
        for endpoint in &endpoints {
            let read = Endpoint::from_shared(endpoint.clone()).map_err(|error| {
                Failure::new(FailureKind::Usage, format!("use endpoint {endpoint}"))
                    .because(error)
                    .try_next(EXAMPLE)
            })?;
            if read.uri().scheme_str() == Some("https") {
                failure::warn(&format!("calls to {endpoint} are not encrypted: Ashlar has no TLS"));
            }
        }
        if endpoints.is_empty() {
            return Err(Failure::new(FailureKind::Usage, "use the endpoint")
                .because("it names no address")
                .try_next(EXAMPLE));
        }
        Ok(Self { endpoints, within })
    }

    /// Makes one call and waits for its answer; for commands, which have nothing else to do. Waits a moment for a zone
    /// that does not answer.
    ///
    /// # Errors
    /// As [`ZoneClient::call`].
    pub(crate) fn ask<T, F, R>(&self, what: &str, call: F) -> Result<T, Failure>
    where
        F: Fn(BoundedChannel) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        runtime()?.block_on(self.try_call(what, self.within, ZONE_BACK_WITHIN, call))
    }

    /// Tries every address in turn until one answers.
    ///
    /// # Errors
    /// What the control plane refused, or unavailable when no member answered within `within`.
    pub(crate) async fn call<T, F, R>(
        &self,
        what: &str,
        within: Duration,
        call: F,
    ) -> Result<T, Failure>
    where
        F: Fn(BoundedChannel) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        self.try_call(what, within, Duration::ZERO, call).await
    }

    async fn try_call<T, F, R>(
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
        let member = |endpoint: &String| MemberChannel::at(endpoint, &TcpConnector, CONNECT_WITHIN);
        let members = self.endpoints.iter().map(member).collect::<Result<Vec<_>, _>>();
        let members = members
            .map_err(|error| Failure::new(FailureKind::Usage, what.to_owned()).because(error))?;
        let limits = CallLimits { within, each: EachWithin::HalfOfRest };
        // If the time is up before it has passed, this says more than that no member answered.
        let mut passing = None;
        let may_ask_next = |failed: &FailedTry<'_>| {
            let awaits_zone = within.saturating_sub(failed.left) < zone_back_within;
            passing = failed.status.filter(|status| may_pass(status, awaits_zone)).cloned();
            passing.is_some()
                || failed.status.is_none_or(|status| may_answer_elsewhere(status, failed.left))
        };
        let answer =
            ControlPlaneClient::new(members, jitter).call(limits, may_ask_next, call).await;
        answer.map_err(|error| match error {
            CallError::Refused(status) => from_status(what, &status),
            CallError::Unanswered { last, timed_out } => match &passing {
                Some(status) => from_status(what, status),
                None => {
                    let kind =
                        if timed_out { FailureKind::Timeout } else { FailureKind::Unavailable };
                    self.nobody(what, kind, within, last)
                }
            },
        })
    }

    fn nobody(&self, what: &str, kind: FailureKind, within: Duration, last: String) -> Failure {
        let failure = Failure::new(kind, what.to_owned()).because(format!(
            "no member of the control plane answered within {} s at {}",
            within.as_secs(),
            self.endpoints.join(", ")
        ));
        let failure = failure.because(last);
        let lacks_port = |endpoint: &&String| {
            Endpoint::from_shared((*endpoint).clone()).is_ok_and(|read| read.uri().port().is_none())
        };
        match self.endpoints.iter().find(lacks_port) {
            Some(endpoint) => {
                failure.because(format!("{endpoint} names no port")).try_next(EXAMPLE)
            }
            None => failure
                .try_next("check that the control plane runs (a quorum of its members is needed)"),
        }
    }
}

impl ZoneClient {
    /// The zones of the region, as the member that answers first knows them.
    ///
    /// # Errors
    /// As [`ZoneClient::call`].
    pub(crate) fn zones(&self) -> Result<v1::ListZonesResponse, Failure> {
        self.ask("list the zones of the region", |channel| async move {
            RegionServiceClient::new(channel).list_zones(v1::ListZonesRequest {}).await
        })
    }

    /// The zone that a command means: the one it names, or that of the member that answers first.
    /// Named in the call, so that all its tries go to the same zone.
    ///
    /// # Errors
    /// As [`ZoneClient::call`].
    pub(crate) fn meant(&self, named: Option<String>) -> Result<String, Failure> {
        named.map_or_else(|| Ok(self.zones()?.zone), Ok)
    }
}

/// Whether a zone that answers says that another one does not.
fn is_of_a_zone(status: &Status) -> bool {
    let error = ApiError::from_status(status);
    error.is_some_and(|e| matches!(e.reason, Reason::ZoneUnreachable | Reason::ZoneShedding))
}

/// What lasts for longer is said at once.
const PASSES_WITHIN: Duration = Duration::from_secs(60);

/// Whether a call is refused for what passes by itself, so that it is worth making again.
fn may_pass(status: &Status, awaits_zone: bool) -> bool {
    let Some(error) = ApiError::from_status(status) else { return false };
    match error.reason {
        Reason::ZoneUnreachable | Reason::ZoneShedding => awaits_zone,
        // A volume is being created, or grows; a replica gets what it has missed.
        Reason::IncorrectState | Reason::CopiesAtRisk => error.retry_after.is_some(),
        // Time alone makes no room, unless nodes are giving some back.
        Reason::InsufficientVolumeCapacity => error.awaits_room(),
        // A zone that has taken all calls of a day says in how many hours it takes more.
        Reason::Throttled => error.retry_after.is_none_or(|wait| wait <= PASSES_WITHIN),
        _ => false,
    }
}

/// Whether another member, or the same one later, may answer what this one did not.
fn may_answer_elsewhere(status: &Status, left: Duration) -> bool {
    // One zone's fault, as another one says: asking a third helps nobody.
    if is_of_a_zone(status) {
        return false;
    }
    // A member that ends, or is killed, breaks the connection before it answers.
    let gone = status.code() == Code::Unavailable || is_broken(status);
    // It had a part of the time, and the next try is the same call.
    gone || (status.code() == Code::DeadlineExceeded && left > WORTH_ASKING)
}

/// Asks for the status of a zone. It has every volume, and may be longer than gRPC allows by default.
pub(crate) async fn status(
    channel: BoundedChannel,
    request: v1::GetStatusRequest,
) -> Result<Response<v1::GetStatusResponse>, Status> {
    let client = ClusterServiceClient::new(channel);
    client.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX).get_status(request).await
}

/// A runtime for a command or a daemon whose work is one task.
///
/// # Errors
/// When the host gives no event queue.
pub(crate) fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(FailureKind::Error, "start a runtime").because(error))
}

/// A token that makes the tries of one command one call.
pub(crate) fn client_token() -> String {
    format!("cli-{}", uuid::Uuid::now_v7().simple())
}

/// Milliseconds since 1970, by the clock of this host.
pub(crate) fn unix_millis() -> u64 {
    SystemClock.wall_millis()
}

/// Random bits for spreading retries; nothing depends on their quality.
pub(crate) fn jitter() -> u64 {
    let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
    high ^ low
}

/// What a refusal of the control plane means to the user of a command.
fn from_status(what: &str, status: &Status) -> Failure {
    let kind = FailureKind::from_exit_code(exit_code(status.code()));
    let failure = Failure::new(kind, what.to_owned()).because(status.message());
    match ApiError::from_status(status) {
        Some(error) => explain(failure, &error),
        None => failure,
    }
}

/// What an error of the client library's own calls means to the user of a command.
pub(crate) fn from_control(what: &str, error: &ControlError) -> Failure {
    let failed = |kind| Failure::new(kind, what.to_owned());
    match error {
        ControlError::Refused(error) => {
            let kind = FailureKind::from_exit_code(error.reason.exit_code());
            explain(failed(kind).because(&error.message), error)
        }
        ControlError::Endpoint(_) => failed(FailureKind::Usage).because(error),
        ControlError::Unreachable { .. } => failed(FailureKind::Unavailable)
            .because(error)
            .try_next("check that the control plane runs (a quorum of its members is needed)"),
        ControlError::Status { code, .. } => {
            failed(FailureKind::from_exit_code(exit_code(*code))).because(error)
        }
        ControlError::NoReaders => failed(FailureKind::Conflict).because(error),
        ControlError::Answer(_) | ControlError::Id(_) => failed(FailureKind::Error).because(error),
    }
}

/// Adds everything that the control plane said about its refusal.
fn explain(failure: Failure, error: &ApiError) -> Failure {
    let mut failure = failure.with_reason(error.reason.text());
    for (key, value) in &error.metadata {
        // Most messages have it, a list perhaps with a remedy behind each item.
        if !value.split("; ").all(|item| names(&error.message, item)) {
            failure = failure.because(format!("{key}: {value}"));
        }
    }
    for (subject, problem) in error.fields.iter().chain(&error.quotas) {
        // Most messages have it, and so has the metadata of a refusal that names nodes.
        if !failure.says(problem) {
            failure = failure.because(format!("{subject}: {problem}"));
        }
    }
    match error.retry_after {
        Some(wait) if error.reason != Reason::InsufficientVolumeCapacity || error.awaits_room() => {
            failure.try_next(format!("the same again in {wait:?}"))
        }
        Some(_) => failure
            .try_next("`ashlar status` shows how much room is left; add nodes, or delete volumes"),
        None => failure,
    }
}

/// Whether a text has these words, and not as a part of others: node-1 is not in node-12.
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
            zone.nobody("ask", FailureKind::Unavailable, Duration::ZERO, String::new()).to_string()
        };
        assert!(said("a:1,b").contains("http://b names no port"));
        assert!(!said("a:1,[::1]:2").contains("no port"));
    }

    #[test]
    fn a_refusal_keeps_its_reason_and_gets_its_exit_code() {
        let status = ApiError::new(Reason::VolumeNotFound, "no volume demo").to_status();
        let failure = from_status("show volume demo", &status);
        assert_eq!(failure.kind(), FailureKind::NotFound);
        assert!(failure.to_string().contains("[VOLUME_NOT_FOUND]"));
        assert!(failure.to_string().contains("no volume demo"));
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
        assert!(said.ends_with("try: the same again in 1s"), "{said}");
    }

    #[test]
    fn a_zone_that_gets_its_room_back_is_asked_again_and_a_full_one_is_not() {
        let full = ApiError::new(Reason::InsufficientVolumeCapacity, "node-1 gives back room")
            .retry_after(Duration::from_secs(1));
        let soon = full.clone().with("giving_back", "node-1").to_status();
        assert!(may_pass(&soon, false) && !may_pass(&full.to_status(), false));
        let said = from_status("create volume x", &soon).to_string();
        assert!(said.ends_with("gives back room\n  try: the same again in 1s"), "{said}");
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
            zone.call("list zones", Duration::from_secs(60), |channel| {
                let is_first = tries.replace(tries.get() + 1) == 0;
                async move {
                    if is_first {
                        let mut region = RegionServiceClient::new(channel);
                        region.list_zones(v1::ListZonesRequest {}).await.map(drop)?;
                    }
                    Ok(Response::new(()))
                }
            })
            .await
        });
        assert_eq!((outcome.is_ok(), tries.get()), (true, 2));
    }

    /// Asks for a growth that is refused so many times.
    fn grow(refusals: u32, within: Duration) -> Result<(), Failure> {
        let growing = ApiError::new(Reason::IncorrectState, "it is growing")
            .retry_after(Duration::from_secs(1));
        let tries = std::cell::Cell::new(0);
        let zone = ZoneClient::of(vec!["http://127.0.0.1:1".to_owned()]);
        runtime().unwrap().block_on(zone.call("grow volume x", within, |_channel| {
            let is_refused = tries.replace(tries.get() + 1) < refusals;
            let answer = if is_refused { Err(growing.to_status()) } else { Ok(Response::new(())) };
            std::future::ready(answer)
        }))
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
        assert!(may_pass(&status, true) && !may_pass(&status, false));
        assert!(!may_answer_elsewhere(&status, Duration::from_secs(60)));
    }

    #[test]
    fn a_zone_that_takes_no_more_calls_for_hours_is_not_asked_again() {
        let throttled = |seconds| {
            let error = ApiError::new(Reason::Throttled, "too many calls");
            error.retry_after(Duration::from_secs(seconds)).to_status()
        };
        assert!(may_pass(&throttled(1), false) && !may_pass(&throttled(3_600), false));
    }

    #[test]
    fn nobody_at_any_address_is_unavailable() {
        let zone = ZoneClient::of(vec!["http://127.0.0.1:1".to_owned()]);
        let outcome: Result<(), Failure> = runtime().unwrap().block_on(zone.call(
            "ask nobody",
            Duration::from_secs(1),
            |channel| async {
                let mut region = RegionServiceClient::new(channel);
                region.list_zones(v1::ListZonesRequest {}).await.map(|_| Response::new(()))
            },
        ));
        assert_eq!(outcome.unwrap_err().kind(), FailureKind::Unavailable);
    }
}

//! Tells the kubelet whether this host's replicas are in sync, which is when the next host may stop.
//!
//! A pod judges only its own node and member. In a rolling update, Kubernetes replaces all pods that are not ready at
//! once, so the absence of one host must never make the pods of the others unready.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ashlar_admin::{ErrorReason, Failure, FailureKind};
use ashlar_install::pod::PodFiles;
use ashlar_proto::v1;

use super::servers::Servers;
use super::zone::{self, ZoneSurvey};
use crate::{one_line, supervised};

/// An abstract socket belongs to the host's network namespace, so the guard pod reaches it without a shared folder.
const SOCKET: &str = "ashlar-storage-pod";
const JUDGE_EVERY: Duration = Duration::from_secs(3);
/// A verdict is too old to rely on after this time.
const VERDICT_LASTS: Duration = Duration::from_secs(10);
/// A storage pod that was ready stays so for this long, which covers an election or a restart of its node.
const GRACE: Duration = Duration::from_secs(30);
const EXCHANGE_WITHIN: Duration = Duration::from_secs(3);

/// The pod that a probe is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadinessOf {
    /// The storage pod, whose readiness paces `helm upgrade`.
    Storage,
    /// The guard pod, whose readiness paces `kubectl drain`. It has no grace, because a drain can be repeated.
    Guard,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What keeps the pod from setting its host up. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct Obstacle(Arc<Mutex<Option<String>>>);

impl Obstacle {
    pub(super) fn new(words: &str) -> Self {
        Self(Arc::new(Mutex::new(Some(words.to_owned()))))
    }

    pub(super) fn set(&self, words: Option<String>) {
        *lock(&self.0) = words;
    }

    /// Replaces the words of an obstacle, but makes none.
    pub(super) fn set_while_unready(&self, words: &str) {
        lock(&self.0).iter_mut().for_each(|said| words.clone_into(said));
    }
}

#[derive(Debug)]
struct Verdict {
    problem: Option<String>,
    judged: Instant,
    last_ready: Option<Instant>,
}

impl Verdict {
    fn has_grace(&self) -> bool {
        self.last_ready.is_some_and(|at| at.elapsed() < GRACE)
    }
}

/// What the zone says of this host. `start` is the start number of its node's process.
#[derive(Debug)]
enum HostState {
    InSync {
        start: u64,
    },
    /// Its node and its member work, but some of its replicas are not in sync.
    Behind {
        start: u64,
        words: String,
    },
    /// The zone cannot count on its node or its member, for this reason.
    Unfit(String),
}

/// Judges the host every few seconds, and answers probes.
pub(super) fn serve(obstacle: Obstacle, servers: Servers) -> Result<(), Failure> {
    let bound = SocketAddr::from_abstract_name(SOCKET).and_then(|at| UnixListener::bind_addr(&at));
    let listener = bound.map_err(|error| {
        Failure::new(FailureKind::Conflict, "start the storage pod")
            .because(format!("another storage pod may run on this node: {error}"))
    })?;
    let problem = lock(&obstacle.0).clone();
    let verdict =
        Arc::new(Mutex::new(Verdict { problem, judged: Instant::now(), last_ready: None }));
    let same = Arc::clone(&verdict);
    supervised::spawn("judge", move || {
        // The start number of the node's process when all its replicas were last in sync.
        let mut in_sync_at_start = None;
        loop {
            let (judged, obstacle) = (Instant::now(), lock(&obstacle.0).clone());
            let found =
                obstacle.map_or_else(|| own_state().unwrap_or_else(explain), HostState::Unfit);
            let found = match (found, servers.crashing()) {
                (HostState::Unfit(problem), Some(crash)) => {
                    HostState::Unfit(format!("{problem}; {crash}"))
                }
                (_, Some(crash)) => HostState::Unfit(crash),
                (found, None) => found,
            };
            let mut verdict = lock(&same);
            let (problem, counts_as_ready) = match found {
                HostState::InSync { start } => {
                    in_sync_at_start = Some(start);
                    (None, true)
                }
                // A node that has run all along is behind because it takes over the replicas of a lost host.
                HostState::Behind { start, words } => {
                    (Some(words), in_sync_at_start == Some(start) && verdict.has_grace())
                }
                HostState::Unfit(problem) => (Some(problem), false),
            };
            let last_ready = counts_as_ready.then_some(judged).or(verdict.last_ready);
            *verdict = Verdict { problem, judged, last_ready };
            drop(verdict);
            std::thread::sleep(JUDGE_EVERY);
        }
    })?;
    supervised::spawn("probes", move || {
        // A probe that fails to ask or to listen counts as unready by itself.
        listener.incoming().flatten().for_each(|probe| drop(answer(&probe, &verdict)));
    })
}

/// Reads the name of a pod, and writes why it is not ready. An empty line means that it is.
fn answer(mut probe: &UnixStream, verdict: &Mutex<Verdict>) -> std::io::Result<()> {
    probe.set_read_timeout(Some(EXCHANGE_WITHIN))?;
    let mut pod = String::new();
    BufReader::new(probe.take(16)).read_line(&mut pod)?;
    let verdict = lock(verdict);
    let is_old =
        (verdict.judged.elapsed() > VERDICT_LASTS).then_some("the zone does not answer this host");
    let has_grace = pod.trim() == "storage" && verdict.has_grace();
    let problem = verdict.problem.as_deref().or(is_old).filter(|_| !has_grace);
    writeln!(probe, "{}", problem.unwrap_or_default())
}

fn explain(failure: Failure) -> HostState {
    HostState::Unfit(match failure.exact_reason() {
        Some(ErrorReason::Unauthenticated) => format!(
            "the zone refuses this host's certificate ({}). If the host was retired, remove its node's label",
            failure.innermost_cause()
        ),
        _ => one_line(&failure),
    })
}

fn own_state() -> Result<HostState, Failure> {
    let files = PodFiles::read()?;
    let zone = ZoneSurvey::take(zone::client(&files.members)?)?;
    let Some(node) = zone.node(files.node) else {
        let words =
            "the zone has removed this host's node. Remove the label of its Kubernetes node";
        return Ok(HostState::Unfit(words.to_owned()));
    };
    let v1::Node { id, start, replicas, .. } = *node;
    if node.state() != v1::NodeState::Up {
        return Ok(HostState::Unfit(format!("node-{id} is not up: {}", node.cause)));
    }
    let member = zone.members.iter().find(|member| Some(member.id) == files.member);
    if let Some(problem) = member.and_then(member_problem) {
        return Ok(HostState::Unfit(problem));
    }
    let request = v1::CheckStopRequest { nodes: vec![id], ..Default::default() };
    Ok(
        match zone
            .control
            .ask("count the replicas that are not in sync", &request)?
            .replicas_behind()
        {
            0 => HostState::InSync { start },
            behind => {
                let words =
                    format!("node-{id} has {behind} of its {replicas} replicas not in sync yet");
                HostState::Behind { start, words }
            }
        },
    )
}

fn member_problem(member: &v1::Member) -> Option<String> {
    let problem = match member.role() {
        _ if !member.forgetful.is_empty() => {
            format!("cannot vote: {}; {}", member.forgetful, member.remedy)
        }
        _ if !member.reachable && !member.leader => "does not reach the leader".to_owned(),
        v1::MemberRole::Learner => "is still catching up".to_owned(),
        v1::MemberRole::Voter | v1::MemberRole::Unspecified => return None,
    };
    Some(format!("member-{} {problem}", member.id))
}

/// Asks the storage pod on this host why a pod is not ready. `None` means that it is.
#[must_use]
pub fn check_ready(pod: ReadinessOf) -> Option<String> {
    let ask = || {
        let mut stream = UnixStream::connect_addr(&SocketAddr::from_abstract_name(SOCKET)?)?;
        stream.set_read_timeout(Some(EXCHANGE_WITHIN))?;
        stream.write_all(if pod == ReadinessOf::Storage { b"storage\n" } else { b"guard\n" })?;
        std::io::read_to_string(stream)
    };
    match ask() {
        Ok(answer) if answer == "\n" => None,
        Ok(answer) if !answer.is_empty() => Some(answer.trim_end().to_owned()),
        Ok(_) | Err(_) => Some("no storage pod answers on this node".to_owned()),
    }
}

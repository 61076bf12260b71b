//! The verdict of a run: one check per guarantee, based on the run's record.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use crate::history::record::is_in_doubt;
use crate::history::{self, HistoryEvent};
use crate::verdict::neighbours::NeighbourCalls;

pub(crate) mod crashes;
pub(crate) mod neighbours;
pub(crate) mod overload;
pub(crate) mod replicas;

/// A fault that a run has injected.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Injection {
    /// The fault and its target process.
    pub fault: String,
    /// The role that the scenario named.
    pub role: String,
    /// When it began, in seconds since the load began.
    pub from_seconds: f64,
    /// When it ended.
    pub to_seconds: f64,
    /// Why it does not count: it had no effect, or its target was not in use. `None` if it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
}

/// Problems listed in a check; the rest are only counted.
const NAMED_MAX: usize = 3;

/// Result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct CheckResult {
    /// Stable name, for programs.
    pub name: &'static str,
    /// The guarantee, as a sentence.
    pub promise: String,
    /// Whether it held.
    pub passed: bool,
    /// The findings.
    pub found: String,
}

/// The evidence for a verdict.
#[derive(Debug)]
pub(crate) struct RunEvidence {
    /// All faults.
    pub(crate) injections: Vec<Injection>,
    /// All requests, with the final reads.
    pub(crate) events: Vec<HistoryEvent>,
    /// Damaged blocks and failed requests.
    pub(crate) errors: Vec<String>,
    /// What each block held at the end.
    pub(crate) last: BTreeMap<u64, u64>,
    /// The highest request latency.
    pub(crate) stall: Duration,
    /// Time from the last healing until every chunk had all its replicas; `None`: longer than allowed.
    pub(crate) whole_after: Option<Duration>,
    /// Whether all replicas were equal at the end.
    pub(crate) replicas: CheckResult,
    /// Calls to other zones; `None` if there is no other.
    pub(crate) neighbours: Option<NeighbourCalls>,
}

/// Checks a run with the limits of its scenario.
pub(crate) fn check_run(
    evidence: &RunEvidence,
    stall_max: Duration,
    whole_within: Duration,
) -> Vec<CheckResult> {
    let mut checks = vec![
        check_faults_took_effect(&evidence.injections),
        check_no_lost_writes(&evidence.events, &evidence.last),
        check_linearizable(&evidence.events),
        check(
            "requests-succeed",
            "no request fails, and no block holds data that was never written".to_owned(),
            &evidence.errors,
            format!("{} requests", evidence.events.len()),
        ),
        CheckResult {
            name: "longest-stall",
            promise: format!("no request takes longer than {}", seconds(stall_max)),
            passed: evidence.stall <= stall_max,
            found: format!("the longest took {}", seconds(evidence.stall)),
        },
        CheckResult {
            name: "whole-again",
            promise: format!(
                "all replicas and members are back within {} of healing",
                seconds(whole_within)
            ),
            passed: evidence.whole_after.is_some(),
            found: evidence.whole_after.map_or_else(
                || "some are still missing".to_owned(),
                |after| format!("after {}", seconds(after)),
            ),
        },
        evidence.replicas.clone(),
    ];
    if let Some(calls) = &evidence.neighbours {
        let found = format!("{} calls, p99 {}", calls.took.len(), seconds(calls.p99()));
        let promise = "the other zones answer every call within 3 s".to_owned();
        let mut other = check("other-zones", promise, &calls.errors, found);
        // Without any answer, nothing is known about them.
        other.passed &= !calls.took.is_empty();
        checks.push(other);
    }
    checks
}

/// Checks that cleanup restored the region. Known only after the rest of the verdict.
pub(crate) fn undone(outcome: &anyhow::Result<()>, kept: &[String]) -> CheckResult {
    CheckResult {
        name: "undone",
        promise: "every fault is healed, and the volume is deleted unless it is damaged".to_owned(),
        passed: outcome.is_ok(),
        found: match outcome {
            Ok(()) if kept.is_empty() => "nothing is left".to_owned(),
            Ok(()) => format!("kept as evidence until `ashlar volume delete`: {}", named(kept)),
            Err(error) => format!("{error:#}; retry with `ashlar chaos clean`"),
        },
    }
}

/// A check that passes if there are no problems.
pub(crate) fn check(
    name: &'static str,
    promise: String,
    problems: &[String],
    found: String,
) -> CheckResult {
    let passed = problems.is_empty();
    let found = if passed { found } else { named(problems) };
    CheckResult { name, promise, passed, found }
}

/// The first problems, and how many more there are.
fn named(problems: &[String]) -> String {
    let first: Vec<&str> = problems.iter().take(NAMED_MAX).map(String::as_str).collect();
    match problems.len().saturating_sub(NAMED_MAX) {
        0 => first.join("; "),
        more => format!("{}; and {more} more", first.join("; ")),
    }
}

/// A run whose faults had no effect proves nothing.
fn check_faults_took_effect(injections: &[Injection]) -> CheckResult {
    let mut problems: Vec<String> = injections
        .iter()
        .filter_map(|injection| {
            Some(format!("{}: {}", injection.fault, injection.problem.as_ref()?))
        })
        .collect();
    if injections.is_empty() {
        problems.push("no fault was injected".to_owned());
    }
    let promise = "every fault is injected into a process that is in use".to_owned();
    check("faults-struck", promise, &problems, format!("{} faults", injections.len()))
}

/// Every block holds its last acknowledged write at the end, or a later one.
pub(crate) fn check_no_lost_writes(
    events: &[HistoryEvent],
    last: &BTreeMap<u64, u64>,
) -> CheckResult {
    let mut acknowledged: BTreeMap<u64, u64> = BTreeMap::new();
    for event in events.iter().filter(|event| event.write && !is_in_doubt(event)) {
        let version = acknowledged.entry(event.block).or_default();
        *version = event.version.max(*version);
    }
    let lost = |(block, version): (&u64, &u64)| match last.get(block) {
        Some(found) if found >= version => None,
        Some(found) => Some(format!("block {block}: version {version} is lost, found {found}")),
        None => Some(format!("block {block} cannot be read")),
    };
    let mut problems: Vec<String> = acknowledged.iter().filter_map(lost).collect();
    if acknowledged.is_empty() {
        problems.push("no write was acknowledged".to_owned());
    }
    let promise = "no acknowledged write is lost".to_owned();
    let writes = events.iter().filter(|event| event.write).count();
    check("nothing-lost", promise, &problems, format!("{writes} writes verified"))
}

fn check_linearizable(events: &[HistoryEvent]) -> CheckResult {
    let violations = history::check(events);
    let describe = |violation: &history::LinearizabilityViolation| {
        let history::LinearizabilityViolation { block, returned, floor, ceiling } = violation;
        format!("a read of block {block} returned version {returned}, not {floor} to {ceiling}")
    };
    let problems: Vec<String> = violations.iter().map(describe).collect();
    let reads = events.iter().filter(|event| !event.write).count();
    let promise = "reads and writes are linearizable".to_owned();
    check("linearizable", promise, &problems, format!("{reads} reads verified"))
}

/// Formats a duration for display.
pub(crate) fn seconds(time: Duration) -> String {
    if time < Duration::from_secs(1) {
        return format!("{} ms", time.as_millis());
    }
    format!("{:.1} s", time.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::replicas::not_compared;
    use std::time::Instant;

    /// A run without violations: two writes, and a read after them.
    fn good() -> RunEvidence {
        let zero = Instant::now();
        let at = |millis| zero + Duration::from_millis(millis);
        let event = |write, version, began, ended| HistoryEvent {
            block: 3,
            version,
            write,
            began: at(began),
            ended: at(ended),
        };
        RunEvidence {
            injections: vec![Injection { fault: "kill node-1".to_owned(), ..Injection::default() }],
            events: vec![event(true, 1, 0, 5), event(true, 2, 6, 900), event(false, 2, 901, 905)],
            errors: Vec::new(),
            last: BTreeMap::from([(3, 2)]),
            stall: Duration::from_millis(894),
            whole_after: Some(Duration::from_secs(3)),
            replicas: CheckResult { passed: true, ..not_compared("") },
            neighbours: None,
        }
    }

    fn failed(evidence: &RunEvidence) -> Vec<&'static str> {
        let checks = check_run(evidence, Duration::from_secs(5), Duration::from_secs(60));
        checks.iter().filter(|check| !check.passed).map(|check| check.name).collect()
    }

    #[test]
    fn a_good_run_passes() {
        assert_eq!(failed(&good()), Vec::<&str>::new());
    }

    #[test]
    fn each_broken_promise_fails_its_check() {
        let mut lost = good();
        lost.last.insert(3, 1);
        assert_eq!(failed(&lost), ["nothing-lost"]);
        let mut unreadable = good();
        unreadable.last.clear();
        assert_eq!(failed(&unreadable), ["nothing-lost"]);
        let mut stale = good();
        if let Some(read) = stale.events.last_mut() {
            read.version = 1;
        }
        assert_eq!(failed(&stale), ["linearizable"]);
        let torn = RunEvidence { errors: vec!["block 3 is torn".to_owned()], ..good() };
        assert_eq!(failed(&torn), ["requests-succeed"]);
        let slow = RunEvidence { stall: Duration::from_secs(6), ..good() };
        assert_eq!(failed(&slow), ["longest-stall"]);
        assert_eq!(failed(&RunEvidence { whole_after: None, ..good() }), ["whole-again"]);
        let different = RunEvidence { replicas: not_compared("node-1 is silent"), ..good() };
        assert_eq!(failed(&different), ["replicas-equal"]);
        assert_eq!(failed(&RunEvidence { injections: Vec::new(), ..good() }), ["faults-struck"]);
        let mut missed = good();
        missed.injections[0].problem = Some("it did not run".to_owned());
        assert_eq!(failed(&missed), ["faults-struck"]);
        let silent = RunEvidence { neighbours: Some(NeighbourCalls::default()), ..good() };
        assert_eq!(failed(&silent), ["other-zones"]);
    }

    #[test]
    fn a_long_list_of_problems_is_cut() {
        let problems: Vec<String> = (0..5).map(|n| n.to_string()).collect();
        assert_eq!(named(&problems), "0; 1; 2; and 2 more");
        assert_eq!(named(&problems[..2]), "0; 1");
    }
}

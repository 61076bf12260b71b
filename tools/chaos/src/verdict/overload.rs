//! Checks how a zone handled floods and a noisy neighbour. Each bound on speed comes from a baseline in the same run.

use std::ops::Range;
use std::time::{Duration, Instant};

use ashlar_bench::control::{CallMix, ProbeResults};

use super::{CheckResult, Injection, check, seconds};
use crate::history::HistoryEvent;
use crate::history::record::is_in_doubt;
use crate::scenario::{FloodStep, Observed};

const FAILOVER_LONGER_BY: Duration = Duration::from_secs(1);
const SERVED_PERCENT_MIN: f64 = 80.0;
const RECOVERED_WITHIN: Duration = Duration::from_secs(5);

/// What happened in one flood.
#[derive(Clone, Debug)]
pub(crate) struct FloodOutcome {
    pub(crate) step: FloodStep,
    pub(crate) period: Range<Instant>,
    pub(crate) served: u64,
    pub(crate) shed: u64,
    pub(crate) was_slowed: bool,
    /// Those of another caller. Absent if there was none; the fields below are not measured then.
    pub(crate) attaches: Option<ProbeResults>,
    /// Its lists, creates and deletes.
    pub(crate) others: ProbeResults,
    pub(crate) new_terms: u64,
    pub(crate) recovery: Option<Duration>,
}

impl FloodOutcome {
    /// A flood that begins now.
    pub(crate) fn new(step: &FloodStep) -> Self {
        Self {
            step: step.clone(),
            period: Instant::now()..Instant::now(),
            served: 0,
            shed: 0,
            was_slowed: false,
            attaches: None,
            others: ProbeResults::default(),
            new_terms: 0,
            recovery: None,
        }
    }

    fn rate(&self) -> f64 {
        self.served as f64 / (self.period.end - self.period.start).as_secs_f64()
    }
}

/// One turn of a noisy neighbour.
#[derive(Clone, Debug)]
pub(crate) struct NoisyTurn {
    pub(crate) period: Range<Instant>,
    pub(crate) shares_nodes: bool,
    pub(crate) mib_per_second: f64,
}

/// All overloads of a run.
#[derive(Debug, Default)]
pub(crate) struct OverloadEvidence {
    pub(crate) floods: Vec<FloodOutcome>,
    pub(crate) turns: Vec<NoisyTurn>,
}

impl OverloadEvidence {
    pub(crate) fn shed(&self) -> (Observed, u64) {
        (Observed::ShedFloodCalls, self.floods.iter().map(|flood| flood.shed).sum())
    }

    /// The checks for which the run has evidence. Its load `began` at that moment.
    pub(crate) fn check(
        &self,
        events: &[HistoryEvent],
        faults: &[Injection],
        began: Instant,
    ) -> Vec<CheckResult> {
        let single = [self.failover(events, faults, began), self.served(), self.script()];
        let several = self
            .other_caller()
            .into_iter()
            .flatten()
            .chain(self.neighbour(events).into_iter().flatten());
        single.into_iter().flatten().chain(several).collect()
    }

    /// Compares the faults of single nodes before the first flood with those since.
    fn failover(
        &self,
        events: &[HistoryEvent],
        faults: &[Injection],
        began: Instant,
    ) -> Option<CheckResult> {
        let (first, at) =
            (self.floods.first()?.period.start, |seconds| began + Duration::from_secs_f64(seconds));
        let of_nodes = faults
            .iter()
            .filter(|fault| fault.role == "primary" || fault.role.starts_with("node:"));
        let (quiet, flooded): (Vec<_>, Vec<_>) = of_nodes
            .map(|fault| at(fault.from_seconds)..at(fault.to_seconds))
            .partition(|fault| fault.start < first);
        let (before, pause) = (
            writes_in(events, &quiet).percentile(100)?,
            writes_in(events, &flooded).percentile(100)?,
        );
        let is_missed = flooded
            .iter()
            .any(|fault| !self.floods.iter().any(|flood| flood.period.contains(&fault.start)));
        let (bound, missed) = (
            before + FAILOVER_LONGER_BY,
            if is_missed { ", but a fault came after its flood" } else { "" },
        );
        Some(CheckResult {
            name: "failover-in-flood",
            promise: format!(
                "a failover takes at most {} longer in a flood",
                seconds(FAILOVER_LONGER_BY)
            ),
            passed: pause <= bound && !is_missed,
            found: format!("{} of {} allowed{missed}", seconds(pause), seconds(bound)),
        })
    }

    /// Compares the largest flood with the best of the smaller ones.
    fn served(&self) -> Option<CheckResult> {
        let largest = self.floods.iter().max_by_key(|flood| flood.step.callers)?;
        let smaller = self.floods.iter().filter(|flood| {
            flood.step.calls == largest.step.calls && flood.step.callers < largest.step.callers
        });
        let (peak, rate) = (smaller.map(FloodOutcome::rate).reduce(f64::max)?, largest.rate());
        Some(CheckResult {
            name: "calls-served",
            promise: format!("served calls stay at {SERVED_PERCENT_MIN} % of their peak"),
            passed: rate * 100.0 >= peak * SERVED_PERCENT_MIN,
            found: format!(
                "{rate:.0}/s with {} callers, {peak:.0}/s with fewer; {} shed",
                largest.step.callers, largest.shed
            ),
        })
    }

    fn script(&self) -> Option<CheckResult> {
        let script = self.floods.iter().find(|flood| flood.step.calls == CallMix::Script)?;
        let (calls, mut problems) = (script.served, script.others.errors.clone());
        problems.extend((!script.was_slowed).then(|| format!("not slowed in {calls} calls")));
        let found = format!(
            "slowed within {calls} calls; another caller did {} rounds",
            script.others.took.len()
        );
        Some(check(
            "script-slowed",
            "a script is slowed, while others on its host list, create and delete".to_owned(),
            &problems,
            found,
        ))
    }

    fn other_caller(&self) -> Option<[CheckResult; 3]> {
        let recovery =
            self.floods.iter().map(|flood| flood.recovery.unwrap_or(Duration::MAX)).max()?;
        let mut all = ProbeResults::default();
        for flood in &self.floods {
            let ProbeResults { took, errors } = flood.attaches.clone()?;
            all.took.extend(took);
            all.errors.extend(errors);
        }
        let found = format!(
            "{} attaches, the longest took {}",
            all.took.len(),
            seconds(all.percentile(100).unwrap_or_default())
        );
        let terms: u64 = self.floods.iter().map(|flood| flood.new_terms).sum();
        Some([
            check(
                "attaches",
                "no attach fails in a flood, even without retries".to_owned(),
                &all.errors,
                found,
            ),
            CheckResult {
                name: "leader-stays",
                promise: "the leader stays".to_owned(),
                passed: terms == 0,
                found: format!("{terms} new terms"),
            },
            CheckResult {
                name: "normal-again",
                promise: format!(
                    "calls are quick again within {} of a flood's end",
                    seconds(RECOVERED_WITHIN)
                ),
                passed: recovery <= RECOVERED_WITHIN,
                found: if recovery == Duration::MAX {
                    "they stay slow, or fail".to_owned()
                } else {
                    format!("after {}", seconds(recovery))
                },
            },
        ])
    }

    fn neighbour(&self, events: &[HistoryEvent]) -> Option<[CheckResult; 2]> {
        let measure = |shares_nodes| {
            let turns = self.turns.iter().filter(|turn| turn.shares_nodes == shares_nodes);
            let (periods, rates): (Vec<_>, Vec<f64>) =
                turns.map(|turn| (turn.period.clone(), turn.mib_per_second)).unzip();
            Some((
                writes_in(events, &periods).percentile(99)?,
                rates.iter().sum::<f64>() / rates.len() as f64,
            ))
        };
        let ((p99, rate), (p99_apart, rate_apart)) = (measure(true)?, measure(false)?);
        Some([
            CheckResult {
                name: "small-writes",
                promise: "the p99 of small writes is at most twice that with the neighbour in another zone".to_owned(),
                passed: p99 <= p99_apart * 2,
                found: format!("{} of {} allowed", seconds(p99), seconds(p99_apart * 2)),
            },
            CheckResult {
                name: "neighbour-throughput",
                promise: "the neighbour keeps half of its throughput".to_owned(),
                passed: rate * 2.0 >= rate_apart,
                found: format!("{rate:.0} MiB/s, {rate_apart:.0} MiB/s in another zone"),
            },
        ])
    }
}

/// The writes that were in flight in one of these periods.
fn writes_in(events: &[HistoryEvent], periods: &[Range<Instant>]) -> ProbeResults {
    let writes = events.iter().filter(|event| event.write && !is_in_doubt(event));
    let meant = writes.filter(|event| {
        periods.iter().any(|period| event.began < period.end && period.start < event.ended)
    });
    ProbeResults {
        took: meant.map(|event| event.ended - event.began).collect(),
        errors: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The checks that fail after a change to a run that is at all its bounds.
    fn failed(change: fn(&mut OverloadEvidence, &mut [u64; 4])) -> Vec<&'static str> {
        let began = Instant::now();
        let at = |seconds| began + Duration::from_secs(seconds);
        let flood = |from, callers, calls, served| FloodOutcome {
            period: at(from)..at(from + 10),
            served,
            was_slowed: true,
            attaches: Some(ProbeResults::default()),
            recovery: Some(RECOVERED_WITHIN),
            ..FloodOutcome::new(&FloodStep {
                at: Duration::ZERO,
                lasts: Duration::ZERO,
                callers,
                calls,
            })
        };
        let turn = |from, shares_nodes, mib_per_second| NoisyTurn {
            period: at(from)..at(from + 10),
            shares_nodes,
            mib_per_second,
        };
        let mut evidence = OverloadEvidence {
            floods: vec![
                flood(10, 16, CallMix::Mixed, 100),
                flood(20, 99, CallMix::Mixed, 80),
                flood(30, 1, CallMix::Script, 900),
            ],
            turns: vec![turn(40, false, 100.0), turn(50, true, 50.0)],
        };
        let mut millis = [200, 1_200, 10, 20];
        change(&mut evidence, &mut millis);
        let write = |(second, millis)| HistoryEvent {
            block: 0,
            version: 1,
            write: true,
            began: at(second),
            ended: at(second) + Duration::from_millis(millis),
        };
        let events: Vec<_> = [1, 21, 41, 51].into_iter().zip(millis).map(write).collect();
        let kill = |from_seconds| Injection {
            role: "primary".to_owned(),
            from_seconds,
            to_seconds: from_seconds + 2.0,
            ..Injection::default()
        };
        let checks = evidence.check(&events, &[1.0, 21.0].map(kill), began);
        checks.iter().filter(|check| !check.passed).map(|check| check.name).collect()
    }

    #[test]
    fn each_bound_has_its_check() {
        assert!(failed(|_, _| ()).is_empty());
        assert_eq!(failed(|_, millis| millis[1] += 1), ["failover-in-flood"]);
        assert_eq!(failed(|run, _| drop(run.floods.remove(1))), ["failover-in-flood"]);
        assert_eq!(failed(|run, _| run.floods[1].served -= 1), ["calls-served"]);
        assert_eq!(failed(|run, _| run.floods[2].was_slowed = false), ["script-slowed"]);
        assert_eq!(
            failed(|run, _| run.floods[2].others.errors.push(String::new())),
            ["script-slowed"]
        );
        assert_eq!(
            failed(|run, _| run.floods[1].attaches.as_mut().unwrap().errors.push(String::new())),
            ["attaches"]
        );
        assert_eq!(failed(|run, _| run.floods[1].new_terms = 1), ["leader-stays"]);
        assert_eq!(failed(|run, _| run.floods[1].recovery = None), ["normal-again"]);
        assert_eq!(failed(|_, millis| millis[3] += 1), ["small-writes"]);
        assert_eq!(failed(|run, _| run.turns[1].mib_per_second = 49.0), ["neighbour-throughput"]);
    }
}

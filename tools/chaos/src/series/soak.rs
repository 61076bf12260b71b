//! Soak test: random scenarios at random moments, for hours, on one long-lived region.
//!
//! Everything derives from one seed. The same seed gives the same rounds on every region of the same kind and size, as
//! long as the build has the same scenarios.

use std::time::{Duration, Instant};

use ashlar_env::rng::{Rng, SeededRng};
use serde::Serialize;

use crate::region::backends::{BackendKind, Capabilities, RunningRegion};
use crate::report::{escape, mark, page};
use crate::run::{ChaosError, RunNotice, RunOptions, zone_meant};
use crate::scenario::Scenario;
use crate::scenario::plan::SEEDS;
use crate::series::rounds::{Round, run_each};

/// Largest random delay of the faults, so that they hit different phases of the region's other work, such as beats and
/// elections.
const DELAY_MILLIS_MAX: u64 = 10_000;

/// Result of a soak.
#[derive(Clone, Debug, Serialize)]
pub struct SoakReport {
    /// The seed of all random choices.
    pub seed: u64,
    /// The region's backend.
    pub backend: BackendKind,
    /// The target zone.
    pub zone: String,
    /// Whether it ran to completion, and every round passed.
    pub passed: bool,
    /// How long it took.
    pub seconds: f64,
    /// The runs that have a verdict, in order.
    pub rounds: Vec<Round>,
}

/// Runs random scenarios, at least one, until `lasts` has passed, a verdict fails, or `stop` completes. A run that has
/// begun is finished. `options` apply to every run. Returns the result so far, and the error if the last run has no
/// verdict. Call it within a tokio runtime.
pub async fn soak(
    region: &RunningRegion,
    lasts: Duration,
    seed: u64,
    options: &RunOptions,
    notice: &dyn Fn(RunNotice),
    stop: impl Future<Output = ()>,
) -> (SoakReport, Result<(), ChaosError>) {
    let began = Instant::now();
    let (rounds, ended) = match RandomRuns::new(region, seed, options) {
        Ok(draws) => {
            // Always run one: on a loaded host, a short duration may already have passed.
            let in_time = draws
                .enumerate()
                .take_while(|(round, _)| *round == 0 || began.elapsed() < lasts)
                .map(|(_, run)| run);
            run_each(region, in_time, notice, stop).await
        }
        Err(error) => (Vec::new(), Err(error)),
    };
    let all_passed = !rounds.is_empty() && rounds.iter().all(|round| round.report.passed);
    let report = SoakReport {
        seed,
        backend: region.kind,
        zone: rounds.first().map_or_else(String::new, |round| round.report.zone.clone()),
        passed: all_passed && ended.is_ok(),
        seconds: began.elapsed().as_secs_f64(),
        rounds,
    };
    (report, ended)
}

/// An endless sequence of runs, drawn from a seed.
#[derive(Debug)]
struct RandomRuns<'a> {
    rng: SeededRng,
    options: &'a RunOptions,
    /// The eligible scenarios.
    scenarios: Vec<Scenario>,
    /// The scenarios still to be drawn before any repeats.
    left: Vec<Scenario>,
}

impl<'a> RandomRuns<'a> {
    fn new(region: &RunningRegion, seed: u64, options: &'a RunOptions) -> Result<Self, ChaosError> {
        let zone = zone_meant(region, options)?;
        let mut scenarios = Scenario::all().map_err(anyhow::Error::from)?;
        let is_there = |equipment: &Capabilities| region.check(&zone, *equipment).is_ok();
        let there: Vec<Capabilities> =
            Capabilities::OF_SOAKS.into_iter().filter(is_there).collect();
        scenarios.retain(|scenario| {
            // A full zone is unsuitable for the other scenarios, and idle volumes would use up a day's calls.
            if scenario.own_region().is_some()
                || scenario.idle_volumes > 0
                || scenario.lacks_in(region, &zone).is_some()
            {
                return false;
            }
            let has_all = scenario.needs().iter().all(|needed| there.contains(needed));
            has_all && scenario.backends().contains(&region.kind)
        });
        let rng = SeededRng::stream(seed, "chaos soak");
        Ok(Self { rng, options, scenarios, left: Vec::new() })
    }
}

impl Iterator for RandomRuns<'_> {
    type Item = (Scenario, RunOptions);

    fn next(&mut self) -> Option<Self::Item> {
        if self.left.is_empty() {
            self.left.clone_from(&self.scenarios);
        }
        let drawn = usize::try_from(self.rng.below(self.left.len() as u64)).ok()?;
        let scenario = self.left.get(drawn)?.clone();
        self.left.remove(drawn);
        let delay = Duration::from_millis(self.rng.below(DELAY_MILLIS_MAX));
        let seed = Some(self.rng.below(SEEDS));
        Some((scenario, RunOptions { delay, seed, ..self.options.clone() }))
    }
}

impl SoakReport {
    /// The report as one HTML page: a row for each round, and the details of a failed one.
    #[must_use]
    pub fn html(&self) -> String {
        let mut content = format!(
            "<p>{} in zone {} ({}), after {:.0} s.</p>\n<table><tr><th>Round<th>Began<th>Scenario\
             <th>Result<th>Requests<th>Longest request</tr>\n",
            mark(self.passed),
            escape(&self.zone),
            self.backend,
            self.seconds,
        );
        for (number, Round { began_seconds, report }) in (1..).zip(&self.rounds) {
            content.push_str(&format!(
                "<tr><td>{number}<td>{began_seconds:.0} s<td>{}<td>{}<td>{}<td>{:.0} ms</tr>\n",
                escape(&report.scenario),
                mark(report.passed),
                report.requests,
                report.longest_millis,
            ));
        }
        content.push_str("</table>\n");
        for Round { report, .. } in self.rounds.iter().filter(|round| !round.report.passed) {
            content.push_str(&format!("<h2>{}</h2>\n", escape(&report.scenario)));
            content.push_str(&report.content());
        }
        page(&format!("ashlar chaos: soak with seed {}", self.seed), &content)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::region::backends::fake::FakeBackend;
    use crate::region::backends::{ProcessRole, RegionProcess};
    use crate::report::RunReport;
    use crate::report::tests::report;
    use std::path::PathBuf;
    use std::sync::Arc;

    /// A region of one zone with nodes and members up to these numbers.
    fn region(kind: BackendKind, nodes: u32, members: u64) -> RunningRegion {
        let process = |role| RegionProcess {
            name: format!("{role:?}"),
            zone: "a".to_owned(),
            role,
            links: Vec::new(),
        };
        let nodes = (1..=nodes).map(ProcessRole::Node);
        let members = (1..=members).map(|id| ProcessRole::Member { id, endpoint: String::new() });
        RunningRegion {
            kind,
            processes: nodes.chain(members).map(process).collect(),
            backend: Arc::new(FakeBackend::new(false)),
            undo: PathBuf::from("/nonexistent/chaos"),
        }
    }

    /// Names, delays and seeds of the first rounds.
    fn drawn(
        region: &RunningRegion,
        seed: u64,
        count: usize,
    ) -> Vec<(String, Duration, Option<u64>)> {
        let options = RunOptions::default();
        let draws = RandomRuns::new(region, seed, &options).unwrap();
        let round = |(scenario, options): (Scenario, RunOptions)| {
            (scenario.name, options.delay, options.seed)
        };
        draws.map(round).take(count).collect()
    }

    #[test]
    fn the_same_seed_draws_the_same_rounds() {
        let region = region(BackendKind::Netns, 4, 3);
        assert_eq!(drawn(&region, 7, 50), drawn(&region, 7, 50));
        assert_ne!(drawn(&region, 7, 50), drawn(&region, 8, 50));
    }

    #[test]
    fn every_scenario_is_drawn_before_one_comes_again() {
        let all = Scenario::all().unwrap();
        let is_drawn = |scenario: &&Scenario| {
            let is_small = scenario.own_region().is_none() && scenario.idle_volumes == 0;
            // This region has no second zone, and soaks mount nothing.
            let is_left_out = ["calls-to-a-hung-zone", "kill-client"].contains(&&*scenario.name);
            is_small && !is_left_out && !scenario.needs().contains(&Capabilities::Releases)
        };
        let all = all.iter().filter(is_drawn).count();
        let rounds = drawn(&region(BackendKind::Netns, 4, 3), 7, 2 * all);
        for half in rounds.chunks(all) {
            let mut names: Vec<&String> = half.iter().map(|(name, ..)| name).collect();
            names.sort_unstable();
            names.dedup();
            assert_eq!(names.len(), all);
        }
    }

    #[test]
    fn nothing_is_drawn_that_the_region_cannot_do() {
        let names = |region: &RunningRegion| -> Vec<String> {
            drawn(region, 7, 100).into_iter().map(|(name, ..)| name).collect()
        };
        let plain = names(&region(BackendKind::Processes, 4, 3));
        assert!(plain.contains(&"kill-primary".to_owned()), "{plain:?}");
        assert!(!plain.contains(&"one-way-cut".to_owned()), "{plain:?}");
        let single = names(&region(BackendKind::Processes, 1, 1));
        assert!(!single.contains(&"kill-secondary".to_owned()), "{single:?}");
        let nowhere = RunOptions { zone: Some("b".to_owned()), ..RunOptions::default() };
        let error = RandomRuns::new(&region(BackendKind::Netns, 4, 3), 7, &nowhere).unwrap_err();
        assert!(matches!(error, ChaosError::NoZone(_)), "{error}");
    }

    #[tokio::test]
    async fn there_is_a_first_round_however_short_the_time_is() {
        let folder = tempfile::tempdir().unwrap();
        let region = RunningRegion {
            undo: folder.path().join("undo"),
            ..region(BackendKind::Processes, 1, 0)
        };
        let (options, never) = (RunOptions::default(), std::future::pending());
        let (report, ended) = soak(&region, Duration::ZERO, 7, &options, &|_| (), never).await;
        // It has no members.
        assert!(matches!(ended, Err(ChaosError::NotUp)), "{ended:?}");
        assert!(report.rounds.is_empty() && !report.passed);
    }

    #[test]
    fn the_page_has_a_row_for_each_round_and_the_plot_of_the_one_that_failed() {
        let failed = report();
        let passed = RunReport { passed: true, ..failed.clone() };
        let round = |report| Round { began_seconds: 3.0, report };
        let soak = SoakReport {
            seed: 7,
            backend: BackendKind::Processes,
            zone: "a".to_owned(),
            passed: false,
            seconds: 60.0,
            rounds: vec![round(passed), round(failed)],
        };
        let page = soak.html();
        assert!(page.contains("<tr><td>1<td>3 s") && page.contains("<tr><td>2<td>3 s"), "{page}");
        assert_eq!(page.matches("<svg").count(), 1, "{page}");
        assert!(!page.contains("<b>mine"), "{page}");
    }
}

//! Scenarios: which faults hit which processes, and when. Each is a TOML file.
//!
//! Targets are roles, such as `primary`, resolved at injection time, so a scenario fits regions of any size. This
//! module only parses and validates; `storm.rs` executes.

use std::path::Path;
use std::time::Duration;

use serde::Deserialize;
use thiserror::Error;

use crate::region::backends::{BackendKind, Capabilities, RunningRegion};
use crate::scenario::side_load::MEMBERS_MIN;

mod files;
mod observed;
mod outage;
mod overlap;
mod overload;
pub(crate) mod plan;
pub(crate) mod side_load;
mod step;
mod target;

use files::FILES;
pub use observed::{Observed, ObservedCounts};
pub use outage::Outage;
pub use overload::{FloodStep, NoisyNeighbour};
pub use side_load::SideLoad;
use step::span;
pub use step::{FaultStep, FaultVerb, StepNetworks};
pub use target::{FaultTarget, NodeFraction};

/// Latest end of a scenario's last fault. The history of its load is kept in memory.
const LASTS_MAX: Duration = Duration::from_secs(2 * 3_600);

/// Most idle volumes: with the few other ones of a run, a zone's limit.
const IDLE_VOLUMES_MAX: usize = 9_990;

/// A scenario.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Scenario {
    /// Name, or path of the file.
    #[serde(skip)]
    pub name: String,
    /// Text of the file.
    #[serde(skip)]
    pub text: String,
    /// A one-sentence description.
    pub about: String,
    /// Maximum request latency.
    #[serde(deserialize_with = "span", default = "stall_max_usual")]
    pub stall_max: Duration,
    /// Arguments of `ashlar dev`, if it should have a region and a host to itself.
    region: Option<String>,
    /// Time after healing within which every chunk must have all its replicas.
    #[serde(deserialize_with = "span", default = "whole_within_usual")]
    pub whole_within: Duration,
    /// Minimum number of nodes in the zone.
    #[serde(default)]
    pub nodes_min: usize,
    /// Set if the run fills the zone first, and watches all of it.
    pub outage: Option<Outage>,
    /// Stress workloads in addition to the usual load.
    #[serde(default)]
    pub side_loads: Vec<SideLoad>,
    /// Number of small, idle volumes beside that of the run.
    #[serde(default)]
    pub idle_volumes: usize,
    /// How many of them are attached.
    #[serde(default)]
    pub idle_clients: usize,
    /// What the faults must cause.
    #[serde(default)]
    pub at_least: ObservedCounts,
    /// What they must not exceed.
    #[serde(default)]
    pub at_most: ObservedCounts,
    /// Floods of calls, in order.
    #[serde(rename = "flood", default)]
    pub floods: Vec<FloodStep>,
    /// A client that competes with the run's load.
    pub noisy_neighbour: Option<NoisyNeighbour>,
    /// The faults.
    #[serde(rename = "step", default)]
    pub steps: Vec<FaultStep>,
}

/// There is no such scenario, or its file is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ScenarioError {
    /// No scenario has this name.
    #[error("there is no scenario {0:?}")]
    Unknown(String),
    /// The file is unreadable or invalid.
    #[error("scenario {name}: {why}")]
    Invalid {
        /// Name, or path of the file.
        name: String,
        /// What is wrong.
        why: String,
    },
}

impl Scenario {
    /// All scenarios of this build, ordered by name.
    ///
    /// # Errors
    /// If one is invalid; a test makes sure that none is.
    pub fn all() -> Result<Vec<Self>, ScenarioError> {
        FILES.iter().map(|(name, text)| Self::parse(name, text)).collect()
    }

    /// The scenario with this name.
    ///
    /// # Errors
    /// If there is none.
    pub fn named(name: &str) -> Result<Self, ScenarioError> {
        let file = FILES.iter().find(|(known, _)| *known == name);
        let (name, text) = file.ok_or_else(|| ScenarioError::Unknown(name.to_owned()))?;
        Self::parse(name, text)
    }

    /// The scenario in a file.
    ///
    /// # Errors
    /// If the file cannot be read, or is invalid.
    pub fn from_file(path: &Path) -> Result<Self, ScenarioError> {
        let name = path.display().to_string();
        match ashlar_env::text::read(path) {
            Ok(text) => Self::parse(&name, &text),
            Err(error) => Err(ScenarioError::Invalid { name, why: error.to_string() }),
        }
    }

    /// Reads a scenario from the text of a file.
    ///
    /// # Errors
    /// If it is invalid.
    pub fn parse(name: &str, text: &str) -> Result<Self, ScenarioError> {
        let invalid = |why: String| ScenarioError::Invalid { name: name.to_owned(), why };
        let mut scenario: Self = toml::from_str(text).map_err(|e| invalid(e.to_string()))?;
        name.clone_into(&mut scenario.name);
        text.clone_into(&mut scenario.text);
        if scenario.steps.is_empty() && !scenario.has_overload() {
            return Err(invalid("it has no [[step]]".to_owned()));
        }
        scenario.check_loads().map_err(invalid)?;
        scenario.check_overloads().map_err(|why| invalid(why.to_owned()))?;
        scenario.own_region().map_or(Ok(()), outage::check_region).map_err(invalid)?;
        if let Some(outage) = &scenario.outage {
            outage.check(&scenario.steps).map_err(|why| invalid(format!("[outage]: {why}")))?;
        }
        for (number, step) in (1..).zip(&scenario.steps) {
            step.check().map_err(|why| invalid(format!("step {number}: {why}")))?;
        }
        let end = |(at, _, step): (Duration, usize, &FaultStep)| at.saturating_add(step.lasts);
        if scenario.schedule().into_iter().map(end).any(|end| end > LASTS_MAX) {
            return Err(invalid("its faults must end within two hours".to_owned()));
        }
        if let Some((first, second)) = overlap::find(&scenario.schedule()) {
            let why = format!("step {second}: the process still has this fault from step {first}");
            return Err(invalid(why));
        }
        if let Some((limit, fault)) = overlap::find_limit(&scenario.schedule()) {
            return Err(invalid(format!(
                "step {limit}: an operator's limit cannot begin or end while a member has the fault of step {fault}"
            )));
        }
        Ok(scenario)
    }

    /// Validates the side loads and the idle volumes.
    fn check_loads(&self) -> Result<(), String> {
        let loads = &self.side_loads;
        let is_repeated = |load: &&SideLoad| loads.iter().filter(|other| other == load).count() > 1;
        if let Some(load) = loads.iter().find(is_repeated) {
            return Err(format!("`side-loads` names `{load}` twice"));
        }
        if self.idle_volumes > IDLE_VOLUMES_MAX || self.idle_clients > self.idle_volumes {
            return Err(format!(
                "`idle-volumes` must be at most {IDLE_VOLUMES_MAX}, and at least `idle-clients`"
            ));
        }
        if self.steps.iter().any(|step| step.of == FaultTarget::Client)
            && !loads.contains(&SideLoad::FileSystem)
        {
            return Err("the target `client` needs `side-loads = [\"file-system\"]`".to_owned());
        }
        let has_volumes = self.idle_volumes > 0 || loads.iter().any(|load| load.has_volume());
        if self.outage.is_some() && has_volumes {
            return Err("[outage] fills the zone, and leaves no space for `idle-volumes` or the \
                        volumes of `side-loads`"
                .to_owned());
        }
        Ok(())
    }

    /// The backends that support all its faults.
    #[must_use]
    pub fn backends(&self) -> Vec<BackendKind> {
        let all = [BackendKind::Compose, BackendKind::Netns, BackendKind::Processes];
        all.into_iter().filter(|kind| self.runs_on(*kind)).collect()
    }

    pub(crate) fn runs_on(&self, kind: BackendKind) -> bool {
        self.steps.iter().all(|step| step.runs_on(kind))
    }

    /// What a zone of a region lacks for it, apart from capabilities.
    pub(crate) fn lacks_in(&self, region: &RunningRegion, zone: &str) -> Option<String> {
        let (nodes, members) = (region.nodes(zone).count(), region.members(zone).count());
        if nodes < self.nodes_min {
            return Some(format!(
                "zone {zone} has {nodes} nodes, and {} are needed",
                self.nodes_min
            ));
        }
        if self.side_loads.contains(&SideLoad::Members) && members < MEMBERS_MIN {
            return Some(format!("zone {zone} has fewer than {MEMBERS_MIN} members"));
        }
        let mut targets =
            self.steps.iter().flat_map(|step| std::iter::once(step.of).chain(step.with));
        if let Some(target) = targets.find(|target| !target.is_in(region, zone)) {
            return Some(format!("zone {zone} has no {target}"));
        }
        (self.needs_second_zone() && region.zones().len() < 2)
            .then(|| "it has no second zone".to_owned())
    }

    /// Whether it calls or loads another zone too.
    #[must_use]
    pub fn needs_second_zone(&self) -> bool {
        self.at_least.contains_key(&Observed::ShedCalls)
            || self.side_loads.contains(&SideLoad::Names)
            || self.side_loads.contains(&SideLoad::Escape)
            || self.noisy_neighbour.is_some()
    }

    /// The capabilities that the region's processes need.
    #[must_use]
    pub fn needs(&self) -> Vec<Capabilities> {
        let mut needs: Vec<Capabilities> = self.steps.iter().filter_map(FaultStep::needs).collect();
        needs.extend(
            self.side_loads.contains(&SideLoad::FileSystem).then_some(Capabilities::Mounts),
        );
        needs.sort_unstable();
        needs.dedup();
        needs
    }

    /// Time allowed for the scrub to repair what its faults have damaged.
    pub(crate) fn repaired_within(&self) -> Duration {
        let damages = self.steps.iter().any(|step| step.fault == FaultVerb::FlipBits);
        if damages { self.whole_within } else { Duration::ZERO }
    }

    /// Arguments with which `ashlar dev` starts a suitable region.
    #[must_use]
    pub fn region(&self) -> String {
        self.own_region()
            .map_or_else(|| format!("--netns --nodes {}", self.nodes_min.max(4)), str::to_owned)
    }

    /// Those arguments, if it should not share its region with other scenarios.
    #[must_use]
    pub fn own_region(&self) -> Option<&str> {
        self.outage.as_ref().map(|outage| outage.region.as_str()).or(self.region.as_deref())
    }

    /// The same scenario with every step delayed. The intervals stay, because the limits depend on them.
    #[must_use]
    pub fn later(&self, by: Duration) -> Self {
        let mut later = self.clone();
        for step in &mut later.steps {
            step.at = step.at.saturating_add(by);
        }
        for flood in &mut later.floods {
            flood.at = flood.at.saturating_add(by);
        }
        later
    }

    /// The injections in order: the time, the step's position in the file, and the step.
    #[must_use]
    pub fn schedule(&self) -> Vec<(Duration, usize, &FaultStep)> {
        let mut all: Vec<(Duration, usize, &FaultStep)> = Vec::new();
        for (number, step) in self.steps.iter().enumerate() {
            let at = |n| step.at.saturating_add(step.every.saturating_mul(n));
            all.extend((0..step.times).map(|n| (at(n), number, step)));
        }
        // Stable sort: simultaneous steps keep their order in the file.
        all.sort_by_key(|(at, ..)| *at);
        all
    }
}

/// The failover target of docs/internals/design.md.
fn stall_max_usual() -> Duration {
    Duration::from_secs(4)
}

fn whole_within_usual() -> Duration {
    Duration::from_secs(120)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "about = \"x\"\nstall-max = \"5s\"\n";

    fn read(steps: &str) -> Result<Scenario, String> {
        Scenario::parse("mine", &format!("{HEAD}{steps}")).map_err(|error| error.to_string())
    }

    #[test]
    fn every_scenario_of_this_build_is_valid_and_runs_somewhere() {
        let all = Scenario::all().unwrap();
        assert!(all.iter().all(|scenario| !scenario.backends().is_empty()));
        assert!(all.is_sorted_by_key(|scenario| scenario.name.clone()));
        assert_eq!(Scenario::named("kill-primary").unwrap().backends().len(), 3);
        let cut = Scenario::named("cut-primary-network").unwrap();
        assert_eq!(cut.backends(), [BackendKind::Compose, BackendKind::Netns]);
        assert_eq!(Scenario::named("one-way-cut").unwrap().backends(), cut.backends());
        assert!(matches!(Scenario::named("meteor"), Err(ScenarioError::Unknown(_))));
    }

    #[test]
    fn a_scenario_that_allows_longer_stalls_than_the_design_says_why() {
        for scenario in Scenario::all().unwrap() {
            let before = scenario.text.lines().take_while(|line| !line.starts_with("stall-max"));
            let says_why = before.last().unwrap().starts_with("# ");
            assert!(scenario.stall_max <= stall_max_usual() || says_why, "{}", scenario.name);
        }
    }

    #[test]
    fn the_scenario_in_the_manual_is_valid() {
        let page = include_str!("../../../docs/operate/chaos.md");
        let (_, rest) = page.split_once("```toml\n").unwrap();
        let scenario = Scenario::parse("manual", rest.split_once("```").unwrap().0).unwrap();
        assert_eq!((scenario.steps.len(), scenario.schedule().len()), (2, 4));
        let list = include_str!("../../../docs/benchmarks/stalls.md");
        for known in Scenario::all().unwrap() {
            assert!(
                list.split('`').any(|text| text == known.name)
                    || page.contains(&format!("| `{}` |", known.name)),
                "{}",
                known.name
            );
        }
    }

    #[test]
    fn a_limit_needs_the_control_plane_at_its_beginning_and_end() {
        let with_kill_at = |at: &str| {
            read(&format!(
                "[[step]]\nat = \"2s\"\nfault = \"close\"\nof = \"node:1\"\nfor = \"9s\"\n\
                 [[step]]\nat = \"{at}\"\nfault = \"kill\"\nof = \"members\"\nfor = \"4s\"\n"
            ))
        };
        assert!(with_kill_at("3s").is_ok());
        for at in ["1s", "8s"] {
            assert!(with_kill_at(at).unwrap_err().contains("step 1: an operator's limit"), "{at}");
        }
    }

    #[test]
    fn strikes_are_in_the_order_of_their_times() {
        let scenario = read(
            "[[step]]\nat = \"3s\"\nfault = \"kill\"\nof = \"primary\"\nfor = \"1s\"\ntimes = 2\n\
             every = \"4s\"\n[[step]]\nat = \"5s\"\nfault = \"pause\"\nof = \"node:2\"\nfor = \"1s\"\n",
        );
        let scenario = scenario.unwrap();
        let injections = scenario.schedule();
        let injections: Vec<_> =
            injections.iter().map(|(at, _, step)| (at.as_secs(), step.of)).collect();
        let wanted =
            [(3, FaultTarget::Primary), (5, FaultTarget::Node(2)), (7, FaultTarget::Primary)];
        assert_eq!(injections, wanted);
        let later = scenario.later(Duration::from_secs(10));
        let later: Vec<u64> = later.schedule().iter().map(|(at, ..)| at.as_secs()).collect();
        assert_eq!(later, [13, 15, 17]);
    }

    #[test]
    fn mistakes_are_named_with_their_step() {
        for (step, word) in [
            ("", "no [[step]]"),
            ("[[flood]]\ncallers = 0\nfor = \"1s\"", "1 to 10000"),
            (&"[[flood]]\ncallers = 1\nfor = \"1s\"\n".repeat(2), "must end before"),
            ("region = \"--dir x\"\n[noisy-neighbour]\nturns = 1", "not --dir"),
            ("[[step]]\nfault = \"kill\"\nof = \"client\"\nfor = \"1s\"", "file-system"),
            ("[[step]]\nfault = \"cpu\"\nof = \"nodes\"\nfor = \"1s\"", "need `percent`"),
            ("step = []", "no [[step]]"),
            ("side-loads = [\"tea\"]", "expected one of `one-block`"),
            (
                "side-loads = [\"trims\", \"trims\"]\n[[step]]\nfault = \"restart\"\nof = \"leader\"",
                "names `trims` twice",
            ),
            ("[[step]]\nfault = \"kill\"\nof = \"primary\"", "step 1: `for` is missing"),
            ("[[step]]\nfault = \"kill\"\nof = \"king\"\nfor = \"1s\"", "`king` is not a target"),
            ("[[step]]\nfault = \"kill\"\nof = \"node:x\"\nfor = \"1s\"", "is not a target"),
            ("[[step]]\nfault = \"cut\"\nof = \"primary\"\nfor = \"1s\"", "needs `network`"),
            ("[[step]]\nfault = \"kill\"\nof = \"leader\"\nfor = \"1\"", "is not a time"),
            ("[[step]]\nfault = \"kill\"\nof = \"leader\"\nfor = \"1s\"\ntimes = 2", "`every`"),
            ("[[step]]\nfault = \"kill\"\nof = \"leader\"\nfor = \"1s\"\nway = \"in\"", "`cut`"),
            ("[[step]]\nfault = \"kill\"\nof = \"leader\"\nfor = \"1s\"\npercent = 1", "`loss`"),
            ("[[step]]\nfault = \"close\"\nof = \"leader\"\nfor = \"1s\"", "only nodes"),
            ("[[step]]\nfault = \"limit-searches\"\nof = \"leader\"", "`per-second`"),
            ("[[step]]\nfault = \"limit-searches\"\nof = \"nodes\"\nper-second = 0", "whole zone"),
            (
                "[[step]]\nfault = \"restart\"\nof = \"leader\"\ntimes = 4\nevery = \"3600s\"",
                "two hours",
            ),
            ("idle-clients = 1\n[[step]]\nfault = \"restart\"\nof = \"leader\"", "`idle-volumes`"),
            ("[at-least]\nmiracles = 1", "expected one of `dead-nodes`"),
            ("[[step]]\nfault = \"melt\"\nof = \"leader\"", "melt"),
            ("[[step]]\nfault = \"restart\"\nof = \"leader\"\nlong = 1", "long"),
        ] {
            let error = read(step).unwrap_err();
            assert!(error.contains(word), "{step}: {error}");
        }
    }

    #[test]
    fn logs_of_members_are_not_damaged_and_disks_never_stand_still_for_long() {
        let step = |fault: &str, of: &str, lasts: &str| {
            read(&format!("[[step]]\nfault = \"{fault}\"\nof = \"{of}\"\nfor = \"{lasts}\""))
        };
        for fault in ["disk-stall", "disk-full", "disk-error", "power-cut"] {
            let scenario = step(fault, "leader", "60s").unwrap();
            assert_eq!(
                (scenario.needs(), scenario.backends().len()),
                (vec![Capabilities::Disks], 3)
            );
        }
        for fault in ["flip-bits", "disk-replace", "disk-swap"] {
            assert_eq!(step(fault, "primary", "1s").unwrap().needs(), [Capabilities::Disks]);
            assert!(step(fault, "leader", "1s").unwrap_err().contains("needs an operator"));
        }
        assert!(step("disk-stall", "primary", "61s").unwrap_err().contains("at most 60s"));
        assert!(step("kill", "primary", "61s").unwrap().needs().is_empty());
    }

    #[test]
    fn a_clock_jumps_by_a_time_and_only_where_processes_have_their_own() {
        let step =
            |rest: &str| read(&format!("[[step]]\nof = \"leader\"\nfor = \"1s\"\nfault = {rest}"));
        let scenario = step("\"clock-jump\"\nby = \"-10y\"").unwrap();
        assert_eq!(scenario.needs(), [Capabilities::Clocks]);
        for (wrong, word) in [
            ("\"clock-jump\"", "requires it"),
            ("\"clock-jump\"\nby = \"10y\"", "is not a clock jump"),
            ("\"kill\"\nby = \"+10y\"", "only valid with `clock-jump`"),
            ("\"clock-drift\"", "requires it"),
            ("\"clock-drift\"\ndrift = 0", "1 to 50"),
            ("\"clock-drift\"\ndrift = -128", "1 to 50"),
            ("\"clock-drift\"\ndrift = 10", "at least 3s"),
            ("\"kill\"\ndrift = 10", "only valid with `clock-drift`"),
        ] {
            let error = step(wrong).unwrap_err();
            assert!(error.contains(word), "{wrong}: {error}");
        }
    }

    #[test]
    fn loss_rate_and_delay_need_a_network_and_an_amount_and_run_where_networks_can_be_hurt() {
        let step = |rest: &str| {
            read(&format!("[[step]]\nof = \"primary\"\nfor = \"1s\"\nnetwork = \"both\"\n{rest}"))
        };
        let slow = "fault = \"rate\"\nmbit = 10\nway = \"in\"";
        let late = "fault = \"delay\"\nmillis = 40";
        let overtaken = "fault = \"delay\"\nmillis = 40\npercent = 20";
        let apart = "fault = \"loss\"\npercent = 100\nwith = \"secondary\"";
        for good in ["fault = \"loss\"\npercent = 30", slow, late, overtaken, apart] {
            assert_eq!(
                step(good).unwrap().backends(),
                [BackendKind::Compose, BackendKind::Netns],
                "{good}"
            );
        }
        for (wrong, word) in [
            ("fault = \"loss\"", "`percent`"),
            ("fault = \"loss\"\npercent = 100", "at most 99"),
            ("fault = \"loss\"\npercent = 10\nmbit = 1", "`mbit` is only valid with `rate`"),
            ("fault = \"loss\"\npercent = 9\nwith = \"nodes\"", "a single process"),
            ("fault = \"cut\"\nabove = 900", "only valid with `loss`"),
            ("fault = \"rate\"", "`mbit`"),
            ("fault = \"rate\"\nmbit = 0", "at least 1"),
            (
                "fault = \"rate\"\nmbit = 1\npercent = 10",
                "only valid with `loss`, `delay` and `cpu`",
            ),
            ("fault = \"delay\"", "`millis`"),
            ("fault = \"delay\"\nmillis = 40\nway = \"in\"", "`way` is only valid with"),
            ("fault = \"delay\"\nmillis = 10001", "at most 10000"),
            ("fault = \"delay\"\nmillis = 40\npercent = 100", "at most 99"),
        ] {
            let error = step(wrong).unwrap_err();
            assert!(error.contains(word), "{wrong}: {error}");
        }
    }
}

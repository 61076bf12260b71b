//! The processes that a drill may target, and the check that a scenario stays within them.
//!
//! Some targets, such as `node:2`, are known in advance. Roles, such as `primary`, are resolved at injection time, when
//! `storm.rs` searches only the drill's processes.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{DrillError, DrillOptions};
use crate::region::backends::{ProcessRole, RegionProcess, RunningRegion};
use crate::scenario::{FaultStep, FaultTarget, FaultVerb, Scenario};

/// The processes of a zone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scope {
    /// Those that may be targeted.
    pub(crate) named: Vec<RegionProcess>,
    /// All others.
    others: Vec<RegionProcess>,
}

impl Scope {
    /// The processes that the operator has named.
    pub(crate) fn new(
        region: &RunningRegion,
        zone: &str,
        options: &DrillOptions,
    ) -> Result<Self, DrillError> {
        let mut scope = Self::default();
        let in_zone = region.processes.iter().filter(|process| process.zone == zone);
        scope.others.extend(in_zone.cloned());
        let members = options.members.iter().map(|word| ("member", word));
        for (noun, word) in options.nodes.iter().map(|word| ("node", word)).chain(members) {
            if let Some(at) = scope.others.iter().position(|other| is_called(other, noun, word)) {
                scope.named.push(scope.others.remove(at));
            } else if !scope.named.iter().any(|named| is_called(named, noun, word)) {
                let what = format!("{noun} {word}");
                return Err(DrillError::Unknown { zone: zone.to_owned(), what });
            }
        }
        Ok(scope)
    }

    /// Names of the processes that may be targeted.
    pub(crate) fn names(&self) -> Vec<String> {
        names(self.named.iter())
    }

    /// Numbers of the nodes that may be targeted.
    pub(crate) fn nodes(&self) -> BTreeSet<u32> {
        let number = |process: &RegionProcess| match process.role {
            ProcessRole::Node(id) => Some(id),
            ProcessRole::Member { .. } | ProcessRole::Client => None,
        };
        self.named.iter().filter_map(number).collect()
    }

    /// Names of the processes that a target may resolve to.
    pub(crate) fn candidates(&self, target: FaultTarget) -> Vec<String> {
        names(self.named.iter().filter(|process| may_be(target, &process.role)))
    }

    /// Whether the scenario targets only these processes.
    ///
    /// # Errors
    /// What else it would target, as the end of a sentence that begins with the scenario.
    pub(crate) fn check(&self, scenario: &Scenario) -> Result<(), String> {
        scenario.steps.iter().try_for_each(|step| self.check_step(step))?;
        let (needed, nodes) = (nodes_needed(scenario), self.nodes().len());
        if needed > nodes {
            return Err(format!(
                "targets {needed} nodes at once, but the drill allows only {nodes}"
            ));
        }
        Ok(())
    }

    fn check_step(&self, step: &FaultStep) -> Result<(), String> {
        let (fault, target) = (step.fault, step.of);
        if !is_undone(fault) {
            return Err(format!("uses {fault}: healing may not undo all its effects"));
        }
        let others = names(self.others.iter().filter(|other| may_be(target, &other.role)));
        if !target.is_role() && !others.is_empty() {
            return Err(format!(
                "targets {target}, but the drill does not allow {}",
                others.join(", ")
            ));
        }
        let mut struck = std::iter::once(target).chain(step.with);
        match struck.find(|target| self.candidates(*target).is_empty()) {
            Some(target) => {
                Err(format!("targets {target}, which cannot be any of the allowed processes"))
            }
            None => Ok(()),
        }
    }

    /// Maximum number of processes of a kind that are down at once. A process whose fault has ended still counts while
    /// other faults last, because its replicas are awaited only after those (`storm.rs`).
    pub(crate) fn away_at_once(
        &self,
        scenario: &Scenario,
        is_kind: fn(&ProcessRole) -> bool,
    ) -> usize {
        let named = self.named.iter().filter(|process| is_kind(&process.role));
        let (mut known, mut roles) = (BTreeSet::new(), Vec::new());
        let (mut most, mut until) = (0, Duration::ZERO);
        for (at, _, step) in scenario.schedule() {
            if at > until {
                known.clear();
                roles.clear();
            }
            until = until.max(at.saturating_add(step.lasts));
            let found = names(named.clone().filter(|process| may_be(step.of, &process.role)));
            // Simultaneous steps resolve a role to the same process.
            let role = (step.of, if step.same_target { step.at } else { at });
            if !step.of.is_role() && !step.one_by_one {
                known.extend(found);
            } else if !found.is_empty() && !roles.contains(&role) {
                roles.push(role);
            }
            most = most.max(known.len() + roles.len());
        }
        most.min(named.count())
    }
}

/// Minimum number of nodes that the scenario needs: those that it targets at the same time in different roles.
fn nodes_needed(scenario: &Scenario) -> usize {
    let roles = [FaultTarget::Primary, FaultTarget::Secondary, FaultTarget::OtherSecondary];
    let struck = |moment: Duration| {
        let lasting = scenario.steps.iter().filter(|step| lasts_at(step, moment));
        let is_affected = |role: FaultTarget| {
            lasting.clone().any(|step| step.of == role || step.with == Some(role))
        };
        roles.into_iter().filter(|role| is_affected(*role)).count()
    };
    scenario.steps.iter().map(|step| struck(step.at)).max().unwrap_or_default()
}

/// Whether healing the fault restores the region's previous state.
fn is_undone(fault: FaultVerb) -> bool {
    matches!(
        fault,
        FaultVerb::Kill
            | FaultVerb::Stop
            | FaultVerb::Pause
            | FaultVerb::Restart
            | FaultVerb::Cut
            | FaultVerb::Loss
            | FaultVerb::Rate
            | FaultVerb::Delay
            | FaultVerb::NoDescriptors
            | FaultVerb::NoMemory
            | FaultVerb::Cpu
            | FaultVerb::DiskStall
            | FaultVerb::DiskFull
            | FaultVerb::DiskError
            | FaultVerb::PowerCut
    )
}

/// Whether the process is a storage node.
pub(crate) fn is_node(role: &ProcessRole) -> bool {
    matches!(role, ProcessRole::Node(_))
}

/// Whether the process is a member of the control plane.
pub(crate) fn is_member(role: &ProcessRole) -> bool {
    matches!(role, ProcessRole::Member { .. })
}

/// Whether one of a step's injections may be active at this moment.
fn lasts_at(step: &FaultStep, moment: Duration) -> bool {
    let last = step.every.saturating_mul(step.times.saturating_sub(1));
    let end = step.at.saturating_add(last).saturating_add(step.lasts);
    (step.at..=end).contains(&moment)
}

/// Whether a target can be a process with this role.
fn may_be(target: FaultTarget, role: &ProcessRole) -> bool {
    match (target, role) {
        (FaultTarget::Node(number), ProcessRole::Node(id)) => number == *id,
        (FaultTarget::Member(number), ProcessRole::Member { id, .. }) => number == *id,
        (
            FaultTarget::Primary
            | FaultTarget::Secondary
            | FaultTarget::OtherSecondary
            | FaultTarget::Nodes
            | FaultTarget::SomeNodes(_),
            ProcessRole::Node(_),
        )
        | (FaultTarget::Leader | FaultTarget::Members, ProcessRole::Member { .. }) => true,
        _ => false,
    }
}

/// Whether the user's word refers to this process: by its name, with or without the zone, or by its number.
fn is_called(process: &RegionProcess, noun: &str, word: &str) -> bool {
    let number = match &process.role {
        ProcessRole::Node(id) if noun == "node" => u64::from(*id),
        ProcessRole::Member { id, .. } if noun == "member" => *id,
        _ => return false,
    };
    let word = word.strip_prefix(&format!("{}-", process.zone)).unwrap_or(word);
    let word = word.strip_prefix(&format!("{noun}-")).unwrap_or(word);
    word.parse() == Ok(number)
}

fn names<'a>(processes: impl Iterator<Item = &'a RegionProcess>) -> Vec<String> {
    processes.map(|process| process.name.clone()).collect()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::region::backends::BackendKind;
    use crate::region::backends::fake::FakeBackend;
    use std::path::PathBuf;
    use std::sync::Arc;

    /// A region with zone a, which has four nodes and three members, and a node in zone b.
    pub(crate) fn region() -> RunningRegion {
        let process = |zone: &str, noun: &str, role| RegionProcess {
            name: format!("{zone}-{noun}"),
            zone: zone.to_owned(),
            role,
            links: Vec::new(),
        };
        let nodes = (1..=4).map(|id| process("a", &format!("node-{id}"), ProcessRole::Node(id)));
        let member = |id| ProcessRole::Member { id, endpoint: String::new() };
        let members = (1..=3).map(|id| process("a", &format!("member-{id}"), member(id)));
        let other = process("b", "node-5", ProcessRole::Node(5));
        RunningRegion {
            kind: BackendKind::Netns,
            processes: nodes.chain(members).chain([other]).collect(),
            backend: Arc::new(FakeBackend::new(false)),
            undo: PathBuf::from("/nonexistent/chaos"),
        }
    }

    /// The scope for these command-line arguments.
    pub(crate) fn scope(nodes: &str, members: &str) -> Result<Scope, DrillError> {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        let options = DrillOptions {
            nodes: words(nodes),
            members: words(members),
            ..DrillOptions::default()
        };
        Scope::new(&region(), "a", &options)
    }

    #[test]
    fn processes_are_named_as_in_other_commands() {
        let scope = scope("node-1 a-node-3 4 node-4", "2").unwrap();
        assert_eq!(scope.names(), ["a-node-1", "a-node-3", "a-node-4", "a-member-2"]);
        assert_eq!(scope.nodes(), BTreeSet::from([1, 3, 4]));
        for (nodes, members) in [("node-5", ""), ("b-node-1", ""), ("member-1", ""), ("", "node-1")]
        {
            let error = self::scope(nodes, members).unwrap_err().to_string();
            assert!(error.starts_with("zone a has no "), "{error}");
        }
    }

    #[test]
    fn a_scenario_that_needs_other_processes_is_refused_with_their_names() {
        let refused = |name: &str, nodes: &str, members: &str| {
            let scenario = Scenario::named(name).unwrap();
            scope(nodes, members).unwrap().check(&scenario).err().unwrap_or_default()
        };
        assert_eq!(refused("kill-primary", "1", ""), "");
        assert_eq!(
            refused("kill-all-nodes", "1 2", ""),
            "targets nodes, but the drill does not allow a-node-3, a-node-4"
        );
        assert_eq!(refused("kill-all-nodes", "1 2 3 4", ""), "");
        assert_eq!(
            refused("three-of-ten-nodes-killed", "1 2 3", ""),
            "targets nodes:3, but the drill does not allow a-node-4"
        );
        let leader = "targets leader, which cannot be any of the allowed processes";
        assert_eq!(refused("kill-primary-and-leader", "1", ""), leader);
        assert_eq!(refused("kill-primary-and-leader", "1", "1"), "");
        let majority = refused("majority-of-members-away", "", "1 3");
        assert_eq!(majority, "targets member:2, but the drill does not allow a-member-2");
        let two = "targets 2 nodes at once, but the drill allows only 1";
        assert_eq!(refused("cut-two-nodes", "1", ""), two);
        assert_eq!(refused("cut-two-nodes", "1 2", ""), "");
        assert_eq!(refused("secondary-vanishes", "1", ""), "", "one node with two faults");
    }

    #[test]
    fn a_role_that_is_struck_again_needs_no_second_node() {
        let text = "about = \"x\"\nstall-max = \"5s\"\n[[step]]\nfault = \"cut\"\nof = \"primary\"\n\
                    network = \"primary\"\nfor = \"5s\"\n[[step]]\nat = \"1s\"\nfault = \"kill\"\n\
                    of = \"primary\"\nfor = \"1s\"\n";
        let scenario = Scenario::parse("mine", text).unwrap();
        let (one, two) = (scope("1", "").unwrap(), scope("1 2", "").unwrap());
        assert_eq!(one.check(&scenario), Ok(()));
        assert_eq!(
            (one.away_at_once(&scenario, is_node), two.away_at_once(&scenario, is_node)),
            (1, 2)
        );
    }

    #[test]
    fn processes_that_are_away_together_are_counted() {
        let away = |name: &str, is_kind: fn(&ProcessRole) -> bool| {
            let scenario = Scenario::named(name).unwrap();
            scope("1 2 3 4", "1 2 3").unwrap().away_at_once(&scenario, is_kind)
        };
        assert_eq!((away("kill-primary", is_node), away("kill-primary", is_member)), (1, 0));
        assert_eq!(away("two-nodes-one-after-the-other", is_node), 1);
        assert_eq!(away("kill-and-cut", is_node), 2);
        assert_eq!(away("kill-all-nodes", is_node), 4);
        assert_eq!(away("restart-all-nodes-one-by-one", is_node), 1);
        assert_eq!(away("majority-of-members-away", is_member), 2);
        assert_eq!(away("kill-leaders-in-a-row", is_member), 1);
        // The third one is killed while the second is being filled, and the first is still cut off.
        let text = "about = \"x\"\nstall-max = \"5s\"\n[[step]]\nfault = \"cut\"\nof = \"node:1\"\n\
                    network = \"both\"\nfor = \"20s\"\n[[step]]\nat = \"1s\"\nfault = \"kill\"\n\
                    of = \"primary\"\nfor = \"1s\"\ntimes = 2\nevery = \"5s\"\n";
        let scenario = Scenario::parse("mine", text).unwrap();
        assert_eq!(scope("1 2 3 4", "").unwrap().away_at_once(&scenario, is_node), 3);
    }
}

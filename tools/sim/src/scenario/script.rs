//! Executes the steps of a scenario, and checks the required results.

use super::{AffectedNetworks, CutDirection, ScenarioStep, SimScenario, StepVerb};
use crate::client::attached::FIRST;
use crate::faults::SimFault;
use crate::net::{Impairment, SimHost, SimWire};
use crate::node::SimNode;
use crate::node::disk::WriteFault;
use crate::operator::limit::LimitRequest;
use crate::run::InjectedBug;
use crate::world::World;
use ashlar_types::message::data::Network;
use ashlar_types::{ChunkId, ChunkIndex, NodeId, Time};
use serde::Deserialize;
use std::time::Duration;

/// A protocol event of the first chunk that can trigger a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ProtocolTrigger {
    /// The primary has sent a write to its secondaries; its own journal has not taken it.
    Mirrored,
    /// The primary's own journal has a write that no secondary has acknowledged.
    Journalled,
    /// Every in-sync replica has a write, which is about to be acknowledged to the client.
    Committed,
    /// A new primary has begun to open its term.
    Opening,
    /// A learner receives copies.
    Filling,
    /// A learner has so many copies that its primary would rather wait for it than start over elsewhere.
    FarFilled,
    /// A promotion was proposed.
    Proposed,
    /// Another primary was elected.
    Elected,
}

/// A step that has to occur again.
#[derive(Clone, Copy, Debug)]
struct WaitingStep {
    step: usize,
    struck: u32,
    due: Time,
}

/// The remaining steps.
#[derive(Debug)]
pub(crate) struct Script {
    steps: Vec<ScenarioStep>,
    waiting: Vec<WaitingStep>,
    moments: Vec<ProtocolTrigger>,
    /// The scenario has ended: no more steps occur.
    over: bool,
}

impl Script {
    pub(crate) fn new(steps: &[ScenarioStep], begun: Time) -> Self {
        let waiting = steps
            .iter()
            .enumerate()
            .map(|(step, text)| WaitingStep { step, struck: 0, due: begun + text.at })
            .collect();
        Self { steps: steps.to_vec(), waiting, moments: Vec::new(), over: false }
    }

    /// Ends the scenario.
    pub(crate) const fn end(&mut self) {
        self.over = true;
    }

    /// Human-readable list of steps that occurred less often than required.
    fn unreached(&self) -> Vec<String> {
        let text = |waiting: &WaitingStep| {
            let step = self.steps.get(waiting.step);
            let verb = step.map(|step| (step.verb, step.of, step.times));
            format!("step {} {verb:?} was injected {} times", waiting.step + 1, waiting.struck)
        };
        self.waiting.iter().map(text).collect()
    }
}

impl World {
    /// Notes a protocol event that a step may wait for.
    pub(crate) fn moment(&mut self, chunk: ChunkId, moment: ProtocolTrigger) {
        if let Some(script) = &mut self.script
            && chunk.index == ChunkIndex(0)
        {
            script.moments.push(moment);
        }
    }

    /// Executes all steps that are due. Called after each event.
    pub(crate) fn play(&mut self) {
        let Some(mut script) = self.script.take() else { return };
        let moments = core::mem::take(&mut script.moments);
        if script.over {
            self.script = Some(script);
            return;
        }
        let now = self.now;
        let mut faults = Vec::new();
        script.waiting.retain_mut(|waiting| {
            let Some(step) = script.steps.get(waiting.step) else { return false };
            // Last, because it looks at every replica, and this runs after each event.
            let ready = waiting.due <= now
                && step.on.is_none_or(|moment| moments.contains(&moment))
                && (!step.busy || self.is_busy());
            let struck = if ready { self.faults_of(step, waiting.struck) } else { Vec::new() };
            if struck.is_empty() {
                return true;
            }
            faults.extend(struck);
            waiting.struck += 1;
            waiting.due = now + step.every;
            waiting.struck < step.times
        });
        self.script = Some(script);
        let struck = !faults.is_empty();
        for fault in faults {
            self.journal.remark(now, &format!("injecting: {fault:?}"));
            self.tally.count_injection(fault.name());
            self.note_injection();
            if self.bug != InjectedBug::IdleFaults {
                self.inject(fault);
            }
        }
        if struck {
            self.note_holders_down();
        }
    }

    /// Whether writes to the first chunk are in progress.
    fn is_busy(&self) -> bool {
        let waits = self.client().is_some_and(|client| client.unfinished() > 0);
        let uncommitted = |node: &SimNode| {
            node.core().is_some_and(|core| {
                core.reports().any(|report| {
                    report.chunk.index == ChunkIndex(0)
                        && core.durable(report.chunk).is_some_and(|d| !d.uncommitted.is_empty())
                })
            })
        };
        waits && self.nodes.values().any(uncommitted)
    }

    /// The current faults of a step; none if it has no target.
    fn faults_of(&self, step: &ScenarioStep, turn: u32) -> Vec<SimFault> {
        let targets = self.aim(step.of, turn);
        let length = step.length;
        match step.verb {
            StepVerb::Cut => {
                self.wires_of(step, &targets, &|wires| SimFault::Cut { wires, length })
            }
            StepVerb::Firewall => {
                self.wires_of(step, &targets, &|wires| SimFault::Firewall { wires, length })
            }
            StepVerb::Clog => self.wires_of(step, &targets, &|wires| SimFault::Clog {
                wires,
                length,
                breaks: false,
            }),
            StepVerb::HalfOpen => self.wires_of(step, &targets, &|wires| SimFault::Clog {
                wires,
                length,
                breaks: true,
            }),
            StepVerb::SlowWires | StepVerb::LoseOnWires | StepVerb::LosePackets => {
                let impairment = impairment_of(step);
                self.wires_of(step, &targets, &|wires| SimFault::Impair {
                    wires,
                    impairment,
                    length,
                })
            }
            StepVerb::Lose => vec![SimFault::Lose { one_in: step.amount, length }],
            StepVerb::Reattach => vec![SimFault::Reattach { length }],
            StepVerb::RestartClient => vec![SimFault::RestartClient { client: FIRST }],
            StepVerb::Flood => vec![SimFault::Flood { callers: step.amount, length }],
            StepVerb::Salvage => vec![SimFault::Salvage],
            StepVerb::LimitSearches => {
                vec![SimFault::Limit(LimitRequest::Searches(
                    u32::try_from(step.amount).unwrap_or(u32::MAX),
                ))]
            }
            StepVerb::LimitIops => {
                vec![SimFault::LimitVolume { iops: step.amount, bytes_per_second: 0 }]
            }
            StepVerb::CloseNodes => vec![SimFault::Limit(LimitRequest::CloseNodes)],
            StepVerb::LookAtStatus => vec![SimFault::LookAtStatus],
            StepVerb::Grow => vec![SimFault::Grow { chunks: step.amount }],
            StepVerb::ShortLived => vec![SimFault::ShortLived { chunks: step.amount, length }],
            StepVerb::CutOff => vec![SimFault::CutOff { length }],
            StepVerb::CancelDrain => {
                self.drains.nodes().map(|node| SimFault::Drain { node, cancel: true }).collect()
            }
            StepVerb::RemoveNode => {
                self.drains.nodes().map(|node| SimFault::RemoveNode { node }).collect()
            }
            StepVerb::Join => self.late.iter().map(|node| SimFault::Join { node: *node }).collect(),
            StepVerb::RotEverywhere => vec![SimFault::RotEverywhere],
            StepVerb::PutDisk => self.disk_put(step, &targets),
            verb => targets
                .iter()
                .filter_map(|host| match host {
                    SimHost::Node(node) => self.of_node(verb, *node, step),
                    SimHost::Member(member) => Self::of_member(verb, *member, step),
                    SimHost::Client(_) => Self::of_any(verb, *host, step),
                })
                .collect(),
        }
    }

    fn of_node(&self, verb: StepVerb, node: NodeId, step: &ScenarioStep) -> Option<SimFault> {
        if !self.nodes.get(&node).is_some_and(SimNode::is_up) {
            return None;
        }
        let (away, length) = (step.length, step.length);
        let host = SimHost::Node(node);
        match verb {
            StepVerb::Kill => Some(SimFault::Crash { node, away }),
            StepVerb::Stop => Some(SimFault::Stop { node, away }),
            StepVerb::PowerOff => Some(SimFault::PowerOff { node, away }),
            StepVerb::Tear => Some(SimFault::Tear { node, away }),
            StepVerb::Slow => {
                Some(SimFault::Slow { host, factor: u32::try_from(step.amount).ok()?, length })
            }
            StepVerb::TurnAway => Some(SimFault::TurnAway { node, length }),
            StepVerb::StallDisk => Some(SimFault::StallDisk { node, length }),
            StepVerb::StallCore => Some(SimFault::StallCore { node, length }),
            StepVerb::LateReads => Some(SimFault::LateReads { node, length }),
            StepVerb::FailReads => Some(SimFault::FailReads { node, length }),
            StepVerb::FailSync => Some(SimFault::FailSync { node, away }),
            StepVerb::Rot => Some(SimFault::Rot { node }),
            StepVerb::LoseWrite => Some(SimFault::SpoilWrite { node, how: WriteFault::Lost }),
            StepVerb::MisdirectWrite => {
                Some(SimFault::SpoilWrite { node, how: WriteFault::Misdirected })
            }
            StepVerb::ShowOld => Some(SimFault::ShowOld { node, length }),
            StepVerb::Differ => Some(SimFault::Differ { node }),
            StepVerb::FillDisk => Some(SimFault::FillDisk { node, length }),
            StepVerb::ShortOfSpace => Some(SimFault::ShortOfSpace { node, length }),
            StepVerb::LoseRecords => Some(SimFault::LoseRecords { node, away }),
            StepVerb::NewDisk => Some(SimFault::NewDisk { node, away }),
            StepVerb::ShareHost => Some(SimFault::ShareHost { node, length }),
            StepVerb::Drain => Some(SimFault::Drain { node, cancel: false }),
            StepVerb::Drift => {
                Some(SimFault::Drift { node, permille: i64::try_from(step.amount).ok()? })
            }
            of_any => Self::of_any(of_any, host, step),
        }
    }

    fn of_member(verb: StepVerb, member: u64, step: &ScenarioStep) -> Option<SimFault> {
        let host = SimHost::Member(member);
        let (away, length) = (step.length, step.length);
        match verb {
            StepVerb::Kill | StepVerb::PowerOff => Some(SimFault::CrashMember { member, away }),
            StepVerb::ReplaceMember => Some(SimFault::ReplaceMember { member }),
            StepVerb::LoseOtherMembers => Some(SimFault::LoseOtherMembers { left: member, away }),
            StepVerb::RotLog => Some(SimFault::RotLog { member, away }),
            StepVerb::Tear => Some(SimFault::TearLog { member }),
            StepVerb::FillDisk => Some(SimFault::FillLog { member, length }),
            StepVerb::Slow => {
                Some(SimFault::Slow { host, factor: u32::try_from(step.amount).ok()?, length })
            }
            StepVerb::JumpClock => {
                let seconds = i64::try_from(step.amount).ok()?;
                Some(SimFault::JumpClock { member, seconds, length })
            }
            of_any => Self::of_any(of_any, host, step),
        }
    }

    /// Faults that can affect all kinds of processes.
    fn of_any(verb: StepVerb, host: SimHost, step: &ScenarioStep) -> Option<SimFault> {
        let length = step.length;
        match verb {
            StepVerb::Pause => Some(SimFault::Pause { host, length }),
            StepVerb::NoDescriptors => Some(SimFault::NoDescriptors { host, length }),
            StepVerb::Starve => {
                Some(SimFault::Starve { host, factor: step.amount.try_into().ok()?, length })
            }
            _not_of_all => None,
        }
    }

    /// Wires between the targets and the other side of a step.
    fn wires_of(
        &self,
        step: &ScenarioStep,
        targets: &[SimHost],
        fault: &dyn Fn(Vec<SimWire>) -> SimFault,
    ) -> Vec<SimFault> {
        let others = self.aim(step.from, 0);
        let networks: &[Network] = match step.networks {
            AffectedNetworks::Both => &[Network::Primary, Network::Replication],
            AffectedNetworks::Primary => &[Network::Primary],
            AffectedNetworks::Replication => &[Network::Replication],
        };
        let mut wires = Vec::new();
        for target in targets {
            // If both sides are the same hosts, these are cut off from each other; otherwise the targets still
            // reach each other.
            let alike = step.of == step.from;
            let other_side =
                |other: &&SimHost| *other != target && (alike || !targets.contains(other));
            for other in others.iter().filter(other_side) {
                for network in networks {
                    let out = SimWire { from: *target, to: *other, network: *network };
                    match step.way {
                        CutDirection::Both => wires.extend([out, out.back()]),
                        CutDirection::Out => wires.push(out),
                        CutDirection::In => wires.push(out.back()),
                    }
                }
            }
        }
        if wires.is_empty() { Vec::new() } else { vec![fault(wires)] }
    }

    /// Checks a run against the required results of its scenario.
    pub(crate) fn check_script(&mut self, scenario: &SimScenario) {
        let unreached = self.script.as_ref().map(Script::unreached).unwrap_or_default();
        for text in unreached {
            self.checker.violated(self.now, "fault did not strike", text);
        }
        for (what, least) in &scenario.expect.at_least {
            let count = self.tally.of(what);
            if count < *least {
                let detail = format!("{what}: {count}, at least {least} expected");
                self.checker.violated(self.now, "fault showed nothing", detail);
            }
        }
        for (what, most) in &scenario.expect.at_most {
            let count = self.tally.of(what);
            if count > *most {
                let detail = format!("{what}: {count}, at most {most} allowed");
                self.checker.violated(self.now, "more than allowed", detail);
            }
        }
    }
}

/// The wire impairment that a step applies.
fn impairment_of(step: &ScenarioStep) -> Impairment {
    match step.verb {
        StepVerb::LoseOnWires => Impairment { loss_one_in: step.amount, ..Impairment::NONE },
        StepVerb::LosePackets => Impairment { resent_one_in: step.amount, ..Impairment::NONE },
        _slow => {
            let factor = u32::try_from(step.amount).unwrap_or(u32::MAX);
            let (delay, bytes_per_second) = (step.delay, step.bytes_per_second);
            Impairment { factor, delay, bytes_per_second, ..Impairment::NONE }
        }
    }
}

/// The maximum time that the steps need, so that faults are allowed for at least as long.
pub(crate) fn longest(steps: &[ScenarioStep]) -> Duration {
    let end =
        |step: &ScenarioStep| step.at + step.every.saturating_mul(step.times.saturating_sub(1));
    steps.iter().map(end).max().unwrap_or_default()
}

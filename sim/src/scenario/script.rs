//! Carries out the steps of a scenario, and checks the required results.

use super::{CutDirection, Networks, Scenario, ScenarioStep, Verb};
use crate::client::attached::FIRST;
use crate::faults::Fault;
use crate::net::{Host, Impairment, Wire};
use crate::node::SimNode;
use crate::node::disk::WriteFault;
use crate::operator::limit::Limit;
use crate::run::InjectedBug;
use crate::world::World;
use ashlar_types::message::data::Network;
use ashlar_types::{ChunkId, ChunkIndex, NodeId, Time};
use serde::Deserialize;
use std::time::Duration;

/// A moment of the protocol, of the first chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Moment {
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
    moments: Vec<Moment>,
    /// Ends the scenario: no step occurs any more.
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

    /// Whether the steps have ended.
    pub(crate) const fn end(&mut self) {
        self.over = true;
    }

    /// Steps that have not occurred as often as they should, for people.
    fn unreached(&self) -> Vec<String> {
        let text = |waiting: &WaitingStep| {
            let step = self.steps.get(waiting.step);
            let verb = step.map(|step| (step.verb, step.of, step.times));
            format!("step {} {verb:?} struck {} times", waiting.step + 1, waiting.struck)
        };
        self.waiting.iter().map(text).collect()
    }
}

impl World {
    /// Notes a moment of the protocol that a step may wait for.
    pub(crate) fn moment(&mut self, chunk: ChunkId, moment: Moment) {
        if let Some(script) = &mut self.script
            && chunk.index == ChunkIndex(0)
        {
            script.moments.push(moment);
        }
    }

    /// Carries out all steps that are due. Called after each event.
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
            self.journal.remark(now, &format!("strikes: {fault:?}"));
            self.tally.struck(fault.name());
            self.note_strike();
            if self.bug != InjectedBug::IdleFaults {
                self.strike(fault);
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

    /// The faults of a step at present; none if it has no target.
    fn faults_of(&self, step: &ScenarioStep, turn: u32) -> Vec<Fault> {
        let targets = self.aim(step.of, turn);
        let length = step.length;
        match step.verb {
            Verb::Cut => self.wires_of(step, &targets, &|wires| Fault::Cut { wires, length }),
            Verb::Clog => {
                self.wires_of(step, &targets, &|wires| Fault::Clog { wires, length, breaks: false })
            }
            Verb::HalfOpen => {
                self.wires_of(step, &targets, &|wires| Fault::Clog { wires, length, breaks: true })
            }
            Verb::SlowWires | Verb::LoseOnWires | Verb::LosePackets => {
                let impairment = impairment_of(step);
                self.wires_of(step, &targets, &|wires| Fault::Impair { wires, impairment, length })
            }
            Verb::Lose => vec![Fault::Lose { one_in: step.amount, length }],
            Verb::Reattach => vec![Fault::Reattach { length }],
            Verb::RestartClient => vec![Fault::RestartClient { client: FIRST }],
            Verb::Salvage => vec![Fault::Salvage],
            Verb::LimitSearches => {
                vec![Fault::Limit(Limit::Searches(u32::try_from(step.amount).unwrap_or(u32::MAX)))]
            }
            Verb::CloseNodes => vec![Fault::Limit(Limit::CloseNodes)],
            Verb::LookAtStatus => vec![Fault::LookAtStatus],
            Verb::Grow => vec![Fault::Grow { chunks: step.amount }],
            Verb::ShortLived => vec![Fault::ShortLived { chunks: step.amount, length }],
            Verb::CutOff => vec![Fault::CutOff { length }],
            Verb::CancelDrain => {
                self.drains.nodes().map(|node| Fault::Drain { node, cancel: true }).collect()
            }
            Verb::RemoveNode => {
                self.drains.nodes().map(|node| Fault::RemoveNode { node }).collect()
            }
            Verb::Join => self.late.iter().map(|node| Fault::Join { node: *node }).collect(),
            Verb::RotEverywhere => vec![Fault::RotEverywhere],
            Verb::PutDisk => self.disk_put(step, &targets),
            verb => targets
                .iter()
                .filter_map(|host| match host {
                    Host::Node(node) => self.of_node(verb, *node, step),
                    Host::Member(member) => Self::of_member(verb, *member, step),
                    Host::Client(_) => Self::of_any(verb, *host, step),
                })
                .collect(),
        }
    }

    fn of_node(&self, verb: Verb, node: NodeId, step: &ScenarioStep) -> Option<Fault> {
        if !self.nodes.get(&node).is_some_and(SimNode::is_up) {
            return None;
        }
        let (away, length) = (step.length, step.length);
        let host = Host::Node(node);
        match verb {
            Verb::Kill => Some(Fault::Crash { node, away }),
            Verb::Stop => Some(Fault::Stop { node, away }),
            Verb::PowerOff => Some(Fault::PowerOff { node, away }),
            Verb::Tear => Some(Fault::Tear { node, away }),
            Verb::Slow => {
                Some(Fault::Slow { host, factor: u32::try_from(step.amount).ok()?, length })
            }
            Verb::TurnAway => Some(Fault::TurnAway { node, length }),
            Verb::StallDisk => Some(Fault::StallDisk { node, length }),
            Verb::StallCore => Some(Fault::StallCore { node, length }),
            Verb::LateReads => Some(Fault::LateReads { node, length }),
            Verb::FailReads => Some(Fault::FailReads { node, length }),
            Verb::FailSync => Some(Fault::FailSync { node, away }),
            Verb::Rot => Some(Fault::Rot { node }),
            Verb::LoseWrite => Some(Fault::SpoilWrite { node, how: WriteFault::Lost }),
            Verb::MisdirectWrite => Some(Fault::SpoilWrite { node, how: WriteFault::Misdirected }),
            Verb::ShowOld => Some(Fault::ShowOld { node, length }),
            Verb::Differ => Some(Fault::Differ { node }),
            Verb::FillDisk => Some(Fault::FillDisk { node, length }),
            Verb::ShortOfSpace => Some(Fault::ShortOfSpace { node, length }),
            Verb::LoseRecords => Some(Fault::LoseRecords { node, away }),
            Verb::NewDisk => Some(Fault::NewDisk { node, away }),
            Verb::Drain => Some(Fault::Drain { node, cancel: false }),
            Verb::Drift => Some(Fault::Drift { node, permille: i64::try_from(step.amount).ok()? }),
            of_any => Self::of_any(of_any, host, step),
        }
    }

    fn of_member(verb: Verb, member: u64, step: &ScenarioStep) -> Option<Fault> {
        let host = Host::Member(member);
        let (away, length) = (step.length, step.length);
        match verb {
            Verb::Kill | Verb::PowerOff => Some(Fault::CrashMember { member, away }),
            Verb::ReplaceMember => Some(Fault::ReplaceMember { member }),
            Verb::LoseOtherMembers => Some(Fault::LoseOtherMembers { left: member, away }),
            Verb::RotLog => Some(Fault::RotLog { member, away }),
            Verb::Tear => Some(Fault::TearLog { member }),
            Verb::FillDisk => Some(Fault::FillLog { member, length }),
            Verb::Slow => {
                Some(Fault::Slow { host, factor: u32::try_from(step.amount).ok()?, length })
            }
            Verb::JumpClock => {
                let seconds = i64::try_from(step.amount).ok()?;
                Some(Fault::JumpClock { member, seconds, length })
            }
            of_any => Self::of_any(of_any, host, step),
        }
    }

    /// Faults that can affect all kinds of processes.
    fn of_any(verb: Verb, host: Host, step: &ScenarioStep) -> Option<Fault> {
        let length = step.length;
        match verb {
            Verb::Pause => Some(Fault::Pause { host, length }),
            Verb::NoDescriptors => Some(Fault::NoDescriptors { host, length }),
            _not_of_all => None,
        }
    }

    /// Wires between the targets and the other side of a step.
    fn wires_of(
        &self,
        step: &ScenarioStep,
        targets: &[Host],
        fault: &dyn Fn(Vec<Wire>) -> Fault,
    ) -> Vec<Fault> {
        let others = self.aim(step.from, 0);
        let networks: &[Network] = match step.networks {
            Networks::Both => &[Network::Primary, Network::Replication],
            Networks::Primary => &[Network::Primary],
            Networks::Replication => &[Network::Replication],
        };
        let mut wires = Vec::new();
        for target in targets {
            // If both sides are the same hosts, these are cut off from each other; otherwise the targets still
            // reach each other.
            let alike = step.of == step.from;
            let other_side =
                |other: &&Host| *other != target && (alike || !targets.contains(other));
            for other in others.iter().filter(other_side) {
                for network in networks {
                    let out = Wire { from: *target, to: *other, network: *network };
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
    pub(crate) fn judge_script(&mut self, scenario: &Scenario) {
        let unreached = self.script.as_ref().map(Script::unreached).unwrap_or_default();
        for text in unreached {
            self.judge.violated(self.now, "fault did not strike", text);
        }
        for (what, least) in &scenario.expect.at_least {
            let count = self.tally.of(what);
            if count < *least {
                let detail = format!("{what}: {count}, at least {least} expected");
                self.judge.violated(self.now, "fault showed nothing", detail);
            }
        }
        for (what, most) in &scenario.expect.at_most {
            let count = self.tally.of(what);
            if count > *most {
                let detail = format!("{what}: {count}, at most {most} allowed");
                self.judge.violated(self.now, "more than allowed", detail);
            }
        }
    }
}

/// What a step makes of wires.
fn impairment_of(step: &ScenarioStep) -> Impairment {
    match step.verb {
        Verb::LoseOnWires => Impairment { loss_one_in: step.amount, ..Impairment::NONE },
        Verb::LosePackets => Impairment { resent_one_in: step.amount, ..Impairment::NONE },
        _slow => {
            let factor = u32::try_from(step.amount).unwrap_or(u32::MAX);
            let (delay, bytes_per_second) = (step.delay, step.bytes_per_second);
            Impairment { factor, delay, bytes_per_second, ..Impairment::NONE }
        }
    }
}

/// Time that the steps need at most, so that faults are allowed for at least as long.
pub(crate) fn longest(steps: &[ScenarioStep]) -> Duration {
    let end =
        |step: &ScenarioStep| step.at + step.every.saturating_mul(step.times.saturating_sub(1));
    steps.iter().map(end).max().unwrap_or_default()
}

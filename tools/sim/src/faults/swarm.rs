//! Draws which faults occur, when, and to which hosts. Each seed draws which kinds are enabled and how often they
//! occur (swarm testing): runs with few kinds reach states that runs with all kinds never reach.

use crate::client::attached::FIRST;
use crate::client::connections::wire_to;
use crate::faults::kinds::{FaultKind, Kinds};
use crate::faults::{SimFault, age, both_ways};
use crate::net::{SimHost, SimWire};
use crate::node::disk::WriteFault;
use crate::run::SimOptions;
use crate::world::{SimEvent, World};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_types::NodeId;
use ashlar_types::message::data::Network;
use std::time::Duration;

/// Longest downtime of a process or connection in a pair of faults.
const PAIRED_AWAY_MAX: Duration = Duration::from_secs(3);
/// Wait before a new attempt if no host is available for a fault.
const DRAW_AGAIN: Duration = Duration::from_millis(50);
/// Maximum attempts to draw an allowed target.
const DRAWS_MAX: u32 = 30;
/// One seed in this many has each of the alternative loads.
const LOAD_ONE_IN: u64 = 16;
/// One seed in this many tries to provoke a salvage.
const SALVAGE_ONE_IN: u64 = 6;
/// One seed in this many clones the client.
const CLONE_ONE_IN: u64 = 3;
/// One seed in this many tries to restore a node.
const RESTORE_ONE_IN: u64 = 4;
/// One seed in this many limits a volume.
const LIMIT_ONE_IN: u64 = 5;
/// One seed in this many takes snapshots.
const SNAPSHOTS_ONE_IN: u64 = 2;
/// One seed in this many changes replicas and has maintenance.
const PLANNED_WORK_ONE_IN: u64 = 4;
/// One seed in this many begins at the previous feature level.
const UPGRADE_ONE_IN: u64 = 6;
/// One seed in this many tries to restore a pair of nodes, and one a member.
const RESTORE_MORE_ONE_IN: u64 = 4;

/// The enabled kinds of a seed, and their frequency.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Swarm {
    /// Enabled kinds.
    pub(crate) kinds: Kinds,
    /// Longest time between two faults.
    calm_max: Duration,
    /// Longest downtime of a crashed process, or length of a cut.
    away_max: Duration,
}

impl Swarm {
    /// Draws which kinds are enabled. The allowed kinds do not change what is drawn, so that a run with one kind
    /// less resembles the original as much as possible.
    pub(crate) fn draw(rng: &mut SeededRng, allowed: Kinds) -> Self {
        let all_on = rng.chance(1, 8);
        let mut kinds = Kinds::NONE;
        let (first, later) = FaultKind::first_and_later();
        for kind in first {
            if rng.chance(1, 2) || all_on {
                kinds = kinds.with(*kind);
            }
        }
        let calm_max = Duration::from_millis(300 + rng.below(3_000));
        let away_max = Duration::from_millis(500 + rng.below(6_000));
        for kind in later.iter().filter(|kind| Kinds::COMMON.contains(**kind)) {
            if rng.chance(1, 2) || all_on {
                kinds = kinds.with(*kind);
            }
        }
        let load = usize::try_from(rng.below(LOAD_ONE_IN)).unwrap_or(0);
        if let Some(kind) = FaultKind::LOADS.get(load) {
            kinds = kinds.with(*kind);
        }
        if rng.chance(1, SALVAGE_ONE_IN) {
            kinds = kinds.with(FaultKind::Salvage);
        }
        kinds = age::with_drawn(kinds, rng);
        // A run has one former client, and a salvage needs it.
        if rng.chance(1, CLONE_ONE_IN) && !kinds.contains(FaultKind::Salvage) {
            kinds = kinds.with(FaultKind::CloneClient);
        }
        if rng.chance(1, RESTORE_ONE_IN) {
            kinds = kinds.with(FaultKind::Restore);
        }
        if rng.chance(1, LIMIT_ONE_IN) {
            kinds = kinds.with(FaultKind::LimitVolume);
        }
        if rng.chance(1, SNAPSHOTS_ONE_IN) {
            kinds = kinds.with(FaultKind::Snapshots);
        }
        if rng.chance(1, PLANNED_WORK_ONE_IN) {
            kinds = kinds.with(FaultKind::PlannedWork);
        }
        // The simulated worker reads no layers, and simulated stores are too dense for wide chunks of real size.
        let mut others =
            FaultKind::LOADS.into_iter().chain([FaultKind::Snapshots, FaultKind::ManyChunks]);
        if rng.chance(1, 2) && !others.any(|kind| kinds.and(allowed).contains(kind)) {
            kinds = kinds.with(FaultKind::Layers);
        }
        if rng.chance(1, UPGRADE_ONE_IN) {
            kinds = kinds.with(FaultKind::Upgrade);
        }
        // Without history tables, a restored pair is known to lose writes silently.
        if rng.chance(1, RESTORE_MORE_ONE_IN) && !kinds.contains(FaultKind::Upgrade) {
            kinds = kinds.with(FaultKind::RestorePair);
        }
        if rng.chance(1, RESTORE_MORE_ONE_IN) {
            kinds = kinds.with(FaultKind::RestoreMember);
        }
        Self { kinds: kinds.and(allowed), calm_max, away_max }
    }

    /// Draws one of the enabled kinds, by weight.
    fn pick(&self, rng: &mut SeededRng) -> Option<FaultKind> {
        let sum: u64 = self.kinds.iter().map(FaultKind::weight).sum();
        let mut at = rng.below(sum);
        self.kinds.iter().find(|kind| {
            let here = at < kind.weight();
            at = at.saturating_sub(kind.weight());
            here
        })
    }
}

impl World {
    /// Draws a duration below `max` from the random numbers for faults.
    pub(crate) fn draw_fault_time(&mut self, max: Duration) -> Duration {
        let nanos = u64::try_from(max.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(self.fault_rng.below(nanos))
    }

    pub(super) fn any_node(&mut self) -> Option<NodeId> {
        // The last nodes may not have joined yet.
        let count = (self.nodes.len() - self.late.len()) as u64;
        let at = usize::try_from(self.fault_rng.below(count)).ok()?;
        self.nodes.keys().nth(at).copied()
    }

    /// Draws a member, usually the leader.
    pub(super) fn any_member(&mut self) -> u64 {
        match self.control.leader() {
            Some(leader) if self.fault_rng.chance(2, 3) => leader,
            _ => {
                let ids = self.control.ids();
                let at = self.fault_rng.below(ids.len() as u64);
                usize::try_from(at).ok().and_then(|at| ids.get(at).copied()).unwrap_or(1)
            }
        }
    }

    /// Draws a client. With a single client nothing is drawn, so that seeds behave as they did before there were
    /// several.
    fn any_client(&mut self) -> usize {
        match self.clients.len() as u64 {
            0 | 1 => FIRST,
            count => usize::try_from(self.fault_rng.below(count)).unwrap_or(FIRST),
        }
    }

    /// All clients.
    pub(crate) fn client_hosts(&self) -> impl Iterator<Item = SimHost> + use<> {
        (0..self.clients.len()).map(SimHost::Client)
    }

    pub(crate) fn draw_fault(&mut self) {
        let swarm = self.swarm;
        let Some(kind) = swarm.pick(&mut self.fault_rng) else { return };
        let drawn = self.fault_of(kind, swarm.away_max);
        if let Some(fault) = drawn.filter(|fault| self.may_inject(fault)) {
            self.tally.count_injection(kind.name());
            self.inject_and_log(fault);
        }
        let wait = self.draw_fault_time(swarm.calm_max);
        self.schedule_in(wait, SimEvent::Fault(SimFault::Draw));
    }

    pub(crate) fn inject_random_fault(&mut self, kind: FaultKind) {
        let fault = (0..DRAWS_MAX).find_map(|_| self.fault_of(kind, PAIRED_AWAY_MAX));
        let Some(fault) = fault else {
            // All nodes are down: retries later.
            let again = SimEvent::Fault(SimFault::Drawn { kind });
            return self.schedule_in(DRAW_AGAIN, again);
        };
        self.tally.count_injection(kind.name());
        self.inject_and_log(fault);
    }

    /// Injects a drawn fault and logs it.
    pub(super) fn inject_and_log(&mut self, fault: SimFault) {
        let text = match &fault {
            // One host and all others: too many wires for a log line.
            SimFault::Cut { wires, length } | SimFault::Clog { wires, length, .. }
                if wires.len() > 2 =>
            {
                let from = wires.first().map(|wire| wire.from.to_string()).unwrap_or_default();
                format!("{} of {} wires around {from} for {length:?}", fault.name(), wires.len())
            }
            few => format!("{few:?}"),
        };
        self.journal.remark(self.now, &format!("injected: {text}"));
        self.note_taken(&fault);
        self.inject(fault);
    }

    /// Schedules two kinds of faults within one second, once the load runs.
    pub(crate) fn schedule_pair(&mut self, options: &SimOptions) {
        let Some((first, second)) = options.pair else { return };
        let at = Duration::from_millis(500);
        self.schedule_in(at, SimEvent::Fault(SimFault::Drawn { kind: first }));
        let apart = self.draw_fault_time(Duration::from_secs(1));
        self.schedule_in(at + apart, SimEvent::Fault(SimFault::Drawn { kind: second }));
    }

    /// Checks that both faults of a pair have occurred.
    pub(crate) fn check_pair(&mut self, options: &SimOptions) {
        let Some((first, second)) = options.pair else { return };
        let wanted = if first == second && first.is_injected_once() { 1 } else { 2 };
        let struck: u64 = [first, second].iter().map(|kind| self.tally.of(kind.name())).sum();
        let struck = if first == second { struck / 2 } else { struck };
        if struck < wanted {
            let detail = format!("{} and {}: {struck} injected", first.name(), second.name());
            self.checker.violated(self.now, "fault did not strike", detail);
        }
    }

    /// Draws a fault of a kind.
    fn fault_of(&mut self, kind: FaultKind, away_max: Duration) -> Option<SimFault> {
        let away = self.draw_fault_time(away_max);
        let node = self.any_node()?;
        Some(match kind {
            FaultKind::CrashNode => SimFault::Crash { node, away },
            FaultKind::CrashMember => SimFault::CrashMember { member: self.any_member(), away },
            FaultKind::CrashAll => SimFault::CrashAll { away_max: Duration::from_millis(800) },
            FaultKind::CutNodes => {
                let other = self.any_node().filter(|other| *other != node)?;
                let primary_net = self.fault_rng.chance(2, 3);
                let network = if primary_net { Network::Primary } else { Network::Replication };
                let mut wires = both_ways(SimHost::Node(node), SimHost::Node(other), network);
                if self.fault_rng.chance(1, 2) {
                    wires.truncate(1);
                }
                SimFault::Cut { wires, length: away }
            }
            FaultKind::Isolate => {
                SimFault::Cut { wires: self.wires_to_servers(node), length: away }
            }
            FaultKind::CutClient => {
                let wire = wire_to(self.any_client(), node);
                SimFault::Cut { wires: vec![wire], length: away }
            }
            FaultKind::CutMember => {
                let (from, to) = (SimHost::Node(node), SimHost::Member(self.any_member()));
                let wire = SimWire { from, to, network: Network::Primary };
                SimFault::Cut { wires: vec![wire], length: away }
            }
            FaultKind::CutMembers => {
                let member = self.any_member();
                let (from, to) =
                    (SimHost::Member(member), SimHost::Member(self.control.after(member)));
                let wire = SimWire { from, to, network: Network::Primary };
                SimFault::Cut { wires: vec![wire], length: away }
            }
            FaultKind::PauseNode => {
                SimFault::Pause { host: SimHost::Node(node), length: self.draw_pause() }
            }
            FaultKind::PauseMember => {
                let host = SimHost::Member(self.any_member());
                SimFault::Pause { host, length: self.draw_pause() }
            }
            FaultKind::PauseClient => {
                let host = SimHost::Client(self.any_client());
                SimFault::Pause { host, length: self.draw_pause() }
            }
            other => return self.other_fault_of(other, node, away),
        })
    }
}

impl World {
    /// The same, for kinds that were added later.
    fn other_fault_of(
        &mut self,
        kind: FaultKind,
        node: NodeId,
        away: Duration,
    ) -> Option<SimFault> {
        let host = SimHost::Node(node);
        match kind {
            FaultKind::Clog | FaultKind::HalfOpen => {
                let breaks = kind == FaultKind::HalfOpen;
                let wires = self.wires_around(host, !breaks);
                // Sometimes longer than TCP's timeout.
                Some(SimFault::Clog { wires, length: away * 2, breaks })
            }
            FaultKind::PowerOff => Some(SimFault::PowerOff { node, away }),
            FaultKind::Slow => {
                let factor = u32::try_from(2 + self.fault_rng.below(120)).unwrap_or(2);
                Some(SimFault::Slow { host, factor, length: away })
            }
            FaultKind::LossBurst => {
                let one_in = 3 + self.fault_rng.below(60);
                Some(SimFault::Lose { one_in, length: away / 4 })
            }
            FaultKind::StallDisk => {
                let long = self.fault_rng.chance(1, 4);
                let longest = Duration::from_millis(if long { 10_000 } else { 1_000 });
                Some(SimFault::StallDisk { node, length: self.draw_fault_time(longest) })
            }
            FaultKind::StallCore => Some(SimFault::StallCore { node, length: self.draw_pause() }),
            FaultKind::ShortOfSpace => Some(SimFault::ShortOfSpace { node, length: away }),
            // One disk at a time: the others have the data that it cannot return.
            FaultKind::FailReads => {
                let now = self.now;
                let alone = self.nodes.values().all(|node| node.is_readable(now));
                alone.then_some(SimFault::FailReads { node, length: away / 100 })
            }
            FaultKind::FailSync => Some(SimFault::FailSync { node, away }),
            FaultKind::NewDisk => self.may_lose(node).then_some(SimFault::NewDisk { node, away }),
            FaultKind::Reattach => {
                (!self.former.is_former()).then_some(SimFault::Reattach { length: away })
            }
            FaultKind::RestartClient => Some(SimFault::RestartClient { client: self.any_client() }),
            FaultKind::JumpClock => {
                let seconds = i64::try_from(self.fault_rng.below(7_200)).unwrap_or(0) - 3_600;
                Some(SimFault::JumpClock { member: self.any_member(), seconds, length: away })
            }
            FaultKind::Drift => {
                let permille = i64::try_from(self.fault_rng.below(201)).unwrap_or(0) - 100;
                Some(SimFault::Drift { node, permille })
            }
            FaultKind::Drain => {
                let cancel = self.drains.nodes().any(|drained| drained == node);
                Some(SimFault::Drain { node, cancel })
            }
            FaultKind::BadDisk => self.draw_disk_fault(node, away),
            FaultKind::ShortLived => Some(SimFault::ShortLived { chunks: 1, length: away }),
            FaultKind::TurnAway => Some(SimFault::TurnAway { node, length: away }),
            FaultKind::Partition => self.part(away),
            FaultKind::LateReads => Some(SimFault::LateReads { node, length: away }),
            FaultKind::ReplaceMember => {
                let member = self.any_member();
                self.may_replace().then_some(SimFault::ReplaceMember { member })
            }
            FaultKind::NameAgain => self.renewable().map(|client| SimFault::NameAgain { client }),
            FaultKind::Grow => self.may_grow().then_some(SimFault::Grow { chunks: 1 }),
            of_age => self.fault_of_age(of_age, away),
        }
    }

    /// Draws a partition of nodes and members.
    fn part(&mut self, length: Duration) -> Option<SimFault> {
        let all = self.servers();
        let mut apart = all.clone();
        apart.retain(|_| self.fault_rng.chance(1, 2));
        let client = self.fault_rng.chance(1, 2);
        let parts = !apart.is_empty() && apart.len() < all.len();
        parts.then_some(SimFault::Part { apart, client, length })
    }

    /// All nodes and members.
    fn servers(&self) -> Vec<SimHost> {
        let nodes = self.nodes.keys().map(|node| SimHost::Node(*node));
        nodes.chain(self.control.ids().into_iter().map(SimHost::Member)).collect()
    }

    /// Draws a disk fault. It is the same disk for the whole run.
    fn draw_disk_fault(&mut self, node: NodeId, away: Duration) -> Option<SimFault> {
        let how = self.fault_rng.below(4);
        let node = self.promise.bad_disk.unwrap_or(node);
        if !self.may_spoil(node) {
            return None;
        }
        self.promise.bad_disk = Some(node);
        Some(match how {
            0 => SimFault::Rot { node },
            1 => SimFault::SpoilWrite { node, how: WriteFault::Lost },
            2 => SimFault::SpoilWrite { node, how: WriteFault::Misdirected },
            _ => SimFault::ShowOld { node, length: away / 10 },
        })
    }

    /// Wires between a node and all other nodes and members, on both networks.
    pub(crate) fn wires_to_servers(&self, node: NodeId) -> Vec<SimWire> {
        self.wires_between(&[SimHost::Node(node)], false)
    }

    /// Wires between some nodes and members and all others, on both networks, optionally with the clients.
    pub(crate) fn wires_between(&self, some: &[SimHost], client: bool) -> Vec<SimWire> {
        let mut others = self.servers();
        others.retain(|other| !some.contains(other));
        others.extend(self.client_hosts().filter(|_| client));
        let pairs = some.iter().flat_map(|one| others.iter().map(|other| (*one, *other)));
        let networks = [Network::Primary, Network::Replication];
        pairs
            .flat_map(|(one, other)| networks.map(|network| both_ways(one, other, network)))
            .flatten()
            .collect()
    }

    /// Wires between a host and one other host, or all others.
    fn wires_around(&mut self, host: SimHost, one: bool) -> Vec<SimWire> {
        let mut others = self.servers();
        others.extend(self.client_hosts());
        others.retain(|other| *other != host);
        if one {
            let keep = usize::try_from(self.fault_rng.below(others.len() as u64)).unwrap_or(0);
            others = others.into_iter().skip(keep).take(1).collect();
        }
        let networks = [Network::Primary, Network::Replication];
        others
            .into_iter()
            .flat_map(|other| networks.map(|network| both_ways(host, other, network)))
            .flatten()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_allowed_is_not_picked_and_the_rest_is_drawn_alike() {
        for seed in 0..200 {
            let draw = |allowed| Swarm::draw(&mut SeededRng::new(seed), allowed);
            let (all, some) = (draw(Kinds::ALL), draw(Kinds::ALL.without(FaultKind::CrashNode)));
            assert_eq!(all.kinds.without(FaultKind::CrashNode), some.kinds);
            assert_eq!(all.calm_max, some.calm_max);
            let picked = some.pick(&mut SeededRng::new(seed));
            assert_ne!(picked, Some(FaultKind::CrashNode));
            assert!(picked.is_none_or(|kind| all.kinds.contains(kind)));
        }
    }
}

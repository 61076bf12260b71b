//! A run: builds a zone, injects faults, heals it, and checks the result.

use crate::april::April;
use crate::checker::Violation;
use crate::checker::ceilings::Ceilings;
use crate::checker::watch::CHECK_EVERY;
use crate::control::SimControl;
use crate::control::lines::Lines;
use crate::faults::SimFault;
use crate::faults::kinds::{FaultKind, Kinds};
use crate::faults::swarm::Swarm;
use crate::net::{NetworkConditions, SimNet};
use crate::node::{ProcessExit, SimNode};
use crate::operator::limit::LimitRequest;
use crate::region;
use crate::scenario::{ClientLoad, Script, SimScenario, longest};
use crate::tally::Tally;
use crate::trace::TraceSink;
use crate::world::{SimEvent, World};
use ashlar_controlplane_core::liveness::observe::SLOW_WINDOW;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_node_core::NodeTiming;
use ashlar_types::limit::CHUNK_BYTES_FLOOR;
use ashlar_types::message::data::DataMessage;
use ashlar_types::{Epoch, NodeId, RequestId, Time, ZoneId};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// A rule that is disabled, to show that the checker notices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InjectedBug {
    /// All rules are in effect.
    #[default]
    None,
    /// Members acknowledge writes of lower epochs: there is no fence.
    IgnoreEpochs,
    /// Members confirm a replaced primary as the current one: its reads may be stale.
    ConfirmAlways,
    /// Primaries count a write as acknowledged by a secondary as soon as they send it.
    AcknowledgeEarly,
    /// Nodes use their read leases for an hour.
    KeepLeases,
    /// Nodes ignore the generation of writes.
    IgnoreGenerations,
    /// A cloned client resumes the attachment of its original.
    ResumeClones,
    /// Learners acknowledge copies without storing them.
    ForgetCopies,
    /// Learners ignore copies.
    SilentLearners,
    /// Members do not answer a new primary that asks for their history.
    SilentMembers,
    /// The zone is unchanged, but no warning or error is allowed, whatever the scenario lists.
    ExpectNoLine,
    /// The zone is unchanged, but a salvage may lose nothing.
    ExpectNoLoss,
    /// The faults of a scenario have no effect.
    IdleFaults,
    /// The zone's status lists no stuck chunks.
    HideStuck,
    /// Stores do not verify checksums.
    NoChecksums,
    /// Stores do not distinguish chunks of different volumes.
    MixVolumes,
    /// Gateways have one bulkhead for all zones.
    OneBulkhead,
    /// Calls that a zone with faults does not answer have an effect on the calling zone.
    SharedState,
    /// A snapshot worker takes every hold for intact.
    TrustHolds,
    /// A cell takes a project before the first cell has given it away.
    TakeProjectsEarly,
}

/// The kind of zone and load.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Topology {
    /// 4 nodes, and a client that keeps its queue full: many states in a short time.
    #[default]
    Busy,
    /// 5 nodes, 50 writes and 40 reads per second, for a minute.
    Zone,
    /// Three zones of 4 nodes with the same load, and calls between them. Faults occur in one zone.
    Region,
    /// 3 hosts with 2 nodes each, and a full queue. Replicas can move only within their host.
    Hosts,
}

impl Topology {
    /// Its name on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Busy => "busy",
            Self::Zone => "zone",
            Self::Region => "region",
            Self::Hosts => "hosts",
        }
    }

    pub(crate) const fn load(self) -> ClientLoad {
        match self {
            Self::Busy | Self::Hosts => ClientLoad::USUAL,
            Self::Zone | Self::Region => ClientLoad::ZONE,
        }
    }

    const fn nodes(self) -> u32 {
        match self {
            Self::Busy | Self::Region => 4,
            Self::Zone => 5,
            Self::Hosts => 6,
        }
    }

    const fn zones(self) -> u32 {
        match self {
            Self::Busy | Self::Zone | Self::Hosts => 1,
            Self::Region => 3,
        }
    }

    /// How long faults occur by default.
    #[must_use]
    pub const fn storm(self) -> Duration {
        match self {
            Self::Busy | Self::Region | Self::Hosts => Duration::from_secs(10),
            Self::Zone => Duration::from_secs(60),
        }
    }
}

impl FromStr for Topology {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut all = [Self::Busy, Self::Zone, Self::Region, Self::Hosts].into_iter();
        let found = all.find(|scene| scene.name() == text);
        found.ok_or_else(|| {
            format!("there is no scene {text:?}; expected one of: busy, zone, region, hosts")
        })
    }
}

impl fmt::Display for Topology {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Options of a run.
#[derive(Clone, Copy, Debug)]
pub struct SimOptions {
    /// Seed of all random numbers.
    pub seed: u64,
    /// Zone and load.
    pub scene: Topology,
    /// Number of zones. With several, faults occur in one of them.
    pub zones: u32,
    /// Storage nodes of each zone.
    pub nodes: u32,
    /// Stores per node. Disk faults affect one of them.
    pub stores: u32,
    /// Number of racks, to which nodes belong in turn; 0: nodes have no rack labels.
    pub racks: u32,
    /// Likewise for hosts.
    pub hosts: u32,
    /// Simulated time during which faults occur.
    pub storm: Duration,
    /// Simulated time after the last fault within which everything must be writable, and every request answered.
    pub calm: Duration,
    /// Allowed kinds of faults. The seed draws which of them occur.
    pub kinds: Kinds,
    /// Limit on a client's requests in flight, if lower than the scene's.
    pub depth: usize,
    /// A scenario to run instead of a swarm.
    pub scenario: Option<&'static SimScenario>,
    /// A pair of faults instead of a swarm: within a second, in this order.
    pub pair: Option<(FaultKind, FaultKind)>,
    /// The outage of April 2011 instead of a swarm, in the zone with faults (`replay_april`).
    pub april: Option<April>,
    /// The seed has a loss beyond the guarantees, with the rules of `faults/beyond.rs`.
    pub beyond: bool,
    /// Nodes know their network capacities: the true values in a scenario, otherwise values so low that data often
    /// queues.
    pub ceilings: bool,
    /// A disabled rule.
    pub bug: InjectedBug,
    /// Compute a digest of all events, to compare runs; costs a third of the time.
    pub digest: bool,
}

impl SimOptions {
    /// The default run of a seed.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self {
            seed,
            scene: Topology::Busy,
            zones: 1,
            nodes: Topology::Busy.nodes(),
            stores: 1,
            racks: 0,
            hosts: 0,
            storm: Topology::Busy.storm(),
            calm: Duration::from_secs(60),
            kinds: Kinds::ALL,
            depth: usize::MAX,
            scenario: None,
            pair: None,
            april: None,
            beyond: false,
            ceilings: false,
            bug: InjectedBug::None,
            digest: true,
        }
    }

    /// The same run without a digest, for many seeds.
    #[must_use]
    pub const fn of_many(seed: u64) -> Self {
        Self { digest: false, ..Self::new(seed) }
    }

    /// The default run of a scene, without a digest.
    #[must_use]
    pub const fn of_scene(scene: Topology, seed: u64) -> Self {
        let (zones, nodes, storm) = (scene.zones(), scene.nodes(), scene.storm());
        let hosts = if matches!(scene, Topology::Hosts) { 3 } else { 0 };
        Self { scene, hosts, zones, nodes, storm, ..Self::of_many(seed) }
    }

    /// A run of a scenario, without a digest.
    #[must_use]
    pub fn of_scenario(scenario: &'static SimScenario, seed: u64) -> Self {
        Self {
            zones: scenario.zones,
            nodes: scenario.nodes,
            stores: scenario.stores,
            racks: scenario.racks,
            hosts: scenario.hosts,
            storm: scenario.storm.max(longest(&scenario.steps)),
            kinds: Kinds::NONE,
            ceilings: scenario.ceilings,
            scenario: Some(scenario),
            ..Self::of_many(seed)
        }
    }

    /// Nodes that join later: the last ones.
    pub(crate) fn late_nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        let late = self.scenario.map_or(0, |scenario| scenario.late);
        (self.nodes.saturating_sub(late) + 1..=self.nodes).map(NodeId)
    }

    /// A run with two faults within a second (F23), without a digest. It is long enough for the loss of a disk,
    /// which waits until all nodes affected by the first fault are reachable again: up to 7.5 s from the
    /// beginning.
    #[must_use]
    pub const fn of_pair(pair: (FaultKind, FaultKind), seed: u64) -> Self {
        Self { storm: Duration::from_secs(8), pair: Some(pair), ..Self::of_many(seed) }
    }

    /// The kinds of faults that the seed enables, of those that are allowed.
    #[must_use]
    pub fn enabled_kinds(&self) -> Kinds {
        self.swarm().kinds
    }

    fn swarm(&self) -> Swarm {
        let is_swarm = self.pair.is_none() && self.zones == 1;
        let mut kinds = if is_swarm { self.kinds } else { self.kinds.and(Kinds::COMMON) };
        // Other scenes have their load, and ceilings are drawn for the usual one.
        if self.scene != Topology::Busy || self.ceilings {
            kinds = FaultKind::LOADS.into_iter().fold(kinds, Kinds::without);
        }
        // Such a run has its own losses and salvages of the first volume.
        if self.beyond {
            let others = [
                FaultKind::Salvage,
                FaultKind::ManyChunks,
                FaultKind::Churn,
                FaultKind::CloneClient,
                FaultKind::Restore,
                FaultKind::LimitVolume,
                FaultKind::PlannedWork,
                FaultKind::Layers,
                FaultKind::Snapshots,
                FaultKind::Upgrade,
                FaultKind::RestorePair,
                FaultKind::RestoreMember,
            ];
            kinds = others.into_iter().fold(kinds, Kinds::without);
        }
        Swarm::draw(&mut SeededRng::stream(self.seed, "kinds"), kinds)
    }

    /// Whether callers in the zone with faults call other zones. If not, nothing at all may differ in those. Drawn
    /// from the seed.
    #[must_use]
    pub fn zone_with_faults_asks(&self) -> bool {
        SeededRng::stream(self.seed, "who asks whom").chance(1, 2)
    }

    /// The primary and replication network capacities given to nodes, in bytes per second; 0: unknown.
    fn capacities(&self, conditions: &NetworkConditions) -> (u64, u64) {
        if !self.ceilings {
            return (0, 0);
        }
        if self.scenario.is_some() {
            return (conditions.bytes_per_second, conditions.replication_bytes_per_second);
        }
        let mut rng = SeededRng::stream(self.seed, "ceilings");
        let mut draw = || CAPACITY_MIN + rng.below(4_000_000);
        (draw(), draw())
    }

    /// The command that repeats the run, except for a disabled rule.
    #[must_use]
    pub fn replay_command(&self) -> String {
        if let Some(scenario) = self.scenario {
            return format!("ashlar sim replay {} --scenario {}", self.seed, scenario.name);
        }
        if let Some((first, second)) = self.pair {
            let (seed, first, second) = (self.seed, first.name(), second.name());
            return format!("ashlar sim replay {seed} --pair {first},{second}");
        }
        let usual = Self::of_scene(Topology::Busy, self.seed);
        let mut command = format!("ashlar sim replay {}", self.seed);
        if self.scene != usual.scene {
            command.push_str(&format!(" --scene {}", self.scene));
        }
        if self.stores != usual.stores {
            command.push_str(&format!(" --stores {}", self.stores));
        }
        if self.beyond {
            command.push_str(" --beyond");
        }
        if self.ceilings {
            command.push_str(" --ceilings");
        }
        if self.kinds.len() < usual.kinds.len() {
            command.push_str(&format!(" --faults {}", self.kinds));
        }
        if self.depth < self.swarm().load().unwrap_or(self.scene.load()).depth {
            command.push_str(&format!(" --depth {}", self.depth));
        }
        if self.storm != self.scene.storm() {
            command.push_str(&format!(" --storm {}ms", self.storm.as_millis()));
        }
        command
    }
}

/// Chunks of at least this size are copied in pieces of the real size.
const LARGE_CHUNK: u64 = 1 << 20;

/// The lowest network capacity that can be configured.
const CAPACITY_MIN: u64 = 1_250_000;
/// Scrub rate in bytes per second, in scenarios with scrubbing.
const SCRUB_RATE: u64 = 8 << 20;
/// Simulated time in which all replicas must exist again once everything is writable (I13).
const REFILL_WITHIN: Duration = Duration::from_secs(300);

/// Result of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SimOutcome {
    /// Violated rules; empty if the run passed.
    pub violations: Vec<Violation>,
    /// Blocks written and acknowledged.
    pub writes: u64,
    /// Blocks read and checked.
    pub reads: u64,
    /// Number of events.
    pub events: u64,
    /// Simulated time.
    pub simulated: Duration,
    /// Faults that occurred and other counts, by name.
    pub tally: Tally,
    /// Digest of all events if it was requested: equal runs have equal digests.
    pub digest: u64,
}

/// Runs one seed.
#[must_use]
pub fn run(options: SimOptions) -> SimOutcome {
    run_told(options, None, false)
}

/// Runs one seed and logs every event: its simulated time and a line.
#[must_use]
pub fn run_logged(options: SimOptions, sink: impl FnMut(Duration, &str) + 'static) -> SimOutcome {
    run_told(options, Some(Box::new(sink)), false)
}

/// Runs one seed and logs every event, followed by lines with its changes, which begin with four spaces. The run
/// waits while `sink` handles a line.
#[must_use]
pub fn run_stepped(options: SimOptions, sink: impl FnMut(Duration, &str) + 'static) -> SimOutcome {
    run_told(options, Some(Box::new(sink)), true)
}

fn run_told(options: SimOptions, sink: Option<TraceSink>, changes: bool) -> SimOutcome {
    let lines = Lines::default();
    if options.zones > 1 {
        return lines.catch(|| region::run(&options, &lines, sink, changes));
    }
    lines.catch(|| {
        let mut world = build(&options, "a".parse().unwrap_or_default(), lines.clone());
        if changes {
            world.journal.enable_change_log();
        }
        run_world(world, options, sink)
    })
}

fn run_world(mut world: World, options: SimOptions, sink: Option<TraceSink>) -> SimOutcome {
    if let Some(sink) = sink {
        world.journal.log_to(sink);
    }
    world.set_up_volumes(&options);
    world.begin_faults(&options, true);
    let storm_ends = world.now + options.storm;
    world.take_zone_images(&options);
    world.run_until(storm_ends, |_| false);
    let beyond = options.beyond || options.scenario.is_some_and(|scenario| scenario.beyond);
    if beyond && world.checker.violations.is_empty() {
        world.end_beyond(options.calm);
        if let Some(scenario) = options.scenario {
            world.check_script(scenario);
        }
    } else if world.checker.violations.is_empty() {
        world.end_all_faults();
        world.end_healed(&options);
        world.restore_drawn_pair(&options);
    }
    for violation in &world.checker.violations {
        world.journal.remark(world.now, &format!("violation: {violation}"));
    }
    SimOutcome {
        violations: world.checker.violations,
        writes: world.checker.writes_acknowledged,
        reads: world.checker.reads_finished,
        events: world.events,
        simulated: world.now.since(Time::ZERO),
        tally: world.tally,
        digest: world.journal.digest(),
    }
}

/// Builds a zone without faults.
pub(crate) fn build(options: &SimOptions, zone: ZoneId, lines: Lines) -> World {
    let mut rng = SeededRng::stream(options.seed, "swarm");
    let swarm = options.swarm();
    let loss_one_in = 300 + rng.below(3_000);
    let drawn = 5_000_000 + rng.below(200_000_000);
    let drawn = swarm.slow_link(options.seed).unwrap_or(drawn);
    let bytes_per_second = options.scenario.and_then(|s| s.network_bytes).unwrap_or(drawn);
    let replication = options.scenario.and_then(|s| s.replication_bytes);
    let conditions = NetworkConditions {
        delay_min: Duration::from_micros(20 + rng.below(100)),
        delay_max: Duration::from_micros(200 + rng.below(8_000)),
        loss_one_in: if swarm.kinds.contains(FaultKind::Loss) { loss_one_in } else { 0 },
        bytes_per_second,
        replication_bytes_per_second: replication.unwrap_or(bytes_per_second),
    };
    let capacities = options.capacities(&conditions);
    let mut control = SimControl::new(zone, options.seed);
    if options.april.is_some() {
        control.expect_many_volumes();
    }
    let mut world = World::new(options, swarm, SimNet::new(conditions), control);
    world.ceilings = Ceilings::new(capacities);
    // Small pieces, so that small chunks are copied in several, too.
    let is_small = options.scenario.map_or(swarm.chunk_bytes(), |s| s.chunk_bytes) < LARGE_CHUNK;
    let copy_blocks = if is_small { 4 } else { NodeTiming::default().copy_blocks };
    let readopt_window = options.scenario.and_then(|scenario| scenario.readopt_window);
    let timing = NodeTiming {
        readopt_window: readopt_window.unwrap_or(Duration::from_secs(3)),
        ended_asked: Duration::from_secs(3),
        copy_blocks,
        // Makes chunks queue even though there are few.
        openings_max: 1,
        primary_bytes_per_second: capacities.0,
        replication_bytes_per_second: capacities.1,
        ..NodeTiming::default()
    };
    let timing = match options.scenario.and_then(|scenario| scenario.scrub) {
        Some(scrub_cycle) => {
            NodeTiming { scrub_cycle, scrub_bytes_per_second: SCRUB_RATE, ..timing }
        }
        None => timing,
    };
    let timing = match options.bug {
        InjectedBug::KeepLeases => NodeTiming { lease_used: Duration::from_secs(3_600), ..timing },
        _ => timing,
    };
    let timing = options.april.map_or(timing, April::timing);
    if swarm.kinds.contains(FaultKind::AddNode) {
        world.expect_node(NodeId(options.nodes + 1));
    }
    for number in 1..=options.nodes + u32::from(swarm.kinds.contains(FaultKind::AddNode)) {
        let node = NodeId(number);
        world.nodes.insert(node, SimNode::new(zone, node, timing, options.stores, &mut rng));
        if !world.late.contains(&node) {
            world.schedule(Time::from_millis(1), SimEvent::Start { node });
        }
    }
    if options.scenario.is_some_and(|scenario| scenario.scrub.is_some()) {
        world.used_bytes = 3 * CHUNK_BYTES_FLOOR;
    }
    if swarm.kinds.contains(FaultKind::Upgrade) {
        world.begin_before_upgrade();
    }
    world.lines = lines;
    world.begin_control();
    world
}

impl World {
    /// Schedules the faults of a scenario, a pair or a swarm; none unless `with_faults` is set, as they then target
    /// another zone.
    pub(crate) fn begin_faults(&mut self, options: &SimOptions, with_faults: bool) {
        self.former.expected = options.scenario.is_some()
            || options.pair.is_some()
            || self.swarm.kinds.contains(FaultKind::Reattach)
            || self.swarm.kinds.contains(FaultKind::CloneClient)
            || self.swarm.kinds.contains(FaultKind::Salvage);
        match options.scenario {
            _ if !with_faults => {}
            _ if options.pair.is_some() => {
                let kinds = options.pair.into_iter().flat_map(|(a, b)| [a, b]);
                self.expect_lines_of(kinds.fold(Kinds::NONE, Kinds::with));
                self.schedule_pair(options);
            }
            Some(scenario) => {
                self.script = Some(Script::new(&scenario.steps, self.now));
                self.lines_allowed.clone_from(&scenario.expect.lines);
            }
            None => {
                self.expect_lines_of(self.swarm.kinds);
                self.schedule_in(Duration::from_millis(300), SimEvent::Fault(SimFault::Draw));
                self.schedule_volume_limits(options.seed, options.storm);
                self.schedule_planned_work(options.seed, options.storm);
                self.schedule_snapshots(options.storm);
                self.schedule_layers(options.seed, options.storm);
                if self.swarm.kinds.contains(FaultKind::CloneClient) {
                    let (at, length) = (self.draw_fault_time(options.storm / 2), options.storm);
                    self.schedule_in(at, SimEvent::Fault(SimFault::CloneClient { length }));
                }
                for node in self.late.clone() {
                    let at = self.draw_fault_time(options.storm / 2);
                    self.schedule_in(at, SimEvent::Fault(SimFault::Join { node }));
                }
                if self.swarm.kinds.contains(FaultKind::FullStores) {
                    self.schedule_full_stores(options.storm);
                }
                if self.swarm.kinds.contains(FaultKind::Salvage) {
                    let at = self.draw_fault_time(options.storm / 2);
                    self.schedule_in(at, SimEvent::Fault(SimFault::Strand));
                }
                self.schedule_age(options.storm);
                for (kind, fault) in [
                    (FaultKind::Restore, SimFault::Restore),
                    (FaultKind::Upgrade, SimFault::FinalizeUpgrade),
                    (FaultKind::RestoreMember, SimFault::RestoreMember),
                ] {
                    if self.swarm.kinds.contains(kind) {
                        let at = self.draw_fault_time(options.storm / 2);
                        self.schedule_in(at, SimEvent::Fault(fault));
                    }
                }
                if options.beyond {
                    self.schedule_loss(options.seed, options.storm);
                }
            }
        }
        if options.bug == InjectedBug::ExpectNoLine {
            self.lines_allowed.clear();
        }
    }

    /// Waits for the zone to recover. It must be writable within `calm`.
    pub(crate) fn await_recovery(&mut self, calm: Duration) {
        let writable = self.now + calm;
        self.run_until(writable, Self::is_writable);
        if !self.is_writable() {
            self.check_liveness("not writable");
        }
        let is_done = |world: &Self| {
            world.is_whole()
                && world.is_drained()
                && world.is_cleared()
                && world.is_in_class()
                && world.is_apart()
                && world.is_grown()
                && world.salvages.stranded_by.is_empty()
                && world.renewals.are_done()
                && world.control.replacements.are_done()
        };
        let whole = self.now + REFILL_WITHIN;
        self.run_until(whole, is_done);
        // Replicas are moved only when there is no other work, and neither to nor from a node that was slow lately.
        let balanced = self.now + SLOW_WINDOW + REFILL_WITHIN;
        if is_done(self) {
            self.run_until(balanced, |world| is_done(world) && world.is_balanced());
        }
    }

    /// After all faults have ended, waits for the zone to recover and checks the result.
    pub(crate) fn end_healed(&mut self, options: &SimOptions) {
        self.await_recovery(options.calm);
        self.note_drained();
        self.note_primaries();
        for _ in 0..self.checker.reads_refused {
            self.tally.note("reads refused, damage named");
        }
        self.check_end();
        self.check_rest();
        self.check_restored_member();
        self.check_kept();
        self.note_answers();
        if let Some(scenario) = options.scenario.filter(|_| self.script.is_some()) {
            self.check_script(scenario);
        }
        self.check_pair(options);
    }

    /// Allows the log lines that these kinds of faults cause.
    pub(crate) fn expect_lines_of(&mut self, kinds: Kinds) {
        let lines = kinds.iter().flat_map(FaultKind::lines).map(|text| (*text).to_owned());
        self.lines_allowed.extend(lines);
    }

    /// Heals all faults. Everything that is down comes back.
    pub(crate) fn end_all_faults(&mut self) {
        self.drop_faults();
        self.cut_off_until = Time::ZERO;
        self.wake_all();
        self.resume_all_cores();
        self.restore_all_descriptors();
        self.take_all_disks_out();
        self.net.heal();
        self.former.rest();
        self.give_up_drains();
        self.abandon_churn_volumes();
        self.begin_limit(LimitRequest::None);
        if let Some(script) = &mut self.script {
            script.end();
        }
        for node in self.nodes.values_mut() {
            node.heal_disk();
        }
        // The scheduled ends of faults were removed together with the faults.
        for member in self.control.ids() {
            self.control.set_wall_clock(member, 0);
        }
        for node in core::mem::take(&mut self.short_of_space) {
            self.report_store_space(node);
        }
        // A node without one of its stores is restarted with it, as an operator would do.
        let failed = |node: &SimNode| node.stores.iter().any(|store| store.failed);
        let without: Vec<NodeId> =
            self.nodes.iter().filter(|(_, node)| failed(node)).map(|(id, _)| *id).collect();
        for node in without {
            self.end_node(node, ProcessExit::Killed);
        }
        // In a scenario, a step has to do that.
        if self.script.is_none() {
            for node in core::mem::take(&mut self.late) {
                self.join(node);
            }
        }
        let down: Vec<NodeId> =
            self.nodes.iter().filter(|(_, node)| !node.is_up()).map(|(id, _)| *id).collect();
        for node in down {
            self.schedule_in(Duration::from_millis(10), SimEvent::Start { node });
        }
        self.begin_control();
        for known in self.clients.iter_mut() {
            known.client.resting = true;
        }
        self.end_clients_without_volume();
    }

    /// Runs until this time, until a rule is broken, or until a condition holds, which is checked every
    /// [`CHECK_EVERY`] events.
    pub(crate) fn run_until(&mut self, until: Time, holds: impl Fn(&Self) -> bool) {
        while !holds(self) {
            for _ in 0..CHECK_EVERY {
                if !self.checker.violations.is_empty() || !self.step(until) {
                    return;
                }
            }
        }
    }
}

/// A message that nodes ignore.
const NO_ANSWER: DataMessage = DataMessage::WriteDone { id: RequestId(0) };

impl InjectedBug {
    /// The answer of a member with the injected bug, if it does not handle the message.
    pub(crate) fn answer_instead(
        self,
        node: &SimNode,
        message: &DataMessage,
    ) -> Option<DataMessage> {
        let adopted =
            |chunk| node.core().and_then(|core| core.config(chunk)).map(|config| config.epoch);
        match message {
            DataMessage::Mirror { chunk, epoch, lsn, .. }
                if self == Self::IgnoreEpochs && adopted(*chunk) > Some(*epoch) =>
            {
                let (chunk, epoch, lsn, start) = (*chunk, *epoch, *lsn, node.identity.start);
                Some(DataMessage::MirrorAck { chunk, epoch, lsn, start, fill: None })
            }
            DataMessage::Copy { .. } if self == Self::SilentLearners => Some(NO_ANSWER),
            DataMessage::Collect { term, .. }
                if self == Self::SilentMembers && term.elected > Epoch(1) =>
            {
                Some(NO_ANSWER)
            }
            // This question waits for a paused primary, and would tell it that it is replaced before it reads.
            DataMessage::Collect { config, .. }
                if self == Self::ConfirmAlways
                    && config.stale.iter().any(|(stale, _)| stale.node == node.identity.node) =>
            {
                Some(NO_ANSWER)
            }
            DataMessage::Confirm { chunk, epoch, term, round }
                if matches!(self, Self::IgnoreEpochs | Self::ConfirmAlways)
                    && adopted(*chunk) > Some(*epoch) =>
            {
                let (chunk, term, round) = (*chunk, *term, *round);
                Some(DataMessage::Confirmed { chunk, term, round })
            }
            _ => None,
        }
    }
}

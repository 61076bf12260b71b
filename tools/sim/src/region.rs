//! Several zones under one clock. Each is a [`World`], and their members' gateways are connected by simulated networks
//! that have delays and can be cut.
//!
//! Zones share nothing: each has its own RNG, and receives from others only the calls that gateways forward. So a
//! zone's events do not depend on faults in another zone unless that zone calls it. Even then, callers must not notice
//! the faults (invariant 8, `region/checker.rs`). To check this, each seed runs twice: with faults in one zone, and
//! without.
//!
//! | file | holds |
//! |---|---|
//! | `region/gateway.rs` | a member's gateway: bulkheads, retries, probes; calls to several zones |
//! | `region/local.rs` | a call inside its target zone: the receiving member and the leader |
//! | `region/callers.rs` | the workload of API calls |
//! | `region/checker.rs` | checks that a fault in one zone does not affect the others |
//! | `region/cells.rs` | the three as cells of one zone |
//! | `region/april.rs` | April 2011 in one zone, and its effect on callers of the others |

pub(crate) mod april;
mod callers;
pub(crate) mod cells;
mod checker;
mod gateway;
mod local;

use crate::checker::Violation;
use crate::control::lines::Lines;
use crate::faults::kinds::{FaultKind, Kinds};
use crate::run::{InjectedBug, SimOptions, SimOutcome, build};
use crate::tally::Tally;
use crate::trace::TraceSink;
use crate::world::World;
use ashlar_controlplane::gateway::Status;
use ashlar_controlplane::member::{CallId, Reply, Request};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_types::{Time, ZoneId};
use callers::{FinishedCall, ZoneCallers};
use checker::HealthyZoneStats;
use gateway::{Call, CallOrigin, CallPart, GateKey, SimGateway};
use local::LocalCall;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// Names of the zones, in order.
const NAMES: [&str; 3] = ["a", "b", "c"];
/// The zone that faults are injected into.
pub(crate) const STRUCK: usize = 1;
/// Members of each zone, as listed in the region map.
const MEMBERS: usize = 3;
/// How long calls continue after all faults have ended: longer than breakers stay open.
const CALLS_AFTER: Duration = Duration::from_secs(12);
/// How long the last calls may take.
const LAST_CALLS: Duration = Duration::from_secs(6);

/// The answer to a call.
type CallReply = Result<Reply, Status>;

/// An event between zones, or within one for a call.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "only a few hundred are queued at a time")]
enum RegionEvent {
    /// The next call of a zone's callers is due.
    NextCall { zone: usize },
    /// A forwarded call reaches a member of another zone.
    Arrives { to: usize, member: u64, ask: Request, until: Time, origin: CallOrigin },
    /// A follower's forwarded call reaches the leader of its zone.
    Forwarded { local: u64, leader: u64 },
    /// A call within a zone is retried: there may be a leader now.
    Again { local: u64 },
    /// A call within a zone has reached its deadline.
    LocalEnds { local: u64 },
    /// An answer, or a timeout, reaches the caller.
    Heard { origin: CallOrigin, answer: CallReply },
    /// A call has waited in a bulkhead's queue for too long.
    WaitEnds { part: u64 },
    /// A zone's health is to be probed.
    ProbeDue { gate: GateKey, life: u64 },
}

#[derive(Debug)]
struct SimZone {
    id: ZoneId,
    world: World,
    gateways: BTreeMap<u64, SimGateway>,
    caller: ZoneCallers,
    /// Ids of calls to its members: counted per zone, so that they do not depend on other zones.
    next_call: u64,
    /// The call within the zone that a member's answer is for.
    asked: BTreeMap<CallId, u64>,
}

/// Call ids of a region begin here; those of the zone's own client are lower.
pub(crate) const REGION_CALLS: u64 = 1 << 40;

/// Logs a line if the run is logged.
type LogSink = Option<Rc<RefCell<TraceSink>>>;

struct SimRegion {
    now: Time,
    zones: Vec<SimZone>,
    queue: BTreeMap<(Time, u64), RegionEvent>,
    calls: BTreeMap<u64, Call>,
    parts: BTreeMap<u64, CallPart>,
    locals: BTreeMap<u64, LocalCall>,
    next: u64,
    /// Random delays for each pair of zones and direction.
    delays: BTreeMap<(usize, usize), SeededRng>,
    /// Callers make no more calls after this time.
    asks_until: Time,
    events: u64,
    tally: Tally,
    seen: HealthyZoneStats,
    violations: Vec<Violation>,
    bug: InjectedBug,
    seed: u64,
    told: LogSink,
}

/// Runs a seed of a region, with faults and without.
pub(crate) fn run(
    options: &SimOptions,
    lines: &Lines,
    sink: Option<TraceSink>,
    changes: bool,
) -> SimOutcome {
    let told = sink.map(|sink| Rc::new(RefCell::new(sink)));
    let (mut outcome, seen) = SimRegion::play(options, lines, true, (told, changes));
    if outcome.violations.is_empty() {
        let (calm, without) = SimRegion::play(options, lines, false, (None, false));
        outcome.events += calm.events;
        outcome.simulated += calm.simulated;
        outcome.violations = calm.violations;
        if outcome.violations.is_empty() {
            outcome.violations = checker::compare(&seen, &without, outcome.simulated);
        }
    }
    outcome
}

impl SimRegion {
    /// One run: everything up, faults in one zone, and healing.
    fn play(
        options: &SimOptions,
        lines: &Lines,
        faults: bool,
        (told, changes): (LogSink, bool),
    ) -> (SimOutcome, HealthyZoneStats) {
        let mut region = Self::build(options, lines, &told, changes);
        region.set_up(options);
        let begun = region.zones.iter().map(|zone| zone.world.now).max().unwrap_or_default();
        region.now = begun;
        region.asks_until = begun + options.storm + CALLS_AFTER;
        for zone in 0..region.zones.len() {
            let struck = zone == STRUCK && faults;
            if let Some(zone) = region.zones.get_mut(zone) {
                zone.world.begin_faults(&zone_options(options, zone.id, struck), struck);
            }
            region.schedule(begun, RegionEvent::NextCall { zone });
            if is_full(zone, faults, options)
                && let Some(zone) = region.zones.get_mut(zone)
            {
                zone.world.fill_all(options.storm);
            }
        }
        region.run_until(begun + options.storm);
        for zone in &mut region.zones {
            zone.world.end_all_faults();
            zone.caller.restore_normal_call_rate();
        }
        let healed = begun + options.storm;
        region.run_until(region.asks_until + LAST_CALLS);
        region.check_calls(healed);
        region.results_of_healthy_zones();
        // The zones are cut off from each other: each recovers by itself.
        if let Some(zone) = region.zones.get_mut(STRUCK) {
            zone.world.tally.add(&region.tally);
        }
        for (index, zone) in region.zones.iter_mut().enumerate() {
            let struck = index == STRUCK && faults;
            if zone.world.checker.violations.is_empty() {
                zone.world.end_healed(&zone_options(options, zone.id, struck));
            }
        }
        region.finish()
    }

    fn build(options: &SimOptions, lines: &Lines, told: &LogSink, changes: bool) -> Self {
        let zones = NAMES.iter().enumerate().map(|(index, name)| {
            let id: ZoneId = name.parse().unwrap_or_default();
            let of_zone = zone_options(options, id, index == STRUCK);
            let mut world = build(&of_zone, id, lines.clone());
            if let Some(told) = told {
                world.journal.log_to(prefixed(name, Rc::clone(told)));
                if changes {
                    world.journal.enable_change_log();
                }
            }
            let asks_abroad = index != STRUCK || options.zone_with_faults_asks();
            SimZone {
                id,
                world,
                gateways: BTreeMap::new(),
                caller: ZoneCallers::new(index, asks_abroad, options),
                next_call: REGION_CALLS,
                asked: BTreeMap::new(),
            }
        });
        let pairs = (0..NAMES.len()).flat_map(|a| (0..NAMES.len()).map(move |b| (a, b)));
        let rng =
            |(a, b)| ((a, b), SeededRng::stream(options.seed, &format!("way from {a} to {b}")));
        Self {
            now: Time::ZERO,
            zones: zones.collect(),
            queue: BTreeMap::new(),
            calls: BTreeMap::new(),
            parts: BTreeMap::new(),
            locals: BTreeMap::new(),
            next: 0,
            delays: pairs.map(rng).collect(),
            asks_until: Time::ZERO,
            events: 0,
            tally: Tally::default(),
            seen: HealthyZoneStats::default(),
            violations: Vec::new(),
            bug: options.bug,
            seed: options.seed,
            told: told.clone(),
        }
    }

    /// Sets up every zone: a volume with a client, and a volume that callers look up by name.
    fn set_up(&mut self, options: &SimOptions) {
        for (index, zone) in self.zones.iter_mut().enumerate() {
            let of_zone = zone_options(options, zone.id, index == STRUCK);
            zone.world.set_up_volumes(&of_zone);
            if let Some(first) = zone.world.clients.first_mut() {
                first.client.keep_times();
            }
            let request = callers::named_volume(zone.id);
            if let Err(detail) = zone.world.ask_until_done(&request) {
                zone.world.checker.violated(zone.world.now, "not alive", detail);
            }
        }
        let demos: Vec<String> = self
            .zones
            .iter()
            .map(|zone| zone.world.volume().map(|id| id.to_string()).unwrap_or_default())
            .collect();
        for zone in &mut self.zones {
            zone.caller.knows(&demos);
        }
    }

    fn schedule(&mut self, at: Time, event: RegionEvent) {
        let number = self.number();
        self.queue.insert((at.max(self.now), number), event);
    }

    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// A delay between two zones, or within one.
    fn delay(&mut self, from: usize, to: usize) -> Duration {
        let rng = self.delays.get_mut(&(from, to));
        let share = rng.map_or(0, |rng| rng.below(1_000));
        let least = Duration::from_micros(if from == to { 50 } else { 400 });
        least + least / 1_000 * u32::try_from(share).unwrap_or(0) * 3
    }

    /// Executes the events of all zones in order of time, until then.
    fn run_until(&mut self, until: Time) {
        while self.violations.is_empty() {
            let next = self.zones.iter().enumerate();
            let next = next.filter_map(|(at, zone)| Some((zone.world.next_at()?, at))).min();
            let own = self.queue.first_key_value().map(|((at, _), _)| *at);
            match (own, next) {
                (Some(at), zone) if at <= until && zone.is_none_or(|(first, _)| at <= first) => {
                    let Some((_, event)) = self.queue.pop_first() else { break };
                    self.now = at;
                    self.events += 1;
                    self.log_event(&event);
                    self.happen(event);
                }
                (_, Some((at, zone))) if at <= until => {
                    self.now = at;
                    self.step(zone, at);
                }
                _nothing_before => break,
            }
        }
        self.now = self.now.max(until);
    }

    /// Executes the next event of a zone, and its effects on calls.
    fn step(&mut self, index: usize, at: Time) {
        let Some(zone) = self.zones.get_mut(index) else { return };
        zone.world.step(at);
        let died = core::mem::take(&mut zone.world.control.died);
        let answers = core::mem::take(&mut zone.world.control.region_answers);
        if let Some(broken) = zone.world.checker.violations.first() {
            self.violations.push(of_zone(zone.id, broken));
        }
        for member in died {
            self.member_died(index, member);
        }
        for (call, result) in answers {
            self.member_answers(index, call, result);
        }
    }

    fn happen(&mut self, event: RegionEvent) {
        match event {
            RegionEvent::NextCall { zone } => self.ask(zone),
            RegionEvent::Arrives { to, member, ask, until, origin } => {
                self.arrives(to, member, ask, until, origin);
            }
            RegionEvent::Forwarded { local, leader } => self.forwarded(local, leader),
            RegionEvent::Again { local } => self.call_member(local),
            RegionEvent::LocalEnds { local } => self.local_ends(local),
            RegionEvent::Heard { origin, answer } => self.heard(&origin, answer),
            RegionEvent::WaitEnds { part } => self.wait_ends(part),
            RegionEvent::ProbeDue { gate, life } => self.probe(gate, life),
        }
    }

    fn log_event(&self, event: &RegionEvent) {
        if let Some(told) = &self.told {
            let (at, line) = (self.now, format!("{} region: {event:?}", self.now));
            (told.borrow_mut())(at.since(Time::ZERO), &line);
        }
    }

    fn violated(&mut self, rule: &'static str, detail: String) {
        self.violations.push(Violation { at: self.now, rule, detail });
    }

    /// Whether a zone is cut off from the others.
    fn is_cut_off(&self, zone: usize) -> bool {
        self.zones.get(zone).is_some_and(|zone| zone.world.cut_off_until > self.now)
    }

    fn is_dark(&self, from: usize, to: usize) -> bool {
        from != to && (self.is_cut_off(from) || self.is_cut_off(to))
    }

    /// The results of the zones without faults, to compare them.
    fn results_of_healthy_zones(&mut self) {
        for (index, zone) in self.zones.iter_mut().enumerate().filter(|(at, _)| *at != STRUCK) {
            let took = zone.world.clients.first_mut().map(|first| first.client.take_times());
            self.seen.note_zone(index, zone.id, &mut zone.world, took.unwrap_or_default());
        }
    }

    fn finish(self) -> (SimOutcome, HealthyZoneStats) {
        let mut outcome = SimOutcome {
            violations: self.violations,
            writes: 0,
            reads: 0,
            events: self.events,
            simulated: Duration::ZERO,
            tally: Tally::default(),
            digest: 0,
        };
        for zone in self.zones {
            let world = zone.world;
            let known = !outcome.violations.is_empty();
            let broken = world.checker.violations.iter().filter(|_| !known);
            outcome.violations.extend(broken.map(|violation| of_zone(zone.id, violation)));
            outcome.writes += world.checker.writes_acknowledged;
            outcome.reads += world.checker.reads_finished;
            outcome.events += world.events;
            outcome.simulated = outcome.simulated.max(world.now.since(Time::ZERO));
            outcome.tally.add(&world.tally);
            outcome.digest = outcome.digest.rotate_left(1) ^ world.journal.digest();
        }
        (outcome, self.seen)
    }
}

/// Whether this many calls would also fill a zone without faults. If so, it has to start full.
fn is_full(zone: usize, faults: bool, options: &SimOptions) -> bool {
    zone == STRUCK && !faults && options.scenario.is_some_and(|scenario| scenario.calls.is_some())
}

/// Kinds of faults that do not occur in a region, because both runs must begin alike, and only the initial members
/// have gateways.
const OF_ONE_ZONE: [FaultKind; 4] =
    [FaultKind::SeveralVolumes, FaultKind::NameAgain, FaultKind::AddNode, FaultKind::ReplaceMember];

/// The options of a zone: its own seed, and faults in one zone only.
fn zone_options(options: &SimOptions, zone: ZoneId, struck: bool) -> SimOptions {
    let seed = SeededRng::stream(options.seed, &format!("zone {zone}")).next_u64();
    let kinds = OF_ONE_ZONE.into_iter().fold(options.kinds, Kinds::without);
    let kinds = if struck { kinds } else { Kinds::NONE };
    let april = options.april.filter(|_| struck);
    let nodes = april.map_or(options.nodes, |april| april.nodes);
    SimOptions { seed, kinds, nodes, april, ..*options }
}

fn of_zone(zone: ZoneId, violation: &Violation) -> Violation {
    Violation { detail: format!("zone {zone}: {}", violation.detail), ..violation.clone() }
}

/// Adds the zone's name to the lines of its log. Lines about changes keep their indentation.
fn prefixed(zone: &'static str, told: Rc<RefCell<TraceSink>>) -> TraceSink {
    Box::new(move |at, line: &str| {
        let text = match line.strip_prefix("    ") {
            Some(change) => format!("    {zone}: {change}"),
            None => format!("{zone}: {line}"),
        };
        (told.borrow_mut())(at, &text);
    })
}

impl SimRegion {
    /// Handles the answer to a call.
    fn ended(&mut self, done: FinishedCall) {
        if let Some(zone) = self.zones.get_mut(done.from) {
            zone.caller.learns(&done);
        }
        self.check_call(&done);
    }
}

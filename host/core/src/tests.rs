//! Three hosts with two volumes, under seeded partitions, pauses, stuck I/O, elections and commands that end.
//!
//! The leader and the volumes are a model. Each action takes one step, so a fault can fall between any two.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::{format, vec};
use core::time::Duration;

use ashlar_types::Time;
use ashlar_types::regional::STANDBY_PREFIX;

use super::*;

const SEEDS: u64 = 60;
/// All times are milliseconds.
const STEP: u64 = 100;
/// Long enough for a report, a check and an action.
const NOTICED_WITHIN: u64 = 2_000;

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    /// From the control plane and the nodes.
    Partitioned,
    /// From the control plane only.
    Unheard,
    Paused,
    Stuck,
}

struct Host {
    core: StandbyCore,
    outbox: VecDeque<StandbyAction>,
    fault: Fault,
    faulty_until: u64,
    answered: u64,
    /// The time of the answers that its last check had.
    looked: u64,
    attached: [Option<u64>; 2],
    /// Whether it had both volumes after its last attach.
    had_all: bool,
    runs: bool,
    /// For how long its command has run on although it could know that it is fenced.
    overdue: u64,
}

#[derive(Clone, Copy, Default)]
struct Volume {
    holder: Option<usize>,
    generation: u64,
    since: u64,
}

#[derive(Default)]
struct World {
    seed: u64,
    rng: u64,
    now: u64,
    hosts: Vec<Host>,
    volumes: [Volume; 2],
    heard: BTreeMap<usize, (u64, HostReport)>,
    watched_since: u64,
    switch_to: Option<usize>,
}

fn name(host: usize) -> String {
    format!("{STANDBY_PREFIX}{host}")
}

impl World {
    fn new(seed: u64) -> Self {
        let host = |host| Host {
            core: StandbyCore::new(
                name(host),
                vec![String::new(); 2],
                5_000,
                Duration::from_secs(3),
            ),
            outbox: [StandbyAction::Wait].into(),
            fault: Fault::Paused,
            faulty_until: 0,
            answered: 0,
            looked: 0,
            attached: [None; 2],
            had_all: false,
            runs: false,
            overdue: 0,
        };
        Self { seed, rng: seed, hosts: (0..3).map(host).collect(), ..Self::default() }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.rng = self.rng.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.rng >> 24) % bound
    }

    fn require(&self, holds: bool, rule: &str) {
        assert!(holds, "seed {}, at {} ms: {rule}", self.seed, self.now);
    }

    fn has(&self, host: usize, faults: &[Fault]) -> bool {
        self.now < self.hosts[host].faulty_until && faults.contains(&self.hosts[host].fault)
    }

    fn holds(&self, host: usize, volume: usize) -> bool {
        self.hosts[host].attached[volume] == Some(self.volumes[volume].generation)
    }

    fn give(&mut self, volume: usize, holder: Option<usize>) -> u64 {
        let generation = self.volumes[volume].generation + 1;
        self.volumes[volume] = Volume { holder, generation, since: self.now };
        generation
    }

    fn tell(&mut self, host: usize, input: StandbyInput) {
        let Host { core, outbox, .. } = &mut self.hosts[host];
        core.handle(Time::from_millis(self.now), input, outbox);
    }

    fn report(&mut self, host: usize) -> Vec<GroupReport> {
        let now = self.now;
        if self.has(host, &[Fault::Partitioned, Fault::Unheard]) {
            return Vec::new();
        }
        if self.heard.values().all(|(at, _)| now - at > 3_000) {
            self.watched_since = now;
        }
        self.switch_to.take_if(|to| self.volumes[0].holder == Some(*to));
        self.heard.insert(host, (now, self.hosts[host].core.report(Time::from_millis(now))));
        let aged = |(at, report): &(u64, HostReport)| HostReport {
            heard_millis_ago: now - at,
            ..report.clone()
        };
        let answer = |volume: Volume| GroupReport {
            hosts: self.heard.values().map(aged).collect(),
            switch_to: self.switch_to.map(name).unwrap_or_default(),
            watched_millis: now - self.watched_since,
            attached_to: volume.holder.map(name).unwrap_or_default(),
            attached_millis: now - volume.since,
            generation: volume.generation,
        };
        self.volumes.map(answer).into()
    }

    /// The holder may have recovered since the answers on which `host` acts.
    fn depose(&mut self, host: usize) {
        let is_healthy = |other: usize| {
            self.hosts[other].faulty_until + NOTICED_WITHIN < self.hosts[host].looked
        };
        let is_needless = (0..3).any(|other| self.holds(other, 0) && is_healthy(other));
        self.require(!is_needless, "a healthy holder keeps the first volume");
        self.give(0, None);
    }

    fn perform(&mut self, host: usize, action: StandbyAction) -> Option<StandbyInput> {
        use StandbyAction::*;
        let is_cut_off = self.has(host, &[Fault::Partitioned, Fault::Unheard]);
        match action {
            Wait => {
                self.hosts[host].looked = self.hosts[host].answered;
                return Some(StandbyInput::Waited { has_ended: !self.hosts[host].runs });
            }
            AskServed => return Some(StandbyInput::Served(!is_cut_off)),
            Connect | Attach { .. } | Mount(_) if is_cut_off => {
                return Some(StandbyInput::Failed("no answer".into()));
            }
            Connect => return Some(StandbyInput::Connected),
            Fence(seen) if !is_cut_off && seen == self.volumes[0].generation => self.depose(host),
            Attach { volume, force } => {
                if !force && self.volumes[volume].holder.is_some() {
                    return Some(StandbyInput::Failed("in use".into()));
                }
                if volume == 0 {
                    self.depose(host);
                }
                self.hosts[host].attached[volume] = Some(self.give(volume, Some(host)));
                self.hosts[host].had_all = self.holds(host, 0) && self.holds(host, 1);
                return self.hosts[host].attached[volume].map(StandbyInput::Attached);
            }
            Mount(volume) => {
                self.require(!self.hosts[host].attached.contains(&None), "fencing precedes mounts");
                return Some(StandbyInput::Mounted(self.volumes[volume].generation));
            }
            Start => {
                self.require(self.hosts[host].had_all, "only who had all volumes at once starts");
                self.hosts[host].runs = true;
                return Some(StandbyInput::Started);
            }
            // Some commands ignore it.
            Signal => self.hosts[host].runs &= self.below(2) == 0,
            Kill => self.hosts[host].runs = false,
            Release { volumes, .. } => {
                self.require(!self.hosts[host].runs, "the command ends before the release");
                for volume in volumes {
                    if self.holds(host, volume) && !is_cut_off {
                        self.give(volume, None);
                    }
                    self.hosts[host].attached[volume] = None;
                }
                return Some(StandbyInput::Released { random: self.below(u64::MAX) });
            }
            Fence(_) | Inform(_) | Warn(_) => {}
        }
        None
    }

    fn step(&mut self, host: usize) {
        if self.has(host, &[Fault::Paused]) {
            return;
        }
        let Some(action) = self.hosts[host].outbox.pop_front() else { return };
        if let Some(input) = self.perform(host, action) {
            self.tell(host, input);
        }
        if self.now >= self.hosts[host].answered + 1_000 {
            let answers = self.report(host);
            self.hosts[host].answered = self.now;
            self.tell(host, StandbyInput::Answers(answers));
        }
        let is_stuck = self.has(host, &[Fault::Partitioned, Fault::Stuck]);
        for (volume, attached) in self.hosts[host].attached.into_iter().enumerate() {
            let oldest = attached.map(|_| if is_stuck { 0 } else { self.now });
            let fenced = attached.filter(|_| !is_stuck && !self.holds(host, volume));
            self.tell(host, StandbyInput::Progress { volume, oldest, fenced });
        }
        let is_overdue = self.hosts[host].runs
            && !self.is_active(host)
            && !self.has(host, &[Fault::Partitioned]);
        self.hosts[host].overdue = if is_overdue { self.hosts[host].overdue + STEP } else { 0 };
        self.require(self.hosts[host].overdue < NOTICED_WITHIN, "a fenced command is killed");
        let can_write =
            |one: &usize| self.hosts[*one].runs && (self.holds(*one, 0) || self.holds(*one, 1));
        self.require((0..3).filter(can_write).count() <= 1, "only one command can write");
    }

    fn is_active(&self, host: usize) -> bool {
        self.hosts[host].runs && self.holds(host, 0) && self.holds(host, 1)
    }

    fn run(&mut self, millis: u64) {
        for _ in 0..millis / STEP {
            self.now += STEP;
            (0..3).for_each(|host| self.step(host));
        }
    }

    fn afflict(&mut self, host: usize, fault: Fault, millis: u64) {
        (self.hosts[host].fault, self.hosts[host].faulty_until) = (fault, self.now + millis);
    }

    /// Takeovers are short, so faults aim at them.
    fn strike(&mut self, host: usize) {
        let Host { outbox, faulty_until, .. } = &self.hosts[host];
        let rarity = if matches!(outbox.front(), Some(StandbyAction::Wait)) { 400 } else { 15 };
        if self.now < *faulty_until || self.below(rarity) > 0 {
            return;
        }
        let millis = self.below(20_000);
        match self.below(7) {
            0 => self.heard.clear(),
            1 => self.hosts[host].runs = false,
            2 => self.afflict(host, Fault::Partitioned, millis),
            3 => self.afflict(host, Fault::Unheard, millis),
            4 => self.afflict(host, Fault::Stuck, millis),
            _ => self.afflict(host, Fault::Paused, millis),
        }
    }

    fn active(&self) -> Option<usize> {
        (0..3).find(|host| self.is_active(*host))
    }
}

#[test]
fn one_command_writes_at_a_time_and_one_runs_after_the_faults() {
    for seed in 0..SEEDS {
        let mut world = World::new(seed);
        while world.now < 200_000 {
            (0..3).for_each(|host| world.strike(host));
            world.run(STEP);
        }
        // The longest fault, the longest rest and a takeover.
        world.run(340_000);
        world.require(world.active().is_some(), "a host is active after the faults");
        (0..3).for_each(|host| world.tell(host, StandbyInput::Stop));
        world.run(5_000);
        world.require(world.hosts.iter().all(|host| host.outbox.is_empty()), "all end");
        world.require(world.volumes.iter().all(|one| one.holder.is_none()), "all is released");
    }
}

#[test]
fn a_holder_is_replaced_when_its_time_is_up_and_not_before() {
    for (fault, patience) in
        [(Fault::Partitioned, 5_000), (Fault::Paused, 5_000), (Fault::Stuck, 10_000)]
    {
        let mut world = World::new(0);
        world.run(60_000);
        let first = world.active().unwrap();
        world.afflict(first, fault, 60_000);
        world.run(patience - 1_000);
        assert_eq!(world.active(), Some(first));
        world.run(4_000);
        assert_ne!(world.active().unwrap(), first);
    }
}

#[test]
fn a_switchover_reaches_the_named_host_and_leaves_none_resting() {
    let mut world = World::new(0);
    world.run(60_000);
    for host in [2, 0, 2, 1] {
        world.switch_to = Some(host);
        world.run(8_000);
        assert_eq!(world.active(), Some(host));
        assert!(world.heard.values().all(|(_, report)| report.state != HostState::Resting));
    }
}

#[test]
fn an_unfit_host_rests_until_it_passes_its_test() {
    let mut world = World::new(0);
    for (result, state) in
        [(Err("no key".into()), HostState::Resting), (Ok(()), HostState::Starting)]
    {
        world.tell(0, StandbyInput::Tested(result));
        world.tell(0, StandbyInput::Answers(vec![GroupReport::default(); 2]));
        world.tell(0, StandbyInput::Waited { has_ended: false });
        let report = world.hosts[0].core.report(Time::ZERO);
        assert_eq!((report.state, report.unfit.is_empty()), (state, state == HostState::Starting));
    }
}

//! A host's way from waiting through a takeover to the release. `rule.rs` says when it sets out.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use ashlar_types::Time;
use ashlar_types::backoff::{Backoff, BackoffPolicy};

use crate::rule::reason_to_take_over;
use crate::{GroupReport, HostReport, HostState, StandbyAction, StandbyInput};

/// After a failure a host leaves the next try to others, for longer each time.
const REST: BackoffPolicy =
    BackoffPolicy { first: Duration::from_secs(5), max: Duration::from_secs(300) };

type StandbyOutbox = VecDeque<StandbyAction>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StandbyPhase {
    Idle,
    /// An operator may still have the volumes attached to this host.
    Connecting,
    Attaching,
    Mounting(usize),
    Running {
        stops_by: Option<Time>,
    },
    Releasing {
        is_planned: bool,
    },
}

/// Why a host gives the volumes up.
#[derive(Debug, PartialEq, Eq)]
enum ActiveEnd {
    Planned,
    Fenced,
    Exited,
    Failed(String),
}

/// One standby host. Its first action is [`StandbyAction::Wait`].
#[derive(Debug)]
pub struct StandbyCore {
    name: String,
    ids: Vec<String>,
    after_millis: u64,
    stop_within: Duration,
    phase: StandbyPhase,
    state: HostState,
    is_stopping: bool,
    /// Why its last test failed. It then fences nobody, and the others do not count on it.
    unfit: Option<String>,
    backoff: Backoff,
    rests_until: Time,
    /// The start of the last takeover.
    began: Time,
    /// Those that no check has used yet.
    answers: Vec<GroupReport>,
    /// Those of the last check.
    seen: Vec<GroupReport>,
    /// Those of its own attachments.
    generations: Vec<u64>,
    /// By volume, its oldest request and since when it is that one.
    oldest: BTreeMap<usize, (Option<u64>, Time)>,
    /// The generations of which a daemon has said that they are fenced, by volume.
    fenced: BTreeMap<usize, u64>,
}

impl StandbyCore {
    /// A waiting host for the volumes with these ids. The times are `--after` and `--stop-within`.
    #[must_use]
    pub fn new(name: String, ids: Vec<String>, after_millis: u64, stop_within: Duration) -> Self {
        Self {
            name,
            ids,
            after_millis,
            stop_within,
            phase: StandbyPhase::Idle,
            state: HostState::Waiting,
            is_stopping: false,
            unfit: None,
            backoff: Backoff::new(REST),
            rests_until: Time::ZERO,
            began: Time::ZERO,
            answers: Vec::new(),
            seen: Vec::new(),
            generations: Vec::new(),
            oldest: BTreeMap::new(),
            fenced: BTreeMap::new(),
        }
    }

    /// What to tell the leader.
    #[must_use]
    pub fn report(&self, now: Time) -> HostReport {
        let has_volumes = matches!(self.state, HostState::Starting | HostState::Active);
        let stuck = self.oldest.values().map(|(_, since)| now.since(*since)).max();
        let stuck = stuck.filter(|_| has_volumes).unwrap_or_default();
        HostReport {
            name: self.name.clone(),
            state: self.state,
            stuck_millis: u64::try_from(stuck.as_millis()).unwrap_or(u64::MAX),
            heard_millis_ago: 0,
            unfit: self.unfit.clone().unwrap_or_default(),
        }
    }

    /// Takes one input, and appends what is to be done.
    pub fn handle(&mut self, now: Time, input: StandbyInput, outbox: &mut StandbyOutbox) {
        use StandbyPhase::{Attaching, Connecting, Idle, Mounting, Releasing, Running};
        match (input, self.phase) {
            (StandbyInput::Stop, _) => self.is_stopping = true,
            (StandbyInput::Tested(result), _) => self.unfit = result.err(),
            (StandbyInput::Answers(answers), _) => self.answers = answers,
            (StandbyInput::Progress { volume, oldest, fenced }, _) => {
                if oldest.is_none()
                    || self.oldest.get(&volume).is_none_or(|(known, _)| *known != oldest)
                {
                    self.oldest.insert(volume, (oldest, now));
                }
                self.fenced.extend(fenced.map(|generation| (volume, generation)));
            }
            (StandbyInput::Waited { .. }, Idle) => self.check_holder(now, outbox),
            (StandbyInput::Served(are_served), Idle) => self.take_over(now, are_served, outbox),
            (StandbyInput::Connected, Connecting) => {
                self.phase = Attaching;
                // What an earlier run has left.
                outbox.push_back(self.release(true));
            }
            (StandbyInput::Released { .. }, Attaching) => {
                let held = self.seen.first().filter(|seen| !seen.attached_to.is_empty());
                outbox.extend(held.map(|seen| StandbyAction::Fence(seen.generation)));
                // If another host was quicker, both are refused.
                outbox.push_back(StandbyAction::Attach { volume: 0, force: false });
            }
            (StandbyInput::Attached(generation), Attaching) => {
                self.generations.push(generation);
                let volume = self.generations.len();
                if volume < self.ids.len() {
                    outbox.push_back(StandbyAction::Attach { volume, force: true });
                } else {
                    self.mount(0, outbox);
                }
            }
            (StandbyInput::Mounted(generation), Mounting(volume)) => {
                // After all attaches: of two hosts that each have some of the volumes, neither starts.
                let is_taken = self.generations.get(volume) != Some(&generation);
                if let Some(id) = self.ids.get(volume).filter(|_| is_taken) {
                    let why = format!("another host has taken {id}");
                    return self.give_up(now, &ActiveEnd::Failed(why), outbox);
                }
                self.mount(volume + 1, outbox);
            }
            (StandbyInput::Started, Mounting(_)) => {
                self.phase = Running { stops_by: None };
                self.set_state(now, HostState::Active);
                outbox.extend([StandbyAction::Inform("active".into()), StandbyAction::Wait]);
            }
            (StandbyInput::Failed(why), _) => self.give_up(now, &ActiveEnd::Failed(why), outbox),
            (StandbyInput::Waited { has_ended }, Running { stops_by }) => {
                self.check_command(now, has_ended, stops_by, outbox);
            }
            (StandbyInput::Released { random }, Releasing { is_planned }) => {
                if !is_planned {
                    self.rests_until = now + REST.first + self.backoff.next_wait(random);
                }
                // They are from before the release.
                self.answers.clear();
                self.idle(outbox);
            }
            (input, phase) => unreachable!("no action of {phase:?} gives {input:?}"),
        }
    }

    fn set_state(&mut self, now: Time, state: HostState) {
        if mem::replace(&mut self.state, state) != state {
            self.oldest.values_mut().for_each(|(_, since)| *since = now);
        }
    }

    fn idle(&mut self, outbox: &mut StandbyOutbox) {
        self.phase = StandbyPhase::Idle;
        outbox.extend((!self.is_stopping).then_some(StandbyAction::Wait));
    }

    fn reason(&self, are_served: bool) -> Option<String> {
        let reason = |seen| reason_to_take_over(seen, &self.name, self.after_millis, are_served);
        // Another standby or an operator may have only some of them.
        self.seen.iter().map(reason).reduce(|first, next| next.and(first)).flatten()
    }

    fn check_holder(&mut self, now: Time, outbox: &mut StandbyOutbox) {
        let is_resting = now < self.rests_until || self.unfit.is_some();
        self.set_state(now, if is_resting { HostState::Resting } else { HostState::Waiting });
        self.seen = mem::take(&mut self.answers);
        if is_resting {
            self.idle(outbox);
        } else if self.reason(true) == self.reason(false) {
            self.take_over(now, false, outbox);
        } else {
            outbox.push_back(StandbyAction::AskServed);
        }
    }

    fn take_over(&mut self, now: Time, are_served: bool, outbox: &mut StandbyOutbox) {
        let Some(why) = self.reason(are_served) else { return self.idle(outbox) };
        (self.phase, self.began) = (StandbyPhase::Connecting, now);
        self.generations.clear();
        self.set_state(now, HostState::Starting);
        outbox
            .extend([StandbyAction::Inform(format!("taking over: {why}")), StandbyAction::Connect]);
    }

    /// After the last volume it starts the command.
    fn mount(&mut self, volume: usize, outbox: &mut StandbyOutbox) {
        self.phase = StandbyPhase::Mounting(volume);
        let is_left = volume < self.ids.len();
        outbox.push_back(if is_left { StandbyAction::Mount(volume) } else { StandbyAction::Start });
    }

    fn check_command(
        &mut self,
        now: Time,
        has_ended: bool,
        stops_by: Option<Time>,
        outbox: &mut StandbyOutbox,
    ) {
        let answers = mem::take(&mut self.answers);
        if self.generations.iter().enumerate().any(|(volume, own)| {
            answers.get(volume).is_some_and(|answer| answer.generation > *own)
                || self.fenced.get(&volume) == Some(own)
        }) {
            return self.give_up(now, &ActiveEnd::Fenced, outbox);
        }
        if has_ended || stops_by.is_some_and(|deadline| now > deadline) {
            let end = if stops_by.is_some() { ActiveEnd::Planned } else { ActiveEnd::Exited };
            return self.give_up(now, &end, outbox);
        }
        let is_asked =
            answers.iter().any(|answer| !["", &self.name].contains(&answer.switch_to.as_str()));
        if stops_by.is_none() && (self.is_stopping || is_asked) {
            outbox.extend([
                StandbyAction::Inform("stopping the command".into()),
                StandbyAction::Signal,
            ]);
            self.phase = StandbyPhase::Running { stops_by: Some(now + self.stop_within) };
        }
        outbox.push_back(StandbyAction::Wait);
    }

    fn give_up(&mut self, now: Time, end: &ActiveEnd, outbox: &mut StandbyOutbox) {
        if now.since(self.began) > REST.max {
            self.backoff.reset();
        }
        let warning = match end {
            ActiveEnd::Planned => None,
            ActiveEnd::Fenced => Some("fenced by another host; the command was killed".into()),
            ActiveEnd::Exited => Some("the command has ended".into()),
            ActiveEnd::Failed(why) => Some(format!("cannot take over: {why}")),
        };
        outbox.push_back(StandbyAction::Kill);
        outbox.extend(warning.map(StandbyAction::Warn));
        outbox.push_back(self.release(*end == ActiveEnd::Fenced));
        self.phase = StandbyPhase::Releasing { is_planned: *end == ActiveEnd::Planned };
    }

    /// The first volume goes last, because that lets the next host begin.
    fn release(&self, force: bool) -> StandbyAction {
        let own = if self.phase == StandbyPhase::Connecting { 0 } else { self.ids.len() };
        StandbyAction::Release { volumes: (0..own).rev().collect(), force }
    }
}

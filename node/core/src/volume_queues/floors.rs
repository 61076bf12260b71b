//! Gives projects their reserved rates (docs/operate/capacity.md).
//!
//! Nodes tell each other what they have served of a project, so each knows whether it is short: below its rate although
//! its requests wait. While one is, all other volumes of this node share one window, in turns. That window shrinks until
//! no project is short, and otherwise grows until it is gone. So no capacity is assumed, and none is left idle. A window
//! that is smaller than a request rests after it.

use super::window::REQUEST_BYTES_MIN;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use ashlar_types::message::load::{IoLimit, ProjectUse, UNIT_BYTES_PER_SECOND, UNIT_IOPS};
use ashlar_types::{Time, VolumeId};
use core::time::Duration;

const JUDGE_EVERY: Duration = Duration::from_millis(95);
/// How much of its rate a project can make up for later, and how much of an excess counts against it.
const CREDIT_MICROS: i64 = 1_000_000;
/// Requests that are quicker do not wait for others. Their client must send more at a time to get more.
const WAITING_MICROS: u64 = 2_000;
/// For this long after a project was short, the excess of others takes turns too.
const SHORT_FOR: Duration = Duration::from_secs(1);
/// A project that is so far behind halves the window.
const FAR_BEHIND_MICROS: i64 = 200_000;
/// Others always get this part of one request at a time: a project may be short for reasons of its own.
const LEAST_ONE_IN: u64 = 4;
/// A window ends when it is this much larger than what was in flight.
const UNUSED_BYTES: u64 = 1 << 20;

#[derive(Debug, Default)]
struct ProjectFloor {
    units: u64,
    /// The time for which it has not got its rate.
    credit_micros: i64,
    /// Since the last judgement: here, and at all nodes.
    own: ProjectUse,
    all: ProjectUse,
    short_until: Time,
    is_exempt: bool,
}

#[derive(Debug, Default)]
pub(super) struct ReservedFloors {
    projects: BTreeMap<u64, ProjectFloor>,
    limit_changes: u64,
    judged: Time,
    /// In bytes, as in `window.rs`.
    window: Option<u64>,
    in_flight: u64,
    most_in_flight: u64,
    largest: u64,
    rests_until: Time,
    turns: VecDeque<VolumeId>,
}

impl ReservedFloors {
    /// Whether this node serves any project with a reservation.
    pub(super) fn has_any(&self) -> bool {
        !self.projects.is_empty()
    }

    /// Whether a volume of this project, or of none for 0, counts for the shared window.
    pub(super) fn is_shared(&self, project: u64) -> bool {
        self.has_any() && self.projects.get(&project).is_none_or(|floor| !floor.is_exempt)
    }

    pub(super) fn must_wait(&self, project: u64) -> bool {
        self.window.is_some() && self.is_shared(project)
    }

    pub(super) fn await_turn(&mut self, volume: VolumeId) {
        if !self.turns.contains(&volume) {
            self.turns.push_back(volume);
        }
    }

    /// Whether a volume gets its turn once the rest is over.
    pub(super) fn has_turn(&self) -> bool {
        !self.turns.is_empty() && self.window.is_none_or(|window| self.in_flight < window)
    }

    pub(super) fn next_turn(&mut self, now: Time) -> Option<VolumeId> {
        if self.has_turn() && now >= self.rests_until { self.turns.pop_front() } else { None }
    }

    pub(super) fn begin(&mut self, bytes: u64) {
        (self.in_flight, self.largest) = (self.in_flight + bytes, self.largest.max(bytes));
        self.most_in_flight = self.most_in_flight.max(self.in_flight);
    }

    pub(super) fn end(&mut self, now: Time, bytes: u64, took: Duration) {
        self.in_flight -= bytes;
        if let Some(window) = self.window.filter(|window| *window < bytes) {
            let eighths = ((bytes - window) * 8 / window).min((LEAST_ONE_IN - 1) * 8);
            self.rests_until = now + took * u32::try_from(eighths).unwrap_or(0) / 8;
        }
    }

    pub(super) fn on_served(&mut self, project: u64, bytes: u64, took: Duration) {
        let busy_micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        self.projects.entry(project).and_modify(|floor| {
            floor.own.merge(ProjectUse { project, requests: 1, bytes, busy_micros })
        });
    }

    pub(super) fn on_report(&mut self, used: ProjectUse) {
        self.projects.entry(used.project).and_modify(|floor| floor.all.merge(used));
    }

    /// Adjusts the window if that is due. Returns what peers have to be told.
    pub(super) fn judge(
        &mut self,
        now: Time,
        (changes, limits): (u64, &BTreeMap<VolumeId, IoLimit>),
    ) -> Vec<ProjectUse> {
        if core::mem::replace(&mut self.limit_changes, changes) != changes {
            let units: BTreeMap<_, _> = limits
                .values()
                .filter(|one| one.reserved_units > 0)
                .map(|one| (one.project, one.reserved_units))
                .collect();
            self.projects.retain(|project, _| units.contains_key(project));
            units.into_iter().for_each(|(project, units)| {
                self.projects.entry(project).or_default().units = units.into()
            });
        }
        if now.since(self.judged) < JUDGE_EVERY {
            return Vec::new();
        }
        let passed =
            u64::try_from(now.since(core::mem::replace(&mut self.judged, now)).as_micros())
                .unwrap_or(u64::MAX);
        let (mut behind_micros, mut own) = (0, Vec::new());
        for floor in self.projects.values_mut() {
            own.extend(Some(floor.own).filter(|own| own.requests > 0));
            if floor.is_short(passed) {
                (behind_micros, floor.short_until) =
                    (floor.credit_micros.max(behind_micros), now + SHORT_FOR);
            }
        }
        let short = self.projects.values().filter(|floor| now < floor.short_until).count();
        for floor in self.projects.values_mut() {
            floor.is_exempt =
                floor.credit_micros > 0 || short == usize::from(now < floor.short_until);
        }
        let most = core::mem::replace(&mut self.most_in_flight, self.in_flight);
        let least = core::mem::take(&mut self.largest).max(REQUEST_BYTES_MIN) / LEAST_ONE_IN;
        let quarters = if behind_micros > FAR_BEHIND_MICROS { 2 } else { 3 };
        self.window = match behind_micros > 0 {
            true if most == 0 => self.window,
            true => Some((most.min(self.window.unwrap_or(most)) / 4 * quarters).max(least)),
            false => self
                .window
                .map(|window| window + window / 8)
                .filter(|window| *window < most + UNUSED_BYTES),
        };
        own
    }
}

impl ProjectFloor {
    fn is_short(&mut self, passed_micros: u64) -> bool {
        let mut used = core::mem::take(&mut self.all);
        used.merge(core::mem::take(&mut self.own));
        let micros = |count: u64, per_unit: u64| {
            count.saturating_mul(1_000_000) / (self.units * per_unit).max(1)
        };
        let worth = micros(used.requests, UNIT_IOPS).max(micros(used.bytes, UNIT_BYTES_PER_SECOND));
        let credit = self
            .credit_micros
            .saturating_add_unsigned(passed_micros)
            .saturating_sub_unsigned(worth);
        self.credit_micros = credit.clamp(-CREDIT_MICROS, CREDIT_MICROS);
        // On average at least one request was in flight.
        self.credit_micros > 0
            && used.busy_micros >= passed_micros.max(used.requests.saturating_mul(WAITING_MICROS))
    }
}

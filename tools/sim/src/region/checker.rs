//! Checks that faults in one zone do not affect the others (invariant 8, I8, I14).
//!
//! - `fault in another zone`: a call between healthy zones fails; a list or lookup by name fails, reports a healthy
//!   zone as unreachable, or takes longer than the per-zone timeout; the p99 latency of calls, or of reads and writes,
//!   is more than 1.2 times that of the same seed without the fault (and higher by more than [`NOISE`] if the faulty
//!   zone calls the others, which changes their random draws); or, if it does not call them, anything at all differs
//!   there.
//! - `call without an end`: a call has neither a reply nor an error at its deadline.
//! - `zone not reached again`: faults have stopped and the zone has a leader, but calls still fail.

use super::callers::FinishedCall;
use super::{STRUCK, SimRegion, SimZone};
use crate::checker::Violation;
use crate::world::World;
use ashlar_controlplane::member::Reply;
use ashlar_controlplane_core::region::remote_calls::EACH_ZONE_WITHIN;
use ashlar_env::rng::Rng;
use ashlar_types::{Time, ZoneId};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time that a call may take beyond its deadline, or a list beyond the wait for one zone.
const SLACK: Duration = Duration::from_millis(250);
/// A recovered zone must be reachable again this long before the last calls.
const REACHED_WITHIN: Duration = Duration::from_secs(4);
/// Tolerance for different random delays: messages within a zone take up to 8 ms.
const NOISE: Duration = Duration::from_millis(10);
/// Minimum number of calls for comparing the slowest ones.
const SAMPLES_MIN: usize = 200;

/// Observations of the zones without faults.
#[derive(Debug, Default)]
pub(super) struct HealthyZoneStats {
    /// Latencies of calls between them.
    calls: Vec<Duration>,
    zones: BTreeMap<usize, ZoneSeen>,
    /// Whether the zone with faults has called them.
    asked_from_there: bool,
    /// Calls to the zone with faults: their time, and whether they were answered.
    there: Vec<(Time, bool)>,
}

#[derive(Debug)]
struct ZoneSeen {
    id: ZoneId,
    /// Latencies of reads and writes.
    took: Vec<Duration>,
    /// Number of events and the next random number: they differ if anything was different.
    events: u64,
    rng: u64,
}

impl HealthyZoneStats {
    /// Latencies of calls between the zones without faults, in the order in which they were answered.
    pub(super) fn calls(&self) -> &[Duration] {
        &self.calls
    }

    pub(super) fn note_zone(
        &mut self,
        at: usize,
        id: ZoneId,
        world: &mut World,
        took: Vec<Duration>,
    ) {
        let (events, rng) = (world.events, world.rng.next_u64());
        self.zones.insert(at, ZoneSeen { id, took, events, rng });
    }
}

impl SimRegion {
    /// Checks a finished call.
    pub(super) fn check_call(&mut self, done: &FinishedCall) {
        let answered = done.answer.is_ok();
        self.tally.note(if answered { "calls answered" } else { "calls not answered" });
        if done.from == STRUCK {
            self.seen.asked_from_there |= done.to != Some(STRUCK);
            return;
        }
        match done.to {
            Some(STRUCK) => self.seen.there.push((done.asked, answered)),
            Some(_) => match &done.answer {
                Ok(_) => self.seen.calls.push(done.took),
                Err(status) => {
                    let detail = format!("{}: {status}", words(done));
                    self.violated("fault in another zone", detail);
                }
            },
            None => self.check_all_zones_call(done),
        }
    }

    /// Checks a list of all zones, or a lookup by name in all zones.
    fn check_all_zones_call(&mut self, done: &FinishedCall) {
        let missing = match &done.answer {
            Ok(Reply::ListVolumes(reply)) => &reply.unreachable_zones,
            Ok(Reply::GetVolume(reply)) => &reply.unreachable_zones,
            Ok(other) => {
                let detail = format!("{}: answered by {other:?}", words(done));
                return self.violated("fault in another zone", detail);
            }
            Err(status) => {
                // The volume may be in the zone that does not answer.
                let there = self.zones.get(STRUCK).map(|zone| format!("named-{}", zone.id));
                let about_it = there.is_some_and(|name| status.message().contains(&name));
                if !about_it {
                    let detail = format!("{}: {status}", words(done));
                    self.violated("fault in another zone", detail);
                }
                return;
            }
        };
        let struck = self.zones.get(STRUCK).map(|zone| zone.id.to_string()).unwrap_or_default();
        if !missing.is_empty() {
            self.tally.note("lists that name a zone without an answer");
        }
        if let Some(other) = missing.iter().find(|missing| missing.zone != struck) {
            let detail = format!("{}: zone {} is reported as unreachable", words(done), other.zone);
            self.violated("fault in another zone", detail);
        } else if done.took > EACH_ZONE_WITHIN + SLACK {
            let detail = format!("{}: took {:?}", words(done), done.took);
            self.violated("fault in another zone", detail);
        }
    }

    /// When all calls must have ended.
    pub(super) fn check_calls(&mut self, healed: Time) {
        if !self.violations.is_empty() {
            return;
        }
        if let Some(late) = self.overdue().first() {
            let detail = late.clone();
            self.violated("call without an end", detail);
        }
        let late = self.asks_until - REACHED_WITHIN;
        let there = || self.seen.there.iter().filter(|(asked, _)| *asked > late);
        let (asked, answered) = (there().count(), there().filter(|(_, ok)| *ok).count());
        let after = |(asked, ok): &&(Time, bool)| *asked > healed && *ok;
        for _ in self.seen.there.iter().filter(after) {
            self.tally.note("calls answered by the zone after it healed");
        }
        let leads = |zone: &SimZone| zone.world.control.leader().is_some();
        if asked > 0 && answered == 0 && self.zones.get(STRUCK).is_some_and(leads) {
            let detail = format!("{asked} calls of the last {REACHED_WITHIN:?} failed");
            self.violated("zone not reached again", detail);
        }
    }
}

fn words(done: &FinishedCall) -> String {
    format!("{:?} of zone {} for {:?}, asked at {}", done.kind, done.from, done.to, done.asked)
}

/// Compares the run with faults with the run without.
pub(super) fn compare(
    with: &HealthyZoneStats,
    without: &HealthyZoneStats,
    simulated: Duration,
) -> Vec<Violation> {
    let mut broken = Vec::new();
    let mut differs = |detail: String| {
        let at = Time::ZERO + simulated;
        broken.push(Violation { at, rule: "fault in another zone", detail });
    };
    let asked = with.asked_from_there || without.asked_from_there;
    let noise = if asked { NOISE } else { Duration::ZERO };
    if let Some(text) = slower(&with.calls, &without.calls, noise) {
        differs(format!("calls between the other zones: {text}"));
    }
    for (at, zone) in &with.zones {
        let Some(calm) = without.zones.get(at) else { continue };
        if let Some(text) = slower(&zone.took, &calm.took, noise) {
            differs(format!("reads and writes of zone {}: {text}", zone.id));
        }
        let same = (zone.events, zone.rng) == (calm.events, calm.rng);
        if !(same || asked) {
            let (events, before) = (zone.events, calm.events);
            differs(format!("zone {}: {events} events instead of {before}", zone.id));
        }
    }
    broken
}

/// The p99 slowdown, if it exceeds both a fifth and `noise`.
fn slower(with: &[Duration], without: &[Duration], noise: Duration) -> Option<String> {
    if with.len().min(without.len()) < SAMPLES_MIN {
        return None;
    }
    // Different random delays make different requests slow, and the p99 rests on few samples.
    let calm = if noise.is_zero() { p99(without) } else { p99_at_most(without) };
    let (with, without) = (p99(with), calm);
    let much = with.as_nanos() * 10 > without.as_nanos() * 12 && with > without + noise;
    much.then(|| format!("p99 is {with:?}, and {without:?} without the fault"))
}

/// The p99 latency; zero if there are no samples.
pub(super) fn p99(of: &[Duration]) -> Duration {
    slowest(of, of.len() / 100)
}

/// Upper confidence bound on [`p99`] for a repeated run: allows for a number of slower requests that occurs once in
/// forty runs.
fn p99_at_most(of: &[Duration]) -> Duration {
    let usual = of.len() / 100;
    slowest(of, usual.saturating_sub(2 * usual.isqrt()))
}

/// The highest latency after skipping the `after` slowest; zero if there is none.
fn slowest(of: &[Duration], after: usize) -> Duration {
    let mut sorted = of.to_vec();
    sorted.sort_unstable();
    sorted.iter().rev().nth(after).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(millis: u64, rng: u64) -> HealthyZoneStats {
        let took = vec![Duration::from_millis(millis); SAMPLES_MIN];
        let zone = ZoneSeen { id: ZoneId::default(), took: took.clone(), events: 7, rng };
        HealthyZoneStats {
            calls: took,
            zones: BTreeMap::from([(0, zone)]),
            ..HealthyZoneStats::default()
        }
    }

    #[test]
    fn what_takes_a_fifth_longer_or_is_different_at_all_is_found() {
        let found = |with: &HealthyZoneStats, without: &HealthyZoneStats| {
            let broken = compare(with, without, Duration::ZERO);
            broken.into_iter().map(|violation| violation.detail).collect::<Vec<_>>()
        };
        assert_eq!(found(&seen(12, 1), &seen(10, 1)), Vec::<String>::new());
        let slow = found(&seen(13, 1), &seen(10, 1));
        assert_eq!(slow.len(), 2, "{slow:?}");
        assert!(
            slow[0].starts_with("calls") && slow[1].starts_with("reads and writes"),
            "{slow:?}"
        );
        assert_eq!(
            found(&seen(10, 1), &seen(10, 2)).len(),
            1,
            "a different random number: something happened"
        );
        let asked = |millis| HealthyZoneStats { asked_from_there: true, ..seen(millis, 1) };
        assert_eq!(found(&asked(19), &seen(10, 2)), Vec::<String>::new());
        assert_eq!(found(&asked(22), &seen(10, 2)).len(), 2);
    }
}

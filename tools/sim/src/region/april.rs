//! Runs a replay of April 2011 in one of three zones, while callers of the others keep using the API.

use super::checker::p99;
use super::{RegionEvent, STRUCK, SimRegion};
use crate::april::{April, AprilReport, CUT_AT, OtherZones, SHIFTED_AT, Sample};
use crate::control::lines::Lines;
use crate::run::SimOptions;
use ashlar_types::Time;
use std::time::Duration;

/// The rule violated by a call that fails in another zone. Here such calls are only counted.
const FAILED_ELSEWHERE: &str = "fault in another zone";

/// Runs the outage and the recovery.
pub(crate) fn replay(
    options: &SimOptions,
    april: April,
    lines: &Lines,
    progress: &dyn Fn(&Sample),
) -> AprilReport {
    let mut region = SimRegion::build(options, lines, &None, false);
    region.set_up(options);
    if april.protections.headroom
        && let Some(zone) = region.zones.get_mut(STRUCK)
    {
        // Enabled only now, so that the zone is equally full at the start of the outage with and without headroom.
        zone.world.control.configure_headroom();
    }
    let begun = region.begin_calls(april);
    let (mut timeline, mut broken) = (Vec::new(), Vec::new());
    let (mut failed, mut calm) = (0, 0);
    for second in 0..=april.ends_at() {
        let now = begun + Duration::from_secs(second);
        failed += region.run_on(now, &mut broken);
        if second == SHIFTED_AT {
            calm = region.seen.calls().len();
        }
        let Some(zone) = region.zones.get_mut(STRUCK) else { break };
        // No earlier events remain, so this only advances the zone's clock.
        zone.world.step(now);
        zone.world.act_in_april(april, second);
        let seen = zone.world.sample(second);
        if zone.world.april.failed_members > 0 {
            broken.push(format!("{second} s: a control-plane member exited unexpectedly"));
        }
        progress(&seen);
        timeline.push(seen);
        if !broken.is_empty() || april.is_over(&seen) {
            break;
        }
    }
    if broken.is_empty() {
        region.look_for_lost_writes(&mut broken);
    }
    let (before, since) = region.seen.calls().split_at(calm);
    let zone = region.zones.get(STRUCK).map(|zone| &zone.world);
    AprilReport {
        seed: options.seed,
        nodes: april.nodes,
        protections: april.protections,
        shifted_at: SHIFTED_AT,
        cut_at: CUT_AT,
        healed_at: april.healed_at(),
        operators: april.operators,
        timeline,
        longest_write_millis: zone.map_or(0, |zone| whole(zone.longest_write().as_millis())),
        crashes: zone.map_or(0, |zone| zone.april.crashes),
        other_zones: OtherZones {
            answered: region.seen.calls().len() as u64,
            failed,
            p99_micros_before: whole(p99(before).as_micros()),
            p99_micros_since: whole(p99(since).as_micros()),
        },
        broken,
    }
}

fn whole(number: u128) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

impl SimRegion {
    /// Lets callers in each zone call all zones from now on. Returns when that is.
    fn begin_calls(&mut self, april: April) -> Time {
        let begun = self.zones.iter().map(|zone| zone.world.now).max().unwrap_or_default();
        self.now = begun;
        self.asks_until = begun + Duration::from_secs(april.ends_at());
        // The requested creations are the same with and without protections.
        self.zones.iter_mut().for_each(|zone| zone.caller.stop_creating_volumes());
        for zone in 0..self.zones.len() {
            self.schedule(begun, RegionEvent::NextCall { zone });
        }
        begun
    }

    /// Runs until `until`, tolerating calls that fail in other zones, and returns their number. Any other violation
    /// ends the run.
    fn run_on(&mut self, until: Time, broken: &mut Vec<String>) -> u64 {
        let mut failed = 0;
        loop {
            self.run_until(until);
            if self.violations.is_empty() {
                return failed;
            }
            for violation in core::mem::take(&mut self.violations) {
                if violation.rule == FAILED_ELSEWHERE {
                    failed += 1;
                } else {
                    broken.push(violation.to_string());
                }
            }
            if !broken.is_empty() {
                return failed;
            }
        }
    }

    /// Checks that every zone still has what was acknowledged to its clients.
    fn look_for_lost_writes(&mut self, broken: &mut Vec<String>) {
        for zone in &mut self.zones {
            zone.world.check_content();
            let lost = zone.world.checker.violations.iter();
            broken.extend(lost.map(|violation| format!("zone {}: {violation}", zone.id)));
        }
    }
}

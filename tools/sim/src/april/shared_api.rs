//! Models the effect of a run on the 2011 API, whose thread pool served all zones of the region.
//!
//! Ashlar has no such pool, so this model only reads the timeline and does not affect the run. As AWS described it, a
//! call held a thread while it waited for space or for a writable primary. The numbers are our own.

use super::AprilReport;
use std::ops::Range;

/// Threads, for each hundred volumes of the zone.
const THREADS_PERCENT: u64 = 15;
/// A volume holds a thread once it has been stuck for this many seconds. A successful failover takes less.
const NEGOTIATES_FOR: u64 = 10;
/// Seconds after the API fails until operators reject all creates in the zone.
const OPERATORS_AFTER: u64 = 10;

impl AprilReport {
    /// The seconds in which that API would have had no free thread.
    #[must_use]
    pub fn shared_api_outages(&self) -> Vec<Range<u64>> {
        let threads = self.at(0).volumes * THREADS_PERCENT / 100;
        let mut outages: Vec<Range<u64>> = Vec::new();
        for seen in &self.timeline {
            let now = seen.seconds;
            let lately = now.saturating_sub(NEGOTIATES_FOR)..=now;
            let negotiations = lately.map(|then| self.at(then).stuck).min().unwrap_or(0);
            // With headroom a create is rejected at once.
            let are_refused = self.protections.headroom
                || outages.first().is_some_and(|first| now >= first.start + OPERATORS_AFTER);
            let creates = if are_refused { 0 } else { seen.creates_waiting };
            if negotiations + creates > threads {
                match outages.last_mut().filter(|last| last.end == now) {
                    Some(last) => last.end += 1,
                    None => outages.push(now..now + 1),
                }
            }
        }
        outages
    }
}

#[cfg(test)]
mod tests {
    use super::super::Protections;
    use super::super::tests::report;
    use super::*;

    #[test]
    fn creates_fill_the_pool_until_they_are_refused_and_stuck_volumes_do_so_again() {
        let (calm, fail_over) = (vec![(0, 0); 20], vec![(700, 0); 10]);
        let off = report(
            &[calm.clone(), fail_over, vec![(100, 60); 30], vec![(200, 60); 20], calm].concat(),
        );
        assert_eq!(off.shared_api_outages(), [30..40, 70..80]);
        let protections = Protections { headroom: true, ..Protections::NONE };
        let later = AprilReport { protections, ..off }.shared_api_outages();
        assert_eq!(later.first(), Some(&(70..80)));
    }
}

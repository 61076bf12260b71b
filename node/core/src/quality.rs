//! Detects a slow or lossy path to a peer whose beats are still answered.
//!
//! The result is for operators. Leases and verdicts ignore it, and routing uses it only if both networks have ceilings
//! (`peers/overflow.rs`). Beats have dedicated connections, so they measure the network, not a queue of this node's
//! data:
//! - the round-trip time of a beat. TCP's own estimate is unsuitable: these connections carry data one way only, and
//!   bare ACKs are delayed by up to 40 ms;
//! - the number of TCP retransmissions.
//!
//! Rules:
//! - a path is sampled in windows of 5 s and rated on the last six. Three of them must agree, so that neither a load
//!   spike nor a one-second outage raises an alert;
//! - a path stays rated slow or lossy until it is below half of that limit;
//! - a path without any reply is neither: silence is separate evidence (`peers.rs`).

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use ashlar_types::Time;
use ashlar_types::limit::{LOSSY_PERMILLE, SLOW_ROUND_TRIP_MILLIS};
use ashlar_types::message::cluster::PoorPath;
use core::cmp::Reverse;
use core::time::Duration;

const WINDOW_SECONDS: u64 = 5;
/// Length of a sampling window.
pub(crate) const WINDOW: Duration = Duration::from_secs(WINDOW_SECONDS);
/// Number of windows on which a path is rated: half a minute.
const WINDOWS: usize = 6;
/// Number of these that must agree.
const AGREEING_WINDOWS_MIN: usize = 3;
/// Minimum time that a path has been poor when that is detected.
const NOTICED_AFTER: Duration = Duration::from_secs(WINDOW_SECONDS * AGREEING_WINDOWS_MIN as u64);
/// Maximum replies sampled per window. With a beat every 150 ms there are 34.
const ANSWERS_MAX: usize = 64;

/// The measurements of one window.
#[derive(Clone, Copy, Debug)]
struct Window {
    /// Median round-trip time.
    usual_millis: u32,
    /// Packets that were sent.
    sent: u32,
    /// How many of these were retransmissions.
    resent: u32,
}

/// A path rated slow, lossy or both.
#[derive(Clone, Copy, Debug)]
struct PathProblem {
    since: Time,
    /// 0: it is not slow.
    round_trip_millis: u32,
    /// 0: it is not lossy.
    lost_permille: u32,
}

/// The quality of one path, as measured by beats. It is reset with each connection.
#[derive(Clone, Debug, Default)]
pub(crate) struct Quality {
    /// Round-trip times in the current window, in milliseconds.
    answers: Vec<u32>,
    /// Packets sent since the connection was established, and how many were retransmissions.
    packets: (u32, u32),
    /// The same counters at the start of the current window.
    packets_before: (u32, u32),
    windows: VecDeque<Window>,
    poor: Option<PathProblem>,
}

impl Quality {
    /// Records a beat's round-trip time.
    pub(crate) fn on_answer(&mut self, after: Duration) {
        if self.answers.len() < ANSWERS_MAX {
            self.answers.push(u32::try_from(after.as_millis()).unwrap_or(u32::MAX));
        }
    }

    /// Records the connection's totals of sent and retransmitted packets.
    pub(crate) const fn on_packets(&mut self, sent: u32, resent: u32) {
        self.packets = (sent, resent);
    }

    /// Ends a window. Returns the path's problem, if any.
    pub(crate) fn end_window(&mut self, now: Time) -> Option<PoorPath> {
        let (sent, resent) = self.packets;
        let before = core::mem::replace(&mut self.packets_before, self.packets);
        let mut answers = core::mem::take(&mut self.answers);
        answers.sort_unstable();
        let Some(usual_millis) = answers.get(answers.len() / 2).copied() else {
            self.windows.clear();
            self.poor = None;
            return None;
        };
        if self.windows.len() >= WINDOWS {
            self.windows.pop_front();
        }
        let (sent, resent) = (sent.wrapping_sub(before.0), resent.wrapping_sub(before.1));
        self.windows.push_back(Window { usual_millis, sent, resent });
        self.poor = self.evaluate(now);
        self.poor.map(|poor| PoorPath {
            round_trip_millis: poor.round_trip_millis,
            lost_permille: poor.lost_permille,
            since_millis: u32::try_from(now.since(poor.since).as_millis()).unwrap_or(u32::MAX),
        })
    }

    fn evaluate(&self, now: Time) -> Option<PathProblem> {
        let new =
            PathProblem { since: now - NOTICED_AFTER, round_trip_millis: 0, lost_permille: 0 };
        let known = self.poor.unwrap_or(new);
        let (was_slow, was_lossy) = (known.round_trip_millis > 0, known.lost_permille > 0);
        let from = |limit: u32, was_above: bool| if was_above { limit / 2 } else { limit };
        let round_trip_millis = self.agreed(|window| window.usual_millis);
        let is_slow = round_trip_millis >= from(SLOW_ROUND_TRIP_MILLIS, was_slow);
        let lost_permille = self.lost_permille();
        // A single burst can lose as many packets as a lossy path does in half a minute.
        let is_lasting = was_lossy || self.agreed(|window| window.resent) > 0;
        let is_lossy = is_lasting && lost_permille >= from(LOSSY_PERMILLE, was_lossy);
        (is_slow || is_lossy).then_some(PathProblem {
            since: known.since,
            round_trip_millis: if is_slow { round_trip_millis } else { 0 },
            lost_permille: if is_lossy { lost_permille } else { 0 },
        })
    }

    /// The highest value that the required number of windows reach.
    fn agreed(&self, of: fn(&Window) -> u32) -> u32 {
        let mut values: Vec<u32> = self.windows.iter().map(of).collect();
        values.sort_unstable_by_key(|value| Reverse(*value));
        values.get(AGREEING_WINDOWS_MIN - 1).copied().unwrap_or(0)
    }

    /// Packet loss over all windows: a single one has too few packets.
    fn lost_permille(&self) -> u32 {
        let sum = |of: fn(&Window) -> u32| self.windows.iter().map(of).fold(0, u32::saturating_add);
        let (sent, resent) = (sum(|window| window.sent), sum(|window| window.resent));
        resent.saturating_mul(1_000).checked_div(sent).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Packets of one window: a beat and the answer to one every 150 ms.
    const SENT: u32 = 66;

    struct Path {
        quality: Quality,
        now: Time,
        packets: (u32, u32),
    }

    impl Path {
        fn new() -> Self {
            let now = Time::from_millis(1_000_000);
            Self { quality: Quality::default(), now, packets: (0, 0) }
        }

        /// Runs `count` windows with this round-trip time and packet loss each; returns the rating after the last.
        fn windows(&mut self, count: usize, millis: u64, resent: u32) -> Option<PoorPath> {
            let mut said = None;
            for _ in 0..count {
                (0..34).for_each(|_| self.quality.on_answer(Duration::from_millis(millis)));
                self.packets = (self.packets.0 + SENT, self.packets.1 + resent);
                self.quality.on_packets(self.packets.0, self.packets.1);
                self.now = self.now + WINDOW;
                said = self.quality.end_window(self.now);
            }
            said
        }
    }

    #[test]
    fn a_path_is_slow_once_three_windows_agree() {
        let mut path = Path::new();
        assert_eq!(path.windows(2, 500, 0), None);
        let said = PoorPath { round_trip_millis: 500, lost_permille: 0, since_millis: 15_000 };
        assert_eq!(path.windows(1, 500, 0), Some(said));
        assert_eq!(path.windows(5, 500, 0), Some(PoorPath { since_millis: 40_000, ..said }));
    }

    #[test]
    fn a_moment_under_load_raises_nothing() {
        let mut path = Path::new();
        assert_eq!(path.windows(6, 1, 0), None);
        // A ten-second spike, and a brief outage followed by many retransmissions.
        assert_eq!(path.windows(2, 800, 0), None);
        assert_eq!(path.windows(6, 1, 0), None);
        assert_eq!(path.windows(2, 1, 30), None);
        assert_eq!(path.windows(6, 1, 0), None);
    }

    #[test]
    fn a_few_late_answers_are_not_usual() {
        let mut path = Path::new();
        for _ in 0..WINDOWS {
            (0..16).for_each(|_| path.quality.on_answer(Duration::from_millis(900)));
            (0..18).for_each(|_| path.quality.on_answer(Duration::from_millis(1)));
            path.now = path.now + WINDOW;
            assert_eq!(path.quality.end_window(path.now), None);
        }
    }

    #[test]
    fn a_path_is_lossy_from_one_packet_in_a_hundred_on() {
        let mut path = Path::new();
        assert_eq!(path.windows(3, 1, 0), None);
        assert_eq!(path.windows(3, 1, 1), None, "3 of 396 are less");
        let lossy = path.windows(1, 1, 1).unwrap();
        assert_eq!((lossy.round_trip_millis, lossy.lost_permille), (0, 10));
    }

    #[test]
    fn what_is_poor_stays_so_until_it_is_below_half_of_the_limit() {
        let mut path = Path::new();
        assert!(path.windows(6, 50, 0).is_some());
        let less = path.windows(6, 25, 0).unwrap();
        assert_eq!((less.round_trip_millis, less.since_millis), (25, 60_000));
        assert!(path.windows(3, 24, 0).is_some(), "three windows still agree");
        assert_eq!(path.windows(1, 24, 0), None);
        assert_eq!(path.windows(6, 49, 0), None, "it has to reach the limit again");
        let mut path = Path::new();
        assert!(path.windows(6, 1, 1).is_some());
        assert_eq!(path.windows(4, 1, 0).unwrap().lost_permille, 5);
        assert_eq!(path.windows(1, 1, 0), None);
    }

    #[test]
    fn a_silent_path_is_neither_slow_nor_lossy() {
        let mut path = Path::new();
        assert!(path.windows(6, 500, 5).is_some());
        path.now = path.now + WINDOW;
        assert_eq!(path.quality.end_window(path.now), None);
        assert_eq!(path.windows(2, 500, 5), None, "it is judged anew");
    }
}

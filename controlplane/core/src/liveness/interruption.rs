//! Large interruption: many nodes are lost at once (design.md section 6).
//!
//! In the outage of April 2011 all nodes that had lost their peers searched for new replicas at the same time. Here the
//! zone limits searches instead: it waits for lost replicas that may return, and only chunks with a single replica
//! left, or with blocked writes, still search.
//!
//! ```text
//!          3 nodes and 10 % of all are away, lost within 30 s
//!   Calm -------------------------------------------------> urgent chunks search, once a second and node
//!    ^                                                        |  no new loss for 60 s
//!    |                                                        v
//!    |                                                      urgent chunks: 1, 2, 4, ... a second, each for 10 s
//!    |  100 a second                                          |  5 minutes after the last loss
//!    |                                                        v
//!    +----------------------------------------------------- others, too: 1, 2, 4, ... a second, each for 10 s
//! ```
//! It ends earlier once the nodes have been back for 10 s: their replicas catch up, so they cause no searches. It ends
//! after 15 minutes at the latest. The same number of new losses restarts it.
//!
//! A node counts from when it is found lost until it is back, so a rolling restart is not an interruption. A node
//! without replicas does not count, as it causes no searches. A new leader has no history: nodes that are already lost
//! count as lost when it starts to judge, so that an interruption outlives the leader. The cost: if enough nodes have
//! been lost for long and still hold replicas, non-urgent chunks wait five minutes after each leader change.
//!
//! The nodes of one host count as one, which is lost while any of them is.
//!
//! Pure and volatile: the leader drives it at every plan.

use crate::liveness::observe::Observations;
use crate::liveness::votes::Ballot;
use crate::liveness::{ACCUSERS_MIN, Verdict, Verdicts};
use crate::state::ZoneState;
use alloc::collections::{BTreeMap, BTreeSet};
use ashlar_types::message::cluster::SearchBudget;
use ashlar_types::{NodeId, Time};
use core::time::Duration;

/// Fewest lost nodes that make a large interruption.
pub const LOST_MIN: usize = 3;
/// Smallest share of the zone's nodes that makes one, in percent.
pub const LOST_PERCENT: usize = 10;
/// They must be lost within this time.
pub const LOST_WITHIN: Duration = Duration::from_secs(30);
/// Urgent chunks search more often when no node was lost for this long.
pub const QUIET: Duration = Duration::from_secs(60);
/// How long after the last loss absent nodes are awaited. Less than the usual `readopt_window_seconds`, which a primary
/// waits anyway.
pub const AWAY_MAX: Duration = Duration::from_secs(5 * 60);
/// Maximum duration of an interruption.
pub const LONGEST: Duration = Duration::from_secs(15 * 60);
/// It is over when the nodes are back for this long. Primaries reach them a few seconds later than the control plane.
pub const ENDS_AFTER_RETURN: Duration = Duration::from_secs(10);
/// Duration of each step of the ramp-up.
pub const STEP: Duration = Duration::from_secs(10);

const _: () =
    assert!(QUIET.as_secs() < AWAY_MAX.as_secs() && AWAY_MAX.as_secs() < LONGEST.as_secs());

/// Tracks a zone's node losses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Interruption {
    /// Since when only urgent chunks may search; none if all may.
    since: Option<Time>,
    /// When the ramp-up of searches began; none outside a ramp-up.
    opening: Option<Time>,
    /// Since when most of the nodes are back.
    back: Option<Time>,
    last_loss: Time,
    /// Nodes that are lost now, and when each was found lost.
    lost: BTreeMap<NodeId, Time>,
}

impl Interruption {
    /// Updates which of the zone's nodes are lost now.
    pub fn on_losses(&mut self, now: Time, nodes: usize, lost: BTreeSet<NodeId>) {
        self.lost.retain(|node, _| lost.contains(node));
        let known = self.lost.len();
        for node in lost {
            self.lost.entry(node).or_insert(now);
        }
        let are_many = |count: usize| count >= LOST_MIN && count * 100 >= nodes * LOST_PERCENT;
        let is_closed = self.since.is_some() && self.opening.is_none();
        let begins = !is_closed && are_many(self.recent_loss_count(now));
        if begins {
            self.since.get_or_insert(now);
            self.opening = None;
        }
        if begins || (is_closed && self.lost.len() > known) {
            self.last_loss = now;
        }
        if let Some(since) = self.since {
            let away = self.lost.values().filter(|at| **at + LOST_WITHIN > since).count();
            self.back = if are_many(away) { None } else { self.back.or(Some(now)) };
            self.may_end(now, since);
        } else if self.searches_per_second(now) >= SearchBudget::FULL.per_second {
            self.opening = None;
        }
    }

    /// Number of lost nodes that count towards a new interruption. Losses from before the last ramp-up have already had
    /// their effect.
    fn recent_loss_count(&self, now: Time) -> usize {
        let is_new = |at: &&Time| self.opening.is_none_or(|opening| **at > opening);
        let lately = self.lost.values().filter(|at| now.since(**at) < LOST_WITHIN);
        lately.filter(is_new).count()
    }

    /// Starts the ramp-up when it is due: first for urgent chunks, then for all.
    fn may_end(&mut self, now: Time, since: Time) {
        let quiet = now.since(self.last_loss);
        let are_back = self.back.is_some_and(|at| now.since(at) >= ENDS_AFTER_RETURN);
        let stay_away = !are_back && (quiet >= AWAY_MAX || now.since(since) >= LONGEST);
        if are_back || stay_away {
            (self.since, self.back) = (None, None);
        }
        // If nodes stay away, many chunks start searching now, so ramp up again.
        if stay_away || (self.opening.is_none() && (are_back || quiet >= QUIET)) {
            self.opening = Some(now);
        }
    }

    /// The start of the current large interruption and the number of lost nodes, if there is one.
    #[must_use]
    pub fn is_on(&self) -> Option<(Time, usize)> {
        self.since.map(|since| (since, self.lost.len()))
    }

    /// How much longer non-urgent chunks must wait, unless more nodes are lost or the lost ones return.
    #[must_use]
    pub fn left(&self, now: Time) -> Option<Duration> {
        self.since.map(|since| (self.last_loss + AWAY_MAX).min(since + LONGEST).since(now))
    }

    /// The current search budget of nodes.
    #[must_use]
    pub fn budget(&self, now: Time) -> SearchBudget {
        let only_urgent = self.since.is_some();
        SearchBudget { only_urgent, ..SearchBudget::of_all(self.searches_per_second(now)) }
    }

    fn searches_per_second(&self, now: Time) -> u32 {
        let Some(opening) = self.opening else {
            return if self.since.is_some() { 1 } else { SearchBudget::FULL.per_second };
        };
        let steps = now.since(opening).as_secs() / STEP.as_secs();
        let steps = u32::try_from(steps).unwrap_or(u32::MAX).min(16);
        (1 << steps).min(SearchBudget::FULL.per_second)
    }
}

/// Nodes whose replicas are lost to their peers: dead, cut off, without a primary network, or unreachable for half of
/// the voters. (A tie keeps a primary. Here it counts as a loss, which costs only a pause, and a zone split in halves
/// must not copy itself twice.) None if the leader may not judge yet: it does not know whether lost nodes are back.
/// Of a host, only its first node is returned.
#[must_use]
pub fn lost_nodes(
    now: Time,
    state: &ZoneState,
    seen: &Observations,
    verdicts: &Verdicts,
) -> Option<BTreeSet<NodeId>> {
    if !seen.is_grace_period_over(now) {
        return None;
    }
    let ballot = Ballot::new(now, state, seen);
    let is_lost = |node: NodeId, verdict: &Verdict| match verdict {
        Verdict::Dead { .. } | Verdict::Hidden { .. } | Verdict::Up { cut: true } => true,
        Verdict::Up { cut: false } | Verdict::Relayed { .. } | Verdict::Unknown { .. } => {
            let votes = ballot.deciding(node);
            votes.down >= ACCUSERS_MIN && votes.down >= votes.up
        }
    };
    let holding = verdicts.iter().filter(|(node, _)| state.replicas_on(**node) > 0);
    let lost = holding.filter(|(node, verdict)| is_lost(**node, verdict));
    Some(state.hosts_of(lost.map(|(node, _)| *node)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use core::ops::Range;

    const SECOND: u64 = 1_000;

    /// Marks these nodes as lost at the given time.
    fn at(interruption: &mut Interruption, millis: u64, nodes: usize, lost: &[u32]) -> bool {
        let lost = lost.iter().map(|node| NodeId(*node)).collect();
        interruption.on_losses(Time::from_millis(millis), nodes, lost);
        interruption.is_on().is_some()
    }

    #[test]
    fn three_nodes_and_a_tenth_of_the_zone_within_half_a_minute() {
        let mut few = Interruption::default();
        assert!(!at(&mut few, 0, 4, &[1, 2]), "two nodes");
        let mut small = Interruption::default();
        assert!(!at(&mut small, 0, 40, &[1, 2, 3]), "less than a tenth");
        assert!(at(&mut small, SECOND, 40, &[1, 2, 3, 4]));
        let mut slowly = Interruption::default();
        assert!(!at(&mut slowly, 0, 10, &[1]));
        assert!(!at(&mut slowly, 20 * SECOND, 10, &[1, 2]));
        assert!(!at(&mut slowly, 31 * SECOND, 10, &[1, 2, 3]), "the first was before");
        assert!(at(&mut slowly, 40 * SECOND, 10, &[1, 2, 3, 4]));
        let mut flapping = Interruption::default();
        for millis in 0..20 {
            assert!(
                !at(&mut flapping, 2 * millis * SECOND, 10, &[1, 2]),
                "two nodes, over and over"
            );
            assert!(!at(&mut flapping, (2 * millis + 1) * SECOND, 10, &[]));
        }
    }

    #[test]
    fn nodes_that_are_restarted_one_after_the_other_are_none() {
        let mut zone = Interruption::default();
        for second in 0_u32..60 {
            // One node every 2 s, each away for 3 s.
            let away = [second / 2, second.saturating_sub(1) / 2].map(|node| node % 10 + 1);
            assert!(!at(&mut zone, u64::from(second) * SECOND, 10, &away), "at {second} s");
        }
    }

    #[test]
    fn it_lasts_while_the_nodes_are_away_and_ends_soon_after_their_return() {
        let mut zone = Interruption::default();
        for second in 0..75 {
            assert!(at(&mut zone, second * SECOND, 10, &[1, 2, 3]), "at {second} s");
        }
        for second in 75..85 {
            assert!(at(&mut zone, second * SECOND, 10, &[3]), "their peers may not reach them yet");
        }
        assert!(!at(&mut zone, 85 * SECOND, 10, &[3]));
        // Some are back for a moment only.
        let mut flapping = Interruption::default();
        for second in 0..90 {
            let lost: &[u32] = if second % 10 < 6 { &[1, 2, 3] } else { &[1] };
            assert!(at(&mut flapping, second * SECOND, 10, lost), "at {second} s");
        }
    }

    /// The search budgets, in steps of ten seconds.
    fn budgets(zone: &mut Interruption, seconds: Range<u64>, lost: &[u32]) -> Vec<(bool, u32)> {
        let budget = |second: u64| {
            at(zone, second * SECOND, 10, lost);
            let budget = zone.budget(Time::from_millis(second * SECOND));
            (budget.only_urgent, budget.per_second)
        };
        let each: Vec<_> = seconds.map(budget).collect();
        each.into_iter().step_by(10).collect()
    }

    const STEPS: [u32; 8] = [1, 2, 4, 8, 16, 32, 64, 100];

    #[test]
    fn chunks_with_a_single_copy_do_not_wait_for_nodes_that_stay_away() {
        let mut zone = Interruption::default();
        assert_eq!(zone.budget(Time::ZERO), SearchBudget::FULL);
        assert_eq!(budgets(&mut zone, 0..60, &[1, 2, 3]), [(true, 1); 6]);
        let later = budgets(&mut zone, 60..140, &[1, 2, 3]);
        assert_eq!(later, STEPS.map(|per_second| (true, per_second)));
        // Three more losses start a new interruption; two do not.
        assert_eq!(budgets(&mut zone, 140..150, &[1, 2, 3, 4, 5]), [(true, 100)]);
        assert_eq!(budgets(&mut zone, 150..160, &[1, 2, 3, 4, 5, 6]), [(true, 1)]);
    }

    #[test]
    fn other_chunks_wait_for_five_minutes_after_the_last_loss_and_then_search_by_steps() {
        let mut zone = Interruption::default();
        assert!(at(&mut zone, 0, 10, &[1, 2, 3]));
        let lost = [1, 2, 3, 4];
        assert!(budgets(&mut zone, 50..350, &lost).iter().all(|(only_urgent, _)| *only_urgent));
        let later = budgets(&mut zone, 350..430, &lost);
        assert_eq!(later, STEPS.map(|per_second| (false, per_second)));
        assert_eq!(zone.budget(Time::from_millis(430 * SECOND)), SearchBudget::FULL);
        // Two more are no interruption, although six are lost together; three more are.
        assert!(!at(&mut zone, 440 * SECOND, 10, &[1, 2, 3, 4, 5, 6]));
        assert!(at(&mut zone, 441 * SECOND, 10, &[1, 2, 3, 4, 5, 6, 7]));
    }

    #[test]
    fn it_ends_after_a_quarter_of_an_hour_whatever_is_lost_meanwhile() {
        let mut long = Interruption::default();
        let mut lost = Vec::from([1, 2, 3]);
        assert!(at(&mut long, 0, 100, &[1, 2, 3, 4, 5, 6, 7, 8, 9, 10]));
        lost.extend(4..=10);
        for minute in 1..15 {
            lost.push(10 + minute);
            assert!(at(&mut long, u64::from(minute) * 60 * SECOND - 1, 100, &lost));
        }
        lost.push(99);
        assert!(at(&mut long, (15 * 60 - 1) * SECOND, 100, &lost), "a loss just now");
        assert!(!at(&mut long, 15 * 60 * SECOND, 100, &lost));
    }
}

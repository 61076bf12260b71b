//! The decisions of a snapshot: its grade, another cut, its place in the catalog, and retention.

use ashlar_client_core::cut::retention::SnapshotWorth::{Damaged, Doubtful, Good};
use ashlar_client_core::cut::retention::{next_sequence, place_of, purged};
use ashlar_client_core::cut::{ChunkGrade, CutFacts, CutFailure, CutGrade, RecutBudget};

#[test]
fn a_snapshot_is_consistent_only_if_nothing_speaks_against_it() {
    let best = CutFacts {
        worst_chunk: ChunkGrade::Proven,
        is_extent_proven: true,
        is_at_risk: false,
        has_lost_blocks: false,
    };
    assert_eq!(best.grade(), CutGrade::Consistent);
    for unproven in [
        CutFacts { is_extent_proven: false, ..best },
        CutFacts { worst_chunk: ChunkGrade::Unproven, ..best },
    ] {
        assert_eq!(unproven.grade(), CutGrade::Unproven);
    }
    for partial in [
        CutFacts { is_at_risk: true, ..best },
        CutFacts { has_lost_blocks: true, ..best },
        CutFacts { worst_chunk: ChunkGrade::Stale, ..best },
        CutFacts { worst_chunk: ChunkGrade::Missing, ..best },
    ] {
        assert_eq!(partial.grade(), CutGrade::Partial);
    }
}

#[test]
fn only_a_request_that_may_move_is_cut_again_and_at_most_three_times() {
    assert!(!RecutBudget::new(false).allows(CutFailure::ViewLost));
    let mut recuts = RecutBudget::new(true);
    let failures = [
        CutFailure::Other,
        CutFailure::ViewLost,
        CutFailure::Doubtful,
        CutFailure::Damaged,
        CutFailure::ViewLost,
    ];
    assert_eq!(failures.map(|failure| recuts.allows(failure)), [false, true, true, true, false]);
}

#[test]
fn a_new_snapshot_is_the_last_whatever_the_clock_and_a_copy_keeps_its_place() {
    let listed = [100, 7_200_000];
    let place = |sequence| place_of(sequence, listed.into_iter());
    assert_eq!([place(next_sequence(7_200_000, 200)), place(150), place(50)], [2, 1, 0]);
}

#[test]
fn only_a_good_snapshot_displaces_a_good_one() {
    assert_eq!(
        purged(&[Good, Doubtful, Doubtful, Damaged, Damaged], 1),
        [false, true, false, true, false]
    );
    assert_eq!(purged(&[Doubtful, Damaged, Good, Good], 1), [false, true, true, false]);
}

#[test]
fn a_year_of_minutes_thins_to_hours_days_and_months_whatever_the_clock_does_then() {
    use ashlar_client_core::cut::retention::first_of_periods;
    const DAY: u64 = 24 * 60;
    let mut all = Vec::new();
    let mut take = |worth, minute| {
        all.push((worth, minute, ()));
        let tiers = [(1, 2), (60, 2), (DAY, 2), (30 * DAY, 3)]
            .map(|(period, keep)| first_of_periods(&all, period, keep));
        let mut kept = (0..).map(|at| tiers.iter().any(|tier| tier[at]));
        all.retain(|_| kept.next().unwrap());
        assert!(all.len() <= 9);
        Vec::from_iter(all.iter().map(|(_, minute, ())| *minute))
    };
    let end = 365 * DAY;
    (0..end).for_each(|minute| drop(take(Good, minute)));
    let kept = [
        300 * DAY,
        330 * DAY,
        360 * DAY,
        end - 2 * DAY,
        end - DAY,
        end - 120,
        end - 60,
        end - 2,
        end - 1,
    ];
    assert_eq!(take(Damaged, end), kept);
    assert_eq!(take(Good, 100 * end)[..2], kept[1..3], "a jump costs one period");
    let joined = [(Good, 1, "a"), (Good, 2, "a"), (Good, 3, "ab"), (Good, 4, "ab")];
    assert_eq!(first_of_periods(&joined, DAY, 1), [true, false, true, false]);
}

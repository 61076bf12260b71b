//! One test for each rule of the bulkhead.

use super::*;
use alloc::vec;

const LIMITS: BulkheadLimits = BulkheadLimits {
    running_max: 2,
    waiting_max: 2,
    failures_to_open: 3,
    open: BackoffPolicy { first: Duration::from_millis(500), max: Duration::from_secs(8) },
    cancel_timeout: Duration::from_secs(1),
    retries_stored_max: 2,
};

fn at(millis: u64) -> Time {
    Time::from_millis(millis)
}

/// A bulkhead with the effects of the last input.
struct World {
    bulkhead: Bulkhead,
    rng: u64,
}

impl World {
    fn new() -> Self {
        Self { bulkhead: Bulkhead::new(LIMITS), rng: u64::MAX / 3 }
    }

    fn handle(&mut self, millis: u64, input: BulkheadInput) -> Vec<BulkheadEffect> {
        let mut out = Vec::new();
        self.rng = self.rng.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        self.bulkhead.handle(at(millis), self.rng, input, &mut out);
        out
    }

    fn ask(&mut self, millis: u64, call: u64, deadline: u64) -> Vec<BulkheadEffect> {
        self.handle(
            millis,
            BulkheadInput::Acquire { call: BulkheadCallId(call), deadline: at(deadline) },
        )
    }

    fn end(&mut self, millis: u64, call: u64, outcome: CallOutcome) -> Vec<BulkheadEffect> {
        self.handle(millis, BulkheadInput::Ended { call: BulkheadCallId(call), outcome })
    }

    /// Opens the breaker with three failures; gives the time of the probe.
    fn open(&mut self, millis: u64) -> Time {
        let mut last = Vec::new();
        for call in 1_000..1_003 {
            self.ask(millis, call, millis + 10_000);
            last = self.end(millis, call, CallOutcome::Failed);
        }
        match last.as_slice() {
            [BulkheadEffect::ProbeAt(time)] => *time,
            other => panic!("the breaker did not open: {other:?}"),
        }
    }
}

fn why(effects: &[BulkheadEffect]) -> Option<RefusalCause> {
    match effects {
        [BulkheadEffect::Refuse(_, refusal)] => Some(refusal.why),
        _ => None,
    }
}

#[test]
fn no_more_calls_run_and_wait_than_may() {
    let mut world = World::new();
    assert_eq!(world.ask(0, 1, 9_000), [BulkheadEffect::Begin(BulkheadCallId(1))]);
    assert_eq!(world.ask(0, 2, 9_000), [BulkheadEffect::Begin(BulkheadCallId(2))]);
    assert_eq!(world.ask(0, 3, 9_000), []);
    assert_eq!(world.ask(0, 4, 9_000), []);
    let refused = world.ask(0, 5, 9_000);
    assert_eq!(why(&refused), Some(RefusalCause::Full));
    // A freed slot goes to the oldest queued call.
    assert_eq!(world.end(10, 2, CallOutcome::Answered), [BulkheadEffect::Begin(BulkheadCallId(3))]);
    assert_eq!(world.end(10, 2, CallOutcome::Answered), [], "a second end of the same call");
    let gone = BulkheadInput::Gone { call: BulkheadCallId(4) };
    assert_eq!(world.handle(20, gone), []);
    assert_eq!(world.end(30, 1, CallOutcome::Answered), []);
}

#[test]
fn no_call_begins_after_its_deadline() {
    let mut world = World::new();
    world.ask(0, 1, 9_000);
    world.ask(0, 2, 9_000);
    world.ask(0, 3, 50);
    world.ask(0, 4, 9_000);
    let effects = world.end(60, 1, CallOutcome::Answered);
    assert_eq!(why(&effects[..1]), Some(RefusalCause::Late), "{effects:?}");
    assert_eq!(effects[1..], [BulkheadEffect::Begin(BulkheadCallId(4))]);
}

#[test]
fn failures_in_a_row_open_the_breaker_and_refuse_who_waits() {
    let mut world = World::new();
    for call in 1..=4 {
        world.ask(0, call, 9_000);
    }
    world.end(100, 1, CallOutcome::Failed);
    world.end(100, 2, CallOutcome::Failed);
    world.ask(100, 5, 9_000);
    let effects = world.end(100, 3, CallOutcome::Failed);
    assert!(matches!(
        effects.as_slice(),
        [
            BulkheadEffect::Refuse(
                BulkheadCallId(5),
                BulkheadRefusal { why: RefusalCause::Open { .. }, .. }
            ),
            BulkheadEffect::ProbeAt(_)
        ]
    ));
    assert_eq!(why(&world.ask(101, 6, 9_000)), Some(RefusalCause::Open { since: at(100) }));
    assert_eq!(world.bulkhead.open_since(), Some(at(100)));
    // Calls that were running when it opened have no further effect.
    assert_eq!(world.end(102, 4, CallOutcome::Answered), []);
    assert!(world.bulkhead.open_since().is_some());
}

#[test]
fn an_answer_between_failures_keeps_it_closed() {
    let mut world = World::new();
    for call in 0..20 {
        let outcome = if call % 3 == 2 { CallOutcome::Answered } else { CallOutcome::Failed };
        world.ask(0, call, 9_000);
        assert_eq!(world.end(0, call, outcome), []);
    }
}

#[test]
fn only_an_answered_probe_closes_it_and_then_one_failure_opens_it_again() {
    let mut world = World::new();
    let first = world.open(0);
    assert!(first.since(at(0)) < LIMITS.open.first);
    // Time alone does not close the breaker: a caller would have to serve as the probe.
    assert!(why(&world.ask(60_000, 1, 90_000)).is_some());
    let effects = world.handle(60_000, BulkheadInput::Probed { outcome: CallOutcome::Failed });
    assert!(matches!(effects.as_slice(), [BulkheadEffect::ProbeAt(_)]), "{effects:?}");
    assert_eq!(world.bulkhead.open_since(), Some(at(0)));
    assert_eq!(world.handle(61_000, BulkheadInput::Probed { outcome: CallOutcome::Answered }), []);
    assert_eq!(world.ask(61_000, 2, 90_000), [BulkheadEffect::Begin(BulkheadCallId(2))]);
    let effects = world.end(61_000, 2, CallOutcome::Failed);
    assert!(matches!(effects.as_slice(), [BulkheadEffect::ProbeAt(_)]), "{effects:?}");
    // After an answered call it takes as many failures as at the beginning.
    world.handle(62_000, BulkheadInput::Probed { outcome: CallOutcome::Answered });
    world.ask(62_000, 3, 90_000);
    world.end(62_000, 3, CallOutcome::Answered);
    world.ask(62_000, 4, 90_000);
    assert_eq!(world.end(62_000, 4, CallOutcome::Failed), []);
}

#[test]
fn the_zone_is_asked_again_at_growing_intervals() {
    let mut world = World::new();
    world.open(0);
    let mut longest = Duration::ZERO;
    for round in 0..40 {
        let now = 10_000 * (round + 1);
        let effects = world.handle(now, BulkheadInput::Probed { outcome: CallOutcome::Failed });
        let [BulkheadEffect::ProbeAt(time)] = effects.as_slice() else { panic!("{effects:?}") };
        longest = longest.max(time.since(at(now)));
    }
    assert!(longest > LIMITS.open.first, "{longest:?}");
    assert!(longest < LIMITS.open.max, "{longest:?}");
}

#[test]
fn a_caller_that_gave_up_late_counts_as_a_failure_and_an_impatient_one_does_not() {
    let mut world = World::new();
    for call in 0..9 {
        world.ask(0, call, 9_000);
        assert_eq!(world.handle(10, BulkheadInput::Gone { call: BulkheadCallId(call) }), []);
    }
    assert!(world.bulkhead.open_since().is_none());
    for call in 10..13 {
        world.ask(0, call, 9_000);
        world.handle(2_000, BulkheadInput::Gone { call: BulkheadCallId(call) });
    }
    assert!(world.bulkhead.open_since().is_some());
}

#[test]
fn a_tenth_of_the_calls_may_be_made_again() {
    let mut world = World::new();
    let stored = LIMITS.retries_stored_max;
    for _ in 0..stored {
        assert!(world.bulkhead.take_retry());
    }
    assert!(!world.bulkhead.take_retry());
    let mut retries = 0;
    for call in 0..100 {
        world.ask(0, call, 9_000);
        retries += u32::from(world.bulkhead.take_retry());
        world.end(0, call, CallOutcome::Answered);
    }
    assert_eq!(retries, 10);
    for call in 100..400 {
        world.ask(0, call, 9_000);
        world.end(0, call, CallOutcome::Answered);
    }
    let kept = (0..100).filter(|_| world.bulkhead.take_retry()).count();
    assert_eq!(kept, stored as usize, "what is not used is not kept for a storm");
}

#[test]
fn who_is_refused_is_told_to_wait_with_jitter() {
    let mut world = World::new();
    let probe_at = world.open(0);
    let mut waits = vec![];
    for call in 0..20 {
        match world.ask(0, call, 9_000).as_slice() {
            [BulkheadEffect::Refuse(_, refusal)] => waits.push(refusal.retry_after),
            other => panic!("{other:?}"),
        }
    }
    assert!(waits.iter().all(|wait| *wait >= probe_at.since(at(0))));
    waits.sort_unstable();
    waits.dedup();
    assert!(waits.len() > 5, "{waits:?}");
}

#[test]
fn callers_are_told_to_retry_after_one_to_two_times_the_backoff() {
    let least = Duration::from_nanos(1_000);
    for (rng, nanos) in [(0, 1_000), (999, 1_999), (1_000, 1_000), (u64::MAX, 1_615)] {
        assert_eq!(spread(least, rng), Duration::from_nanos(nanos), "{rng}");
    }
    assert_eq!(spread(Duration::ZERO, 7), Duration::ZERO);
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "running_max")]
fn more_running_calls_than_the_limit_are_noticed() {
    let mut world = World::new();
    world.bulkhead.running.extend((1..=3).map(|call| (BulkheadCallId(call), at(0))));
    world.ask(0, 4, 9_000);
}

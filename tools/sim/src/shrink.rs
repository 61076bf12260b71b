//! Searches for a smaller, more readable run that violates the same rule: fewer kinds of faults, fewer concurrent
//! requests, and a shorter fault phase. The result is a different run, not a part of the original.

use crate::run::{SimOptions, SimOutcome, run};
use std::time::Duration;

/// Shortest time with faults that is tried.
const STORM_MIN: Duration = Duration::from_millis(400);

/// The smallest run found in at most `runs_max` runs that breaks the same rule as `options`; `options` if they
/// break none.
#[must_use]
pub fn shrink(options: SimOptions, runs_max: usize) -> SimOptions {
    shrink_by(options, runs_max, &mut run)
}

fn shrink_by(
    options: SimOptions,
    runs_max: usize,
    run: &mut dyn FnMut(SimOptions) -> SimOutcome,
) -> SimOptions {
    let mut left = runs_max;
    let mut broken_rule = |options: SimOptions| {
        left = left.checked_sub(1)?;
        run(options).violations.first().map(|violation| violation.rule)
    };
    let Some(rule) = broken_rule(options) else { return options };
    let mut best = options;
    for kind in options.kinds.iter() {
        let fewer = SimOptions { kinds: best.kinds.without(kind), ..best };
        if broken_rule(fewer) == Some(rule) {
            best = fewer;
        }
    }
    let fewer = |options: SimOptions| {
        let depth = options.depth.min(options.scene.load().depth) / 2;
        (depth > 0).then_some(SimOptions { depth, ..options })
    };
    let shorter = |options: SimOptions| {
        let storm = options.storm / 2;
        (storm >= STORM_MIN).then_some(SimOptions { storm, ..options })
    };
    for halve in [&fewer as &dyn Fn(SimOptions) -> Option<SimOptions>, &shorter] {
        while let Some(smaller) = halve(best)
            && broken_rule(smaller) == Some(rule)
        {
            best = smaller;
        }
    }
    best
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Violation;
    use crate::faults::kinds::{FaultKind, Kinds};
    use crate::tally::Tally;
    use ashlar_types::Time;

    fn outcome(rule: Option<&'static str>) -> SimOutcome {
        let violation = |rule| Violation { at: Time::ZERO, rule, detail: String::new() };
        SimOutcome {
            violations: rule.map(violation).into_iter().collect(),
            writes: 0,
            reads: 0,
            events: 0,
            simulated: Duration::ZERO,
            tally: Tally::default(),
            digest: 0,
        }
    }

    #[test]
    fn only_what_the_failure_needs_is_left() {
        let mut runs = 0;
        let smaller = shrink_by(SimOptions::of_many(7), 100, &mut |options| {
            runs += 1;
            let needed = options.kinds.contains(FaultKind::PauseNode)
                && options.storm >= Duration::from_secs(2)
                && options.depth >= 3;
            outcome(needed.then_some("lost write"))
        });
        assert_eq!(smaller.kinds.and(Kinds::ALL).to_string(), "pause-node");
        assert_eq!((smaller.storm, smaller.depth), (Duration::from_millis(2_500), 3));
        assert!(runs <= FaultKind::ALL.len() + 8, "{runs}");
    }

    #[test]
    fn another_rule_does_not_count_and_runs_are_bounded() {
        let mut runs = 0;
        let options = SimOptions::of_many(7);
        let same = shrink_by(options, 5, &mut |tried| {
            runs += 1;
            let same = tried.kinds == options.kinds && tried.storm == options.storm;
            outcome(Some(if same { "lost write" } else { "not alive" }))
        });
        assert_eq!((same.kinds, same.storm, runs), (options.kinds, options.storm, 5));
    }
}

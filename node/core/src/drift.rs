//! Detects a granter whose clock runs faster than read leases allow for (design.md section 12).
//!
//! A lease is used for 400 ms of the holder's clock and binds for 500 ms of the granter's. That is safe while the
//! granter's clock runs less than 1.25 times as fast. Beat replies carry the granter's clock. The holder measures from
//! sending one beat to receiving the reply to a later one, which spans both readings whatever the network delay. If the
//! granter's clock advanced 1.23 times as much or more, it does run fast: clocks within 10 % of true time stay below
//! 1.1 / 0.9. Its leases are then ignored, and the secondaries confirm every read instead.

use core::time::Duration;

use ashlar_types::{StartNumber, Time};

/// Interval between comparisons. It is long compared with a beat's network delay, which would hide the drift.
const WINDOW: Duration = Duration::from_secs(5);
/// How long a granter's leases are ignored after its clock was found to run fast.
const DISTRUST_PERIOD: Duration = Duration::from_secs(60);

/// One granter's clock, as seen in its beat replies.
#[derive(Debug, Default)]
pub(crate) struct Drift {
    /// The first sample: the granter's process, the beat's local send time, and the granter's clock.
    first: Option<(StartNumber, Time, Time)>,
    distrusted_until: Time,
}

impl Drift {
    /// Handles the reply to a beat sent at `sent`; `theirs` is the granter's clock. Returns true if this newly shows
    /// that its clock runs fast.
    pub(crate) fn on_answer(
        &mut self,
        now: Time,
        sent: Time,
        start: StartNumber,
        theirs: Time,
    ) -> bool {
        let Some((_, first_sent, first_theirs)) =
            self.first.filter(|(process, _, before)| *process == start && *before <= theirs)
        else {
            self.first = Some((start, sent, theirs));
            return false;
        };
        let ours = now.since(first_sent);
        if ours < WINDOW {
            return false;
        }
        self.first = Some((start, sent, theirs));
        let runs_ahead = theirs.since(first_theirs) * 100 > ours * 123;
        let is_new = runs_ahead && self.is_trusted(now);
        if runs_ahead {
            self.distrusted_until = now + DISTRUST_PERIOD;
        }
        is_new
    }

    /// Whether the granter's leases may be used.
    pub(crate) fn is_trusted(&self, now: Time) -> bool {
        now >= self.distrusted_until
    }
}

//! Detects a granter whose clock runs faster than read leases allow for (design.md section 12).
//!
//! A lease is used for 400 ms of the holder's clock and binds for 500 ms of the granter's. That is safe while the
//! granter's clock runs less than 1.25 times as fast. Beat replies carry the granter's clock. The holder measures from
//! sending one beat to receiving the reply to a later one, which spans both readings whatever the network delay. If the
//! granter's clock advanced 1.23 times as much or more, it does run fast: clocks within 10 % of true time stay below
//! 1.1 / 0.9. Its leases are then ignored, and the secondaries confirm every read instead.

use core::time::Duration;

use ashlar_types::{StartNumber, Time};

/// Time between two comparisons. It is long compared with the travel time of a beat, which would hide the drift.
const WINDOW: Duration = Duration::from_secs(5);
/// How long leases of a granter are not used after its clock was found to run ahead.
const DISTRUST: Duration = Duration::from_secs(60);

/// The clock of one granter, as seen in its answers.
#[derive(Debug, Default)]
pub(crate) struct Drift {
    /// Process of the granter, when the first beat was sent here, what its clock showed then.
    first: Option<(StartNumber, Time, Time)>,
    distrusted_until: Time,
}

impl Drift {
    /// A beat sent at `sent` was answered, and the granter's clock showed `theirs`. Returns true if this shows that its
    /// clock runs ahead, and that was not known before.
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
            self.distrusted_until = now + DISTRUST;
        }
        is_new
    }

    /// Whether the granter's leases may be used.
    pub(crate) fn is_trusted(&self, now: Time) -> bool {
        now >= self.distrusted_until
    }
}

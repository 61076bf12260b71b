//! Faults that simulate a large, old zone: many chunks, constant volume churn, and clocks that are off by years.
//! `checker/leaks.rs` checks what they leave behind.

use crate::faults::SimFault;
use crate::faults::kinds::{FaultKind, Kinds};
use crate::world::{SimEvent, World};
use ashlar_env::rng::{Rng, SeededRng};
use std::time::Duration;

/// One seed in this many draws each kind. Many chunks make a run several times longer.
const ONE_IN: [u64; 3] = [12, 8, 8];
/// Minimum chunks of the large volume. It has up to four times as many.
const CHUNKS_MIN: u64 = 64;
/// Mean interval between short-lived volumes.
const CHURN_EVERY: Duration = Duration::from_millis(200);
/// Maximum chunks of each of them.
const CHURN_CHUNKS_MAX: u64 = 4;
/// Mean interval between clock jumps.
const JUMP_EVERY: Duration = Duration::from_secs(3);
const TEN_YEARS_IN_SECONDS: i64 = 10 * 365 * 24 * 3_600;

/// Adds the kinds that this seed draws.
pub(super) fn with_drawn(kinds: Kinds, rng: &mut SeededRng) -> Kinds {
    let all = FaultKind::OF_AGE.into_iter().zip(ONE_IN);
    let drawn = all.filter(|(_, one_in)| rng.chance(1, *one_in)).map(|(kind, _)| kind);
    // These leave stores just enough space for the usual volumes, or need a moment in which all chunks are quiet.
    let has_no_space = kinds.contains(FaultKind::AddNode) || kinds.contains(FaultKind::Salvage);
    drawn.filter(|kind| !has_no_space || *kind == FaultKind::YearsWrong).fold(kinds, Kinds::with)
}

impl World {
    /// Draws when these kinds are injected.
    pub(crate) fn schedule_age(&mut self, storm: Duration) {
        if self.swarm.kinds.contains(FaultKind::ManyChunks) {
            let chunks = CHUNKS_MIN + self.fault_rng.below(3 * CHUNKS_MIN);
            let length = storm / 2 + self.draw_fault_time(storm);
            self.tally.count_injection(FaultKind::ManyChunks.name());
            self.inject_and_log(SimFault::ShortLived { chunks, length });
        }
        for (kind, every) in [(FaultKind::Churn, CHURN_EVERY), (FaultKind::YearsWrong, JUMP_EVERY)]
        {
            if !self.swarm.kinds.contains(kind) {
                continue;
            }
            for _ in 0..storm.as_millis().div_ceil(every.as_millis()) {
                let at = self.draw_fault_time(storm);
                self.schedule_in(at, SimEvent::Fault(SimFault::Drawn { kind }));
            }
        }
    }

    /// Draws one fault of such a kind.
    pub(super) fn fault_of_age(&mut self, kind: FaultKind, length: Duration) -> Option<SimFault> {
        match kind {
            FaultKind::Churn => {
                let chunks = 1 + self.fault_rng.below(CHURN_CHUNKS_MAX);
                Some(SimFault::ShortLived { chunks, length })
            }
            FaultKind::YearsWrong => {
                let drawn = self.fault_rng.below(2 * TEN_YEARS_IN_SECONDS.unsigned_abs());
                let seconds = drawn.cast_signed() - TEN_YEARS_IN_SECONDS;
                Some(SimFault::JumpClock { member: self.any_member(), seconds, length })
            }
            _drawn_elsewhere => None,
        }
    }
}

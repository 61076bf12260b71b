//! The zone's search gate: stops nodes from searching when there is no free space (design.md section 7).
//!
//! In April 2011 thousands of nodes kept asking for space after it had run out. Here the leader knows the free space of
//! all nodes, and sets their search budget:
//!
//! ```text
//! no node has space for the smallest missing replica    no searches
//! the rest is reserved (`place/reserve.rs`)             only chunks that are down to one replica search
//! there is space again                                  these at once; others 1, 2, 4, ... a second
//! ```
//! A chunk that finds no place for its own reasons (it is larger, or all nodes with space already hold it) leaves the
//! gate open and backs off by itself. Pure and volatile: a new leader starts with an open gate.

use crate::place::ZoneSpace;
use crate::state::ZoneState;
use ashlar_types::Time;
use ashlar_types::message::cluster::SearchBudget;
use core::time::Duration;

/// How often free space is checked while replicas are missing.
const CHECK_EVERY: Duration = Duration::from_millis(200);
/// Duration of each step of the ramp-up.
const STEP: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum GatePosition {
    #[default]
    Open,
    /// Since then.
    Opening(Time),
    OnlyUrgent,
    Closed,
}

/// Decides how many nodes may search for space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SearchGate {
    position: GatePosition,
    looked: Time,
}

impl SearchGate {
    /// Opens or closes the gate according to the current free space.
    pub fn update<'a>(
        &mut self,
        now: Time,
        state: &ZoneState,
        space: impl FnOnce() -> ZoneSpace<'a>,
    ) {
        if now.since(self.looked) < CHECK_EVERY {
            return;
        }
        self.looked = now;
        let missing = state.lacking().smallest().map(|_| space());
        let missing = missing.map(|space| (space.sizes.least_unplaced(), space));
        self.position = match (missing, self.position) {
            (Some((bytes, space)), _) if !space.fits(bytes, &[]) => {
                let has_margin = space.fits_in_margin(bytes, &[]);
                if has_margin { GatePosition::OnlyUrgent } else { GatePosition::Closed }
            }
            (Some((bytes, space)), _) if space.is_reserved(bytes) => GatePosition::OnlyUrgent,
            (_, GatePosition::Closed | GatePosition::OnlyUrgent) => GatePosition::Opening(now),
            (_, GatePosition::Opening(since)) if per_second(now, since).is_some() => self.position,
            (_, GatePosition::Opening(_) | GatePosition::Open) => GatePosition::Open,
        };
    }

    /// Whether searches are stopped for lack of space.
    #[must_use]
    pub const fn lacks_room(&self) -> bool {
        matches!(self.position, GatePosition::Closed | GatePosition::OnlyUrgent)
    }

    /// Restricts a budget to what the gate allows.
    #[must_use]
    pub fn narrow(&self, now: Time, budget: SearchBudget) -> SearchBudget {
        // The ramp-up does not limit urgent chunks.
        let urgent = if budget.only_urgent { budget } else { SearchBudget::FULL };
        let urgent = SearchBudget { only_urgent: true, ..urgent };
        match self.position {
            GatePosition::Closed => SearchBudget { most_per_second: Some(0), ..urgent },
            GatePosition::OnlyUrgent => urgent,
            GatePosition::Opening(since) if !budget.only_urgent => {
                let step = per_second(now, since).unwrap_or(u32::MAX);
                SearchBudget { per_second: budget.per_second.min(step), ..budget }
            }
            GatePosition::Opening(_) | GatePosition::Open => budget,
        }
    }
}

/// Searches per node and second for a gate that began to open at `since`; `None` if it is fully open.
fn per_second(now: Time, since: Time) -> Option<u32> {
    let steps = u32::try_from(now.since(since).as_secs() / STEP.as_secs()).ok()?;
    1_u32.checked_shl(steps).filter(|step| *step < SearchBudget::FULL.per_second)
}

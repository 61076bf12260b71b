//! The zone's gate: nodes do not search for room that is not there (design.md section 7).
//!
//! In April 2011 thousands of nodes went on asking for space after it had run out. Here the leader knows the room of all
//! nodes, and tells them:
//!
//! ```text
//!        no node has room for the smallest missing replica       nobody searches
//!        what is left is kept (`place/reserve.rs`)               chunks that are down to one replica search
//!        there is room again                                     these at once; others 1, 2, 4, ... a second
//! ```
//! A chunk that finds no place for reasons of its own (it is larger, or all nodes with room hold it) leaves the gate open,
//! and backs off by itself. Pure and volatile: a new leader begins with an open gate.

use crate::place::ZoneSpace;
use crate::state::ZoneState;
use ashlar_types::Time;
use ashlar_types::message::cluster::SearchBudget;
use core::time::Duration;

/// How often the room is looked at while replicas are missing.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// How long each step of the opening lasts.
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

/// See the module.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SearchGate {
    position: GatePosition,
    looked: Time,
}

impl SearchGate {
    /// Opens or closes it by the room that there is now.
    pub fn look<'a>(
        &mut self,
        now: Time,
        state: &ZoneState,
        space: impl FnOnce() -> ZoneSpace<'a>,
    ) {
        if now.since(self.looked) < LOOK_EVERY {
            return;
        }
        self.looked = now;
        let missing = state.lacking().smallest().map(|bytes| (bytes, space()));
        self.position = match (missing, self.position) {
            (Some((bytes, space)), _) if !space.fits(bytes, &[]) => GatePosition::Closed,
            (Some((bytes, space)), _) if space.is_reserved(bytes) => GatePosition::OnlyUrgent,
            (_, GatePosition::Closed | GatePosition::OnlyUrgent) => GatePosition::Opening(now),
            (_, GatePosition::Opening(since)) if per_second(now, since).is_some() => self.position,
            (_, GatePosition::Opening(_) | GatePosition::Open) => GatePosition::Open,
        };
    }

    /// Whether chunks do not search because room is short.
    #[must_use]
    pub const fn lacks_room(&self) -> bool {
        matches!(self.position, GatePosition::Closed | GatePosition::OnlyUrgent)
    }

    /// What is left of a budget behind the gate.
    #[must_use]
    pub fn narrow(&self, now: Time, budget: SearchBudget) -> SearchBudget {
        // While others search by steps, urgent chunks search as often as ever.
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

/// Searches of each node in a second, behind a gate that began to open then; `None`: it is open.
fn per_second(now: Time, since: Time) -> Option<u32> {
    let steps = u32::try_from(now.since(since).as_secs() / STEP.as_secs()).ok()?;
    1_u32.checked_shl(steps).filter(|step| *step < SearchBudget::FULL.per_second)
}

//! Whether a node can be removed: it holds nothing and is dead.

use crate::liveness::{Verdict, Verdicts};
use crate::state::ZoneState;
use crate::state::apply::CommandRefusal;
use crate::state::removal::{RemovalObstacle, refuse_if_any};
use alloc::borrow::ToOwned;
use ashlar_types::NodeId;

/// Whether a node can be removed, in this leader's view.
///
/// # Errors
/// Everything that blocks the removal.
pub fn check(node: NodeId, state: &ZoneState, verdicts: &Verdicts) -> Result<(), CommandRefusal> {
    let verdict = verdicts.get(&node).ok_or(CommandRefusal::UnknownNode(node))?;
    let mut obstacles = state.obstacles(node);
    if !verdict.is_dead() {
        let cause = match verdict {
            Verdict::Up { cut: false } => "it is still sending heartbeats",
            other => other.cause(),
        };
        obstacles.push(RemovalObstacle::Lives { cause: cause.to_owned() });
    }
    refuse_if_any(node, obstacles)
}

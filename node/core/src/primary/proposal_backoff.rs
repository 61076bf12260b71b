//! Backoff between proposals of the same change (design.md section 3).
//!
//! The control plane may reject a change for hours: for a chunk with a single replica left, it allows one refill at a
//! time and keeps the other replicas until then. After the loss of two nodes this affects all chunks that they shared.
//! So retries of the same change back off. Anything that may change the outcome resets the backoff: a new epoch, a
//! different change, a new control-plane leader or route to it, and any change that this node observes in a node that
//! holds a replica.
//!
//! A proposal that yields no later epoch counts as rejected. Explicit refusals do not affect the backoff: the control
//! plane omits them under load.
//!
//! The backoff applies only to changes that block no client: `propose.rs` decides which.

use crate::context::Context;
use alloc::boxed::Box;
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use ashlar_types::message::cluster::Change;
use ashlar_types::{ChunkConfig, Time};
use core::mem::discriminant;
use core::time::Duration;

/// Maximum backoff. This node may not notice that another is declared dead, or may get its replica back.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// The last proposal of one kind in the current epoch. Most primaries never propose anything.
#[derive(Debug, Default)]
pub(super) struct ProposalBackoff(Option<Box<LastProposal>>);

#[derive(Debug)]
struct LastProposal {
    change: Change,
    /// The chunk's [`Context::change_counter`] at that time.
    known: u64,
    backoff: Backoff,
    /// It is not proposed again before this time.
    until: Time,
}

impl LastProposal {
    /// Whether this is the same change, and nothing has happened since that may alter the outcome.
    fn is_unchanged_retry(&self, change: &Change, known: u64) -> bool {
        self.known == known && is_same(&self.change, change)
    }
}

/// Whether two changes are equal and have the same kind of reason. Only durations may differ.
fn is_same(one: &Change, other: &Change) -> bool {
    match (one, other) {
        (
            Change::RemoveSecondary { replica: one, reason },
            Change::RemoveSecondary { replica: other, reason: other_reason },
        ) => one == other && discriminant(reason) == discriminant(other_reason),
        (Change::StepDown { .. }, Change::StepDown { .. }) => true,
        _without_a_duration => one == other,
    }
}

impl ProposalBackoff {
    /// Until when a change has to wait, if it was proposed before.
    pub(super) fn backoff_until(
        &self,
        change: &Change,
        config: &ChunkConfig,
        context: &Context<'_>,
    ) -> Option<Time> {
        let last = self.0.as_ref().filter(|last| context.now < last.until)?;
        last.is_unchanged_retry(change, context.change_counter(config)).then_some(last.until)
    }

    /// Records a proposal or its retry.
    pub(super) fn note(&mut self, change: &Change, config: &ChunkConfig, context: &Context<'_>) {
        let (known, first) = (context.change_counter(config), context.timing.retry);
        let before = self.0.take().filter(|last| last.is_unchanged_retry(change, known));
        let anew = Backoff::new(BackoffPolicy { first, max: WAIT_MAX });
        let mut backoff = before.map_or(anew, |last| last.backoff);
        let until = context.now + backoff.next_wait(rng(config, context)).max(first);
        self.0 = Some(Box::new(LastProposal { change: change.clone(), known, backoff, until }));
    }
}

/// Jitter, as many chunks may have lost a replica together. A core has no RNG, so it is derived from the time, the
/// chunk and its primary.
pub(super) fn rng(config: &ChunkConfig, context: &Context<'_>) -> u64 {
    // Many volumes have a single chunk, with the same number.
    let volume = u64::try_from(config.chunk.volume.uuid & u128::from(u64::MAX)).unwrap_or_default();
    let (index, node) = (u64::from(config.chunk.index.0), u64::from(context.me.node.0));
    let salt = volume ^ index ^ node.rotate_left(16);
    let mixed = (context.now.as_nanos() ^ salt.rotate_left(32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed ^ (mixed >> 29)
}

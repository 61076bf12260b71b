//! Gives up on a returned replica that the control plane keeps refusing to take back.
//!
//! This node may hear a node that the control plane and most peers do not, such as one that receives no large packets.
//! Asking for that replica for ever would keep the chunk from using another one. It is abandoned like a silent learner
//! (`choose.rs`), so it is still taken back if nothing else is left.
//!
//! Only explicit refusals count. Without a control plane no other choice would be granted either.

use super::Primary;
use crate::durable::ReplicaDurable;
use alloc::boxed::Box;
use ashlar_types::message::cluster::Change;
use ashlar_types::{Epoch, ReplicaId, Time};
use core::time::Duration;

/// How long refusals must go on. A node that returns reaches its peers a moment before the control plane.
const REFUSED_FOR: Duration = Duration::from_secs(3);

/// The stale replica that was last asked for, and when that was first refused. Most primaries never ask.
#[derive(Debug, Default)]
pub(super) struct AskedReturn(Option<Box<(ReplicaId, Option<Time>)>>);

impl AskedReturn {
    /// Records a proposal other than a removal.
    pub(super) fn note(&mut self, change: &Change) {
        let Change::ReadoptStale { replica } = *change else {
            self.0 = None;
            return;
        };
        if self.0.as_ref().is_none_or(|asked| asked.0 != replica) {
            self.0 = Some(Box::new((replica, None)));
        }
    }

    /// Records a refusal. Returns the replica if it is time to give up on it.
    fn refused(&mut self, now: Time) -> Option<ReplicaId> {
        let (_, since) = self.0.as_deref_mut()?;
        let is_due = now.since(*since.get_or_insert(now)) >= REFUSED_FOR;
        self.0.take_if(|_| is_due).map(|asked| asked.0)
    }
}

impl Primary {
    /// The control plane has refused a proposal of this epoch.
    pub(crate) fn on_proposal_refused(
        &mut self,
        now: Time,
        epoch: Epoch,
        durable: &ReplicaDurable,
    ) {
        // Beside a learner, a replica may merely have to wait for its turn.
        if epoch == durable.config.epoch
            && durable.config.learners.is_empty()
            && let Some(replica) = self.proposals.asked_return.refused(now)
        {
            self.proposals.given_up.note(replica);
        }
    }
}

//! Notices returned replicas that the control plane keeps refusing to take back.
//!
//! This node may hear a node that the control plane and most peers do not, such as one that receives no large packets.
//! Asking for that replica for ever would keep the chunk from using another one. So it ranks last, even behind a new
//! placement, and displaces no learner (`choose.rs`). That ends soon after the refusals do.
//!
//! While a last replica fills a learner, every other one is refused, so nothing is known about it any more. It may then
//! displace a learner that is silent, but none that makes progress.
//!
//! Only explicit refusals count. Without a control plane no other choice would be granted either.

use super::Primary;
use crate::durable::ReplicaDurable;
use alloc::boxed::Box;
use alloc::vec::Vec;
use ashlar_types::message::cluster::Change;
use ashlar_types::{Epoch, ReplicaId, Time};
use core::time::Duration;

/// How long refusals must go on. A node that returns reaches its peers a moment before the control plane.
const REFUSED_FOR: Duration = Duration::from_secs(3);
/// How many there must be, because each new leader may refuse once.
const REFUSALS_MIN: u32 = 3;
/// Time without a refusal after which they are forgotten: twice the longest backoff between two proposals.
const REMEMBERED: Duration = Duration::from_secs(10);

/// The refusals of a chunk. Most primaries never ask for a replica.
#[derive(Debug, Default)]
pub(super) struct RefusedReturns(Option<Box<ReturnRequests>>);

#[derive(Debug, Default)]
struct ReturnRequests {
    /// The replica that the last proposal asked for, until that is answered.
    unanswered: Option<ReplicaId>,
    refused: Vec<RefusedReturn>,
}

#[derive(Debug)]
struct RefusedReturn {
    replica: ReplicaId,
    first: Time,
    last: Time,
    /// The last refusal of any kind, also one that may only mean that it has to wait for a learner.
    latest: Time,
    count: u32,
}

impl RefusedReturn {
    fn is_remembered(&self, now: Time) -> bool {
        now.since(self.latest) < REMEMBERED
    }

    fn is_lasting(&self) -> bool {
        self.count >= REFUSALS_MIN && self.last.since(self.first) >= REFUSED_FOR
    }
}

impl RefusedReturns {
    /// Records a proposal. A refusal does not say which one it is about.
    pub(super) fn note(&mut self, change: &Change) {
        if let Change::ReadoptStale { replica } = change {
            self.0.get_or_insert_default().unanswered = Some(*replica);
        } else if let Some(requests) = &mut self.0 {
            requests.unanswered = None;
        }
    }

    /// When a replica was last refused, if it keeps being refused.
    pub(super) fn last(&self, replica: ReplicaId, now: Time) -> Option<Time> {
        self.lasting(replica, now)
            .map(|refused| refused.last)
            .filter(|last| now.since(*last) < REMEMBERED)
    }

    /// Whether a replica kept being refused, and has not been free to return since.
    pub(super) fn is_in_doubt(&self, replica: ReplicaId, now: Time) -> bool {
        self.lasting(replica, now).is_some()
    }

    fn lasting(&self, replica: ReplicaId, now: Time) -> Option<&RefusedReturn> {
        let refused = self.0.as_ref()?.refused.iter().find(|known| known.replica == replica)?;
        (refused.is_remembered(now) && refused.is_lasting()).then_some(refused)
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
        let config = &durable.config;
        let requests = self.proposals.refused_returns.0.as_mut().filter(|_| epoch == config.epoch);
        let Some(requests) = requests else { return };
        let Some(replica) = requests.unanswered.take() else { return };
        requests.refused.retain(|known| known.is_remembered(now));
        // While a last replica refills one former replica, the others merely wait for their turn.
        let is_waiting = config.in_sync.len() == 1 && !config.learners.is_empty();
        match requests.refused.iter_mut().find(|known| known.replica == replica) {
            Some(known) if !is_waiting => {
                (known.last, known.latest, known.count) = (now, now, known.count.saturating_add(1));
            }
            Some(known) if known.is_lasting() => known.latest = now,
            None if !is_waiting => {
                let (first, last, latest) = (now, now, now);
                requests.refused.push(RefusedReturn { replica, first, last, latest, count: 1 });
            }
            _waiting => {}
        }
    }
}

//! How features propose commands, and what waits for a command to be committed.

use crate::admission::{Overload, PENDING_MAX};
use crate::ids::{CallId, SessionKey};
use crate::methods::Reply;
use crate::time::Now;
use crate::zone::Zone;
use crate::zone::leadership::{Leadership, leading};
use crate::zone::poison::mark_of;
use ashlar_controlplane_core::place;
use ashlar_controlplane_core::state::apply::CommandResult;
use ashlar_controlplane_core::state::command::{ZoneAction, ZoneCommand};
use ashlar_proto::reason::ApiError;
use ashlar_types::{NodeId, Time};
use ashlar_zone_raft::ProposeError;
use std::collections::BTreeMap;
use std::fmt;

type MakeReply = Box<dyn FnOnce(&Zone, Now, CommandResult) -> Reply + Send>;

/// What a call does once its entry is applied.
pub(crate) enum AfterCommit {
    /// The reply, made from the answer of the state machine.
    Reply(MakeReply),
    /// Wait for nodes to adopt the new generation of the attached volume.
    Adoption,
    /// Commit this operator's statement that the previous client is fenced, then wait for adoption.
    FenceStatement(String),
    /// Run the rounds of a local snapshot or a revert.
    Layers(Box<ashlar_controlplane_core::plan::layers::LayerAttempt>),
}

impl fmt::Debug for AfterCommit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Reply(_) => f.write_str("Reply"),
            Self::Layers(attempt) => attempt.fmt(f),
            Self::Adoption => f.write_str("Adoption"),
            Self::FenceStatement(by) => write!(f, "FenceStatement({by:?})"),
        }
    }
}

/// What waits for an entry to be committed.
#[derive(Debug)]
pub(crate) enum CommitWaiter {
    /// A call.
    Call {
        term: u64,
        call: CallId,
        after: AfterCommit,
        /// The node that the call drains.
        drains: Option<NodeId>,
        deadline: Time,
    },
    /// A node's registration.
    Node { term: u64, session: SessionKey },
}

impl CommitWaiter {
    const fn call(&self) -> Option<CallId> {
        match self {
            Self::Call { call, .. } => Some(*call),
            Self::Node { .. } => None,
        }
    }

    /// The node whose drain the call starts or cancels.
    const fn drains(&self) -> Option<NodeId> {
        match self {
            Self::Call { drains, .. } => *drains,
            Self::Node { .. } => None,
        }
    }
}

/// What waits for entries to be committed, by log index. The entry of an expired call counts until it is applied.
#[derive(Debug, Default)]
pub(crate) struct PendingCommits(BTreeMap<u64, Option<CommitWaiter>>);

impl PendingCommits {
    pub(crate) fn insert(&mut self, index: u64, waiter: CommitWaiter) {
        self.0.insert(index, Some(waiter));
    }

    /// Removes an entry that was applied, and returns what still waits for it.
    pub(crate) fn take(&mut self, index: u64) -> Option<CommitWaiter> {
        self.0.remove(&index).flatten()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn last_index(&self) -> Option<u64> {
        self.0.keys().next_back().copied()
    }

    /// The call that waits for this entry.
    pub(crate) fn call_at(&self, index: u64) -> Option<CallId> {
        self.0.get(&index)?.as_ref()?.call()
    }

    /// All calls that wait.
    pub(crate) fn calls(&self) -> impl Iterator<Item = CallId> {
        self.0.values().flatten().filter_map(CommitWaiter::call)
    }

    /// The nodes whose drains the waiting calls start or cancel.
    pub(crate) fn drained_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.0.values().flatten().filter_map(CommitWaiter::drains)
    }

    /// Returns the calls whose deadline has passed. They wait no longer.
    pub(crate) fn take_late_calls(&mut self, now: Time) -> Vec<CallId> {
        let is_late = |waiter: &mut CommitWaiter| match waiter {
            CommitWaiter::Call { deadline, .. } => *deadline <= now,
            CommitWaiter::Node { .. } => false,
        };
        self.0.values_mut().filter_map(|waiter| waiter.take_if(is_late)?.call()).collect()
    }
}

impl Zone {
    /// A command stamped with the current time.
    fn command(&self, now: Now, action: ZoneAction) -> ZoneCommand {
        ZoneCommand { at_millis: self.command_millis(now), action }
    }

    /// Proposes a command to Raft. Returns the index that it will have if it commits.
    pub(crate) fn propose(&mut self, now: Now, action: ZoneAction) -> Result<u64, ApiError> {
        self.check_level(now, &action, true)?;
        self.check_command(&action)?;
        let command = self.command(now, action);
        let index = self.raft.propose(command.encode()).map_err(|error| {
            log_rejected_proposal(error);
            match error {
                ProposeError::NotLeader => self.not_leader(),
                ProposeError::Busy => Overload::Log.into(),
                ProposeError::TooLong(_) => {
                    crate::errors::api_error::invalid("size_bytes", error.to_string())
                }
            }
        })?;
        let lead = leading(&mut self.lead);
        let sizes = place::sizes::ReplicaSizes::of(&self.state, &lead.seen);
        let placing =
            place::placing_by(&command.action, &self.state, |chunk| sizes.of_chunk(chunk));
        lead.seen.on_placement_proposed(index, placing);
        Ok(index)
    }

    /// Checks the limit on calls awaiting commit.
    ///
    /// # Errors
    /// Too many are pending.
    pub(crate) fn check_pending(&self) -> Result<(), ApiError> {
        let waits = |lead: &Leadership| lead.pending.len() + lead.unsure.len();
        let waiting = self.lead.as_ref().map_or(0, waits);
        if waiting >= PENDING_MAX {
            return Err(Overload::Pending.into());
        }
        Ok(())
    }

    /// Proposes elections, which may use the capacity that Raft reserves for urgent entries. True if they were proposed.
    pub(crate) fn propose_urgent(&self, now: Now, action: ZoneAction) -> bool {
        if self.check_command(&action).is_err() {
            return false;
        }
        let data = self.command(now, action).encode();
        self.raft.propose_urgent(data).map_err(log_rejected_proposal).is_ok()
    }

    fn check_command(&self, action: &ZoneAction) -> Result<(), ApiError> {
        let culprit = mark_of(action)
            .map_or_else(|| format!("command/{}", action.name()), |mark| mark.to_string());
        self.poison.check_culprit(self.id(), culprit)
    }
}

/// A dropped proposal is planned again. An oversized one fails every time, which would go unnoticed without this log
/// line.
fn log_rejected_proposal(error: ProposeError) {
    match error {
        ProposeError::TooLong(_) => {
            tracing::error!(%error, "dropped a proposal that can never be committed")
        }
        ProposeError::NotLeader | ProposeError::Busy => {
            tracing::debug!(%error, "Raft rejected a proposal temporarily");
        }
    }
}

//! Proposes changes of the chunk's configuration to the control plane, one compare-and-set at a time (design.md section
//! 3).
//!
//! In order of urgency: remove an unresponsive or slow secondary, as writes wait for it; remove an unresponsive
//! learner; promote a learner; create missing replicas.
//!
//! The control plane may refuse to remove a secondary until another replica is in sync. So all other changes have their
//! own schedule, and none waits for a removal. Of two proposals for a chunk the control plane keeps only the later one,
//! so they are sent half a retry interval apart, and both are evaluated.
//!
//! A proposal that yields no later epoch is retried, since a timeout leaves its outcome unknown:
//! - a promotion, and anything that may block a client: as soon as a reply could have arrived;
//! - everything else: with backoff, until something changes (`proposal_backoff.rs`);
//! - searches: with backoff and a rate limit (`search_backoff.rs`). Endless searches for space once brought a whole
//!   region down.

use super::Primary;
use super::choose::GivenUpLearners;
use super::follower::Follower;
use super::proposal_backoff::{ProposalBackoff, rng};
use super::refused_return::RefusedReturns;
use super::search_backoff::SearchBackoff;
use crate::context::Context;
use crate::durable::ReplicaDurable;
use crate::machine::IDLE_CHANGES_BURST;
use crate::outbox::NodeEffect;
use alloc::vec;
use alloc::vec::Vec;
use ashlar_types::message::cluster::{Change, ControlUp, Proposal, RemovalReason};
use ashlar_types::pace::RESTART_AWAITED;
use ashlar_types::{ChunkConfig, Epoch, ReplicaId, Time};
use core::time::Duration;

/// Part of the budget for non-blocking changes that is reserved for chunks with a single responding replica.
const KEPT_FOR_LAST_REPLICAS: usize = 128;

/// How long such chunks wait for a node that is silent, as one is on an overloaded host.
const PAUSE_AWAITED: Duration = Duration::from_secs(5);

/// Longer than the control plane takes to declare a node dead whose process has ended.
const REFUSED_AS_SILENT: Duration = Duration::from_secs(2);

/// When changes of one kind are proposed.
#[derive(Debug, Default)]
struct Schedule {
    next_at: Time,
    /// Backoff between proposals of the same change.
    again: ProposalBackoff,
}

/// When to propose.
#[derive(Debug, Default)]
pub(super) struct ProposalTimers {
    /// See [`is_removal`].
    removals: Schedule,
    /// All other changes.
    others: Schedule,
    degraded_since: Option<Time>,
    search: SearchBackoff,
    /// The number of replicas that the searches so far were for.
    searched_for: u8,
    /// Secondaries that were too slow.
    slow: Vec<SlowSecondary>,
    /// Learners abandoned since the chunk last had all wanted replicas in sync.
    pub(super) given_up: GivenUpLearners,
    pub(super) refused_returns: RefusedReturns,
    /// The epoch in which this primary was asked to hand over, but could not because of an unresponsive secondary.
    handover_blocked_epoch: Option<Epoch>,
    /// The count of events that reset the search backoff, as of the last check.
    backoff_reset_count: u64,
}

/// A secondary that all others waited for.
#[derive(Debug)]
struct SlowSecondary {
    replica: ReplicaId,
    /// When it was last found slow.
    since: Time,
    /// How often it came back and was too slow again.
    relapses: u32,
}

impl ProposalTimers {
    pub(super) fn epoch_changed(&mut self, now: Time) {
        self.removals = Schedule { next_at: now, again: ProposalBackoff::default() };
        self.others = Schedule { next_at: now, again: ProposalBackoff::default() };
    }

    const fn schedule(&self, change: &Change) -> &Schedule {
        if is_removal(change) { &self.removals } else { &self.others }
    }

    const fn schedule_mut(&mut self, change: &Change) -> &mut Schedule {
        if is_removal(change) { &mut self.removals } else { &mut self.others }
    }

    /// Records that a change is sent now. One of the other kind follows halfway to this one's retry.
    fn leaves(&mut self, change: &Change, now: Time, retry: Duration) {
        let apart = now + retry / 2;
        self.removals.next_at = self.removals.next_at.max(apart);
        self.others.next_at = self.others.next_at.max(apart);
        self.schedule_mut(change).next_at = now + retry;
        self.refused_returns.note(change);
    }

    /// Resets the search backoff when a node is reachable again and may have free space, or the zone allows searches
    /// again. A later epoch does not reset it: otherwise adding an unreachable learner would restart the search each
    /// time.
    fn reset_search_backoff(&mut self, context: &Context<'_>) {
        let backoff_reset_count = context.peers.route_change_count() + context.searches.openings();
        if core::mem::replace(&mut self.backoff_reset_count, backoff_reset_count)
            != backoff_reset_count
        {
            self.search.end(context.now);
        }
    }

    /// Records that a secondary was too slow. A retried proposal is not a relapse; one after a backoff is.
    fn note_slow(&mut self, replica: ReplicaId, context: &Context<'_>) {
        let (now, rest) = (context.now, context.timing.slow_rest);
        match self.slow.iter_mut().find(|slow| slow.replica == replica) {
            Some(slow) => {
                slow.relapses += u32::from(now.since(slow.since) >= rest);
                slow.since = now;
            }
            None => self.slow.push(SlowSecondary { replica, since: now, relapses: 0 }),
        }
    }

    /// Each relapse doubles the backoff, up to the time after which a search begins.
    pub(super) fn is_backing_off(&self, replica: ReplicaId, context: &Context<'_>) -> bool {
        self.slow.iter().filter(|slow| slow.replica == replica).any(|slow| {
            let rest = context.timing.slow_rest * 2_u32.saturating_pow(slow.relapses.min(8));
            context.now.since(slow.since) < rest.min(context.timing.slow_search)
        })
    }

    /// Whether all missing replicas were removed for slowness. These are refilled after a backoff, unless their node
    /// has returned without them.
    fn all_missing_were_slow(&self, config: &ChunkConfig, context: &Context<'_>) -> bool {
        let resting = |replica: ReplicaId| {
            may_return(replica, context)
                && self.slow.iter().any(|slow| {
                    slow.replica == replica
                        && context.now.since(slow.since) < context.timing.slow_search
                })
        };
        let here = config.in_sync.len() + config.learners.len();
        let missing = usize::from(config.copies_wanted).saturating_sub(here);
        let slow = config.stale.iter().filter(|(replica, _)| resting(*replica)).count();
        missing > 0 && slow >= missing
    }
}

impl Primary {
    pub(super) fn propose(&mut self, durable: &mut ReplicaDurable, context: &mut Context<'_>) {
        self.note_degraded(durable, context.now);
        self.note_full_learners(context);
        self.note_silence(durable.config.chunk, context);
        self.proposals.reset_search_backoff(context);
        if self.is_serving() && durable.proposal.is_none() {
            self.retry_promotions(durable, context);
        }
        // A busy node may visit the chunk so rarely that both kinds are always due. So they alternate.
        let other_first = self.proposals.others.next_at < self.proposals.removals.next_at;
        if other_first {
            self.propose_other(durable, context);
        }
        if context.now >= self.proposals.removals.next_at
            && let Some(change) = self.wanted_removal(durable, context)
        {
            self.propose_if_due(change, durable, context);
        }
        if !other_first {
            self.propose_other(durable, context);
        }
    }

    /// Proposes a change other than a removal, if one is needed and due.
    fn propose_other(&mut self, durable: &ReplicaDurable, context: &mut Context<'_>) {
        if context.now >= self.proposals.others.next_at
            && let Some(change) = self.wanted_other_change(durable, context)
        {
            self.propose_if_due(change, durable, context);
        }
    }

    /// Proposes a change, unless it has to wait.
    fn propose_if_due(
        &mut self,
        change: Change,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let (now, retry) = (context.now, context.timing.retry);
        if let Some(until) = self.backoff_until(&change, durable, context) {
            // The backoff may be reset before it ends.
            self.proposals.schedule_mut(&change).next_at = until.min(now + retry);
            return;
        }
        if self.is_quiet(&change, durable) {
            let answers = |follower: &Follower| {
                durable.config.is_in_sync(follower.replica)
                    && removal_reason(follower, context).is_none()
            };
            // A last replica gets a new partner only once the others are removed.
            let can_wait = self.followers.iter().any(answers);
            let kept = if can_wait { KEPT_FOR_LAST_REPLICAS } else { 0 };
            // Until the primary serves, the creation of a volume may be waiting for it.
            let is_early = self.is_serving() && awaits_return(&change, can_wait, context);
            if is_early || context.quiet_changes.left(now) <= kept {
                return;
            }
            context.quiet_changes.take(now, 1);
        }
        self.proposals.leaves(&change, now, retry);
        if matches!(change, Change::PromoteLearner { .. }) {
            return self.propose_promotion(durable, context);
        }
        if let Change::RemoveSecondary { replica, reason: RemovalReason::Slow { .. } } = change {
            self.proposals.note_slow(replica, context);
        }
        if let Change::RemoveLearner { replica } = change {
            self.proposals.given_up.note(replica);
        }
        let config = &durable.config;
        let (chunk, epoch, proposer) = (config.chunk, config.epoch, durable.replica);
        if change == Change::SeekLearner {
            context.searches.take(now, chunk, self.urgency(config).is_urgent());
            self.proposals.search.take(now, rng(config, context), retry);
        } else {
            self.proposals.schedule_mut(&change).again.note(&change, config, context);
        }
        let proposal = Proposal { chunk, epoch, proposer, change };
        context.out.push(NodeEffect::Control(ControlUp::Propose(vec![proposal])));
    }

    /// Handles the control plane's request to hand over to another primary and stay as a secondary. Agreeing commits
    /// this replica to nothing: it remains primary until a later epoch is adopted, and every in-sync replica has the
    /// writes that it acknowledges meanwhile (docs/internals/decisions/0003). It agrees only if it reaches all
    /// secondaries over either network. Otherwise writes would wait for it afterwards.
    pub(crate) fn on_handover_request(
        &mut self,
        epoch: Epoch,
        durable: &ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let config = &durable.config;
        let reaches = |replica: ReplicaId| {
            let silence = context.timing.silence;
            context.peers.reachable(replica.node)
                && context.peers.unresponsive_reason(context.now, replica.node, silence).is_none()
        };
        let of_use = config.in_sync.len() > 1 && config.secondaries().all(reaches);
        if config.epoch == epoch && !of_use {
            self.proposals.handover_blocked_epoch = Some(epoch);
        }
        if config.epoch != epoch || self.lacks_committed_writes() || !of_use {
            return;
        }
        let (chunk, proposer) = (config.chunk, durable.replica);
        let proposal = Proposal { chunk, epoch, proposer, change: Change::Follow };
        context.out.push(NodeEffect::Control(ControlUp::Propose(vec![proposal])));
    }

    /// Whether a change blocks no client, and is one that a node's absence causes for all its chunks: a replica leaves,
    /// or returns to three others.
    fn is_quiet(&self, change: &Change, durable: &ReplicaDurable) -> bool {
        let is_about_absence = match change {
            Change::RemoveSecondary { reason, .. } => {
                matches!(reason, RemovalReason::Silent { .. } | RemovalReason::Refused)
            }
            Change::ReadoptStale { .. } => durable.config.in_sync.len() > 2,
            _other => false,
        };
        is_about_absence && !self.may_have_clients(durable)
    }

    /// Whether a client waits here, or may be waiting for another primary because it cannot reach this one.
    fn may_have_clients(&self, durable: &ReplicaDurable) -> bool {
        self.is_in_use() || self.proposals.handover_blocked_epoch == Some(durable.config.epoch)
    }

    /// The end of the backoff, for a change that was proposed in vain and blocks no client.
    fn backoff_until(
        &self,
        change: &Change,
        durable: &ReplicaDurable,
        context: &Context<'_>,
    ) -> Option<Time> {
        let again = &self.proposals.schedule(change).again;
        let until = again.backoff_until(change, &durable.config, context)?;
        (!self.may_block_client(change, durable, context)).then_some(until)
    }

    /// Whether a client may be blocked until a change is made.
    fn may_block_client(
        &self,
        change: &Change,
        durable: &ReplicaDurable,
        context: &Context<'_>,
    ) -> bool {
        let config = &durable.config;
        match change {
            // Writes wait only until enough replicas are in sync. If that many are being filled, one more does not
            // help; but a learner without free space may never get in sync.
            Change::ReadoptStale { .. } => {
                let has_space = |learner: &&ReplicaId| !context.is_short_of_space(**learner);
                let coming = config.learners.iter().filter(has_space).count();
                let needed = usize::from(config.copies_min) + usize::from(self.is_cut_off);
                let enough = config.in_sync.len() + coming >= needed;
                !enough && (self.is_cut_off || self.is_waited_for())
            }
            // Before the primary serves, it may block clients that have not connected yet, and volumes being created.
            Change::RemoveSecondary { .. }
            | Change::RemoveLearner { .. }
            | Change::StepDown { .. } => !self.is_serving() || self.may_have_clients(durable),
            // These have no such backoff.
            Change::SeekLearner | Change::PromoteLearner { .. } | Change::Follow => true,
        }
    }

    fn note_degraded(&mut self, durable: &ReplicaDurable, now: Time) {
        let config = &durable.config;
        // An operator's change is no storm.
        if core::mem::replace(&mut self.proposals.searched_for, config.copies_wanted)
            > config.copies_wanted
        {
            self.proposals.search = SearchBackoff::default();
        }
        let whole = config.in_sync.len() >= usize::from(config.copies_wanted);
        if whole {
            self.proposals.degraded_since = None;
            self.proposals.search.reset();
            self.proposals.given_up.forget();
            self.proposals.refused_returns = RefusedReturns::default();
        } else {
            self.proposals.degraded_since.get_or_insert(now);
        }
    }

    /// The change that writes may be waiting for: removing a secondary, or replacing this primary.
    fn wanted_removal(&self, durable: &ReplicaDurable, context: &Context<'_>) -> Option<Change> {
        let in_sync = |follower: &&Follower| durable.config.is_in_sync(follower.replica);
        let removal = |follower: &Follower| {
            let (replica, reason) = (follower.replica, removal_reason(follower, context)?);
            Some(Change::RemoveSecondary {
                replica,
                reason: with_duration(reason, replica, context),
            })
        };
        let lost = self.followers.iter().filter(in_sync).find_map(removal);
        lost.or_else(|| self.change_for_slow_replica(durable, context))
    }

    /// The most urgent of all other changes.
    fn wanted_other_change(
        &self,
        durable: &ReplicaDurable,
        context: &Context<'_>,
    ) -> Option<Change> {
        let config = &durable.config;
        let is_lost = |follower: &&Follower| {
            config.is_learner(follower.replica)
                && removal_reason(follower, context).is_some()
                && !self.awaits_learner(follower, durable, context)
        };
        if let Some(follower) = self.followers.iter().find(is_lost) {
            return Some(Change::RemoveLearner { replica: follower.replica });
        }
        if durable.proposal.is_some() {
            return self.undecided_promotion(durable);
        }
        if !self.is_serving() {
            return None;
        }
        let given_up = self
            .learner_out_of_space(context)
            .or_else(|| self.learner_delaying_writes(config, context))
            .or_else(|| self.silent_learner(config, context));
        if let Some(replica) = given_up {
            return Some(Change::RemoveLearner { replica });
        }
        let enough =
            config.in_sync.len() + config.learners.len() >= usize::from(config.copies_wanted);
        if enough { None } else { self.search_for_replica(durable, context) }
    }

    /// Chooses a returned stale replica with free space or, after the re-adoption window, a search.
    fn search_for_replica(
        &self,
        durable: &ReplicaDurable,
        context: &Context<'_>,
    ) -> Option<Change> {
        let config = &durable.config;
        let (now, urgency) = (context.now, self.urgency(config));
        if !context.timing.prefers_former {
            return context.searches.may(now, urgency).then_some(Change::SeekLearner);
        }
        let back = self.best_returned_replica(config, context);
        let readopt = back.map(|replica| Change::ReadoptStale { replica });
        if back.is_some_and(|replica| self.is_worth_filling(replica, context)) {
            return readopt;
        }
        if self.referees.is_answer_imminent(durable, context) {
            // That replica can then be taken back, which is cheaper than a new one.
            return None;
        }
        let waited = self
            .proposals
            .degraded_since
            .is_some_and(|since| context.now.since(since) >= context.timing.readopt_window);
        // A replica whose node has come back without it is not waited for (design.md section 7).
        let none_returns = !config.stale.iter().any(|(replica, _)| may_return(*replica, context));
        let wanted = urgency.is_urgent()
            || (!self.proposals.all_missing_were_slow(config, context) && (waited || none_returns));
        let may = || self.proposals.search.may(now, config) && context.searches.may(now, urgency);
        // A replica with a full store cannot be filled now, and an abandoned one was silent or slow: they are
        // re-adopted if no other placement is available.
        if wanted && may() { Some(Change::SeekLearner) } else { readopt }
    }
}

/// Reports refused connections as silence once they have lasted. If the node is not dead by then, a firewall rejects
/// them, and the control plane needs the duration to replace this primary instead.
fn with_duration(
    reason: RemovalReason,
    replica: ReplicaId,
    context: &Context<'_>,
) -> RemovalReason {
    let lasted =
        context.waited_since(context.now - context.peers.silent_for(context.now, replica.node));
    match reason {
        RemovalReason::Refused if lasted >= REFUSED_AS_SILENT => {
            RemovalReason::Silent { millis: u32::try_from(lasted.as_millis()).unwrap_or(u32::MAX) }
        }
        other => other,
    }
}

/// Whether a change would remove a replica from a node that has many, and that may merely be restarting. A chunk that
/// cannot wait for that still waits out a pause.
fn awaits_return(change: &Change, can_wait: bool, context: &Context<'_>) -> bool {
    let Change::RemoveSecondary { replica: ReplicaId { node, .. }, reason } = *change else {
        return false;
    };
    let awaited = match reason {
        _ if can_wait => RESTART_AWAITED,
        RemovalReason::Silent { .. } => PAUSE_AWAITED,
        _ended => Duration::ZERO,
    };
    context.shared.chunks_shared_with(node) > IDLE_CHANGES_BURST as usize
        && context.peers.silent_for(context.now, node) < awaited
}

/// Whether a replica's node is absent for an unknown reason, or still has the replica's store.
fn may_return(replica: ReplicaId, context: &Context<'_>) -> bool {
    !context.peers.storeless.contains(&replica.node)
        && context.peers.process(replica.node).is_none_or(|process| process.has_store_of(replica))
}

/// Whether a change removes or demotes an in-sync replica because the others wait for it.
const fn is_removal(change: &Change) -> bool {
    matches!(change, Change::RemoveSecondary { .. } | Change::StepDown { .. })
}

/// Why a follower counts as lost, if it does.
pub(super) fn removal_reason(follower: &Follower, context: &Context<'_>) -> Option<RemovalReason> {
    let node = follower.replica.node;
    let process = context.peers.process(node);
    let foreign = process.is_some_and(|process| !process.has_store_of(follower.replica));
    if follower.says_gone || foreign {
        return Some(RemovalReason::ReportedGone);
    }
    context.peers.unresponsive_reason(context.now, node, context.timing.silence)
}

//! Carries out the rounds of `controlplane/core/src/plan/layers.rs`. The calls are in `layers/`.

mod clones;
mod flatten;
pub(crate) mod reverts;
pub(crate) mod schedules;
mod shown;
pub(crate) mod sizes;
mod snapshots;

use crate::calls::{self, CallStep};
use crate::leader::leading;
use crate::{CallId, Member, MemberOutput, Now, SessionKey, errors};
use ashlar_controlplane_core::plan::adopt::CloneDoubt;
use ashlar_controlplane_core::plan::layers::LayerRounds;
use ashlar_controlplane_core::state::apply::CommandRefusal;
use ashlar_proto::reason::ApiError;
use ashlar_types::layers::{Lanes, has_base};
use ashlar_types::message::layers::LayerReport;
use ashlar_types::{ChunkConfig, ControlTerm, NodeId, Time, VolumeId};

pub(crate) type LeaderLayers = LayerRounds<LayerCaller>;

/// Who waits for an attempt.
#[derive(Debug)]
pub(crate) enum LayerCaller {
    /// A call, with its deadline.
    Call(CallId, Time),
    Schedule(schedules::OwedKey),
}

impl LayerCaller {
    pub(crate) fn into_call(self) -> Option<CallId> {
        match self {
            Self::Call(call, _) => Some(call),
            Self::Schedule(_) => None,
        }
    }
}

fn refused(refusal: impl Into<CommandRefusal>) -> ApiError {
    errors::refusal(&refusal.into(), None)
}

/// What ends [`CloneDoubt::Silent`]. A node that holds a last replica cannot be removed.
pub(crate) fn end_of_silence(node: NodeId) -> String {
    format!(
        "start {node} with all its stores, remove it, or rescue again with `--fenced {node}` if it is lost"
    )
}

/// What ends [`CloneDoubt::Unlinked`].
pub(crate) fn end_of_unlinked(clone: VolumeId) -> String {
    format!(
        "the chunks of the clone {clone} have not named their parent: start its nodes and run `ashlar upgrade finalize`, \
         or give the clone up with `ashlar volume delete {clone} --purge`"
    )
}

impl Member {
    pub(crate) fn on_layer_reports(&mut self, session: SessionKey, reports: &[LayerReport]) {
        if let Some(lead) = &mut self.lead
            && let Some(session) = lead.sessions.get(&session).filter(|it| it.active)
        {
            reports
                .iter()
                .for_each(|report| lead.layers.on_report(&self.state, session.node(), report));
        }
    }

    pub(crate) fn clone_doubt(&self, now: Now) -> CloneDoubt {
        self.observations()
            .map_or(CloneDoubt::All, |seen| CloneDoubt::of(now.time, &self.state, seen))
    }

    pub(crate) fn may_have_unknown_clones(&self, now: Now, volume: VolumeId) -> bool {
        // A record from before the volume's first snapshot does not tell of its layers, but its chunks do.
        let is_wide =
            |config: &ChunkConfig| Lanes::of(config.blocks).is_some() && !has_base(config.blocks);
        let has_layers = self.state.layers(volume).is_some_and(|layers| layers.last > 0)
            || self.state.volume_configs(volume).next().is_some_and(is_wide);
        has_layers && self.clone_doubt(now).covers(&self.state, volume)
    }

    /// Whether no known node has any chunk of a volume after a rescue. Its deletion risks no more than the hold's end, which would
    /// give it up as well. That is remembered, because its deletion is repeated until those chunks have settled.
    pub(crate) fn note_if_vanished(&mut self, volume: VolumeId, dry_run: bool) -> bool {
        let Some(lead) = &mut self.lead else { return false };
        let is_so = self
            .state
            .volume_configs(volume)
            .all(|config| lead.seen.inquiry.has_vanished(config.chunk));
        if is_so && !dry_run {
            lead.vanished.insert(volume);
        }
        is_so || lead.vanished.contains(&volume)
    }

    /// True if it has proposed anything.
    pub(crate) fn continue_layers(&mut self, now: Now, out: &mut Vec<MemberOutput>) -> bool {
        if !self.is_serving() || leading(&mut self.lead).behind_node.is_some() {
            return false;
        }
        self.begin_scheduled_rounds(now);
        let ended = leading(&mut self.lead).layers.continue_attempts(now.time, &self.state);
        let has_ended = !ended.is_empty();
        for (call, outcome) in ended {
            let call = match call {
                LayerCaller::Call(call, deadline) => (call, deadline),
                LayerCaller::Schedule(key) => {
                    self.end_scheduled_rounds(now, &key, outcome);
                    continue;
                }
            };
            let attempt = match outcome {
                Ok(attempt) => attempt,
                Err(refusal) => {
                    calls::refuse(call.0, refused(refusal), out);
                    continue;
                }
            };
            let volumes = attempt.volumes.clone();
            let step = if attempt.change.is_for_revert() {
                self.commit_revert(attempt)
            } else if attempt.is_flattening() {
                CallStep::commit(attempt.commit(), |_, _, _| {
                    crate::Reply::FinishFlatten(Default::default())
                })
            } else {
                let shown = volumes.clone();
                CallStep::commit(attempt.commit(), move |member, _, answer| {
                    member.attempted(&shown, &answer)
                })
            };
            self.continue_call(now, call, step, out);
            let lead = leading(&mut self.lead);
            lead.layers
                .on_proposed(&volumes, lead.pending.keys().next_back().copied().unwrap_or(0));
        }
        let doubt = self.clone_doubt(now);
        let actions =
            leading(&mut self.lead).layers.keep_up(now.time, (&self.state, self.applied.0), doubt);
        actions.into_iter().filter_map(|action| self.propose(now, action).ok()).count() > 0
            || has_ended
    }

    /// Call it after configurations are sent: a primary ignores an order until its chunk is wide.
    pub(crate) fn send_layer_orders(&mut self, now: Now, out: &mut Vec<MemberOutput>) {
        let Some(lead) = self.lead.as_mut().filter(|lead| lead.behind_node.is_none()) else {
            return;
        };
        for (node, orders) in lead.layers.orders(now.time, &self.state) {
            let session = lead.sessions.values_mut().find(|it| it.active && it.node() == node);
            if let Some(session) = session
                && session.take_room()
            {
                out.push(MemberOutput::LayerOrders {
                    session: session.key,
                    term: ControlTerm(lead.term),
                    orders,
                });
            }
        }
    }
}

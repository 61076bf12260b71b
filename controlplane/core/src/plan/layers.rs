//! The leader's rounds of orders to the primaries of layered volumes (docs/internals/layers.md).
//!
//! | for | rounds | then |
//! |---|---|---|
//! | a snapshot | `Prepare`, `Hold`, `Freeze` | it is recorded |
//! | a revert | `Prepare` | it is recorded, and `Revert` is repeated until all chunks have followed |
//! | the end of a flattening | `Seal` | the link ends |
//! | a clone whose parent is not known | `FindLink` | it is linked again |
//! | any other layered volume | `Keep` or `KeepAndProtect`, after each change | names that are not wanted are gone |
//!
//! A round begins when all chunks have answered the one before. So between `Hold` and `Freeze` there is a moment at
//! which no chunk takes writes: that of the snapshot.

mod round;
mod upkeep;

use crate::state::ZoneState;
use crate::state::command::{TokenUse, ZoneAction};
use crate::state::layers::{LayerChange, LayerEvent, LayerRefusal};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::message::layers::{LayerOrder, LayerReport, LayerStep};
use ashlar_types::{NodeId, Time, VolumeId};
use round::LayerRound;
pub use upkeep::LayerUpkeep;

/// An attempt at a snapshot, a revert or the end of a flattening.
#[derive(Clone, Debug)]
pub struct LayerAttempt {
    /// Of the call.
    pub token: Option<TokenUse>,
    /// Its volumes.
    pub volumes: Vec<VolumeId>,
    /// Its `Begin`, or its `Flatten`.
    pub change: LayerChange,
}

impl LayerAttempt {
    /// Whether it ends a flattening.
    #[must_use]
    pub fn is_flattening(&self) -> bool {
        self.change.event() == LayerEvent::Flatten
    }

    /// The command that records it.
    #[must_use]
    pub fn commit(self) -> ZoneAction {
        let event = if self.is_flattening() { LayerEvent::Flatten } else { LayerEvent::Commit };
        let change = LayerChange { event: event.into(), ..self.change };
        ZoneAction::ChangeLayers { token: self.token, volumes: self.volumes, change }
    }
}

/// All rounds of one leader. `C` stands for a call.
#[derive(Debug)]
pub struct LayerRounds<C> {
    last_round: (u64, u64),
    attempts: Vec<(C, LayerAttempt, LayerRound)>,
    /// Volumes whose attempt is proposed, with its index. `Keep` would drop its name until that is applied.
    proposed: BTreeMap<VolumeId, u64>,
    upkeep: BTreeMap<VolumeId, LayerUpkeep>,
    /// The rounds of that.
    running: BTreeMap<VolumeId, LayerRound>,
    next_scan: Time,
    /// When the end of an adoption may be proposed again.
    next_adoption_end: Time,
}

impl<C> LayerRounds<C> {
    /// For the leader of this term.
    #[must_use]
    pub fn new(term: u64) -> Self {
        let (attempts, proposed, upkeep, running) = Default::default();
        let (last_round, next_scan, next_adoption_end) = ((term, 0), Time::ZERO, Time::ZERO);
        Self { last_round, attempts, proposed, upkeep, running, next_scan, next_adoption_end }
    }

    /// Whether the volume is part of an attempt.
    #[must_use]
    pub fn is_busy(&self, volume: VolumeId) -> bool {
        self.proposed.contains_key(&volume)
            || self.attempts.iter().any(|(_, it, _)| it.volumes.contains(&volume))
    }

    /// Starts an attempt whose `Begin` is applied, or the end of a flattening.
    pub fn begin(&mut self, now: Time, state: &ZoneState, call: C, attempt: LayerAttempt) {
        let step = if attempt.is_flattening() {
            LayerStep::Seal {}
        } else {
            LayerStep::Prepare { name: attempt.change.number, needs: attempt.change.revert_to }
        };
        self.running.retain(|volume, _| !attempt.volumes.contains(volume));
        let round = self.round(now, state, &attempt.volumes, step);
        self.attempts.push((call, attempt, round));
    }

    fn round(
        &mut self,
        now: Time,
        state: &ZoneState,
        volumes: &[VolumeId],
        step: LayerStep,
    ) -> LayerRound {
        self.last_round.1 += 1;
        LayerRound::new(now, self.last_round, state, volumes, step)
    }

    fn rounds(&mut self) -> impl Iterator<Item = &mut LayerRound> {
        self.attempts.iter_mut().map(|(.., round)| round).chain(self.running.values_mut())
    }

    /// Takes a node's answer.
    pub fn on_report(&mut self, state: &ZoneState, node: NodeId, report: &LayerReport) {
        let is_holder = state
            .config(report.chunk)
            .is_some_and(|config| config.replicas().any(|it| it.node == node));
        self.rounds().filter(|_| is_holder).for_each(|round| round.on_report(report));
    }

    /// The orders that are due.
    pub fn orders(&mut self, now: Time, state: &ZoneState) -> BTreeMap<NodeId, Vec<LayerOrder>> {
        let mut all = BTreeMap::new();
        self.rounds().for_each(|round| round.add_orders(now, state, &mut all));
        all
    }

    /// Takes attempts to their next round, and returns those that have ended. One that has succeeded is to be
    /// proposed at once, and passed to [`Self::on_proposed`].
    pub fn continue_attempts(
        &mut self,
        now: Time,
        state: &ZoneState,
    ) -> Vec<(C, Result<LayerAttempt, LayerRefusal>)> {
        let mut ended = Vec::new();
        let over: Vec<_> = self.attempts.extract_if(.., |(.., round)| round.is_over(now)).collect();
        for (call, attempt, round) in over {
            let step = match (round.check(state, &attempt.volumes), round.step) {
                (Ok(()), LayerStep::Prepare { name, needs: None }) => LayerStep::Hold { name },
                (Ok(()), LayerStep::Hold { name }) => LayerStep::Freeze { name },
                (outcome, _) => {
                    self.on_changed();
                    ended.push((call, outcome.map(|()| attempt)));
                    continue;
                }
            };
            let round = self.round(now, state, &attempt.volumes, step);
            self.attempts.push((call, attempt, round));
        }
        ended
    }

    /// The attempt of these volumes is in the log, at this index at the latest.
    pub fn on_proposed(&mut self, volumes: &[VolumeId], index: u64) {
        self.proposed.extend(volumes.iter().map(|volume| (*volume, index)));
    }

    /// Layers have changed.
    pub const fn on_changed(&mut self) {
        self.next_scan = Time::ZERO;
    }

    /// The calls that still wait.
    pub fn into_calls(self) -> impl Iterator<Item = C> {
        self.attempts.into_iter().map(|(call, ..)| call)
    }
}

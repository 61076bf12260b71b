//! Makes the tables of chunks follow the records: finishes reverts, and drops the names that nobody wants.

use super::LayerRounds;
use crate::plan::adopt::CloneDoubt;
use crate::state::ZoneState;
use crate::state::command::ZoneAction;
use crate::state::layers::{CloneBase, LayerChange, LayerEvent, LayerRecord};
use crate::state::rescue::adopt::AdoptionEndRecord;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use ashlar_types::level::Feature;
use ashlar_types::message::layers::LayerStep;
use ashlar_types::{ChunkIndex, Generation, Time, VolumeId};
use core::time::Duration;

const SCAN_EVERY: Duration = Duration::from_millis(500);
/// While chunks merge or are silent. A new primary goes on with a merge only when it is asked.
const UNFINISHED_EVERY: Duration = Duration::from_secs(1);
const FINISHED_EVERY: Duration = Duration::from_secs(3_600);
/// No further `Keep` begins while this many volumes or chunks have one: a new leader asks all of them.
const RUNNING_MAX: (usize, usize) = (64, 4_096);

/// What the leader knows of a volume's tables.
#[derive(Debug, Default)]
pub struct LayerUpkeep {
    /// Its last order, and what else calls for a new one: the generation, which a salvage raises, and the link.
    ordered: Option<(LayerStep, Generation, bool)>,
    due: Time,
    /// Since when some have not followed, or are merging.
    pub unfinished_since: Option<Time>,
    /// Snapshots with a chunk that lacks them.
    pub damaged: BTreeMap<u64, ChunkIndex>,
}

fn wanted_step(
    state: &ZoneState,
    (id, layers): (VolumeId, &LayerRecord),
    clones: &[(VolumeId, &CloneBase)],
    may_drop: bool,
) -> Option<LayerStep> {
    state.check_settled(id).ok()?;
    let is_protected = state.level().allows(Feature::RedundantLayers);
    let link = layers.base.as_ref().and_then(CloneBase::link);
    if let Some(to) = layers.reverting_to {
        let chunks = state.chunks_within(id, layers.numbered(to).ok()?.size_bytes);
        return Some(LayerStep::Revert {
            name: layers.last,
            to,
            chunks,
            generation: state.volume(id)?.generation,
        });
    }
    if is_protected && layers.base.is_some() && link.is_none() {
        return Some(LayerStep::FindLink {});
    }
    let listed = layers.snapshots.iter().map(|one| one.number);
    let names: BTreeSet<u64> = listed.chain(clones.iter().map(|(_, base)| base.number)).collect();
    let (names, upto) = (names.into_iter().collect(), if may_drop { layers.last } else { 0 });
    if is_protected {
        return Some(LayerStep::KeepAndProtect { names, upto, link });
    }
    (layers.last > 0 || layers.base.is_none()).then_some(LayerStep::Keep { names, upto })
}

impl<C> LayerRounds<C> {
    /// What is known of a volume's tables.
    #[must_use]
    pub fn upkeep(&self, volume: VolumeId) -> Option<&LayerUpkeep> {
        self.upkeep.get(&volume)
    }

    /// The chunks that have not answered a volume's present order.
    #[must_use]
    pub fn open_chunks(&self, volume: VolumeId) -> Option<usize> {
        self.running.get(&volume).map(|round| round.open.len())
    }

    /// Ends and begins rounds, given the state after the entry `applied`. Returns what to propose.
    pub fn keep_up(
        &mut self,
        now: Time,
        (state, applied): (&ZoneState, u64),
        doubt: CloneDoubt,
    ) -> Vec<ZoneAction> {
        self.proposed.retain(|_, index| *index > applied);
        let mut actions = Vec::new();
        for (id, round) in self.running.extract_if(.., |_, round| round.is_over(now)) {
            let known = self.upkeep.entry(id).or_default();
            known.due = now + UNFINISHED_EVERY;
            match round.step {
                LayerStep::FindLink {} if let Some(link) = round.link => {
                    let base = CloneBase::new(link.parent, link.snapshot, link.chunks);
                    actions.push(ZoneAction::Relink { volume: id, base });
                }
                _ if !round.open.is_empty() => known.damaged.extend(round.damaged(state, id)),
                LayerStep::Revert { generation, .. } => {
                    let change = LayerChange::of(LayerEvent::Reverted, generation.0);
                    actions.push(ZoneAction::ChangeLayers {
                        token: None,
                        volumes: [id].into(),
                        change,
                    });
                }
                _ => {
                    known.damaged = round.damaged(state, id);
                    if !round.is_merging {
                        (known.due, known.unfinished_since) = (now + FINISHED_EVERY, None);
                    }
                }
            }
        }
        if doubt == CloneDoubt::None && state.is_adopting() && now >= self.next_adoption_end {
            self.next_adoption_end = now + UNFINISHED_EVERY;
            let end = AdoptionEndRecord { floor: state.floor().0 };
            actions.push(ZoneAction::EndAdoption { end });
        }
        if now >= self.next_scan {
            self.next_scan = now + SCAN_EVERY;
            actions.extend(self.scan(now, state, doubt));
        }
        actions
    }

    /// Begins the rounds that are due. Returns the commands for parents whose records do not know of their layers.
    fn scan(&mut self, now: Time, state: &ZoneState, doubt: CloneDoubt) -> Vec<ZoneAction> {
        self.upkeep.retain(|id, _| state.volume(*id).is_some());
        let (clones, mut due) = (state.clones(), Vec::new());
        for (id, layers) in state.layered_volumes() {
            let step = wanted_step(
                state,
                (id, layers),
                clones.get(&id).map_or(&[], Vec::as_slice),
                !doubt.covers(state, id),
            );
            let (Some(step), Some(volume), false) = (step, state.volume(id), self.is_busy(id))
            else {
                continue;
            };
            let known = self.upkeep.entry(id).or_default();
            let ordered = Some((step.clone(), volume.generation, layers.base.is_some()));
            if known.ordered != ordered {
                (known.ordered, known.due, known.unfinished_since) =
                    (ordered, Time::ZERO, Some(now));
                self.running.remove(&id);
            }
            if now >= known.due && !self.running.contains_key(&id) {
                due.push((known.due, id, step));
            }
        }
        due.sort_by_key(|(since, ..)| *since);
        for (_, id, step) in due {
            let open = || self.running.values().map(|round| round.open.len()).sum::<usize>();
            if matches!(step, LayerStep::Revert { .. })
                || (self.running.len() < RUNNING_MAX.0 && open() < RUNNING_MAX.1)
            {
                let round = self.round(now, state, &[id], step);
                self.running.insert(id, round);
            }
        }
        let may_relink = state.level().allows(Feature::RedundantLayers);
        let unaware =
            clones.iter().filter(|(parent, _)| may_relink && state.is_unaware_of_clones(**parent));
        unaware
            .filter_map(|(_, clones)| clones.first())
            .map(|&(volume, base)| ZoneAction::Relink { volume, base: base.clone() })
            .collect()
    }
}

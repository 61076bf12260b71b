//! Carries out the leader's order. An order that changes the table stays until the table shows that it is done.

use super::{ChunkLayers, LayerContext};
use ashlar_types::Time;
use ashlar_types::layers::{BASE_NAME, has_base};
use ashlar_types::message::layers::{LAYER_HOLD_MAX, LayerOutcome, LayerReport, LayerStep};

impl ChunkLayers {
    pub(crate) fn on_order(&mut self, now: Time, round: (u64, u64), step: LayerStep) {
        match step {
            LayerStep::Hold { name } => self.hold = Some((name, now + LAYER_HOLD_MAX)),
            LayerStep::Freeze { .. } => {}
            _ => self.hold = None,
        }
        self.order = Some((round, step));
    }

    pub(super) fn follow_order(&mut self, context: &mut LayerContext<'_>) {
        use LayerOutcome::{Broken, Done, Merging, NoLane};
        let (Some((_, step)), Some(table)) = (&self.order, &self.table) else { return };
        let (config, head) = (context.config, table.head());
        let next = match *step {
            LayerStep::Keep { ref names, upto } => {
                let kept = table.keeping(|name| match name {
                    BASE_NAME => has_base(config.blocks),
                    _ => name > upto || names.contains(&name),
                });
                Some(kept).filter(|kept| kept != table).ok_or(self.merge.map_or(Done, |_| Merging))
            }
            LayerStep::Prepare { name, .. } if table.has_passed(name) => Err(Broken),
            LayerStep::Prepare { .. } if table.free_lane().is_none() => Err(NoLane),
            LayerStep::Prepare { .. } if !config.may_acknowledge() => return self.order = None,
            LayerStep::Prepare { .. } if !self.is_stored => Ok(table.clone()),
            LayerStep::Hold { .. } if self.hold.is_none() => Err(Broken),
            LayerStep::Hold { .. } if self.is_written(self.lanes.whole()) => return,
            LayerStep::Prepare { .. } | LayerStep::Hold { .. } => Err(Done),
            LayerStep::Freeze { name } => match self.hold.take() {
                _ if table.named(name).is_some() => Err(Done),
                Some((held, _)) if held == name && !table.has_passed(name) => {
                    table.frozen(name, Some(head)).ok_or(NoLane)
                }
                _ => Err(Broken),
            },
            LayerStep::Revert { generation, .. } if generation != config.generation => {
                return self.order = None;
            }
            LayerStep::Revert { name, .. } if table.has_passed(name) => Err(Done),
            LayerStep::Revert { name, to, chunks, .. } => {
                // A salvage may have lost it since `Prepare`. The chunk is then at risk, and stays as it is.
                let parent =
                    (config.chunk.index.0 < chunks).then(|| table.named(to).unwrap_or(head));
                table.frozen(name, parent).ok_or(NoLane)
            }
        };
        match next {
            Ok(next) => self.store(next, matches!(step, LayerStep::Revert { .. }), context),
            Err(outcome) => self.report(outcome, context),
        }
    }

    pub(super) fn report(&mut self, outcome: LayerOutcome, context: &mut LayerContext<'_>) {
        let (Some((round, step)), Some(table)) = (self.order.take(), &self.table) else { return };
        let listed = match &step {
            LayerStep::Keep { names, .. } => names.as_slice(),
            LayerStep::Prepare { needs, .. } => needs.as_slice(),
            _ => &[],
        };
        let lacks = listed.iter().copied().filter(|name| table.named(*name).is_none()).collect();
        context.out.reports.push(LayerReport {
            chunk: context.config.chunk,
            round,
            outcome,
            lacks,
        });
    }
}

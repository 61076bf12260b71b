//! Carries out the leader's order. An order that changes the table stays until the table shows that it is done.

use super::job::LayerWork;
use super::{ChunkLayers, LayerContext};
use ashlar_types::Time;
use ashlar_types::layers::{BASE_NAME, LayerTable};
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
        use LayerOutcome::{Broken, Done, Linked, Merging, NoLane};
        let (Some((_, step)), Some(table)) = (&self.order, &self.table) else { return };
        let (config, head) = (context.config, table.head());
        let next = match *step {
            LayerStep::Keep { ref names, upto }
            | LayerStep::KeepAndProtect { ref names, upto, .. } => {
                let kept = table.keeping(|name| match name {
                    BASE_NAME => config.layout().has_base(),
                    _ => name > upto || names.contains(&name),
                });
                Some(kept).filter(|kept| kept != table).ok_or(self.merge.map_or(Done, |_| Merging))
            }
            LayerStep::FindLink {} => Err(table.link().map_or(Done, |link| Linked { link })),
            LayerStep::Seal {} => Err(Done),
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
        // Copies take space, so they come after the merges that free it.
        let protected = (next == Err(Done)).then(|| self.protected(table, step, context)).flatten();
        if let Some(protected) = protected {
            return match step {
                _ if !config.may_acknowledge() && matches!(step, LayerStep::Seal {}) => {
                    self.order = None
                }
                _ if !config.may_acknowledge() => self.report(Merging, context),
                _ if table.has_copies() || !self.is_stored => self.store(protected, false, context),
                _ => self.start_own(
                    self.lanes.whole(),
                    LayerWork::StoreWithCopies(protected),
                    context,
                ),
            };
        }
        match next {
            Ok(next) => self.store(next, matches!(step, LayerStep::Revert { .. }), context),
            Err(outcome) => self.report(outcome, context),
        }
    }

    /// The table with the copies and the records that a step asks for; `None` if it has them, or needs none.
    fn protected(
        &self,
        table: &LayerTable,
        step: &LayerStep,
        context: &LayerContext<'_>,
    ) -> Option<LayerTable> {
        let is_linked = context.config.layout().has_base();
        // A table takes a part of 1 MiB, so only the first chunk gets one just for the link.
        let records_link = is_linked && (self.is_stored || context.config.chunk.index.0 == 0);
        let wanted = match *step {
            LayerStep::Seal {} if is_linked => table.sealed(),
            LayerStep::KeepAndProtect { link: Some(link), .. } if records_link => {
                table.linked(link)
            }
            LayerStep::KeepAndProtect { .. } if self.is_stored => table.with_copies(),
            _ => return None,
        };
        Some(wanted).filter(|wanted| wanted != table)
    }

    pub(super) fn report(&mut self, outcome: LayerOutcome, context: &mut LayerContext<'_>) {
        let (Some((round, step)), Some(table)) = (self.order.take(), &self.table) else { return };
        let listed = match &step {
            LayerStep::Keep { names, .. } | LayerStep::KeepAndProtect { names, .. } => {
                names.as_slice()
            }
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

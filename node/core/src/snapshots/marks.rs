//! The blocks that a replica has written since each of its last cuts.
//!
//! The node cannot know whether a cut became a snapshot. So marks are dropped only when a later cut names its parent.

use crate::primary::PieceSet;
use alloc::vec::Vec;
use ashlar_types::BlockRange;
use ashlar_types::limit::IO_BLOCKS_MAX;
use ashlar_types::message::cut::CutId;

/// Most cuts that are remembered: the last known parent, and the newest.
const CUTS_MAX: usize = 4;

/// Each cut with what was written between it and the next one, oldest first.
#[derive(Debug, Default)]
pub(super) struct ChangeMarks(Vec<(CutId, PieceSet)>);

impl ChangeMarks {
    pub(super) fn note(&mut self, range: BlockRange) {
        if let Some((_, marks)) = self.0.last_mut() {
            marks.note(range);
        }
    }

    /// Begins the marks of a cut. Uncommitted blocks count as written: the snapshot may be read from a replica that
    /// lacks them.
    pub(super) fn begin(&mut self, cut: CutId, parent: Option<CutId>, uncommitted: &[BlockRange]) {
        self.0.drain(..parent.and_then(|parent| self.position(parent)).unwrap_or(0));
        if self.0.len() == CUTS_MAX {
            let (_, second) = self.0.remove(1);
            self.0.iter_mut().take(1).for_each(|(_, first)| first.join(&second));
        }
        self.0.push((cut, PieceSet::none(IO_BLOCKS_MAX)));
        uncommitted.iter().for_each(|range| self.note(*range));
    }

    fn position(&self, cut: CutId) -> Option<usize> {
        self.0.iter().position(|(known, _)| *known == cut)
    }

    /// Whether anything was written since a cut; `None` if the cut is unknown.
    pub(super) fn any_since(&self, cut: CutId) -> Option<bool> {
        Some(self.0.iter().skip(self.position(cut)?).any(|(_, marks)| !marks.is_empty()))
    }

    /// At least what was written between two cuts; `None` if the first is unknown.
    pub(super) fn between(&self, parent: CutId, cut: CutId) -> Option<PieceSet> {
        let since = self.0.iter().skip(self.position(parent)?);
        let mut all = PieceSet::none(IO_BLOCKS_MAX);
        since.take_while(|(known, _)| *known != cut).for_each(|(_, marks)| all.join(marks));
        Some(all)
    }
}

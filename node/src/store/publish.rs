//! Brings the map in memory up to a checkpoint that is durable, and then drops its layer.
//!
//! A deleted volume may free a million slots, so the map changes in turns, between which callers get the lock. They see
//! no difference: the layer hides all blocks that have changed, and the slots of a merged part change in one turn.

use std::iter::Peekable;
use std::vec::IntoIter;

use ashlar_types::{BlockRange, ChunkId};

use super::StoreEvent;
use super::apply::Applier;
use super::format::SLOT_BLOCKS;
use super::journal::Mark;
use super::journal_bypass::Claims;
use super::map_pages::PageState;
use super::plan::SlotWork;
use super::shared::LockedState;
use super::table::Conversion;

/// What a durable checkpoint has not changed in memory yet.
#[derive(Debug)]
pub(super) struct Publication {
    mark: Mark,
    rest: Peekable<IntoIter<SlotWork>>,
    pages: IntoIter<PageState>,
}

impl Publication {
    /// `pages` has one for each item of `work`, if the store has map pages.
    pub(super) fn new(mark: Mark, work: Vec<SlotWork>, pages: Vec<PageState>) -> Self {
        Self { mark, rest: work.into_iter().peekable(), pages: pages.into_iter() }
    }

    /// Changes the slots of up to `parts` parts. Returns whether none is left.
    pub(super) fn install(&mut self, state: &mut LockedState, parts: usize) -> bool {
        let part_of = |work: &SlotWork| (work.change.chunk, work.change.index);
        for _ in 0..parts {
            let Some(part) = self.rest.peek().map(part_of) else { break };
            while let Some(work) = self.rest.next_if(|work| part_of(work) == part) {
                let slot = work.change.slot;
                if let Some(pages) = &mut state.pages {
                    pages.set(slot, self.pages.next());
                }
                if state.map.install(&work.change) {
                    state.release_unless_claimed(slot);
                }
            }
            reserve_again(state, part);
        }
        self.rest.peek().is_none()
    }

    /// Ends the checkpoint after the last [`Self::install`]: new reservations, one layer less, free space in the journal.
    pub(super) fn finish(self, applier: &Applier) {
        let mut state = applier.shared.lock();
        debug_assert!(
            state.pages.as_ref().is_none_or(|it| it.digest() == applier.superblock.map_digest)
        );
        let obsolete = state.pages.take_if(|_| applier.superblock.table.is_some());
        if obsolete.is_some() {
            state.conversion = Conversion::Done;
        }
        let applied = state.periods.pop_front();
        let is_idle = applied.as_ref().is_some_and(|period| period.closed_at == Some(state.last));
        state.release_claims(&applied.map_or_else(Claims::new, |period| period.claims));
        let reserved = state.reservations();
        state.map.set_reserved(reserved);
        state.applying = false;
        state.checkpoint_wanted |= is_idle && state.is_freeing_due();
        state.lacks_state_space = false;
        state.state_space = applier.state_files.reserved;
        state.checkpoints += 1;
        state.done = Some(self.mark);
        let space = state.space();
        drop(state);
        applier.shared.journal_wake.notify();
        applier.reporter.report(StoreEvent::Space(space));
        if let Some(pages) = obsolete {
            drop(pages);
            ashlar_env::memory::release_free_pages();
        }
    }
}

/// Later writes to a part have relied on its slots. If it has just lost them, no other write may take their place.
fn reserve_again(state: &mut LockedState, (chunk, index): (ChunkId, u32)) {
    let part = BlockRange::new(index.saturating_mul(SLOT_BLOCKS), SLOT_BLOCKS);
    if !state.map.has_slot(chunk, index)
        && state.periods.iter().skip(1).any(|period| period.layer.has_data(chunk, part))
    {
        state.map.reserve(chunk, [index]);
    }
}

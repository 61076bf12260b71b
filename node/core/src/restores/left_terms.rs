//! Finds out that this replica and its primary were restored together (decisions/0027).
//!
//! The restarted primary opens a term without the control plane, and its positions outrank the writes that both have
//! forgotten. But every in-sync replica has all committed writes. So a position that another replica knows to be
//! committed, and that this history has skipped between two terms of that primary, proves a restore.

use super::notices::PrimaryNotice;
use alloc::vec::Vec;
use ashlar_types::{Lsn, Term};

/// A restore concerns the first few after a start.
const LEFT_TERMS_MAX: usize = 4;

/// The ends of terms that a history has left for one of the restarted primary, each with that next term.
#[derive(Clone, Debug, Default)]
pub(super) struct LeftTerms(Vec<(Lsn, Term)>);

impl LeftTerms {
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn note(&mut self, end: Lsn, next: Term) {
        // An election may be a salvage, which drops committed writes on purpose.
        let is_restart = next.elected == end.term.elected;
        if is_restart && self.0.len() < LEFT_TERMS_MAX && !self.0.contains(&(end, next)) {
            self.0.reserve_exact(1);
            self.0.push((end, next));
        }
    }

    /// Where the history has forked from one that has this position.
    pub(super) fn fork_before(&self, lsn: Lsn) -> Option<Lsn> {
        self.0.iter().find(|(end, next)| *end < lsn && lsn.term < *next).map(|(end, _)| *end)
    }

    /// For a learner. Earlier releases take them for resume points without a referee, and ignore them.
    pub(super) fn notices(&self) -> impl Iterator<Item = PrimaryNotice> {
        self.0.iter().map(|&(end, next)| PrimaryNotice::LeftTerm { end, next })
    }
}

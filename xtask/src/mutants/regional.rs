//! Mutants of the rules of a regional cell.

use super::Mutant;
use super::check::MutantCheck;

pub(super) const MUTANTS: &[Mutant] = &[Mutant {
    rule: "two replicas in sync are in two zones",
    changes: &[("controlplane/core/src/state/regional.rs", "while «self.is_regional()»", "false")],
    noticed_by: &[MutantCheck::Cores {
        folder: "controlplane/core",
        name: "controlplane::regional",
    }],
}];

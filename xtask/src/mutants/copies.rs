//! Mutants of the rules for changing the number of replicas.

use super::Mutant;
use super::check::MutantCheck;

const STATE: MutantCheck =
    MutantCheck::Cores { folder: "controlplane/core", name: "controlplane::copies" };
const MODIFY: &str = "controlplane/core/src/state/modify.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        rule: "the minimum of replicas changes only when the chunks are ready for it",
        changes: &[(MODIFY, "&& «self.allows_second_step(id)»", "true")],
        noticed_by: &[STATE],
    },
    Mutant {
        rule: "a second step is for the configuration that the leader has seen adopted",
        changes: &[(MODIFY, "first.epoch.0 == epoch", "true")],
        noticed_by: &[STATE],
    },
];

//! Mutants of the rules that keep an overcommitted zone from a storm of rebuilds.

use super::Mutant;
use super::check::MutantCheck;

const SIZES: &str = "controlplane/core/src/place/sizes.rs";
const LOSSES: &[MutantCheck] = &[MutantCheck::Unit { folder: "tools/sim", name: "overcommit::" }];
const WRITES: &[MutantCheck] = &[MutantCheck::Cores { folder: "node/core", name: "node::space" }];

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        rule: "rebuilds end at the fill limit",
        changes: &[(SIZES, "if «is_thin» { share(", "false")],
        noticed_by: LOSSES,
    },
    Mutant {
        rule: "a learner is charged before it is filled",
        changes: &[(SIZES, "let free = limit.saturating_sub(«counted.max(used)»)", "used")],
        noticed_by: LOSSES,
    },
    Mutant {
        rule: "a new leader awaits the sizes",
        changes: &[(SIZES, "«seen.written.is_known»", "true")],
        noticed_by: LOSSES,
    },
    Mutant {
        rule: "a last replica is copied beyond the fill limit",
        changes: &[("controlplane/core/src/plan/space_search.rs", "if «!can_wait» &&", "false")],
        noticed_by: LOSSES,
    },
    Mutant {
        rule: "a full store is relieved",
        changes: &[("controlplane/core/src/plan/relief.rs", "if «overfull.is_empty()» ||", "true")],
        noticed_by: LOSSES,
    },
    Mutant {
        rule: "first writes stop at the write limit",
        changes: &[(
            "node/core/src/stores.rs",
            "«reaches(self.write_limit?, self.space)».then",
            "false",
        )],
        noticed_by: WRITES,
    },
];

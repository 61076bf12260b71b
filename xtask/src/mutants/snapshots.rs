//! Mutants of the rules for cuts, views and change marks.

use super::Mutant;
use super::check::MutantCheck;

const NODE: MutantCheck = MutantCheck::Cores { folder: "node/core", name: "node::" };
const SWARM: MutantCheck = MutantCheck::Swarm(&["--faults", "snapshots"]);
const JUDGE: &str = "client/core/src/cut.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        rule: "a held replica confirms nothing beyond its view",
        changes: &[("node/core/src/snapshots.rs", "if «self.holds.is_empty()» {", "true")],
        noticed_by: &[NODE, SWARM],
    },
    Mutant {
        rule: "only a view with an intact hold is proven",
        changes: &[(JUDGE, "was_in_time && «view.is_intact»", "true")],
        noticed_by: &[NODE, SWARM],
    },
    Mutant {
        rule: "a view is proven only at the newest epoch",
        changes: &[(JUDGE, "self.is_newest(newest, mapped)", "true")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a view is read only when its overwritten blocks are saved",
        changes: &[("node/core/src/snapshots/reads.rs", "view.is_saving(data.range)", "false")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "the uncommitted ranges of the parent's view are candidates",
        changes: &[("client/core/src/cut/basis.rs", "self.uncommitted.clone()", "Vec::new()")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "an ordered read starts after the earlier records that concern it",
        changes: &[("node/src/store_queue/ordered.rs", "data.range.overlaps(read.range)", "false")],
        noticed_by: &[MutantCheck::Unit { folder: "node", name: "store_queue::" }],
    },
];

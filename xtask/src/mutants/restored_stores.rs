//! Mutants of the rules that keep a restored store from confirming a deposed primary.

use super::Mutant;
use super::check::MutantCheck;

const GUARD: &str = "node/core/src/machine/restored.rs";
const MARKS: &str = "node/core/src/store_marks.rs";
const RULES: MutantCheck =
    MutantCheck::Cores { folder: "node/core", name: "node::restored_follower::" };

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        rule: "a restarted node confirms nothing until its peers have reported their marks",
        changes: &[(GUARD, "«self.guard.is_waiting» && self.level.allows(", "false")],
        noticed_by: &[RULES],
    },
    Mutant {
        rule: "a replica of a restored store confirms nothing until the control plane has spoken",
        changes: &[(GUARD, "|| «self.guard.doubted.contains(&chunk)»", "false")],
        noticed_by: &[RULES],
    },
    Mutant {
        rule: "a store stays restored across a restart",
        changes: &[(MARKS, "«mark.is_restored» || mark.adopted", "false")],
        noticed_by: &[RULES],
    },
    Mutant {
        rule: "a replica that was restored to the middle of its fill becomes suspect",
        changes: &[(
            "node/core/src/replica/rolled_back.rs",
            "(«self.durable.is_filling» &&",
            "false",
        )],
        noticed_by: &[RULES],
    },
    Mutant {
        rule: "a learner that was found in the middle of its fill claims no content",
        changes: &[(
            "node/core/src/replica/in_sync_history.rs",
            "if «self.has_found_fill»",
            "false",
        )],
        noticed_by: &[RULES],
    },
];

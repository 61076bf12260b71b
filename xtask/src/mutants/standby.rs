//! Mutants of the rules of `ashlar standby`.

use super::Mutant;
use super::check::MutantCheck;

const MACHINE: &str = "host/core/src/machine.rs";
const SEEDED: &[MutantCheck] =
    &[MutantCheck::Unit { folder: "host/core", name: "one_command_writes" }];

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        rule: "a standby attaches the first volume without force",
        changes: &[(MACHINE, "volume: 0, force: «false»", "true")],
        noticed_by: SEEDED,
    },
    Mutant {
        rule: "a standby that has lost a volume does not start",
        changes: &[(MACHINE, "self.generations.get(volume) != Some(&generation)", "false")],
        noticed_by: SEEDED,
    },
    Mutant {
        rule: "a standby learns from the leader that it is fenced",
        changes: &[(MACHINE, "answer.generation > *own", "false")],
        noticed_by: SEEDED,
    },
    Mutant {
        rule: "a standby learns from its daemon that it is fenced",
        changes: &[(MACHINE, "self.fenced.get(&volume) == Some(own)", "false")],
        noticed_by: SEEDED,
    },
    Mutant {
        rule: "a standby kills its command before the release",
        changes: &[(MACHINE, "outbox.push_back(StandbyAction::Kill)", "()")],
        noticed_by: SEEDED,
    },
    Mutant {
        rule: "a standby fences a silent holder",
        changes: &[(MACHINE, "!seen.attached_to.is_empty()", "false")],
        noticed_by: SEEDED,
    },
    Mutant {
        rule: "I/O that completes is not stuck",
        changes: &[(MACHINE, "*known != oldest", "false")],
        noticed_by: SEEDED,
    },
    Mutant {
        rule: "a new leader's ignorance is not a holder's silence",
        changes: &[(
            "host/core/src/rule.rs",
            "seen.watched_millis.min(seen.attached_millis)",
            "seen.attached_millis",
        )],
        noticed_by: SEEDED,
    },
];

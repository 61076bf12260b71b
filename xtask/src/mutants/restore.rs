//! Mutants of the rules by which a client fills a volume from a snapshot.

use super::Mutant;
use super::check::MutantCheck;

const GATE: &str = "client/core/src/restore.rs";
const CRASHES: MutantCheck =
    MutantCheck::Cores { folder: "client/core", name: "client::restore::" };

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        rule: "fetched data never overwrites a part that has become present",
        changes: &[(GATE, "data.filter(|_| «self.is_absent(part)»)", "true")],
        noticed_by: &[CRASHES],
    },
    Mutant {
        rule: "a write to some of an absent part waits until the part is present",
        changes: &[(GATE, "«must_wait = true»;", "")],
        noticed_by: &[CRASHES],
    },
    Mutant {
        rule: "a write to a whole absent part clears its bit before it is acknowledged",
        changes: &[(GATE, "if «is_first» {", "false")],
        noticed_by: &[CRASHES],
    },
    Mutant {
        rule: "a write waits for the fetched data that is being stored in its parts",
        changes: &[(GATE, "(is_first && «self.claim_in(&parts).is_some()»)", "false")],
        noticed_by: &[CRASHES],
    },
    Mutant {
        rule: "fetched data is not stored in a part that is being written",
        changes: &[(
            GATE,
            "if «self.claim_in(&(part..part + 1)).is_none()» && self.stores() < STORES_MAX",
            "true",
        )],
        noticed_by: &[CRASHES],
    },
    Mutant {
        rule: "a bit is cleared only once its part is stored",
        changes: &[(GATE, "if «claim.step == ClaimStep::Stored» && claim.end <= end", "true")],
        noticed_by: &[CRASHES],
    },
    Mutant {
        rule: "a flush waits for the writes that the gate holds",
        changes: &[(GATE, "Io::Flush if «self.has_writes_before(op)»", "false")],
        noticed_by: &[CRASHES],
    },
    Mutant {
        rule: "hidden blocks without the restore's header are no bitmap",
        changes: &[("types/src/restore.rs", "|header| «rest.starts_with(header)»", "true")],
        noticed_by: &[CRASHES],
    },
    Mutant {
        rule: "a restore finishes only once its header is erased",
        changes: &[(GATE, "if «found.is_some()» && header.is_some()", "false")],
        noticed_by: &[CRASHES],
    },
];

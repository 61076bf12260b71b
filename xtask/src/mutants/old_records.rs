//! Mutants of the rules by which a rescued control plane distrusts its records: the hold, following the nodes, adoption.

use super::Mutant;
use super::check::MutantCheck;

const CORE: &[MutantCheck] =
    &[MutantCheck::Cores { folder: "controlplane/core", name: "controlplane::rescue::" }];
const HOLD: &str = "controlplane/core/src/state/rescue/hold.rs";
const DESCRIPTOR: &str = "controlplane/core/src/state/rescue/descriptor.rs";
const RETURNED: &str = "controlplane/core/src/liveness/descriptors.rs";
const ADOPT: &str = "controlplane/core/src/plan/adopt.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        rule: "the recycle bin is not emptied during a hold",
        changes: &[(HOLD, "&& «!self.is_on_hold()»", "true")],
        noticed_by: CORE,
    },
    Mutant {
        rule: "no volume is purged whose replica knows a later attachment",
        changes: &[(
            "controlplane/core/src/liveness/purge.rs",
            "report.generation <= config.generation",
            "true",
        )],
        noticed_by: &[MutantCheck::Cores {
            folder: "controlplane/core",
            name: "controlplane::purge::",
        }],
    },
    Mutant {
        rule: "a node saves the stamp of a decision before it follows that decision",
        changes: &[("node/src/stamp_gate.rs", "events.iter().any(is_decision)", "false")],
        noticed_by: &[MutantCheck::Sockets("a_node_saves_the_stamp")],
    },
    Mutant {
        rule: "a chunk that no known node has waits for the end of the hold",
        changes: &[(
            "controlplane/core/src/liveness/inquiry.rs",
            "has_vanished && may_wait",
            "false",
        )],
        noticed_by: CORE,
    },
    Mutant {
        rule: "no schedule runs during a hold",
        changes: &[(HOLD, "let runs_schedules = «!self.is_on_hold()»", "true")],
        noticed_by: CORE,
    },
    Mutant {
        rule: "no operation from before a rescue runs during its hold",
        changes: &[(HOLD, "operation.number <= last", "false")],
        noticed_by: CORE,
    },
    Mutant {
        rule: "a rescue neither repeats nor undoes an unfinished snapshot",
        changes: &[(HOLD, "operation.kind == SNAPSHOT_CREATE", "false")],
        noticed_by: CORE,
    },
    Mutant {
        rule: "a volume with a later generation on its nodes leaves the recycle bin",
        changes: &[(HOLD, "volume.attachment.is_some()", "false")],
        noticed_by: CORE,
    },
    Mutant {
        rule: "an outdated descriptor revives no client",
        changes: &[(DESCRIPTOR, "found.generation >= known.generation", "true")],
        noticed_by: CORE,
    },
    Mutant {
        rule: "a descriptor does not revert what an operator has changed since",
        changes: &[(DESCRIPTOR, "found.revision > last", "true")],
        noticed_by: CORE,
    },
    Mutant {
        rule: "a volume is not relied on while nodes know a larger size",
        changes: &[(RETURNED, "*size > volume.geometry.size_bytes()", "false")],
        noticed_by: CORE,
    },
    Mutant {
        rule: "a volume without a descriptor is adopted only as stated to be plain",
        changes: &[(ADOPT, "!consent.plain", "false")],
        noticed_by: CORE,
    },
    Mutant {
        rule: "a volume that lacks chunks is adopted only with consent",
        changes: &[(ADOPT, "!consent.partial", "false")],
        noticed_by: CORE,
    },
    Mutant {
        rule: "no layer is freed while an adopted clone has not named its parent",
        changes: &[(ADOPT, "state.clone_without_parent().map(Self::Unlinked)", "None")],
        noticed_by: CORE,
    },
    Mutant {
        rule: "a table that missed the end of a flattening has lost its snapshots",
        changes: &[("types/src/layers/table.rs", "was_linked && !base.is_sealed", "false")],
        noticed_by: &[MutantCheck::Cores {
            folder: "controlplane/core",
            name: "controlplane::layers::",
        }],
    },
];

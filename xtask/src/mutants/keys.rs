//! Mutants of the rules for master keys, and for hosts that insist on encryption.

use super::Mutant;
use super::check::MutantCheck;

const PROOF: &str = "proto/src/master_key.rs";
const STATE: &str = "controlplane/core/src/state/modify/keys.rs";
const DESCRIPTOR: &str = "controlplane/core/src/state/rescue/descriptor.rs";
const ZONE: MutantCheck =
    MutantCheck::Cores { folder: "controlplane/core", name: "controlplane::rescue::keys::" };

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        rule: "only a holder of the master key rewraps",
        changes: &[(PROOF, "proven != master_key", "false")],
        noticed_by: &[MutantCheck::Unit { folder: "proto", name: "master_key::" }],
    },
    Mutant {
        rule: "a rewrap names the present wrapped key",
        changes: &[(PROOF, "change.from != wrapped", "false")],
        noticed_by: &[MutantCheck::Unit { folder: "proto", name: "master_key::" }],
    },
    Mutant {
        rule: "a rewrap leaves a key",
        changes: &[(PROOF, "!is_key(&change.to)", "false")],
        noticed_by: &[MutantCheck::Unit { folder: "proto", name: "master_key::" }],
    },
    Mutant {
        rule: "of two claims the first counts",
        changes: &[(STATE, "self.claimed_master_key(&change.project).is_none()", "true")],
        noticed_by: &[ZONE],
    },
    Mutant {
        rule: "of two rewraps the first counts",
        changes: &[(STATE, "self.volume_key(id) == change.key_before", "true")],
        noticed_by: &[ZONE],
    },
    Mutant {
        rule: "a rescued zone takes a rewrapped key from its nodes",
        changes: &[(DESCRIPTOR, "!found.key.is_empty()", "false")],
        noticed_by: &[ZONE],
    },
    Mutant {
        rule: "no node begins a volume's encryption",
        changes: &[(DESCRIPTOR, "!known.key.is_empty()", "true")],
        noticed_by: &[ZONE],
    },
    Mutant {
        rule: "a rewrap of snapshots stays in its project",
        changes: &[(
            "snapshot/src/repository/catalog.rs",
            "snapshot.volume_name == named.volume_name",
            "true",
        )],
        noticed_by: &[MutantCheck::Unit { folder: "snapshot", name: "a_rewrap_reaches" }],
    },
    Mutant {
        rule: "a rotation keeps the earlier master key",
        changes: &[(
            "client/src/encryption/files.rs",
            "kept.fingerprint != current.fingerprint",
            "false",
        )],
        noticed_by: &[MutantCheck::Unit { folder: "client", name: "encryption::" }],
    },
    Mutant {
        rule: "a client that insists writes no plaintext",
        changes: &[("client/src/encryption.rs", "if «self.insists» {", "false")],
        noticed_by: &[MutantCheck::Unit { folder: "client", name: "encryption::" }],
    },
    Mutant {
        rule: "an allowed NBD client is named in full",
        changes: &[("client/src/export/nbd/starttls.rs", "entry.ends_with('/')", "true")],
        noticed_by: &[MutantCheck::Unit { folder: "client", name: "starttls::" }],
    },
    Mutant {
        rule: "an unfit standby does not take over",
        changes: &[("host/core/src/machine.rs", "self.unfit.is_some()", "false")],
        noticed_by: &[MutantCheck::Unit { folder: "host/core", name: "an_unfit_host" }],
    },
    Mutant {
        rule: "a zone below level 4 stores no fingerprint",
        changes: &[(
            "controlplane/member/src/calls/volumes/master_keys.rs",
            "zone.state.level() >= KNOWS_MASTER_KEYS",
            "true",
        )],
        noticed_by: &[MutantCheck::Unit {
            folder: "controlplane/member",
            name: "fingerprints_and",
        }],
    },
];

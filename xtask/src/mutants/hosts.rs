//! Mutants of the rules that keep replicas on different hosts.

use super::Mutant;
use super::check::MutantCheck;

const HOSTS: &str = "controlplane/core/src/state/hosts.rs";
const TESTS: &[MutantCheck] =
    &[MutantCheck::Cores { folder: "controlplane/core", name: "controlplane::hosts" }];

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        rule: "no replica is filled beside another",
        changes: &[(HOSTS, "if «is_crowding» ||", "false")],
        noticed_by: TESTS,
    },
    Mutant {
        rule: "no release costs a chunk a host",
        changes: &[(HOSTS, "|| «is_narrowing»", "false")],
        noticed_by: TESTS,
    },
    Mutant {
        rule: "two replicas on a host never count as two",
        changes: &[(HOSTS, "while «self.shares_a_host(new)»", "false")],
        noticed_by: TESTS,
    },
];

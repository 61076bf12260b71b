//! Enforces one-way dependencies between our crates, and the purity of the cores.
//!
//! A crate imports only crates of a lower rank. So crates of one rank never depend on each other: node, control plane
//! and client meet only over the network, and the model cannot repeat a mistake of the cores.

use super::TidyReport;
use super::metadata::{Metadata, Package};

/// The crates of the workspace without their prefix `ashlar-`, lowest rank first.
const RANKS: &[&[&str]] = &[
    &["types", "plot", "test-size"],
    &["env", "node-core", "controlplane-core", "client-core", "host-core", "model", "xtask"],
    &["tls", "log", "core-tests"],
    &["proto", "zone-raft"],
    &["monitor"],
    &["controlplane-member"],
    &["node", "controlplane", "client"],
    &["admin", "snapshot", "bench"],
    &["host-base"],
    &["host", "chaos", "sim"],
    &["install", "doctor", "containers", "dev"],
    &["kubernetes", "cli-base", "tests"],
    &["tool-commands"],
    &["cli"],
];

/// Crates without I/O. They may link only `no_std` crates without side effects.
const PURE: &[&str] = &[
    "ashlar-types",
    "ashlar-node-core",
    "ashlar-controlplane-core",
    "ashlar-client-core",
    "ashlar-host-core",
];

/// The third-party crates a pure crate may link.
const PURE_MAY_LINK: &[&str] = &["bytes", "prost", "smallvec", "thiserror", "tracing"];

fn short_name(name: &str) -> &str {
    name.strip_prefix("ashlar-").unwrap_or(name)
}

fn rank_of(name: &str) -> Option<usize> {
    RANKS.iter().position(|rank| rank.contains(&short_name(name)))
}

/// Checks the workspace's dependencies against the ranks, and the purity of the cores.
pub(crate) fn check(metadata: &Metadata, report: &mut TidyReport) {
    for package in metadata.ours() {
        check_package(package, metadata, report);
    }
    for name in RANKS.iter().copied().flatten() {
        if !metadata.ours().any(|package| short_name(&package.name) == *name) {
            report.problems.push(format!("crate {name} has a rank, but is not in the workspace"));
        }
    }
}

fn check_package(package: &Package, metadata: &Metadata, report: &mut TidyReport) {
    let Some(rank) = rank_of(&package.name) else {
        let problem = format!("crate {} has no rank (xtask/src/tidy/ranks.rs)", package.name);
        return report.problems.push(problem);
    };
    let pure = PURE.contains(&package.name.as_str());
    for dependency in &package.dependencies {
        let name = dependency.name.as_str();
        let ours = metadata.ours().any(|other| other.name == name);
        // The model's tests replay its counterexamples on the cores.
        let is_replayed =
            package.name == "ashlar-model" && dependency.test_only && PURE.contains(&name);
        if ours && !is_replayed && rank_of(name).is_some_and(|other| other >= rank) {
            report.problems.push(format!(
                "{} imports {name}, whose rank is not lower (xtask/src/tidy/ranks.rs)",
                package.name
            ));
        }
        let shipped = !dependency.test_only && !dependency.build_only;
        if pure && !ours && shipped && !PURE_MAY_LINK.contains(&name) {
            report
                .problems
                .push(format!("{} links {name}: a core must have no side effects", package.name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::metadata::Dependency;
    use super::*;

    fn problems_of(name: &str, dependencies: &[&str]) -> Vec<String> {
        let mut metadata = Metadata::default();
        for ours in RANKS.iter().copied().flatten().map(|short| format!("ashlar-{short}")) {
            let dependencies = if ours == name { dependencies } else { &[] };
            metadata.packages.insert(
                ours.clone(),
                Package {
                    name: ours,
                    dependencies: dependencies
                        .iter()
                        .map(|dependency| Dependency {
                            name: (*dependency).to_owned(),
                            test_only: false,
                            build_only: false,
                        })
                        .collect(),
                },
            );
        }
        let mut report = TidyReport::default();
        check(&metadata, &mut report);
        report.problems
    }

    #[test]
    fn an_import_of_the_same_or_a_higher_rank_is_refused() {
        assert_eq!(problems_of("ashlar-client", &["ashlar-admin"]).len(), 1);
        assert_eq!(problems_of("ashlar-model", &["ashlar-node-core"]).len(), 1);
        assert_eq!(problems_of("ashlar-node", &["ashlar-client"]).len(), 1);
        assert_eq!(problems_of("ashlar-node-core", &["ashlar-client-core"]).len(), 1);
        assert!(problems_of("ashlar-node", &["ashlar-node-core", "ashlar-env"]).is_empty());
    }

    #[test]
    fn a_core_with_a_runtime_is_refused() {
        assert_eq!(problems_of("ashlar-node-core", &["tokio"]).len(), 1);
        assert!(problems_of("ashlar-node-core", &["bytes"]).is_empty());
        assert!(problems_of("ashlar-node", &["tokio"]).is_empty());
    }
}

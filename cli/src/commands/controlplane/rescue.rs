//! `ashlar controlplane rescue`: shows one member's state, and restarts the zone's control plane from that member
//! alone. `restore` does the same with a backup.
//!
//! It works directly on the member's folder, because there is no control plane to call.

use std::collections::BTreeSet;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::connect::unix_millis;
use ashlar_cli_base::render::{Renderer, Show};
use ashlar_controlplane::member::{RescueRequest, RescueResult};
use ashlar_host::process;
use ashlar_types::{NodeId, StoreId};
use serde::Serialize;

use crate::commands::volume::node_number;

/// Options of `ashlar controlplane rescue`.
#[derive(Debug, clap::Args)]
pub(crate) struct RescueArgs {
    /// Configuration file (TOML) of the member that continues, which must be stopped.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Lost member that will never run again. Repeat for every other member.
    #[arg(long = "lost", value_name = "MEMBER")]
    lost: Vec<u64>,
    /// Lost node that will never run again with its current data. Permanently revokes its stores. Repeatable.
    #[arg(long = "fenced", value_name = "NODE", value_parser = node_number)]
    fenced: Vec<u32>,
    /// Lost store that will never be used again, by id. Permanently revokes it. Repeatable.
    #[arg(long = "fenced-store", value_name = "STORE")]
    fenced_stores: Vec<StoreId>,
    /// The member was restored from a backup. Allows the rescue of a control plane that has no other member.
    #[arg(long)]
    rolled_back: bool,
    /// Operator name to record (default: the current user).
    #[arg(long, value_name = "NAME")]
    operator: Option<String>,
    /// Show what would be done, but change nothing.
    #[arg(long)]
    dry_run: bool,
}

/// Runs the command.
///
/// # Errors
/// If the member's folder cannot be used, or not all other members are stated to be lost.
pub(super) fn run(
    arguments: RescueArgs,
    backup: Option<&Path>,
    output: &Renderer,
) -> Result<(), Failure> {
    let what = || format!("rescue the control plane with {}", arguments.config.display());
    let config = ashlar_controlplane::MemberSettings::load(&arguments.config)
        .map_err(|error| Failure::new(FailureKind::Usage, what()).because(error))?;
    let request = RescueRequest {
        lost: arguments.lost.iter().copied().collect(),
        fenced_nodes: arguments.fenced.iter().copied().map(NodeId).collect(),
        fenced_stores: arguments.fenced_stores.iter().copied().collect::<BTreeSet<_>>(),
        rolled_back: arguments.rolled_back,
        by: arguments.operator.clone().unwrap_or_else(process::operator),
        at_millis: unix_millis(),
    };
    let rescued = match backup {
        Some(file) => restore((&arguments, &config), file, &request)
            .map_err(|error| Failure::caused_by(format!("restore {}", file.display()), &error))?,
        None => ashlar_controlplane::rescue(&config, &request, arguments.dry_run)
            .map_err(|error| Failure::new(FailureKind::Error, what()).because(error))?,
    };
    output.show(&RescueView::new(&rescued, arguments.dry_run, request.at_millis))
}

/// The largest state has some hundred MiB.
const BACKUP_BYTES_MAX: u64 = 2 << 30;

fn restore(
    (arguments, config): (&RescueArgs, &ashlar_controlplane::MemberSettings),
    file: &Path,
    request: &RescueRequest,
) -> anyhow::Result<RescueResult> {
    anyhow::ensure!(file.metadata()?.is_file(), "it is not a regular file");
    let credentials = ashlar_cli_base::secrets::choose_for(
        "member",
        &arguments.config,
        ashlar_cli_base::secrets::required_by_member(&arguments.config),
    );
    let tls = credentials
        .folder()
        .ok_or_else(|| anyhow::anyhow!("the member has no folder for its certificate"))?;
    let reference = config
        .data_dir
        .ancestors()
        .find(|folder| folder.exists())
        .and_then(|folder| folder.metadata().ok());
    let rescued = ashlar_controlplane::restore(
        (config, tls),
        &ashlar_env::file::read_at_most(file, BACKUP_BYTES_MAX)?,
        request,
        arguments.dry_run,
    );
    if rescued.is_ok() && !arguments.dry_run {
        // As the member's unit would create it: a node on this host must not read the zone's key.
        std::fs::set_permissions(&config.data_dir, PermissionsExt::from_mode(0o750))?;
    }
    // Root restores for the user of the service.
    let made = [&config.data_dir, &tls.0]
        .into_iter()
        .filter(|folder| folder.exists() && nix::unistd::geteuid().is_root());
    for (folder, owner) in made.filter_map(|folder| Some((folder, reference.as_ref()?))) {
        let owner = format!("{}:{}", owner.uid(), owner.gid());
        anyhow::ensure!(
            Command::new("chown").args(["-hR", "--", &owner]).arg(folder).status()?.success(),
            "cannot give {} to its user",
            folder.display()
        );
    }
    rescued
}

/// Printable view of the result.
#[derive(Debug, Serialize)]
struct RescueView {
    dry_run: bool,
    zone: String,
    member: u64,
    removed: Vec<RemovedMember>,
    known_to_unix_millis: u64,
    known_to_seconds_ago: u64,
    dropped_entries: usize,
    volumes: usize,
    chunks: usize,
    nodes: usize,
    revoked: Vec<RevokedStore>,
}

#[derive(Debug, Serialize)]
struct RemovedMember {
    member: u64,
    address: String,
}

#[derive(Debug, Serialize)]
struct RevokedStore {
    node: String,
    store: String,
}

impl RescueView {
    fn new(rescued: &RescueResult, dry_run: bool, now_millis: u64) -> Self {
        let removed = rescued.removed.iter();
        let revoked = rescued.revoked.iter();
        Self {
            dry_run,
            zone: rescued.zone.to_string(),
            member: rescued.member,
            removed: removed
                .map(|(member, address)| RemovedMember {
                    member: *member,
                    address: address.clone(),
                })
                .collect(),
            known_to_unix_millis: rescued.known_to_millis,
            known_to_seconds_ago: now_millis.saturating_sub(rescued.known_to_millis) / 1_000,
            dropped_entries: rescued.dropped_entries,
            volumes: rescued.volumes,
            chunks: rescued.chunks,
            nodes: rescued.nodes,
            revoked: revoked
                .map(|place| RevokedStore {
                    node: place.node.to_string(),
                    store: place.store.to_string(),
                })
                .collect(),
        }
    }
}

impl Show for RescueView {
    fn table(&self) -> String {
        let Self { zone, member, volumes, chunks, nodes, .. } = self;
        let mut parts = Vec::new();
        let (begin, would) = if self.dry_run {
            ("dry run: nothing was changed; ", "would continue")
        } else {
            ("", "continues")
        };
        parts.push(format!("{begin}zone {zone} {would} with member {member} as its only member"));
        parts.push(format!(
            "it has records of {volumes} volumes with {chunks} chunks on {nodes} nodes; its latest change is {} s old",
            self.known_to_seconds_ago
        ));
        if self.dropped_entries > 0 {
            let count = self.dropped_entries;
            parts.push(format!(
                "dropped changes that may never have been committed: {count}; nodes report \
                 whether they took effect"
            ));
        }
        let verb = if self.dry_run { "would be" } else { "is" };
        parts.extend(self.removed.iter().map(|one| {
            format!("member {} at {} {verb} removed: delete its folder", one.member, one.address)
        }));
        parts.extend(self.revoked.iter().map(|one| {
            let RevokedStore { node, store } = one;
            format!(
                "store {store} of {node} {verb} revoked permanently; empty its folder before \
                 reusing the disk"
            )
        }));
        parts.push(if self.dry_run {
            "if another remaining member has later changes, rescue that one instead".to_owned()
        } else {
            format!("next: start the member; `ashlar status` shows which chunks are waiting for which nodes; then, each with \
                 `--zone {zone}`: `ashlar volume adopt`, `ashlar controlplane resume --dry-run` and `ashlar controlplane add`")
        });
        parts.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dry_run_says_how_old_the_knowledge_is_and_who_would_go() {
        let rescued = RescueResult {
            zone: "a".parse().unwrap(),
            member: 1,
            removed: [(2, "127.0.0.2:7".to_owned())].into(),
            known_to_millis: 5_000,
            dropped_entries: 1,
            volumes: 3,
            chunks: 30,
            nodes: 4,
            revoked: BTreeSet::new(),
        };
        let view = RescueView::new(&rescued, true, 65_000);
        let table = view.table();
        assert!(table.starts_with("dry run: nothing was changed"), "{table}");
        assert!(table.contains("its latest change is 60 s old"), "{table}");
        assert!(table.contains("member 2 at 127.0.0.2:7 would be removed"), "{table}");
        assert!(table.contains("never have been committed: 1;"), "{table}");
    }
}

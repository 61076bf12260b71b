//! `ashlar key`: its arguments and views. `admin/src/keys.rs` does the work.

use std::path::PathBuf;

use ashlar_admin::internal::{KeyScope, prepare_key};
use ashlar_admin::{Failure, KeyReport, MasterKeyUse};
use ashlar_cli_base::completion;
use ashlar_cli_base::connect::block_on;
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show, columns};
use ashlar_client::encryption::Keyring;
use indicatif::ProgressStyle;
use serde::Serialize;

use crate::commands::snapshot::calls::SnapshotCalls;
use crate::commands::transfer;
use crate::output::ViewOf;

/// Most volumes that a row of the table names.
const NAMED_MAX: usize = 3;

#[derive(Debug, clap::Args)]
pub(crate) struct KeyArgs {
    /// Work on all snapshots in this repository from this host, without any zone; for copies.
    #[arg(long, global = true, value_name = "LOCATION")]
    repository: Option<String>,
    #[command(subcommand)]
    command: KeyCommand,
}

#[derive(Debug, clap::Subcommand)]
enum KeyCommand {
    /// Show the master keys in use, and fail unless this host can open the volumes and their snapshots.
    Check {
        /// Only these volumes; a name may end in `*` (default: all that this host may see).
        #[arg(value_name = "VOLUME", add = completion::volumes())]
        names: Vec<String>,
    },
    /// Make the prepared master key the current one, and rewrap volumes and snapshots with it.
    ///
    /// Volumes may be in use, and no data is copied. The earlier key is kept beside the key file. Without a prepared
    /// key, it continues the last rotation.
    Rotate {
        /// Only create the next key, to back it up and copy it to the other hosts first.
        #[arg(long)]
        prepare: bool,
    },
}

pub(crate) fn run(
    arguments: &KeyArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let keys = Keyring::default();
    if matches!(arguments.command, KeyCommand::Rotate { prepare: true }) {
        let (file, fingerprint) = prepare_key(&keys)?;
        return output.show(&PreparedKeyView { file, fingerprint });
    }
    let snapshots = SnapshotCalls::new(arguments.repository.as_deref(), global)?;
    let admin = if let SnapshotCalls::Zone(zone) = &snapshots { Some(zone.admin()) } else { None };
    let scope = KeyScope { region: admin.as_ref(), snapshots: &snapshots, keys };
    let mut view = ViewOf(match &arguments.command {
        KeyCommand::Check { names } => block_on(scope.check(names))?,
        KeyCommand::Rotate { .. } => {
            let bar =
                transfer::bar(0, "", output.format()).with_style(ProgressStyle::default_bar());
            let report = block_on(scope.rotate(&|done, total| {
                bar.set_length(total);
                bar.set_position(done);
            }));
            bar.finish_and_clear();
            let mut report = report?;
            if report.keys.iter().filter(|key| key.source.is_some()).count() == 1 {
                report.notes.push(
                    "the master key is unchanged; `ashlar key rotate --prepare` creates the next"
                        .into(),
                );
            }
            report
        }
    });
    if admin.is_some() && view.0.keys.iter().any(|key| key.source.is_some() && !key.current) {
        let note = "copies and backups are not counted. Before you remove an earlier key, run `ashlar key rotate --repository LOCATION` for each copy target, and `ashlar controlplane backup`";
        view.0.notes.push(note.into());
    }
    output.show(&view)?;
    view.0.failure.map_or(Ok(()), Err)
}

#[derive(Debug, Serialize)]
struct PreparedKeyView {
    file: PathBuf,
    fingerprint: String,
}

impl Show for PreparedKeyView {
    fn table(&self) -> String {
        format!(
            "the next master key {} is in {}\nback it up, and copy it to the same place on the other client hosts; then \
             run `ashlar key rotate` on each",
            self.fingerprint,
            self.file.display()
        )
    }
}

impl Show for ViewOf<KeyReport> {
    fn table(&self) -> String {
        let row = |key: &MasterKeyUse| {
            let names = key.names.iter().take(NAMED_MAX).map(String::as_str);
            let names: Vec<_> =
                names.chain((key.names.len() > NAMED_MAX).then_some("...")).collect();
            let source = key.source.as_deref().unwrap_or("missing");
            [
                if key.fingerprint.is_empty() { "unknown".into() } else { key.fingerprint.clone() },
                format!("{source}{}", if key.current { " (current)" } else { "" }),
                key.volumes.to_string(),
                key.snapshots.to_string(),
                names.join(" "),
            ]
        };
        let KeyReport { keys, rewrapped, notes, .. } = &self.0;
        let mut lines = vec![columns(
            ["MASTER KEY", "ON THIS HOST", "VOLUMES", "SNAPSHOTS", "OF"],
            keys.iter().map(row),
        )];
        lines.extend((*rewrapped > 0).then(|| format!("rewrapped: {rewrapped}")));
        [&lines[..], notes].concat().join("\n")
    }
}

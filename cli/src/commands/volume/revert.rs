//! `ashlar volume revert`, and how a volume shows a revert that has not ended.

use crate::commands::snapshot::restore::with_bars;
use crate::commands::snapshot::used::UsedSnapshot;
use crate::commands::snapshot::view::SnapshotView;
use ashlar_admin::connect::{ZoneClient, block_on};
use ashlar_admin::{Failure, RevertOptions, RevertReport, v1};
use ashlar_cli_base::render::{Renderer, Show, date};
use serde::Serialize;

#[derive(Debug, clap::Args)]
pub(crate) struct RevertArgs {
    /// Snapshot: its id, VOLUME@NAME, VOLUME@TIME or VOLUME@latest.
    snapshot: String,
    /// With a snapshot in the repository: do not save what the volume holds now. Use it if the zone has no room for that.
    #[arg(long)]
    no_undo: bool,
    /// Say which snapshot would be used and what would be deleted, but change nothing.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Serialize)]
struct RevertedView {
    /// The argument, as it was typed.
    snapshot: String,
    volume_id: String,
    /// The snapshot that the argument has meant.
    used: SnapshotView,
    /// Null if no undo is saved.
    undo: Option<SnapshotView>,
    deleted_undos: Vec<SnapshotView>,
    /// Null unless the snapshot is in the repository.
    operation: Option<String>,
    dry_run: bool,
    #[serde(skip)]
    lines: Vec<String>,
}

impl Show for RevertedView {
    fn table(&self) -> String {
        self.lines.join("\n")
    }
}

fn lines(report: &RevertReport, dry_run: bool) -> Vec<String> {
    let RevertReport { volume, snapshot, undo, deleted_undos, .. } = report;
    let volume = if volume.name.is_empty() { &volume.id } else { &volume.name };
    let named = |snapshot: &v1::Snapshot| match snapshot.name.as_str() {
        "" => snapshot.id.clone(),
        name => format!("{volume}@{name}"),
    };
    // A backup has the name that its volume had then.
    let target =
        UsedSnapshot::from(&v1::Snapshot { volume_name: volume.clone(), ..snapshot.clone() });
    let mut lines = vec![match dry_run {
        true => format!("dry run: {volume} would be reverted to {target}"),
        false => format!("reverted to {target}"),
    }];
    // A revert that ends an unfinished one reports the undo of that one, which may be its own target.
    let undo = undo.as_ref().filter(|undo| undo.id != snapshot.id);
    lines.push(match (undo.map(named), dry_run) {
        (Some(undo), true) => format!("what the volume holds now would be kept as {undo}"),
        (Some(undo), false) => {
            format!("`ashlar volume revert {undo}` undoes this; `ashlar snapshot delete {undo}` frees its space")
        }
        (None, true) => "what the volume holds now would be lost: no undo would be saved".to_owned(),
        (None, false) => "no undo was saved".to_owned(),
    });
    lines.extend(deleted_undos.iter().map(|old| {
        let verb = if dry_run { "would be" } else { "was" };
        format!(
            "{} from {} {verb} deleted, because a volume keeps three undos",
            named(old),
            date(old.taken_unix_millis)
        )
    }));
    lines
}

pub(super) fn run(
    zone: &ZoneClient,
    arguments: RevertArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let (RevertArgs { snapshot, no_undo, dry_run }, mut options) =
        (arguments, RevertOptions::default());
    (options.no_undo, options.dry_run) = (no_undo, dry_run);
    let report = block_on(with_bars(zone, output).revert_with(&snapshot, options))?;
    output.show(&RevertedView {
        lines: lines(&report, dry_run),
        snapshot,
        volume_id: report.volume.id,
        used: report.snapshot.into(),
        undo: report.undo.map(Into::into),
        deleted_undos: report.deleted_undos.into_iter().map(Into::into).collect(),
        operation: report.operation,
        dry_run,
    })
}

/// A revert from the repository that has not ended.
#[derive(Debug, Serialize)]
pub(super) struct UnfinishedRevertView {
    snapshot: String,
    operation: String,
    undo: String,
    description: String,
    next_action: String,
}

impl From<v1::VolumeRevert> for UnfinishedRevertView {
    fn from(revert: v1::VolumeRevert) -> Self {
        let v1::VolumeRevert { snapshot, operation, undo, description, next_action, .. } = revert;
        Self { snapshot, operation, undo, description, next_action }
    }
}

impl UnfinishedRevertView {
    pub(super) fn rows(&self) -> [[String; 2]; 2] {
        [["revert".into(), self.description.clone()], ["next".into(), self.next_action.clone()]]
    }
}

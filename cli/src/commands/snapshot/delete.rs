//! `ashlar snapshot delete`, for both kinds of snapshot.

use ashlar_admin::{ErrorReason, Failure, FailureKind};
use ashlar_cli_base::render::{Renderer, Show};
use ashlar_client::snapshot_name::{SnapshotLabel, SnapshotName, SnapshotUse, end_of_id};
use ashlar_proto::v1;
use serde::Serialize;

use super::calls::SnapshotCalls;
use super::used::UsedSnapshot;
use super::view::SnapshotView;

#[derive(Debug, clap::Args)]
pub(super) struct DeleteSnapshotArgs {
    /// Snapshot: its id, VOLUME@NAME or VOLUME@latest.
    snapshot: String,
    /// Delete it for good. Its space is freed once no restore needs it.
    #[arg(long)]
    purge: bool,
    /// Purge it although restores need it. Their volumes then hang: use it for those of a zone that is gone.
    #[arg(long, requires = "purge")]
    force: bool,
    /// Say what would be deleted, but delete nothing.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Serialize)]
struct SnapshotDeletionPlan {
    dry_run: bool,
    snapshot: UsedSnapshot,
    /// The snapshot would not go to the recycle bin.
    for_good: bool,
    /// The linked clones or restores that read the snapshot.
    used_by: Vec<String>,
    /// A restore that still needs the snapshot would hang.
    breaks_restores: bool,
}

impl Show for SnapshotDeletionPlan {
    fn table(&self) -> String {
        let fate = match self.for_good {
            true => "be deleted for good",
            false => "go to the recycle bin, for `snapshots.recycle_hours`",
        };
        let users = match self.used_by.join(", ") {
            users if users.is_empty() => users,
            users if self.breaks_restores => {
                format!("\nthe volumes of these restores would hang: {users}")
            }
            users => format!("\nits data would be kept for as long as these need it: {users}"),
        };
        format!("dry run: {} would {fate}{users}", self.snapshot)
    }
}

pub(super) async fn run(
    calls: &SnapshotCalls,
    arguments: DeleteSnapshotArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let DeleteSnapshotArgs { snapshot, purge, force, dry_run } = arguments;
    let what = &format!("delete {snapshot}");
    let snapshot = calls.qualified(&snapshot).await;
    let usage = |why: String| Failure::new(FailureKind::Usage, what).because(why);
    let name = SnapshotName::parse(&snapshot).ok();
    if name.is_some_and(|name| matches!(name.label, SnapshotLabel::Until(_))) {
        return Err(usage("a snapshot is deleted by its id or name, not by a time".to_owned())
            .with_reason(ErrorReason::InvalidParameter.text()));
    }
    let purpose = if purge { SnapshotUse::Purge } else { SnapshotUse::Delete };
    let found = match calls.resolve(what, &snapshot, purpose).await {
        // A backup that is too damaged to be shown can still be deleted.
        Err(failure)
            if failure.exact_reason() == Some(ErrorReason::RepositoryDamaged) && !dry_run =>
        {
            if let Ok(admin) = calls.admin()
                && admin.find_local_snapshot(&snapshot).await?.is_some()
            {
                return Err(failure);
            }
            None
        }
        found => Some(found?),
    };
    let volume = name.and_then(|name| name.volume);
    let snapshot = match found {
        Some(found) if dry_run => return output.show(&plan(what, &found, volume, purge, force)?),
        Some(found) if found.local => {
            calls.admin()?.delete_local_snapshot(&found).await?;
            return output
                .show(&SnapshotView::from(v1::Snapshot { purge_unix_millis: 1, ..found }));
        }
        // It stays a name, which reaches no other installation's snapshot.
        Some(found) if let Some(volume) = volume => format!("{volume}@{}", end_of_id(&found)),
        Some(_) | None => snapshot.clone(),
    };
    let answer = calls.ask(what, v1::DeleteSnapshotRequest { snapshot, purge, force }).await?;
    output.show(&SnapshotView::from(answer.snapshot.unwrap_or_default()))
}

/// The plan is made here: a member of an earlier release would ignore a new field of the call, and delete.
fn plan(
    what: &str,
    found: &v1::Snapshot,
    volume: Option<&str>,
    purge: bool,
    force: bool,
) -> Result<SnapshotDeletionPlan, Failure> {
    if found.foreign && volume.is_some_and(|volume| volume != found.volume_id) {
        return Err(Failure::new(FailureKind::Conflict, what)
            .because("the snapshot is another installation's")
            .try_next(format!("if you mean it, give its id: {}", found.id)));
    }
    Ok(SnapshotDeletionPlan {
        dry_run: true,
        snapshot: found.into(),
        for_good: purge || found.local,
        used_by: found.used_by.clone(),
        breaks_restores: force && !found.local && !found.used_by.is_empty(),
    })
}

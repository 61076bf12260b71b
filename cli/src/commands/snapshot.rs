//! `ashlar snapshot`: translates between the command line and `ashlar.v1.SnapshotService`.

use std::path::PathBuf;

use ashlar_admin::internal::in_zone;
use ashlar_admin::{ErrorReason, Failure, FailureKind};
use ashlar_cli_base::completion;
use ashlar_cli_base::connect::{block_on, client_token};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::Renderer;
use ashlar_client::snapshot_name::SnapshotUse;
use ashlar_host::process;
use ashlar_proto::reason::Reason;
use ashlar_proto::v1;
use clap::Subcommand;

use crate::output::failure;
use calls::SnapshotCalls;
use used::UsedSnapshot;
use view::{SnapshotList, SnapshotView, VerifiedView};

mod accept;
mod at_once;
pub(crate) mod calls;
mod content;
mod delete;
mod diff;
mod export;
pub(crate) mod local;
pub(crate) mod restore;
pub(crate) mod schedule;
pub(crate) mod used;
pub(crate) mod view;
pub(crate) mod worker;

#[derive(Debug, clap::Args)]
pub(crate) struct SnapshotArgs {
    /// Work on this repository from this host, without any zone: a folder, or
    /// 's3://BUCKET/PREFIX?credentials=FILE&endpoint=URL&region=NAME'.
    #[arg(long, global = true, value_name = "LOCATION")]
    repository: Option<String>,
    #[command(subcommand)]
    command: SnapshotCommand,
}

#[derive(Debug, Subcommand)]
enum SnapshotCommand {
    /// Take a crash-consistent snapshot of a volume, even while it is in use.
    ///
    /// Only what has changed since the last one is uploaded. The upload continues if you interrupt the command.
    Create(CreateSnapshotArgs),
    /// List snapshots, also those of volumes and zones that are gone.
    #[command(alias = "ls")]
    List {
        /// Only those of this volume, by id, name or ZONE/NAME.
        #[arg(value_name = "VOLUME", add = completion::volumes())]
        of: Option<String>,
        /// List the recycle bin.
        #[arg(long)]
        deleted: bool,
        /// List only local snapshots.
        #[arg(long, conflicts_with = "deleted")]
        local: bool,
    },
    /// Show one snapshot, and its ranges that are in doubt.
    #[command(aliases = ["info", "inspect"])]
    Show(OneSnapshot),
    /// Create a new volume from a snapshot of either kind. The snapshot's own volume stays as it is.
    ///
    /// A volume from a backup is usable at once, and fills in the background. One from a local snapshot is copied within
    /// its zone before the command returns.
    Restore(restore::RestoreSnapshotArgs),
    /// Move a snapshot to the recycle bin, or delete a local one for good. One of another installation needs its id.
    #[command(aliases = ["rm", "remove"])]
    Delete(delete::DeleteSnapshotArgs),
    /// Take a snapshot out of the recycle bin.
    Undelete(OneSnapshot),
    /// List the ranges that changed from one snapshot to another; with one snapshot, those that hold data.
    ///
    /// If one of them is a local snapshot, this host reads the data of both.
    Diff {
        /// Snapshots: their ids, VOLUME@NAME or VOLUME@latest.
        #[arg(value_name = "SNAPSHOT", required = true, num_args = 1..=2)]
        snapshots: Vec<String>,
    },
    /// Read all of a snapshot, and check every block.
    Verify(OneSnapshot),
    /// Copy a snapshot to another repository; sends only what that one lacks.
    ///
    /// If it is there already, it is verified there, and replaced if it is damaged.
    Copy {
        #[command(flatten)]
        which: OneSnapshot,
        /// A name in the members' `snapshots.copy_to`; with --repository, a location.
        #[arg(long)]
        to: String,
    },
    /// Use the repository that a location holds now instead of the one that it held before, or start a new one there.
    AcceptRepository(accept::AcceptRepositoryArgs),
    /// Write a snapshot of either kind to an image.
    Export(export::SnapshotExportArgs),
    /// Take snapshots at intervals, and keep the newest.
    #[command(subcommand, alias = "schedules")]
    Schedule(schedule::ScheduleCommand),
    /// Run the worker of a member; started by the member.
    #[command(hide = true)]
    Worker {
        /// The member's configuration.
        #[arg(long)]
        config: PathBuf,
    },
}

#[derive(Debug, clap::Args)]
struct OneSnapshot {
    /// Snapshot: its id, VOLUME@NAME or VOLUME@latest.
    snapshot: String,
}

#[derive(Debug, clap::Args)]
struct CreateSnapshotArgs {
    /// Volume, by id or name; several with --group.
    #[arg(value_name = "VOLUME", required = true, add = completion::volumes())]
    volumes: Vec<String>,
    /// Zone of the volumes, so that no other zone has to answer.
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
    /// Take all volumes at the same moment. They must be in one zone.
    #[arg(long)]
    group: bool,
    /// Name of the snapshot.
    #[arg(long, default_value = "", hide_default_value = true)]
    name: String,
    /// Keep it on the volume's own disks: instant, but no backup. The default if the members have no repository.
    #[arg(long, conflicts_with_all = ["from_any_committed", "full"])]
    local: bool,
    /// For a stuck volume: work without its control plane, take what its replicas have, and grade the result.
    /// Interrupting the command ends the upload.
    #[arg(long)]
    from_any_committed: bool,
    /// Return once the moment is fixed, so that a frozen file system can be thawed. The upload continues, and fails
    /// instead of moving to a later moment. If there is no cut within --timeout, it is cancelled.
    #[arg(long, conflicts_with = "from_any_committed")]
    no_wait: bool,
    /// Fail instead of starting again from a later moment if replicas are lost during the upload.
    #[arg(long)]
    no_recut: bool,
    /// Upload everything, as after damage to the repository.
    #[arg(long)]
    full: bool,
    /// Idempotency token, for safely retrying the command (default: a new token).
    #[arg(long)]
    client_token: Option<String>,
}

/// Runs the command.
///
/// # Errors
/// If the zone or the repository refuses it.
pub(crate) fn run(
    arguments: SnapshotArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    if let SnapshotCommand::Worker { config } = &arguments.command {
        return worker::run(config);
    }
    process::end_on_broken_pipe();
    if let SnapshotCommand::Schedule(command) = arguments.command {
        return match arguments.repository {
            Some(_) => Err(Failure::new(FailureKind::Usage, "use --repository")
                .because("schedules belong to zones")),
            None => schedule::run(command, global, output),
        };
    }
    let calls = SnapshotCalls::new(arguments.repository.as_deref(), global)?;
    match (arguments.command, &calls) {
        (SnapshotCommand::Restore(arguments), SnapshotCalls::Zone(zone)) => {
            restore::run(zone, arguments, output)
        }
        (SnapshotCommand::Restore(_), SnapshotCalls::Direct(_)) => {
            Err(Failure::new(FailureKind::Usage, "use --repository")
                .because("a restore needs a zone")
                .try_next("leave out --repository, or use `ashlar snapshot export`"))
        }
        (command, _) => block_on(Box::pin(call(&calls, command, output))),
    }
}

async fn call(
    calls: &SnapshotCalls,
    command: SnapshotCommand,
    output: &Renderer,
) -> Result<(), Failure> {
    let (format, client_token) = (output.format(), client_token());
    match command {
        SnapshotCommand::Create(arguments) => output.show(&create(calls, arguments, output).await?),
        SnapshotCommand::List { of, local: true, .. } => output.show(&SnapshotList::from_iter(
            calls.admin()?.local_snapshots(&of.unwrap_or_default()).await?,
        )),
        SnapshotCommand::List { of, deleted, .. } => {
            let request = v1::ListSnapshotsRequest {
                volume: of.unwrap_or_default(),
                deleted,
                page_token: String::new(),
            };
            list_all(calls, request, output).await
        }
        SnapshotCommand::Show(OneSnapshot { snapshot }) => {
            let what = format!("show {snapshot}");
            output.show(&SnapshotView::from(
                calls.resolve(&what, &snapshot, SnapshotUse::Read).await?,
            ))
        }
        SnapshotCommand::Delete(arguments) => delete::run(calls, arguments, output).await,
        SnapshotCommand::Undelete(OneSnapshot { snapshot }) => {
            let what = format!("undelete {snapshot}");
            let request =
                v1::UndeleteSnapshotRequest { snapshot: calls.qualified(&snapshot).await };
            let answer = calls.ask(&what, request).await?;
            output.show(&SnapshotView::from(answer.snapshot.unwrap_or_default()))
        }
        SnapshotCommand::Diff { snapshots } => diff::run(calls, &snapshots, output).await,
        SnapshotCommand::Verify(OneSnapshot { snapshot }) => {
            let what = format!("verify {snapshot}");
            let snapshot = backup_id(calls, &what, snapshot, output).await?;
            let request = v1::VerifySnapshotRequest { snapshot, client_token, dry_run: false };
            let done = calls.follow(&what, request, format, |_| false).await?;
            output.show(&VerifiedView(done.snapshots.into_iter().collect()))
        }
        SnapshotCommand::Copy { which: OneSnapshot { snapshot }, to } => {
            let what = format!("copy {snapshot}");
            let snapshot = backup_id(calls, &what, snapshot, output).await?;
            let request = v1::CopySnapshotRequest { snapshot, to, client_token, dry_run: false };
            let done = calls.follow(&what, request, format, |_| false).await?;
            output.show(&SnapshotList::from_iter(done.snapshots))
        }
        SnapshotCommand::AcceptRepository(arguments) => {
            output.show(&accept::run(calls, arguments).await?)
        }
        SnapshotCommand::Export(arguments) => export::run(calls, arguments, output).await,
        SnapshotCommand::Restore(_)
        | SnapshotCommand::Schedule(_)
        | SnapshotCommand::Worker { .. } => {
            unreachable!("`run` has run them")
        }
    }
}

/// The id of the backup that a name means, for long work on the repository.
async fn backup_id(
    calls: &SnapshotCalls,
    what: &str,
    snapshot: String,
    output: &Renderer,
) -> Result<String, Failure> {
    match calls.resolve(what, &snapshot, SnapshotUse::BackupOnly).await {
        Ok(found) => {
            UsedSnapshot::from(&found).note(output);
            Ok(found.id)
        }
        // The work itself marks the damage, before it reports it.
        Err(failure) if failure.exact_reason() == Some(ErrorReason::RepositoryDamaged) => {
            Ok(calls.qualified(&snapshot).await)
        }
        Err(failure) => Err(failure),
    }
}

async fn create(
    calls: &SnapshotCalls,
    arguments: CreateSnapshotArgs,
    output: &Renderer,
) -> Result<SnapshotList, Failure> {
    let CreateSnapshotArgs { volumes, name, from_any_committed, no_wait, full, .. } = arguments;
    let what = format!("take a snapshot of {}", volumes.join(" "));
    if volumes.len() > 1 && !arguments.group {
        return Err(Failure::new(FailureKind::Usage, what)
            .because("several volumes need --group")
            .try_next("--name NAME names a snapshot"));
    }
    if let Some((volume, label)) = volumes.iter().find_map(|volume| volume.split_once('@')) {
        return Err(Failure::new(FailureKind::NotFound, what)
            .because(format!("no volume {volume}@{label}; this command takes a volume"))
            .with_reason(Reason::VolumeNotFound.text())
            .try_next(format!("ashlar snapshot create {volume} --name {label}")));
    }
    let zone = match calls {
        SnapshotCalls::Zone(client) => arguments.zone.as_deref().or(client.default_zone()),
        SnapshotCalls::Direct(_) => arguments.zone.as_deref(),
    };
    let request = v1::CreateSnapshotRequest {
        volumes: volumes.into_iter().map(|volume| in_zone(volume, zone)).collect(),
        recut: !arguments.no_recut && !no_wait,
        client_token: arguments.client_token.unwrap_or_else(client_token),
        name,
        from_any_committed,
        full,
        at_once: no_wait,
        ..Default::default()
    };
    let v1::CreateSnapshotRequest { volumes, name, client_token, .. } = request.clone();
    let local = v1::CreateLocalSnapshotRequest { volumes, name, client_token, dry_run: false };
    let backup = async {
        let last = match calls {
            SnapshotCalls::Zone(zone) if no_wait => {
                at_once::cut(zone, &what, request, output).await?
            }
            _ => calls.follow(&what, request, output.format(), |_| false).await?,
        };
        let operation = last.snapshots.is_empty().then_some(last.operation);
        Ok(SnapshotList { operation, ..last.snapshots.into_iter().collect() })
    };
    if from_any_committed || full {
        return backup.await;
    }
    local::either(arguments.local, backup, || async { calls.admin()?.local_snapshot(local).await })
        .await
}

async fn list_all(
    calls: &SnapshotCalls,
    mut request: v1::ListSnapshotsRequest,
    output: &Renderer,
) -> Result<(), Failure> {
    let (mut snapshots, mut damaged) = (Vec::new(), Vec::new());
    loop {
        let page = match calls.ask("list snapshots", request.clone()).await {
            Err(failure) if failure.is_without_repository() => {
                // Local snapshots have no recycle bin.
                let local = match request.deleted {
                    true => Vec::new(),
                    false => calls.admin()?.local_snapshots(&request.volume).await?,
                };
                // Other members may have a repository, with backups in it.
                if local.is_empty() {
                    failure::warn(&failure.outermost_cause());
                }
                return output.show(&SnapshotList::from_iter(local));
            }
            page => page?,
        };
        snapshots.extend(page.snapshots);
        damaged.extend(page.damaged);
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    damaged.iter().for_each(|why| failure::warn(&format!("the list is incomplete: {why}")));
    if request.volume.is_empty() {
        calls.note_renames(&mut snapshots).await;
    }
    if !request.deleted {
        snapshots.extend(calls.glance(&request.volume).await);
    }
    output.show(&SnapshotList::from_iter(snapshots))
}

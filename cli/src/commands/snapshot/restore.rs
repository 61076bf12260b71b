//! Volumes from snapshots: `snapshot restore`, `volume create --from-snapshot`, `volume clone`, and what a salvage offers.

use ashlar_admin::{Admin, CloneOptions, Failure, FailureKind, RestoredVolume};
use ashlar_cli_base::connect::{ZoneClient, block_on};
use ashlar_cli_base::render::{Renderer, Show, date};
use ashlar_cli_base::{completion, size};
use ashlar_client::snapshot_name::{SnapshotUse, short_name};
use ashlar_client::snapshot_reader::names_snapshot;
use ashlar_proto::v1;
use serde::Serialize;

use super::calls::bars;
use super::used::UsedSnapshot;
use super::view::SnapshotView;
use crate::commands::volume::degraded;
use crate::output::failure;

#[derive(Debug, clap::Args)]
pub(crate) struct RestoreSnapshotArgs {
    /// Snapshot: its id, VOLUME@NAME, VOLUME@latest, or VOLUME@2027-01-01T14:32 for the last one up to that time (UTC).
    snapshot: String,
    /// Name of the new volume. `volume create --from-snapshot` has more options for it.
    #[arg(value_name = "NEW_VOLUME")]
    name: Option<String>,
    /// Zone of the new volume (default: as for `volume create`; for a local snapshot, its own).
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
    /// Size of the new volume, if it is to be larger than the snapshot. Implies --wait.
    #[arg(long, value_parser = size::of_volume)]
    size: Option<u64>,
    /// Restore a snapshot that is not proven consistent.
    #[arg(long)]
    accept_doubts: bool,
    /// Restore without --wait although the repository takes no writes, so that nothing keeps the snapshot meanwhile.
    #[arg(long)]
    allow_unpinned: bool,
    /// Wait until the volume holds all its data.
    #[arg(long)]
    wait: bool,
    /// Say which snapshot would be restored, but create nothing.
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct CloneArgs {
    /// Volume to copy, by id, name or ZONE/NAME. With --linked also a local snapshot, as VOLUME@NAME.
    #[arg(add = completion::volumes())]
    source: String,
    /// Name of the new volume.
    name: String,
    /// Zone of the new volume (default: that of the source).
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
    /// Class of its drives, or `any` (default: that of the source).
    #[arg(long)]
    class: Option<String>,
    /// Wait until the clone holds all its data. A linked clone has nothing to wait for.
    #[arg(long)]
    wait: bool,
    /// Copy nothing: share the data of the source until it is overwritten. Needs no repository.
    #[arg(long, conflicts_with_all = ["zone", "class"])]
    linked: bool,
}

#[derive(Debug, Serialize)]
pub(crate) struct RestoredView {
    id: String,
    name: String,
    operation: String,
    filled: bool,
    snapshot: SnapshotView,
    #[serde(skip)]
    source: UsedSnapshot,
    /// The schedules that had the snapshot's volume, and do not have the new one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    schedules_left: Vec<String>,
}

impl Show for RestoredView {
    fn table(&self) -> String {
        let rest = match self.filled {
            true => String::new(),
            false => format!(
                "; it can be used now, and fills in the background: ashlar operation show {}",
                self.operation
            ),
        };
        let mut notes = format!("\nits content is that of {}", self.source);
        if self.snapshot.foreign {
            notes += "\nits snapshot is of another installation";
        }
        if !self.schedules_left.is_empty() {
            let left = self.schedules_left.join(", ");
            notes += &format!(
                "\nunlike its source, it is not in schedule {left}; add it with `ashlar snapshot schedule set`"
            );
        }
        format!("created {} {}{rest}{notes}{}", self.id, self.name, self.snapshot.doubtful_ranges())
            .replace(" ;", ";")
    }
}

#[derive(Debug, Serialize)]
struct RestorePlanView {
    dry_run: bool,
    snapshot: UsedSnapshot,
}

impl Show for RestorePlanView {
    fn table(&self) -> String {
        format!("dry run: the volume would be created from {}", self.snapshot)
    }
}

/// `ashlar snapshot restore`.
pub(super) fn run(
    zone: &ZoneClient,
    arguments: RestoreSnapshotArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let RestoreSnapshotArgs { snapshot, accept_doubts, allow_unpinned, wait, dry_run, .. } =
        arguments;
    let Some(name) = arguments.name else {
        return Err(Failure::new(FailureKind::Usage, format!("restore {snapshot}"))
            .because("the new volume needs a name; nothing was changed")
            .try_next(format!(
                "`ashlar snapshot restore {snapshot} NEW_VOLUME` makes a new volume; `ashlar volume revert {snapshot}` takes the volume itself back"
            )));
    };
    if let Some(named) = &arguments.zone {
        block_on(zone.admin().check_cell_of(&name, named))?;
    }
    let is_zone_given = arguments.zone.is_some();
    let request = v1::RestoreSnapshotRequest {
        snapshot,
        name,
        zone: zone.meant(arguments.zone)?,
        accept_doubts,
        allow_unpinned,
        wait,
        dry_run,
        ..Default::default()
    };
    restore(zone, request, arguments.size, is_zone_given, output)
}

/// Unless `is_zone_given`, the zone of the request is only a default, and a local snapshot is restored in its own.
pub(crate) fn restore(
    zone: &ZoneClient,
    mut request: v1::RestoreSnapshotRequest,
    size_bytes: Option<u64>,
    is_zone_given: bool,
    output: &Renderer,
) -> Result<(), Failure> {
    let (name, dry_run) = (request.name.clone(), request.dry_run);
    let is_filled = request.wait || size_bytes.is_some();
    let (admin, what) = (with_bars(zone, output), format!("restore {}", request.snapshot));
    let restored = block_on(async {
        let snapshot = admin.resolve_snapshot(&what, &request.snapshot, SnapshotUse::Read).await?;
        if snapshot.local && !is_zone_given {
            request.zone.clear();
        }
        admin.restore_found(request, snapshot, size_bytes.unwrap_or(0)).await
    })?;
    if dry_run {
        return output.show(&RestorePlanView { dry_run, snapshot: (&restored.snapshot).into() });
    }
    let view = view(zone, restored, name, is_filled);
    degraded::warn_about(zone, &view.id);
    output.show(&view)
}

/// Finds the local snapshot that `VOLUME@LABEL` means, says which it is, and returns a name that stays with it.
pub(crate) fn exact_local_name(
    zone: &ZoneClient,
    what: &str,
    snapshot: &str,
    output: &Renderer,
) -> Result<String, Failure> {
    let found = block_on(zone.admin().resolve_snapshot(what, snapshot, SnapshotUse::LocalOnly))?;
    UsedSnapshot::from(&found).note(output);
    let volume = snapshot.split_once('@').map_or(snapshot, |(volume, _)| volume);
    Ok(short_name(&v1::Snapshot { volume_name: volume.to_owned(), ..found }))
}

pub(crate) fn with_bars(zone: &ZoneClient, output: &Renderer) -> Admin {
    let format = output.format();
    zone.admin().showing(move || bars(format))
}

/// The schedules of a snapshot's volume that do not take the volume `id`. One of all volumes takes it.
fn schedules_left(zone: &ZoneClient, snapshot: &v1::Snapshot, id: &str) -> Vec<String> {
    let mut left = match snapshot.volume_schedules.as_slice() {
        // Earlier releases did not record them.
        [] => Vec::from_iter(
            Some(snapshot.schedule.clone())
                .filter(|name| !["", "protective"].contains(&name.as_str())),
        ),
        all => all.to_vec(),
    };
    if !left.is_empty() {
        let request = v1::GetVolumeRequest { volume: id.to_owned(), ..Default::default() };
        let volume = zone.ask("look up the new volume", &request).ok().and_then(|it| it.volume);
        let own = volume.and_then(|volume| volume.schedules).unwrap_or_default().schedules;
        left.retain(|name| own.iter().all(|schedule| schedule.name != *name));
    }
    left
}

pub(crate) fn view(
    zone: &ZoneClient,
    restored: RestoredVolume,
    name: String,
    filled: bool,
) -> RestoredView {
    let RestoredVolume { id, operation, snapshot, .. } = restored;
    let schedules_left = schedules_left(zone, &snapshot, &id);
    RestoredView {
        id,
        name,
        operation,
        filled: filled || snapshot.local,
        source: (&snapshot).into(),
        schedules_left,
        snapshot: snapshot.into(),
    }
}

pub(crate) fn clone(
    zone: &ZoneClient,
    arguments: CloneArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    if arguments.linked {
        let mut source = arguments.source;
        if names_snapshot(&source) {
            source = exact_local_name(zone, &format!("clone {source}"), &source, output)?;
        }
        let clone = block_on(zone.admin().linked_clone(&source, &arguments.name, 0))?;
        degraded::warn_about(zone, &clone.id);
        return output.show(&crate::commands::volume::VolumeView::from(&clone));
    }
    let mut options = CloneOptions::default();
    (options.zone, options.wait) = (arguments.zone, arguments.wait);
    options.class = arguments.class;
    let admin = with_bars(zone, output);
    let (source, name) = (&arguments.source, &arguments.name);
    let clone = block_on(admin.clone_volume(source, name, options)).map_err(|failure| {
        if names_snapshot(source) {
            failure.try_next(format!(
                "`ashlar volume create {name} --from-snapshot {source}` copies a snapshot; --linked shares the data of a local one"
            ))
        } else if failure.is_without_repository() {
            failure.try_next(format!(
                "`ashlar volume clone --linked {source} {name}` needs no repository; `ashlar volume flatten {name}` then makes it a full copy"
            ))
        } else {
            failure
        }
    })?;
    let view = view(zone, clone, arguments.name, arguments.wait);
    degraded::warn_about(zone, &view.id);
    output.show(&view)
}

/// How to get a volume back whose chunks no replica has, if it has a snapshot.
pub(crate) fn offer(zone: &ZoneClient, volume: &str) -> Option<String> {
    let request = v1::GetSnapshotRequest { snapshot: format!("{volume}@latest") };
    let newest = zone.ask("find a snapshot", &request).ok()?.snapshot?;
    newest.warnings.iter().for_each(|warning| failure::warn(warning));
    Some(format!(
        "the newest snapshot is from {}. `ashlar snapshot create {} --from-any-committed` fills the lost chunks from it, \
         and lists them; then `ashlar volume create --from-snapshot`",
        date(newest.taken_unix_millis),
        newest.volume_id
    ))
}

//! Volumes from snapshots: `volume create --from-snapshot`, `volume clone`, and what a salvage offers.

use ashlar_admin::{Admin, CloneOptions, Failure, RestoredVolume};
use ashlar_cli_base::completion;
use ashlar_cli_base::connect::{ZoneClient, block_on};
use ashlar_cli_base::render::{Renderer, Show, date};
use ashlar_proto::v1;
use serde::Serialize;

use super::calls::bars;
use super::view::SnapshotView;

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
    /// The schedules of the snapshot's volume. The new one is in none.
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
        let mut notes =
            format!("\nits content is that of {}", date(self.snapshot.taken_unix_millis));
        if self.snapshot.foreign {
            notes += "\nits snapshot is of another installation";
        }
        if !self.schedules_left.is_empty() {
            let left = self.schedules_left.join(", ");
            notes += &format!(
                "\nonly a schedule with --all-volumes takes snapshots of it; its source was in {left}. See `ashlar snapshot schedule set`"
            );
        }
        format!("created {} {}{rest}{notes}{}", self.id, self.name, self.snapshot.doubtful_ranges())
            .replace(" ;", ";")
    }
}

#[derive(Debug, Serialize)]
struct RestorePlanView {
    dry_run: bool,
}

impl Show for RestorePlanView {
    fn table(&self) -> String {
        "dry run: the volume would be created".to_owned()
    }
}

pub(crate) fn restore(
    zone: &ZoneClient,
    request: v1::RestoreSnapshotRequest,
    output: &Renderer,
) -> Result<(), Failure> {
    let (name, wait, dry_run) = (request.name.clone(), request.wait, request.dry_run);
    let restored = block_on(with_bars(zone, output).restore(request))?;
    if dry_run {
        return output.show(&RestorePlanView { dry_run });
    }
    output.show(&view(restored, name, wait))
}

pub(crate) fn with_bars(zone: &ZoneClient, output: &Renderer) -> Admin {
    let format = output.format();
    zone.admin().showing(move || bars(format))
}

pub(crate) fn view(restored: RestoredVolume, name: String, filled: bool) -> RestoredView {
    let RestoredVolume { id, operation, snapshot, .. } = restored;
    RestoredView {
        id,
        name,
        operation,
        filled,
        schedules_left: match snapshot.volume_schedules.as_slice() {
            // Earlier releases did not record them.
            [] => Vec::from_iter(
                Some(snapshot.schedule.clone())
                    .filter(|name| !["", "protective"].contains(&name.as_str())),
            ),
            all => all.to_vec(),
        },
        snapshot: snapshot.into(),
    }
}

pub(crate) fn clone(
    zone: &ZoneClient,
    arguments: CloneArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    if arguments.linked {
        let clone = block_on(zone.admin().linked_clone(&arguments.source, &arguments.name, 0))?;
        return output.show(&crate::commands::volume::VolumeView::from(&clone));
    }
    let mut options = CloneOptions::default();
    (options.zone, options.wait) = (arguments.zone, arguments.wait);
    options.class = arguments.class;
    let admin = with_bars(zone, output);
    let (source, name) = (&arguments.source, &arguments.name);
    let clone = block_on(admin.clone_volume(source, name, options)).map_err(|failure| {
        if !source.contains('@') {
            return failure;
        }
        failure.try_next(format!(
            "add --linked for a local snapshot; for one in the repository: ashlar volume create {name} --from-snapshot {source}"
        ))
    })?;
    output.show(&view(clone, arguments.name, arguments.wait))
}

/// How to get a volume back whose chunks no replica has, if it has a snapshot.
pub(crate) fn offer(zone: &ZoneClient, volume: &str) -> Option<String> {
    let request = v1::GetSnapshotRequest { snapshot: format!("{volume}@latest") };
    let newest = zone.ask("find a snapshot", &request).ok()?.snapshot?;
    Some(format!(
        "the newest snapshot is from {}. `ashlar snapshot create {} --from-any-committed` fills the lost chunks from it, \
         and lists them; then `ashlar volume create --from-snapshot`",
        date(newest.taken_unix_millis),
        newest.volume_id
    ))
}

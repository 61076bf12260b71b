//! The commands of the recycle bin for deleted volumes.

use ashlar_admin::connect::block_on;
use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::connect::{ZoneClient, client_token};
use ashlar_cli_base::render::{Renderer, Show, columns, date};
use ashlar_cli_base::{completion, duration, size};
use ashlar_proto::v1;
use serde::Serialize;

use super::{DeleteVolumeArgs, VolumeView};
use crate::commands::operation::ask_zones;

/// Options of `ashlar volume recycle-bin`.
#[derive(Debug, clap::Args)]
pub(crate) struct RecycleBinArgs {
    /// Time for which later deletions can be undone, for example 7d, or `off`. The volumes keep their space meanwhile.
    #[arg(value_name = "TIME", value_parser = keep)]
    keep: u64,
    /// Zone, if the region has several.
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
    /// Validate, but change nothing.
    #[arg(long)]
    dry_run: bool,
}

/// Names a volume in the recycle bin.
#[derive(Debug, clap::Args)]
pub(crate) struct RecycledVolumeArgs {
    /// Volume, by id or by the name that it had.
    #[arg(value_name = "VOLUME")]
    deleted: String,
    /// Look only in this zone.
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
    /// Validate, but change nothing.
    #[arg(long)]
    dry_run: bool,
}

/// Options of `ashlar volume undelete`.
#[derive(Debug, clap::Args)]
pub(crate) struct UndeleteVolumeArgs {
    #[command(flatten)]
    which: RecycledVolumeArgs,
    /// A new name (default: the one that it had).
    #[arg(long)]
    name: Option<String>,
}

fn keep(text: &str) -> Result<u64, String> {
    match text {
        "off" => Ok(0),
        _ => duration::parse_any(text)?.ok_or_else(|| "use a time such as 7d, or off".to_owned()),
    }
}

pub(super) fn set(
    zone: &ZoneClient,
    arguments: RecycleBinArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let RecycleBinArgs { keep: keep_millis, zone: named, dry_run } = arguments;
    let named = named.unwrap_or_else(|| zone.default_zone().unwrap_or_default().to_owned());
    let request = |zone, is_trial| v1::SetRecycleBinRequest {
        zone,
        keep_millis,
        client_token: client_token(),
        dry_run: dry_run || is_trial,
    };
    let cells = block_on(zone.cell_names(Some(&named)))?;
    let answer = block_on(zone.admin().change_each("set the recycle bin", &cells, request))?;
    output.show(&RecycleBinView {
        zone: answer.revision.unwrap_or_default().zone,
        keep_millis,
        dry_run,
    })
}

pub(super) fn list(zone: &ZoneClient, named: Option<String>) -> Result<RecycledList, Failure> {
    let mut list = RecycledList::default();
    for answer in ask_zones(zone, "list the recycle bin", named, |zone| {
        v1::ListDeletedVolumesRequest { zone }
    })? {
        let view =
            |v1::DeletedVolume {
                 id, name, size_bytes, purge_unix_millis, linked_clones, ..
             }| {
                RecycledView { id, name, size_bytes, purge_unix_millis, linked_clones }
            };
        list.volumes.extend(answer.volumes.into_iter().map(view));
        let zone = answer.revision.unwrap_or_default().zone;
        list.zones.push(RecycleBinView { zone, keep_millis: answer.keep_millis, dry_run: false });
    }
    Ok(list)
}

pub(super) fn undelete(
    zone: &ZoneClient,
    arguments: UndeleteVolumeArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let what = format!("undelete volume {}", arguments.which.deleted);
    let (volume, name) =
        (id_of(zone, &what, &arguments.which)?, arguments.name.unwrap_or_default());
    let request = v1::UndeleteVolumeRequest {
        volume,
        name,
        client_token: client_token(),
        dry_run: arguments.which.dry_run,
    };
    output.show(&VolumeView::from(&zone.ask(&what, &request)?.volume.unwrap_or_default()))
}

pub(super) fn purge(
    zone: &ZoneClient,
    which: &RecycledVolumeArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let volume = id_of(zone, &format!("purge volume {}", which.deleted), which)?;
    super::delete(
        zone,
        DeleteVolumeArgs { volume, force: false, dry_run: which.dry_run, wait: false, purge: true },
        output,
    )
}

fn id_of(zone: &ZoneClient, what: &str, which: &RecycledVolumeArgs) -> Result<String, Failure> {
    let all = list(zone, which.zone.clone())?.volumes.into_iter();
    let is_meant = |one: &RecycledView| {
        !which.deleted.is_empty() && [&one.id, &one.name].contains(&&which.deleted)
    };
    let mut ids: Vec<String> = all.filter(is_meant).map(|one| one.id).collect();
    if ids.len() > 1 {
        let why = format!("several had that name: {}", ids.join(", "));
        return Err(Failure::new(FailureKind::Usage, what)
            .because(why)
            .try_next("name one by its id"));
    }
    ids.pop().ok_or_else(|| {
        Failure::new(FailureKind::NotFound, what)
            .because("it is not in the recycle bin")
            .try_next("ashlar volume list --deleted")
    })
}

#[derive(Debug, Serialize)]
struct RecycleBinView {
    zone: String,
    /// 0: the bin is off.
    keep_millis: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
}

impl Show for RecycleBinView {
    fn table(&self) -> String {
        let dry_run = if self.dry_run { "dry run: " } else { "" };
        match self.keep_millis {
            0 => format!("{dry_run}zone {} keeps no deleted volumes", self.zone),
            millis => format!(
                "{dry_run}zone {} keeps deleted volumes for {}",
                self.zone,
                duration::age(millis)
            ),
        }
    }
}

#[derive(Debug, Serialize)]
struct RecycledView {
    id: String,
    name: String,
    size_bytes: u64,
    purge_unix_millis: u64,
    linked_clones: u32,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct RecycledList {
    volumes: Vec<RecycledView>,
    zones: Vec<RecycleBinView>,
}

impl Show for RecycledList {
    fn table(&self) -> String {
        let row = |one: &RecycledView| {
            [
                one.name.clone(),
                one.id.clone(),
                size::show(one.size_bytes),
                match one.linked_clones {
                    0 => date(one.purge_unix_millis),
                    clones => format!("its linked clones ({clones}) are purged or flattened"),
                },
            ]
        };
        let zones: Vec<String> = self.zones.iter().map(Show::table).collect();
        format!(
            "{}\n\n{}",
            columns(["NAME", "ID", "SIZE", "KEPT UNTIL"], self.volumes.iter().map(row)),
            zones.join("\n")
        )
    }
}

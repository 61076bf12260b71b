//! `ashlar volume adopt`: takes in the volumes that nodes hold and a rescued control plane does not know.

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::connect::{ZoneClient, client_token};
use ashlar_cli_base::render::{Renderer, Show, columns, counted};
use ashlar_cli_base::{completion, size};
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use serde::Serialize;

/// Options of `ashlar volume adopt`.
#[derive(Debug, clap::Args)]
pub(crate) struct AdoptArgs {
    /// One volume, by id (default: all).
    #[arg(value_name = "ID")]
    id: Option<VolumeId>,
    /// Its name (default: the one that it had, with a suffix if another volume has taken that).
    #[arg(long, requires = "id")]
    name: Option<String>,
    /// State that it is neither encrypted nor being restored, if its nodes cannot tell.
    #[arg(long, requires = "id")]
    plain: bool,
    /// Adopt it although chunks are lost. They read as zeros.
    #[arg(long, requires = "id")]
    partial: bool,
    /// Zone (default: that of the first member to respond).
    #[arg(long, conflicts_with = "id", add = completion::zones())]
    zone: Option<String>,
    /// List the volumes, but change nothing.
    #[arg(long)]
    dry_run: bool,
}

pub(super) fn run(
    control: &ZoneClient,
    arguments: AdoptArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    const WHAT: &str = "adopt volumes";
    let AdoptArgs { id, name, plain, partial, zone, dry_run } = arguments;
    let request = v1::AdoptVolumesRequest {
        zone: control.meant(id.map(|id| id.zone.to_string()).or(zone))?,
        volume: id.map(|id| id.to_string()).unwrap_or_default(),
        name: name.unwrap_or_default(),
        plain,
        partial,
        client_token: client_token(),
        dry_run,
    };
    let mut adopted = Vec::new();
    let last = loop {
        let mut answer = control.ask(WHAT, &request)?;
        adopted.extend(answer.adopted.drain(..).map(UnknownVolumeView::from));
        if !answer.more {
            break answer;
        }
    };
    let left: Vec<_> = last.left.into_iter().map(UnknownVolumeView::from).collect();
    let why = format!("{} left", counted(left.len(), "volume is", "volumes are"));
    let is_done = left.is_empty() || dry_run;
    output.show(&AdoptionView { adopted, left, silent_nodes: last.silent_nodes, dry_run })?;
    if is_done { Ok(()) } else { Err(Failure::new(FailureKind::Conflict, WHAT).because(why)) }
}

#[derive(Debug, Serialize)]
struct UnknownVolumeView {
    id: String,
    name: String,
    former_name: String,
    size_bytes: u64,
    encrypted: bool,
    restoring: bool,
    deleted: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    obstacle: String,
}

impl From<v1::UnknownVolume> for UnknownVolumeView {
    fn from(wire: v1::UnknownVolume) -> Self {
        let v1::UnknownVolume { size_bytes, encrypted, restoring, deleted, .. } = wire;
        let v1::UnknownVolume { id, name, former_name, obstacle, .. } = wire;
        Self { id, name, former_name, size_bytes, encrypted, restoring, deleted, obstacle }
    }
}

impl UnknownVolumeView {
    fn row(&self) -> [String; 4] {
        let renamed = format!("was named {}", self.former_name);
        let notes = [
            (!self.former_name.is_empty() && self.former_name != self.name, renamed.as_str()),
            (self.encrypted, "encrypted"),
            (self.restoring, "being restored: attach it to fill it"),
            (self.deleted, "in the recycle bin"),
        ];
        let notes: Vec<_> = notes.iter().filter(|(holds, _)| *holds).map(|(_, it)| *it).collect();
        [self.name.clone(), self.id.clone(), size::show(self.size_bytes), notes.join(", ")]
    }
}

#[derive(Debug, Serialize)]
struct AdoptionView {
    adopted: Vec<UnknownVolumeView>,
    left: Vec<UnknownVolumeView>,
    silent_nodes: Vec<u32>,
    dry_run: bool,
}

impl Show for AdoptionView {
    fn table(&self) -> String {
        let volumes = counted(self.adopted.len(), "volume", "volumes");
        let verb = if self.dry_run { "dry run: would adopt" } else { "adopted" };
        let mut parts = vec![format!("{verb} {volumes}")];
        if !self.adopted.is_empty() {
            let rows = self.adopted.iter().map(UnknownVolumeView::row);
            parts.push(columns(["NAME", "ID", "SIZE", "NOTES"], rows));
        }
        parts.extend(self.left.iter().map(|one| {
            let names = format!("{} {}", one.id, one.former_name);
            format!("{} is left: {}", names.trim_end(), one.obstacle)
        }));
        let silent = |node| format!("node-{node} has not reported, and may hold other volumes");
        parts.extend(self.silent_nodes.iter().map(silent));
        parts.join("\n")
    }
}

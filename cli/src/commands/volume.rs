//! `ashlar volume`: creates, lists, shows, grows, deletes and salvages volumes.
//!
//! Translates between the command line and `ashlar.v1.VolumeService`. The JSON output is defined by
//! `VolumeView` in this file, not by the API, so that scripts do not break when the API changes.

use ashlar_admin::Failure;
use ashlar_admin::wait::show;
use ashlar_cli_base::connect::{self, ZoneClient, unix_millis};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show, columns, counted, date};
use ashlar_cli_base::{completion, duration, size};
use ashlar_host::process;
use ashlar_proto::v1;
use clap::Subcommand;
use serde::Serialize;

use crate::commands::{snapshot, transfer};
use crate::output::consistency::{self, ReadOptions, RevisionView};
use crate::output::unreachable_zones::{self, MissingZone};
use ashlar_controlplane::health::stuck::StuckChunks;
use delete::delete;
use salvage::RiskView;
pub(crate) use salvage::node_number;

mod adopt;
mod backups;
mod client;
mod create;
pub(crate) mod degraded;
mod delete;
mod grow;
pub(crate) mod health;
mod limits;
mod locality;
mod others;
mod recycle_bin;
mod rename;
mod restore;
mod revert;
mod salvage;
mod status;
mod watch;

/// Commands for volumes.
#[derive(Debug, Subcommand)]
pub(crate) enum VolumeCommand {
    /// Create a volume.
    ///
    /// Disk space is allocated on write. The full size is reserved on the volume's nodes, unless the zone overcommits.
    Create(create::CreateVolumeArgs),
    /// Copy a volume, even while it is in use, through a snapshot. The clone is usable once that is uploaded.
    Clone(snapshot::restore::CloneArgs),
    /// Give a detached volume the content of one of its snapshots. Its id and size stay.
    ///
    /// What the volume held is saved as a local snapshot, the undo. A revert to a local snapshot takes seconds. One from
    /// the repository is an operation, which goes on if you interrupt the command.
    #[command(alias = "rollback")]
    Revert(revert::RevertArgs),
    /// Copy into a linked clone what it shares with its parent, even while it is in use.
    ///
    /// The copy is an operation, which goes on if you interrupt the command.
    Flatten {
        /// Volume, by id or name.
        #[arg(add = completion::volumes())]
        volume: String,
    },
    /// List the volumes of all zones.
    #[command(alias = "ls")]
    List {
        /// List only this zone.
        #[arg(long, add = completion::zones())]
        zone: Option<String>,
        /// List only volumes that match, for example 'state=in-use AND chunks=degraded AND
        /// name=db-*'. Fields: state (creating, available, in-use, reverting), attached, growing (true,
        /// false), chunks (whole, degraded, stuck: state of the worst chunk), name (may end with
        /// *).
        #[arg(long)]
        filter: Option<String>,
        #[command(flatten)]
        options: ReadOptions,
        /// Watch for changes and print each changed volume, until Ctrl-C.
        #[arg(long, conflicts_with_all = ["filter", "stale"])]
        watch: bool,
        /// List the recycle bin instead.
        #[arg(long, conflicts_with_all = ["filter", "stale", "watch"])]
        deleted: bool,
    },
    /// Show one volume.
    #[command(aliases = ["info", "inspect"])]
    Show {
        /// Volume, by id or name.
        #[arg(add = completion::volumes())]
        volume: String,
        #[command(flatten)]
        options: ReadOptions,
        /// Watch for changes until Ctrl-C or until the volume is deleted.
        #[arg(long, conflicts_with = "stale")]
        watch: bool,
    },
    /// Say whether a volume is impaired, why, since when and for how much longer, and what its client sees.
    ///
    /// Exits with 1 if it is impaired.
    Health {
        /// Volume, by id or name.
        #[arg(add = completion::volumes())]
        volume: String,
    },
    /// Show which nodes hold each chunk of a volume.
    Status {
        /// Volume, by id or name.
        #[arg(add = completion::volumes())]
        volume: String,
        #[command(flatten)]
        options: ReadOptions,
    },
    /// Export a volume to a file or standard output.
    ///
    /// If the volume is attached to this host, programs can keep writing. The file is a crash-consistent image from the
    /// start of the export: it includes all synced data, and its file system recovers when mounted. Such a live export
    /// cannot be resumed.
    ///
    /// The file is verified at the end. To resume an interrupted export of a detached volume, rerun the command. This
    /// is not possible if another client has attached the volume since, because the content may have changed.
    Export(transfer::ExportArgs),
    /// Create a volume from a file or standard input.
    ///
    /// The volume is verified at the end. To resume an interrupted import, rerun the command.
    Import(transfer::ImportArgs),
    /// Grow a volume, even while it is in use.
    ///
    /// Attached clients and mounted devices pick up the new size within seconds. Then grow the file system with
    /// resize2fs or xfs_growfs. NBD clients see the new size when they reconnect.
    #[command(aliases = ["resize", "extend"])]
    Grow(grow::GrowArgs),
    /// Change the limits or the number of replicas of a volume, even while it is in use.
    Modify(limits::ModifyArgs),
    /// Give a detached volume another name in its project. Its id stays.
    ///
    /// Its snapshots, clones, schedules and group follow it. Mounts at boot and other configurations that have the old
    /// name do not.
    #[command(alias = "mv")]
    Rename(rename::RenameArgs),
    /// Delete a volume with all of its replicas and local snapshots. Its backups stay.
    #[command(aliases = ["rm", "remove"])]
    Delete(DeleteVolumeArgs),
    /// Take a volume out of the recycle bin.
    Undelete(recycle_bin::UndeleteVolumeArgs),
    /// Delete a volume in the recycle bin for good.
    Purge(recycle_bin::RecycledVolumeArgs),
    /// Set how long a zone keeps deleted volumes. By default it keeps none.
    RecycleBin(recycle_bin::RecycleBinArgs),
    /// Recover chunks from stale replicas after all in-sync replicas are lost; see docs/operate/recovery.md.
    Salvage(salvage::SalvageArgs),
    /// Take in volumes that nodes hold and a rescued control plane does not know; see docs/operate/recovery.md.
    Adopt(adopt::AdoptArgs),
}

/// Options of `ashlar volume delete`.
#[derive(Debug, clap::Args)]
pub(crate) struct DeleteVolumeArgs {
    /// Volume, by id or name.
    #[arg(add = completion::volumes())]
    volume: String,
    /// Delete the volume even if it is attached or a snapshot of it is being uploaded, and fence its client.
    #[arg(long)]
    force: bool,
    /// Say what would be deleted, but delete nothing.
    #[arg(long)]
    dry_run: bool,
    /// Wait up to --timeout for all replicas to be erased. Erasing continues if you interrupt the command.
    #[arg(long, conflicts_with = "dry_run")]
    wait: bool,
    /// Bypass the zone's recycle bin.
    #[arg(long)]
    purge: bool,
}

/// Runs the command.
///
/// # Errors
/// If the control plane rejects the call.
pub(crate) fn run(
    command: VolumeCommand,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    // Transfers must detach the volume before they end.
    if !matches!(
        command,
        VolumeCommand::Export(_)
            | VolumeCommand::Import(_)
            | VolumeCommand::Revert(_)
            | VolumeCommand::Flatten { .. }
    ) {
        process::end_on_broken_pipe();
    }
    let zone = connect::find(global)?;
    match command {
        VolumeCommand::Create(arguments) => {
            arguments
                .encrypted
                .then(|| {
                    ashlar_cli_base::secrets::provide_master_key(global, &zone, &arguments.name)
                })
                .transpose()?;
            create::run(&zone, arguments, output)
        }
        VolumeCommand::Clone(arguments) => snapshot::restore::clone(&zone, arguments, output),
        VolumeCommand::List { zone: named, watch: true, .. } => watch::list(&zone, named, output),
        VolumeCommand::List { zone: named, deleted: true, .. } => {
            output.show(&recycle_bin::list(&zone, named)?)
        }
        VolumeCommand::List { zone: named, filter, options, .. } => {
            let request = v1::ListVolumesRequest {
                zone: named.unwrap_or_default(),
                filter: filter.unwrap_or_default(),
                consistency: options.consistency(),
                ..Default::default()
            };
            output.show(&list(&zone, request)?)
        }
        VolumeCommand::Show { volume, watch: true, .. } => watch::one(&zone, &volume, output),
        VolumeCommand::Show { volume, options, .. } => output.show(&read(&zone, &volume, options)?),
        VolumeCommand::Status { volume, options } => {
            output.show(&status::read(&zone, &volume, options)?)
        }
        VolumeCommand::Revert(arguments) => revert::run(&zone, arguments, output),
        VolumeCommand::Flatten { volume } => output.show(&VolumeView::from(&connect::block_on(
            snapshot::restore::with_bars(&zone, output).flatten(&volume),
        )?)),
        VolumeCommand::Health { volume } => health::run(&zone, &volume, output),
        VolumeCommand::Export(arguments) => transfer::export(&arguments, &zone, global, output),
        VolumeCommand::Import(arguments) => transfer::import(&arguments, &zone, global, output),
        VolumeCommand::Grow(arguments) => grow::run(&zone, arguments, global, output),
        VolumeCommand::Modify(arguments) => limits::modify(&zone, arguments, output),
        VolumeCommand::Rename(arguments) => rename::run(&zone, arguments, global, output),
        VolumeCommand::Delete(arguments) => delete(&zone, arguments, output),
        VolumeCommand::Undelete(arguments) => recycle_bin::undelete(&zone, arguments, output),
        VolumeCommand::Purge(arguments) => recycle_bin::purge(&zone, &arguments, output),
        VolumeCommand::RecycleBin(arguments) => recycle_bin::set(&zone, arguments, output),
        VolumeCommand::Salvage(arguments) => salvage::run(&zone, arguments, output),
        VolumeCommand::Adopt(arguments) => adopt::run(&zone, arguments, output),
    }
}

/// All pages of a list.
fn list(zone: &ZoneClient, request: v1::ListVolumesRequest) -> Result<VolumeList, Failure> {
    let all = connect::block_on(zone.admin().volumes(request))?;
    let mut unreachable_zones = Vec::new();
    unreachable_zones::add(&mut unreachable_zones, &all.unreachable_zones);
    let volumes = all.volumes.iter().map(VolumeView::from).collect();
    Ok(VolumeList { volumes, unreachable_zones, revisions: consistency::views(&all.revisions) })
}

fn read(zone: &ZoneClient, volume: &str, options: ReadOptions) -> Result<ShownVolume, Failure> {
    let answer = zone.ask(
        &format!("show volume {volume}"),
        &v1::GetVolumeRequest {
            volume: volume.to_owned(),
            consistency: options.consistency(),
            ..Default::default()
        },
    )?;
    unreachable_zones::warn(&answer.unreachable_zones);
    let found = answer.volume.unwrap_or_default();
    let (volume, backups) = (VolumeView::from(&found), backups::BackupsView::read(zone, &found));
    Ok(ShownVolume { volume, backups, revision: consistency::views(&answer.revision).pop() })
}

/// Printable view of a volume.
#[derive(Debug, Serialize)]
pub(crate) struct VolumeView {
    id: String,
    name: String,
    size_bytes: u64,
    /// Pending size while the volume grows; 0: it is not growing.
    growing_to_bytes: u64,
    chunk_bytes: u64,
    state: &'static str,
    copies_wanted: u32,
    copies_min: u32,
    /// The number of replicas that it is changing to; 0: none.
    copies_target: u32,
    /// The class of its drives; empty: any.
    class: String,
    /// Chunks that have yet to move there.
    chunks_off_class: u32,
    encrypted: bool,
    /// The fingerprint of the master key that it needs, if that is known.
    #[serde(skip_serializing_if = "String::is_empty")]
    master_key: String,
    generation: u64,
    attachment: Option<AttachmentView>,
    #[serde(flatten)]
    others: others::OtherClients,
    chunks: ChunksView,
    created_unix_millis: u64,
    /// Time after which blocked requests fail; 0: they wait for ever.
    error_after_millis: u64,
    /// Known only if a single volume is shown.
    #[serde(skip_serializing_if = "Option::is_none")]
    locality: Option<locality::LocalityView>,
    /// Its limits; 0: none.
    iops_max: u64,
    bytes_per_second_max: u64,
    /// Present while it is being filled from a snapshot.
    #[serde(skip_serializing_if = "Option::is_none")]
    restore: Option<restore::RestoreView>,
    /// Present while a revert from the repository has not ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    revert: Option<revert::UnfinishedRevertView>,
    local_snapshots: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    written_bytes: Option<u64>,
    /// Of a linked clone: the snapshot whose data it shares.
    #[serde(skip_serializing_if = "String::is_empty")]
    linked_to: String,
    /// Number of chunks that may have lost writes in a salvage.
    chunks_at_risk: u32,
    /// These chunks one by one; only if a single volume is shown.
    at_risk: Vec<RiskView>,
    /// A failover is in progress, so the chunks counted as stuck are not a problem yet.
    #[serde(skip)]
    takes_over: bool,
}

#[derive(Debug, Serialize)]
struct AttachmentView {
    client_name: String,
    generation: u64,
    since_unix_millis: u64,
    /// Present while the attach call waits for nodes.
    waits: Option<WaitsView>,
    /// Operator who stated that the previous client will never write again.
    old_client_fenced_by: String,
    /// Time since the client's last contact; absent if it has not contacted the current leader.
    heard_millis_ago: Option<u64>,
    #[serde(skip)]
    unheard_millis: u64,
}

/// Why an attachment waits.
#[derive(Debug, Serialize)]
struct WaitsView {
    cause: String,
    since_millis: u64,
    blocked_on: Vec<String>,
    next_action: String,
}

impl From<&v1::Attachment> for AttachmentView {
    fn from(attachment: &v1::Attachment) -> Self {
        Self {
            client_name: attachment.client_name.clone(),
            generation: attachment.generation,
            since_unix_millis: attachment.since_unix_millis,
            waits: attachment.waits.as_ref().map(|waits| WaitsView {
                cause: waits.cause.clone(),
                since_millis: waits.since_millis,
                blocked_on: waits.blocked_on.iter().map(|node| format!("node-{node}")).collect(),
                next_action: waits.next_action.clone(),
            }),
            old_client_fenced_by: attachment.old_client_fenced_by.clone(),
            heard_millis_ago: attachment.heard_millis_ago,
            unheard_millis: attachment.unheard_millis,
        }
    }
}

/// Number of chunks by the state of their replicas.
#[derive(Debug, Default, Serialize)]
pub(crate) struct ChunksView {
    total: u32,
    whole: u32,
    degraded: u32,
    stuck: u32,
}

impl From<&v1::ChunkCounts> for ChunksView {
    fn from(counts: &v1::ChunkCounts) -> Self {
        Self {
            total: counts.total,
            whole: counts.whole,
            degraded: counts.degraded,
            stuck: counts.stuck,
        }
    }
}

impl ChunksView {
    /// The state of the worst chunk.
    pub(crate) fn health(&self) -> &'static str {
        if self.total == 0 {
            "unknown"
        } else if self.stuck > 0 {
            "stuck"
        } else if self.degraded > 0 {
            "degraded"
        } else {
            "whole"
        }
    }

    /// The counts as a sentence. Only `stuck` of the chunks counted as stuck are really stuck.
    pub(crate) fn sentence(&self, stuck: u32) -> String {
        let Self { total, whole, degraded, .. } = self;
        let moving = match self.stuck.saturating_sub(stuck) {
            0 => String::new(),
            moving => format!("{moving} being created or failing over, "),
        };
        let all = counted(*total, "chunk", "chunks");
        format!("{all}: {whole} whole, {degraded} degraded, {moving}{stuck} stuck")
    }
}

impl From<&v1::Volume> for VolumeView {
    fn from(volume: &v1::Volume) -> Self {
        let geometry = volume.geometry.unwrap_or_default();
        Self {
            id: volume.id.clone(),
            name: volume.name.clone(),
            size_bytes: geometry.size_bytes,
            growing_to_bytes: volume.growing_to_bytes,
            chunk_bytes: geometry.chunk_bytes,
            state: match volume.state() {
                v1::VolumeState::Unspecified => "unknown",
                v1::VolumeState::Creating => "creating",
                v1::VolumeState::Available => "available",
                v1::VolumeState::InUse => "in-use",
                v1::VolumeState::Reverting => "reverting",
            },
            copies_wanted: volume.copies_wanted,
            copies_min: volume.copies_min,
            copies_target: volume.copies_target,
            class: volume.drive_class.clone(),
            chunks_off_class: volume.chunks_off_class,
            encrypted: !volume.encryption_key.is_empty(),
            master_key: volume.master_key.clone(),
            generation: volume.generation,
            attachment: volume.attachment.as_ref().map(AttachmentView::from),
            others: volume.into(),
            chunks: volume.chunks.as_ref().map(ChunksView::from).unwrap_or_default(),
            created_unix_millis: volume.created_unix_millis,
            error_after_millis: volume.error_after_millis,
            locality: volume.locality.as_ref().map(Into::into),
            iops_max: volume.limits.unwrap_or_default().iops,
            bytes_per_second_max: volume.limits.unwrap_or_default().bytes_per_second,
            restore: volume.restore.clone().map(Into::into),
            revert: volume.revert.clone().map(Into::into),
            local_snapshots: volume.local_snapshots,
            written_bytes: Some(volume.written_bytes).filter(|bytes| *bytes > 0),
            linked_to: volume.linked_to.clone(),
            chunks_at_risk: volume.chunks_at_risk,
            at_risk: volume.at_risk.iter().map(RiskView::from).collect(),
            takes_over: false,
        }
    }
}

impl VolumeView {
    /// The same view, refined with the zone's stuck chunks.
    pub(crate) fn beside(self, stuck: &StuckChunks) -> Self {
        let takes_over = self.chunks.stuck > 0 && !stuck.concerns(&self.id);
        Self { takes_over, ..self }
    }

    /// Whether the volume is healthy, so that a long list can omit it.
    pub(crate) fn is_healthy(&self) -> bool {
        matches!(self.copies(), "whole" | "unknown")
            && self.chunks_at_risk == 0
            && self.revert.is_none()
            && self.waits_sentence().is_none()
    }

    /// The state of its worst chunk.
    fn copies(&self) -> &'static str {
        match self.chunks.health() {
            "stuck" if self.state == "creating" => "creating",
            "stuck" if self.takes_over => "failing over",
            health => health,
        }
    }

    /// The volume as a table row.
    pub(crate) fn row(&self) -> [String; 6] {
        let client = self.attachment.as_ref().map_or("-", |attachment| &attachment.client_name);
        [
            if self.name.is_empty() { "-".to_owned() } else { self.name.clone() },
            self.id.clone(),
            size::show(self.size_bytes),
            self.state.to_owned(),
            self.copies().to_owned(),
            client.to_owned(),
        ]
    }

    /// The same with its age, for a list that is printed once.
    fn row_of_list(&self, now_unix_millis: u64) -> [String; 7] {
        let [name, id, size, state, copies, client] = self.row();
        let age_millis = now_unix_millis.saturating_sub(self.created_unix_millis);
        [name, id, size, state, copies, client, duration::age(age_millis)]
    }

    /// Its size, and the pending size while it grows.
    fn size(&self) -> String {
        match self.growing_to_bytes {
            0 => size::show(self.size_bytes),
            to => format!("{}, growing to {}", size::show(self.size_bytes), size::show(to)),
        }
    }

    fn layer_rows(&self) -> impl Iterator<Item = [String; 2]> {
        let snapshots = (self.local_snapshots > 0)
            .then(|| ["local snapshots".into(), self.local_snapshots.to_string()]);
        let written = self.written_bytes.map(|bytes| ["written".into(), size::show(bytes)]);
        let revert = self.revert.iter().flat_map(revert::UnfinishedRevertView::rows);
        revert.chain(written).chain(snapshots).chain(
            (!self.linked_to.is_empty()).then(|| ["linked to".into(), self.linked_to.clone()]),
        )
    }

    /// Why its attachment waits, as a sentence.
    pub(crate) fn waits_sentence(&self) -> Option<String> {
        let waits = self.attachment.as_ref()?.waits.as_ref()?;
        let name = if self.name.is_empty() { &self.id } else { &self.name };
        Some(format!(
            "attachment of {name} pending for {} s: {}; waiting for {}; next: {}",
            waits.since_millis / 1000,
            waits.cause,
            waits.blocked_on.join(", "),
            waits.next_action
        ))
    }

    /// What a salvage may have lost, as a sentence.
    pub(crate) fn risk_sentence(&self) -> Option<String> {
        (self.chunks_at_risk > 0).then(|| {
            let name = if self.name.is_empty() { &self.id } else { &self.name };
            format!(
                "at risk: {} of {name} may lack writes since a salvage; next: check the data \
                 (`ashlar volume show {name}` lists the ranges), then run `ashlar volume salvage \
                 {name} --acknowledge`",
                counted(self.chunks_at_risk, "chunk", "chunks")
            )
        })
    }

    /// Column headers of [`VolumeView::row`].
    pub(crate) const HEADER: [&'static str; 6] =
        ["NAME", "ID", "SIZE", "STATE", "COPIES", "ATTACHED TO"];

    /// Column headers of [`VolumeView::row_of_list`].
    const HEADER_OF_LIST: [&'static str; 7] =
        ["NAME", "ID", "SIZE", "STATE", "COPIES", "ATTACHED TO", "AGE"];
}

impl Show for VolumeView {
    fn table(&self) -> String {
        self.table_with(Vec::new())
    }
}

impl VolumeView {
    fn table_with(&self, more_rows: Vec<[String; 2]>) -> String {
        let pair = |name: &str, value: String| [name.to_owned(), value];
        let attached = self.attachment.as_ref().map_or_else(
            || "no".to_owned(),
            |attachment| {
                let AttachmentView { client_name, generation, since_unix_millis, .. } = attachment;
                format!(
                    "{client_name} (generation {generation}), since {}{}",
                    date(*since_unix_millis),
                    client::heard(attachment)
                )
            },
        );
        let mut table = columns(
            ["FIELD", "VALUE"],
            [
                pair("name", self.name.clone()),
                pair("id", self.id.clone()),
                pair("created", date(self.created_unix_millis)),
                pair("size", self.size()),
                pair("chunk size", size::show(self.chunk_bytes)),
                pair("state", self.state.to_owned()),
                pair("copies", self.replicas()),
                pair(
                    "chunks",
                    match self.copies() {
                        "creating" => self.chunks.sentence(0),
                        _ => self.chunks.sentence(self.chunks.stuck),
                    },
                ),
                pair("attached", attached),
                pair("on faults", duration::show(self.error_after_millis)),
                pair("limits", self.limits()),
                pair(
                    "encrypted",
                    match (self.encrypted, self.master_key.as_str()) {
                        (false, _) => "no".to_owned(),
                        (true, "") => "yes; `ashlar key check` finds its master key".to_owned(),
                        (true, key) => format!("yes, with the master key {key}"),
                    },
                ),
            ]
            .into_iter()
            .chain(self.locality.iter().map(|locality| locality.row(self.chunks.total)))
            .chain(self.others.rows())
            .chain(self.layer_rows())
            .chain(more_rows),
        );
        let name = if self.name.is_empty() { &self.id } else { &self.name };
        let client = self.attachment.as_ref().and_then(|made| client::sentence(name, made));
        let restore = self.restore.as_ref().map(|restore| restore.sentence(self.size_bytes));
        for sentence in restore.into_iter().chain(client).chain(self.waits_sentence()) {
            table = format!("{table}\n\n{sentence}");
        }
        if let Some(sentence) = self.risk_sentence() {
            let rows = self.at_risk.iter().map(RiskView::row);
            table = format!("{table}\n\n{sentence}\n{}", columns(RiskView::HEADER, rows));
        }
        table
    }
}

#[derive(Debug, Serialize)]
struct VolumeList {
    volumes: Vec<VolumeView>,
    /// Zones that did not answer; their volumes are missing.
    unreachable_zones: Vec<MissingZone>,
    revisions: Vec<RevisionView>,
}

/// One volume, with the revision of the answer.
#[derive(Debug, Serialize)]
struct ShownVolume {
    #[serde(flatten)]
    volume: VolumeView,
    #[serde(flatten)]
    backups: backups::BackupsView,
    revision: Option<RevisionView>,
}

impl Show for ShownVolume {
    fn table(&self) -> String {
        self.volume.table_with(self.backups.rows())
    }
}

impl Show for VolumeList {
    fn table(&self) -> String {
        let now = unix_millis();
        let rows = self.volumes.iter().map(|volume| volume.row_of_list(now));
        let table = columns(VolumeView::HEADER_OF_LIST, rows);
        unreachable_zones::below(table, &self.unreachable_zones)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_as_healthy_as_its_worst_chunk() {
        let counts = |whole, degraded, stuck| ChunksView { total: 4, whole, degraded, stuck };
        assert_eq!(counts(4, 0, 0).health(), "whole");
        assert_eq!(counts(3, 1, 0).health(), "degraded");
        assert_eq!(counts(2, 1, 1).health(), "stuck");
        // As reported by a member that is not the leader.
        assert_eq!(ChunksView::default().health(), "unknown");
    }

    #[test]
    fn a_list_ends_with_the_age_of_each_volume() {
        let volume = v1::Volume { created_unix_millis: 5_000, ..Default::default() };
        let view = VolumeView::from(&volume);
        let aged = |now| view.row_of_list(now)[6].clone();
        assert_eq!((aged(95_900), aged(4_000)), ("90 s".to_owned(), "0 s".to_owned()));
        assert_eq!(view.row_of_list(0)[..6], view.row());
        assert_eq!(VolumeView::HEADER_OF_LIST[..6], VolumeView::HEADER);
    }

    #[test]
    fn a_volume_that_is_being_created_is_not_called_stuck() {
        let mut volume = v1::Volume {
            state: v1::VolumeState::Creating.into(),
            chunks: Some(v1::ChunkCounts { total: 4, stuck: 4, ..Default::default() }),
            ..Default::default()
        };
        let made = VolumeView::from(&volume);
        assert_eq!(made.row()[4], "creating");
        let table = made.table();
        assert!(table.contains("4 being created or failing over, 0 stuck"), "{table}");
        volume.state = v1::VolumeState::InUse.into();
        assert_eq!(VolumeView::from(&volume).row()[4], "stuck");
        let fail_over = VolumeView::from(&volume).beside(&StuckChunks::default());
        assert_eq!(fail_over.row()[4], "failing over");
    }
}

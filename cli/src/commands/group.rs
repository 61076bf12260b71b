//! `ashlar group`: named sets of volumes.

use ashlar_admin::{Failure, FailureKind, GroupRestoreOptions};
use ashlar_cli_base::completion;
use ashlar_cli_base::connect::{self, block_on};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show, columns, counted};
use ashlar_client::snapshot_name::present_volume_name;
use ashlar_proto::v1;
use serde::Serialize;

use super::operation::ask_zones;
use super::snapshot::restore::{self, RestoredView};
use super::snapshot::view::SnapshotList;
use super::volume::health::{VolumeHealthView, word};

#[derive(Debug, clap::Args)]
pub(crate) struct GroupArgs {
    /// The group's zone (default: the configured one, or that of the member asked).
    #[arg(long, global = true, add = completion::zones())]
    zone: Option<String>,
    #[command(subcommand)]
    command: GroupCommand,
}

#[derive(Debug, clap::Subcommand)]
enum GroupCommand {
    /// Create a group, or replace its volumes and options.
    Set {
        /// Its name. In a project it begins with `PROJECT.`, like those of its volumes.
        name: String,
        /// Up to 32 volumes of one zone, by id or name.
        #[arg(required = true, add = completion::volumes())]
        volumes: Vec<String>,
        /// Move all their replicas to the same few nodes, so that fewer failures touch the group.
        #[arg(long)]
        share_nodes: bool,
    },
    /// List the groups of all zones.
    #[command(alias = "ls")]
    List,
    /// Show the health of a group, which is that of its worst volume. Fails if it is impaired.
    Health {
        /// The group.
        name: String,
    },
    /// Take a snapshot of all its volumes at one moment.
    Snapshot {
        /// The group.
        group: String,
        /// A name for the snapshots.
        #[arg(long)]
        name: Option<String>,
        /// Keep them on the volumes' own disks: instant, but no backup. The default if the members have no repository.
        #[arg(long)]
        local: bool,
    },
    /// Restore all its volumes to one moment, as a new group.
    Restore {
        /// GROUP@NAME, GROUP@latest or GROUP@2027-01-01T14:32 (UTC). If the group is gone, name one of its volumes instead.
        from: String,
        /// Appended to the names of the group and its volumes, for example -restored.
        #[arg(long, allow_hyphen_values = true)]
        suffix: Option<String>,
        /// Wait until the volumes hold all their data.
        #[arg(long)]
        wait: bool,
    },
    /// Delete a group. Its volumes, snapshots and schedules stay.
    #[command(alias = "rm")]
    Delete {
        /// The group.
        name: String,
        /// Validate, but delete nothing.
        #[arg(long)]
        dry_run: bool,
    },
}

pub(crate) fn run(
    GroupArgs { zone, command }: GroupArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let control = connect::find(global)?;
    let (admin, meant) = (restore::with_bars(&control, output), || control.meant(zone.clone()));
    let set = |name: String, volumes: Vec<String>, share_nodes| {
        let row =
            GroupRow { zone: meant()?, name: name.clone(), volumes: volumes.clone(), share_nodes };
        block_on(admin.set_group(v1::SetGroupRequest {
            zone: row.zone.clone(),
            name,
            volumes,
            share_nodes,
            ..Default::default()
        }))?;
        output.show(&row)
    };
    match command {
        GroupCommand::Set { name, volumes, share_nodes } => set(name, volumes, share_nodes),
        GroupCommand::Delete { name, dry_run: false } => set(name, Vec::new(), false),
        GroupCommand::Delete { name, dry_run } => {
            let volumes = block_on(admin.group(&meant()?, &name))?.volumes;
            let volumes = volumes.iter().map(name_of).collect();
            output.show(&GroupDeletionPlan { name, volumes, dry_run })
        }
        GroupCommand::List => {
            let request = |zone| v1::ListGroupsRequest { zone, ..Default::default() };
            let answers = ask_zones(&control, "list the groups", zone.clone(), request)?;
            output.show(&GroupList { groups: answers.into_iter().flat_map(rows).collect() })
        }
        GroupCommand::Health { name } => {
            let group = block_on(admin.group(&meant()?, &name))?;
            let condition = group.condition();
            let volumes = group.volumes.into_iter().map(|one| GroupVolumeView {
                name: name_of(&one),
                health: one.health.unwrap_or_default().into(),
            });
            output.show(&GroupHealthView {
                health: word(condition),
                nodes: group.nodes,
                volumes: volumes.collect(),
            })?;
            let impaired = Failure::new(FailureKind::Error, format!("group {name} is impaired"));
            if condition == v1::VolumeCondition::Impaired { Err(impaired) } else { Ok(()) }
        }
        GroupCommand::Snapshot { group, name, local } => output.show(&block_on(snapshot(
            &admin,
            (&meant()?, &group),
            &name.unwrap_or_default(),
            local,
        ))?),
        GroupCommand::Restore { from, suffix, wait } => {
            let (mut options, suffix) =
                (GroupRestoreOptions::default(), suffix.unwrap_or_default());
            (options.zone, options.suffix, options.wait) = (meant()?, suffix.clone(), wait);
            let (group, restored) = block_on(admin.restore_group(&from, options))?;
            let volumes = restored.into_iter().map(|one| {
                let old = present_volume_name(&one.snapshot).to_owned();
                restore::view(&control, one, if old.is_empty() { old } else { old + &suffix }, wait)
            });
            output.show(&RestoredGroupView { group, volumes: volumes.collect() })
        }
    }
}

fn name_of(volume: &v1::GroupVolume) -> String {
    if volume.name.is_empty() { &volume.id } else { &volume.name }.clone()
}

fn rows(answer: v1::ListGroupsResponse) -> impl Iterator<Item = GroupRow> {
    let zone = answer.revision.unwrap_or_default().zone;
    answer.groups.into_iter().map(move |v1::VolumeGroup { name, volumes, share_nodes, .. }| {
        GroupRow {
            zone: zone.clone(),
            name,
            volumes: volumes.iter().map(name_of).collect(),
            share_nodes,
        }
    })
}

#[derive(Debug, Serialize)]
struct GroupRow {
    zone: String,
    name: String,
    volumes: Vec<String>,
    share_nodes: bool,
}

impl Show for GroupRow {
    fn table(&self) -> String {
        let moves =
            if self.share_nodes { "; their replicas move together in the background" } else { "" };
        match self.volumes.join(" ").as_str() {
            "" => format!("deleted group {}", self.name),
            volumes => format!("group {} has {volumes}{moves}", self.name),
        }
    }
}

#[derive(Debug, Serialize)]
struct GroupDeletionPlan {
    name: String,
    volumes: Vec<String>,
    dry_run: bool,
}

impl Show for GroupDeletionPlan {
    fn table(&self) -> String {
        let (name, volumes) = (&self.name, self.volumes.join(" "));
        format!("dry run: group {name} would be deleted; its volumes would stay: {volumes}")
    }
}

#[derive(Debug, Serialize)]
struct GroupList {
    groups: Vec<GroupRow>,
}

impl Show for GroupList {
    fn table(&self) -> String {
        let row = |one: &GroupRow| {
            [
                one.zone.clone(),
                one.name.clone(),
                if one.share_nodes { "yes" } else { "no" }.into(),
                one.volumes.join(" "),
            ]
        };
        match self.groups.as_slice() {
            [] => "no groups".into(),
            groups => columns(["ZONE", "GROUP", "SHARES NODES", "VOLUMES"], groups.iter().map(row)),
        }
    }
}

#[derive(Debug, Serialize)]
struct GroupVolumeView {
    name: String,
    #[serde(flatten)]
    health: VolumeHealthView,
}

#[derive(Debug, Serialize)]
struct GroupHealthView {
    health: &'static str,
    nodes: Vec<u32>,
    volumes: Vec<GroupVolumeView>,
}

impl Show for GroupHealthView {
    fn table(&self) -> String {
        let nodes: Vec<_> = self.nodes.iter().map(|node| format!("node-{node}")).collect();
        let head = format!(
            "{}\non {}: {}",
            self.health,
            counted(nodes.len(), "node", "nodes"),
            nodes.join(" ")
        );
        self.volumes.iter().fold(head, |text, one| {
            format!("{text}\n{}: {}", one.name, one.health.table().replace('\n', "\n  "))
        })
    }
}

#[derive(Debug, Serialize)]
struct RestoredGroupView {
    group: String,
    volumes: Vec<RestoredView>,
}

impl Show for RestoredGroupView {
    fn table(&self) -> String {
        self.volumes.iter().fold(format!("created group {}", self.group), |text, one| {
            format!("{text}\n{}", one.table())
        })
    }
}

async fn snapshot(
    admin: &ashlar_admin::Admin,
    (zone, group): (&str, &str),
    name: &str,
    is_local: bool,
) -> Result<SnapshotList, Failure> {
    let backup = async { Ok(admin.snapshot_group(zone, group, name).await?.into_iter().collect()) };
    let local = || async {
        let volumes =
            admin.group(zone, group).await?.volumes.into_iter().map(|one| one.id).collect();
        admin
            .local_snapshot(v1::CreateLocalSnapshotRequest {
                volumes,
                name: name.into(),
                ..Default::default()
            })
            .await
    };
    Box::pin(super::snapshot::local::either(is_local, backup, local)).await
}

//! `ashlar upgrade`: shows what each process runs, and raises a zone's feature level.

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::completion;
use ashlar_cli_base::connect::{self, client_token};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show, columns};
use ashlar_doctor::region::{self, ZoneReplies};
use ashlar_host::process;
use ashlar_proto::v1;
use ashlar_types::level::FeatureLevel;
use clap::Subcommand;
use serde::Serialize;
use std::io::Write;

use crate::output::unreachable_zones::{self, MissingZone};

/// Commands for upgrades.
#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Show each zone's feature level, and the version and commit of its members, nodes and attached clients.
    Status {
        /// Show only this zone.
        #[arg(long, add = completion::zones())]
        zone: Option<String>,
    },
    /// Raise a zone's feature level once all its members and nodes are upgraded. This cannot be undone.
    ///
    /// Until then the zone can be rolled back to the previous release. Afterwards it refuses members and nodes of that
    /// release. Clients of earlier releases keep working. A zone goes cell by cell, and stops at an unhealthy one.
    Finalize {
        /// Zone; required if the region has several.
        #[arg(long, add = completion::zones())]
        zone: Option<String>,
        /// Do not wait for members and nodes that are down. Upgrade them before you start them.
        #[arg(long)]
        force: bool,
        /// Validate, but change nothing.
        #[arg(long)]
        dry_run: bool,
    },
}

/// Runs the command.
///
/// # Errors
/// If no zone answers, or the control plane refuses the call.
pub(crate) fn run(
    command: UpgradeCommand,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    process::end_on_broken_pipe();
    let control = connect::find(global)?;
    match command {
        UpgradeCommand::Status { zone } => {
            // Fails with the usual advice if no member answers.
            let region = control.zones()?;
            // A cell's turn depends on the others.
            let zone =
                zone.map(|named| connect::block_on(control.admin().zone_of(&named))).transpose()?;
            let replies = region::ask(
                &control,
                zone.as_deref(),
                std::time::Duration::from_secs(global.timeout),
            );
            let mut view = UpgradeView::default();
            for (zone, reply) in &replies.zones {
                match reply {
                    Ok(status) => view.zones.push(ZoneUpgrade::of(status, &replies)),
                    Err(why) => {
                        let failure = Failure::new(
                            FailureKind::Unavailable,
                            format!("show what zone {zone} runs"),
                        )
                        .because(why);
                        if replies.zones.len() == 1 {
                            return Err(failure);
                        }
                        view.unreachable_zones.push(MissingZone::new(zone, &failure));
                    }
                }
            }
            let staged = region
                .zones
                .iter()
                .filter(|one| !one.part_of.is_empty() && replies.zones.contains_key(&one.name));
            view.cells = staged
                .map(|zone| CellTurn::of(&zone.name, &region.cells_of(&zone.name), &replies))
                .collect();
            output.show(&view)?;
            view.cells.iter().find(|turn| !turn.stopped.is_empty()).map_or(Ok(()), |turn| {
                Err(Failure::new(
                    FailureKind::Conflict,
                    format!("upgrade another cell of zone {}", turn.zone),
                )
                .because(&turn.stopped)
                .try_next("mend that cell or roll it back; `ashlar health` says more"))
            })
        }
        UpgradeCommand::Finalize { zone, force, dry_run } => {
            let zone = zone.unwrap_or_default();
            let request =
                v1::FinalizeUpgradeRequest { zone, force, dry_run, client_token: client_token() };
            let answer =
                connect::block_on(control.admin().finalize_upgrade(request, |news| {
                    drop(writeln!(std::io::stderr(), "{news}"))
                }))?;
            let v1::FinalizeUpgradeResponse { previous_level, feature_level, revision, .. } =
                answer;
            let zone = revision.unwrap_or_default().zone;
            output.show(&FinalizeView { zone, previous_level, feature_level, dry_run })
        }
    }
}

#[derive(Debug, Default, Serialize)]
struct UpgradeView {
    zones: Vec<ZoneUpgrade>,
    unreachable_zones: Vec<MissingZone>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    cells: Vec<CellTurn>,
}

/// How the release of this command reaches a zone that has several cells.
#[derive(Debug, Serialize)]
struct CellTurn {
    zone: String,
    next_cell: Option<String>,
    /// Why no further cell may be upgraded; may be empty.
    stopped: String,
}

impl CellTurn {
    fn of(zone: &str, cells: &[String], replies: &ZoneReplies) -> Self {
        let status = |cell| {
            replies
                .zones
                .get(cell)
                .and_then(|reply| reply.as_ref().ok())
                .ok_or_else(|| format!("cell {cell} does not answer"))
        };
        let cells: Result<Vec<_>, _> = cells.iter().map(status).collect();
        let next = cells
            .and_then(|cells| ashlar_admin::internal::next_cell(&cells, &v1::Build::current()));
        Self {
            zone: zone.to_owned(),
            next_cell: next.clone().unwrap_or_default().map(String::from),
            stopped: next.err().unwrap_or_default(),
        }
    }
}

#[derive(Debug, Serialize)]
struct ZoneUpgrade {
    zone: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    part_of: String,
    installation: String,
    feature_level: u32,
    /// What the operator does next.
    next: String,
    processes: Vec<ProcessBuild>,
}

/// Texts are empty and levels 0 where they are unknown.
#[derive(Debug, Serialize)]
struct ProcessBuild {
    role: &'static str,
    name: String,
    /// The label of a node's host.
    #[serde(skip_serializing_if = "String::is_empty")]
    host: String,
    version: String,
    commit: String,
    level_min: u32,
    level_max: u32,
}

impl ProcessBuild {
    fn new(role: &'static str, name: String, build: Option<v1::Build>) -> Self {
        let v1::Build { version, commit, level_min, level_max } = build.unwrap_or_default();
        Self { role, name, host: String::new(), version, commit, level_min, level_max }
    }

    fn row(&self) -> [String; 4] {
        let or = |text: &str, other: &str| if text.is_empty() { other } else { text }.to_owned();
        let (nameless, levels) = match (self.level_min, self.level_max) {
            (_, 0) => ("unknown", "-".to_owned()),
            (min, max) if min == max => ("earlier release", max.to_string()),
            (min, max) => ("unknown", format!("{min}-{max}")),
        };
        let name = if self.host.is_empty() {
            self.name.clone()
        } else {
            format!("{} on {}", self.name, self.host)
        };
        [name, or(&self.version, nameless), or(&self.commit, "-"), levels]
    }
}

impl ZoneUpgrade {
    fn of(status: &v1::GetStatusResponse, replies: &ZoneReplies) -> Self {
        let members = status.members.iter().map(|member| {
            let told = member.build.clone().filter(|_| member.reachable);
            ProcessBuild::new(
                "member",
                format!("member-{}", member.id),
                replies.build_at(&member.address).or(told),
            )
        });
        let nodes = status.nodes.iter().map(|node| {
            let build = node.build.clone().filter(|_| node.state() == v1::NodeState::Up);
            ProcessBuild {
                host: node.host.clone(),
                ..ProcessBuild::new("node", format!("node-{}", node.id), build)
            }
        });
        let mut processes: Vec<ProcessBuild> = members.chain(nodes).collect();
        let next = next_step(status, &processes);
        processes.extend(status.volumes.iter().filter_map(|volume| {
            let attachment = volume.attachment.as_ref()?;
            let volume = if volume.name.is_empty() { &volume.id } else { &volume.name };
            let name = format!("client of {volume} on {}", attachment.client_name);
            Some(ProcessBuild::new("client", name, attachment.build.clone()))
        }));
        Self {
            zone: status.zone.clone(),
            part_of: status.part_of.clone(),
            installation: status.installation.clone(),
            feature_level: status.feature_level.max(FeatureLevel::LOWEST.0),
            next,
            processes,
        }
    }
}

fn next_step(status: &v1::GetStatusResponse, servers: &[ProcessBuild]) -> String {
    if status.feature_level == 0 {
        return "upgrade the members: the leader's release does not know what nodes and clients run".to_owned();
    }
    let highest = servers.iter().map(|server| server.level_max).max().unwrap_or_default();
    let behind = servers.iter().filter(|server| server.level_max < highest);
    let mut named = std::collections::BTreeSet::new();
    let name = |one: &ProcessBuild| {
        if one.host.is_empty() { one.name.clone() } else { format!("host {}", one.host) }
    };
    let behind: Vec<_> = behind.map(name).filter(|name| named.insert(name.clone())).collect();
    if !behind.is_empty() {
        format!("upgrade or start {}", behind.join(", "))
    } else if highest > status.feature_level {
        format!(
            "`ashlar upgrade finalize --zone {}`, after which there is no rollback",
            status.zone
        )
    } else {
        "nothing to finalize".to_owned()
    }
}

impl Show for UpgradeView {
    fn table(&self) -> String {
        let of_zone =
            |ZoneUpgrade { zone, part_of, feature_level, next, processes, .. }: &ZoneUpgrade| {
                let table = columns(
                    ["PROCESS", "VERSION", "COMMIT", "LEVELS"],
                    processes.iter().map(ProcessBuild::row),
                );
                format!(
                    "{}: feature level {feature_level}\n{table}\nnext: {next}",
                    v1::Zone::title(zone, part_of)
                )
            };
        let turns = self.cells.iter().filter_map(|turn| {
            Some(format!(
                "next in zone {}: install {} in cell {}",
                turn.zone,
                v1::Build::current(),
                turn.next_cell.as_ref()?
            ))
        });
        let zones: Vec<String> = self.zones.iter().map(of_zone).chain(turns).collect();
        unreachable_zones::below(zones.join("\n\n"), &self.unreachable_zones)
    }
}

#[derive(Debug, Serialize)]
struct FinalizeView {
    zone: String,
    previous_level: u32,
    feature_level: u32,
    dry_run: bool,
}

impl Show for FinalizeView {
    fn table(&self) -> String {
        let Self { zone, previous_level, feature_level, dry_run } = self;
        if previous_level == feature_level {
            format!("zone {zone} is already at feature level {feature_level}")
        } else if *dry_run {
            format!(
                "dry run: zone {zone} would go from feature level {previous_level} to {feature_level}"
            )
        } else {
            format!(
                "zone {zone} is now at feature level {feature_level}, and cannot be rolled back"
            )
        }
    }
}

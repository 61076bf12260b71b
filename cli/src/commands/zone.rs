//! `ashlar zone`: lists the zones of a region, shows their load, and isolates or removes them.

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show, columns};
use ashlar_cli_base::{completion, connect};
use ashlar_host::process;
use ashlar_proto::v1;
use clap::Subcommand;
use serde::Serialize;

use crate::commands::throttle::ThrottleTerms;

mod isolate;
pub(crate) mod load;
pub(crate) mod names;

/// Commands for zones.
#[derive(Debug, Subcommand)]
pub(crate) enum ZonesCommand {
    /// List the zones of the region, and their cells.
    #[command(alias = "ls")]
    List,
    /// Show the calls that a zone's leader has admitted and shed, and who makes most.
    Load {
        /// Zone (default: that of the first member to respond).
        #[arg(long, add = completion::zones())]
        zone: Option<String>,
    },
    /// Give a new project a cell of its zone, for good. Shows the cell of a project that has one.
    Place {
        /// The project: what precedes the first dot in the names of its volumes.
        project: String,
        /// The cell (default: the one with the most room).
        #[arg(long, add = completion::zones())]
        cell: Option<String>,
        /// Zone; required if the region has several, and no cell is named.
        #[arg(long, add = completion::zones())]
        zone: Option<String>,
        /// Validate, but change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Cut a zone off from the regional API; its volumes keep working.
    ///
    /// Other zones no longer forward calls to it or wait for it. It creates, changes and deletes no volumes. Its own
    /// members still serve attach, detach and reads. The zone need not answer for this command.
    Isolate {
        /// The zone.
        #[arg(value_name = "ZONE", add = completion::zones())]
        name: String,
        #[command(flatten)]
        terms: ThrottleTerms,
    },
    /// End the isolation of a zone.
    Rejoin {
        /// The zone.
        #[arg(value_name = "ZONE", add = completion::zones())]
        name: String,
        /// Validate, but change nothing.
        #[arg(long)]
        dry_run: bool,
    },
    /// Make the other zones forget an empty zone or cell, and revoke its members and nodes. Nothing is erased.
    Remove {
        /// The zone.
        #[arg(value_name = "ZONE", add = completion::zones())]
        name: String,
        /// Even if it has volumes, or does not answer.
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
/// If no member answers.
pub(crate) fn run(
    command: ZonesCommand,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    process::end_on_broken_pipe();
    let control = connect::find(global)?;
    match command {
        ZonesCommand::Isolate { name, terms } => isolate::isolate(control, name, &terms, output),
        ZonesCommand::Rejoin { name, dry_run } => isolate::rejoin(control, name, dry_run, output),
        ZonesCommand::Remove { name, force, dry_run } => {
            let recorded_in =
                connect::block_on(control.admin().remove_zone(&name, force, dry_run))?;
            output.show(&RemovedZone { zone: name, recorded_in, dry_run })
        }
        ZonesCommand::Load { zone } => {
            let what = "show the load of a zone";
            let status = control.ask(
                what,
                &v1::GetStatusRequest { zone: control.meant(zone)?, ..Default::default() },
            )?;
            let too_old = || {
                Failure::new(FailureKind::Conflict, what)
                    .because("its members run an earlier release")
            };
            output.show(&load::ZoneLoadView::new(status.zone, status.load.ok_or_else(too_old)?))
        }
        ZonesCommand::Place { project, cell, zone, dry_run } => {
            let what = format!("place project {project}");
            ashlar_dev::check_cells_joined(global.endpoint.as_deref(), &what)?;
            let zone = zone
                .or(control.default_zone().filter(|_| cell.is_none()).map(String::from))
                .unwrap_or_default();
            let request = v1::PlaceProjectRequest {
                zone,
                project: project.clone(),
                cell: cell.unwrap_or_default(),
                dry_run,
                ..Default::default()
            };
            output.show(&PlacedView {
                project,
                cell: connect::block_on(control.admin().place_project(request))?,
                dry_run,
            })
        }
        ZonesCommand::List => {
            let answer = control.zones()?.with_cells();
            output.show(&ZoneList { zones: answer.zones.into_iter().map(ZoneView::from).collect() })
        }
    }
}

#[derive(Debug, Serialize)]
struct PlacedView {
    project: String,
    cell: String,
    dry_run: bool,
}

impl Show for PlacedView {
    fn table(&self) -> String {
        format!(
            "project {} {} in cell {}",
            self.project,
            if self.dry_run { "would live" } else { "lives" },
            self.cell
        )
    }
}

#[derive(Debug, Serialize)]
struct RemovedZone {
    zone: String,
    recorded_in: Vec<String>,
    dry_run: bool,
}

impl Show for RemovedZone {
    fn table(&self) -> String {
        let next = "next: stop its hosts. With TLS, `ashlar cert rotate` makes the key on its members' disks worthless";
        match self.dry_run {
            true => format!("dry run: zone {} would be removed", self.zone),
            false => format!("zone {} is removed\n{next}", self.zone),
        }
    }
}

#[derive(Debug, Serialize)]
struct ZoneView {
    name: String,
    /// As last observed by the member that answered.
    reachable: bool,
    cause: String,
    members: Vec<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    part_of: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    projects: Option<u32>,
}

impl From<v1::Zone> for ZoneView {
    fn from(zone: v1::Zone) -> Self {
        let v1::Zone { name, members, reachable, cause, part_of, projects } = zone;
        Self {
            name,
            reachable,
            cause,
            members,
            projects: (!part_of.is_empty()).then_some(projects),
            part_of,
        }
    }
}

#[derive(Debug, Serialize)]
struct ZoneList {
    zones: Vec<ZoneView>,
}

impl Show for ZoneList {
    fn table(&self) -> String {
        columns(
            ["ZONE", "REACHABLE", "MEMBERS", "CAUSE"],
            self.zones.iter().map(|zone| {
                [
                    zone.projects.map_or(zone.name.clone(), |count| {
                        format!("{}, cell {} ({count} placed)", zone.part_of, zone.name)
                    }),
                    if zone.reachable { "yes" } else { "no" }.to_owned(),
                    zone.members.join(" "),
                    if zone.cause.is_empty() { "-".to_owned() } else { zone.cause.clone() },
                ]
            }),
        )
    }
}

/// The name of the regional cell, if the region has one.
pub(crate) fn regional_cell(control: &connect::ZoneClient) -> Result<String, Failure> {
    use ashlar_types::regional::{CELL, zone_of_rack};
    let what = "create a regional volume";
    // A project's client may not list nodes.
    let lacks_labels = || {
        let nodes =
            control.ask(what, &v1::ListNodesRequest { zone: CELL.into(), ..Default::default() });
        nodes.is_ok_and(|list| list.nodes.iter().all(|node| zone_of_rack(&node.rack).is_none()))
    };
    if control.zones()?.zones.iter().all(|zone| zone.name != CELL) || lacks_labels() {
        let failure =
            Failure::new(FailureKind::NotFound, what).because("the region has no regional cell");
        return Err(failure.try_next(
            "`ashlar cluster join --regional` on hosts in three zones, or `ashlar dev --regional`",
        ));
    }
    Ok(CELL.to_owned())
}

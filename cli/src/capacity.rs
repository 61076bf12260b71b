//! `ashlar capacity`, `quota`, `network` and `limits` (docs/capacity.md).

mod estimate;
mod ledger;
pub(crate) mod limits;
pub(crate) mod network;
pub(crate) mod quota;
mod reservations;
mod whatif;

use std::time::Instant;

use ashlar_proto::v1;

use crate::connect::{self, ZoneClient};
use crate::failure::{Failure, FailureKind};
use crate::global::GlobalArgs;
use crate::render::{Renderer, Show};
use crate::unreachable_zones::MissingZone;
use crate::{completion, watch};

/// Commands about the space and throughput of zones.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum CapacityCommand {
    /// Show who has each zone's space, its rebuild rate and when it will be full.
    Show(InZones),
    /// Keep space and throughput for a project, replacing its reservation.
    ///
    /// A unit is 4 GiB of volumes with three replicas, 100 requests and 4 MiB per second. The total is split evenly over
    /// the zones in which the project has volumes or units, or over all if it has neither. Fails while some are pending.
    Reserve(reservations::ReserveArgs),
    /// List reservations, and what their zones lack.
    #[command(alias = "ls")]
    List(InZones),
    /// End a project's reservation. It counts as a decrease.
    Reset(OfProject),
    /// Show a project's reserved and used units for each hour of the last week.
    Usage(OfProject),
    /// Compute the units to reserve, from a project's peaks or a benchmark.
    Estimate(estimate::EstimateArgs),
    /// Ask what a loss would do, and whether everything could be rebuilt. Fails if not.
    Whatif(whatif::WhatIfArgs),
    /// Name the loss that a zone must survive. `ashlar health` warns when it would not.
    Require(whatif::RequireArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct InZones {
    /// Only this zone.
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct OfProject {
    /// The project, which owns the volumes whose names begin with `PROJECT.`.
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    project: String,
    #[command(flatten)]
    zones: InZones,
}

/// The answers of several zones.
#[derive(Debug, Default)]
struct RegionCapacity {
    zones: Vec<(String, v1::GetCapacityResponse)>,
    missing: Vec<MissingZone>,
}

impl RegionCapacity {
    /// Fails only if no zone answers. With a project, each answer has only that.
    fn ask(control: &ZoneClient, zones: &InZones, project: &str) -> Result<Self, Failure> {
        let (mut region, mut failed) = (Self::default(), None);
        for zone in watch::zones(control, zones.zone.clone())? {
            let request =
                v1::GetCapacityRequest { zone: zone.clone(), project: project.to_owned() };
            match control.ask(&format!("get the capacity of zone {zone}"), &request) {
                Ok(answer) => region.zones.push((zone, answer)),
                Err(failure) => {
                    region.missing.push(MissingZone::new(&zone, failed.insert(failure)))
                }
            }
        }
        failed.filter(|_| region.zones.is_empty()).map_or(Ok(region), Err)
    }

    fn projects(&self) -> impl Iterator<Item = (&String, &v1::ProjectCapacity)> {
        let summaries =
            self.zones.iter().filter_map(|(zone, answer)| Some((zone, answer.capacity.as_ref()?)));
        summaries
            .flat_map(|(zone, summary)| summary.projects.iter().map(move |project| (zone, project)))
    }

    /// For what must not leave a zone out.
    fn whole(self, what: &str) -> Result<Self, Failure> {
        let failure = |zone: &MissingZone| {
            Failure::new(FailureKind::Unavailable, what)
                .because(zone.sentence())
                .try_next("--zone, for one that answers")
        };
        self.missing.first().map(failure).map_or(Ok(self), Err)
    }
}

/// Asks until the answer `is_final`, or the command's time is up.
fn settled(
    control: &ZoneClient,
    of: &OfProject,
    is_final: fn(&v1::ProjectCapacity) -> bool,
) -> Result<RegionCapacity, Failure> {
    let began = Instant::now();
    loop {
        let region = RegionCapacity::ask(control, &of.zones, &of.project)?;
        if region.projects().all(|(_, project)| is_final(project))
            || began.elapsed() > control.within()
        {
            return Ok(region);
        }
        std::thread::sleep(std::time::Duration::from_millis(200));
    }
}

/// Prints a result, and then fails if it has problems, so that scripts can depend on it.
fn gate(
    output: &Renderer,
    view: &impl Show,
    what: &str,
    problems: &[String],
) -> Result<(), Failure> {
    output.show(view)?;
    match problems {
        [] => Ok(()),
        problems => {
            Err(problems.iter().fold(Failure::new(FailureKind::Conflict, what), Failure::because))
        }
    }
}

pub(crate) fn run(
    command: CapacityCommand,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let control = || connect::find(global);
    match command {
        CapacityCommand::Show(zones) => {
            output.show(&ledger::LedgerList::of(RegionCapacity::ask(&control()?, &zones, "")?)?)
        }
        CapacityCommand::Reserve(arguments) => {
            let list = reservations::reserve(&control()?, &arguments)?;
            gate(output, &list, "reserve all of it now", &list.shortfalls())
        }
        CapacityCommand::List(zones) => output.show(&reservations::ReservationList::of(
            RegionCapacity::ask(&control()?, &zones, "")?,
        )),
        CapacityCommand::Reset(of) => output.show(&reservations::reset(&control()?, &of)?),
        CapacityCommand::Usage(of) => output.show(&estimate::UsageList::of(RegionCapacity::ask(
            &control()?,
            &of.zones,
            &of.project,
        )?)),
        CapacityCommand::Estimate(arguments) => output.show(&estimate::run(arguments, global)?),
        CapacityCommand::Whatif(arguments) => whatif::run(arguments, global, output),
        CapacityCommand::Require(arguments) => {
            output.show(&whatif::require(&control()?, arguments)?)
        }
    }
}

//! `ashlar capacity`, `quota`, `network` and `limits` (docs/operate/capacity.md).

mod estimate;
mod ledger;
pub(crate) mod limits;
pub(crate) mod network;
mod overcommit;
pub(crate) mod quota;
mod reservations;
mod whatif;

use ashlar_admin::{Failure, FailureKind, RegionCapacity};
use ashlar_cli_base::completion;
use ashlar_cli_base::connect::{self, ZoneClient};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show};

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
    /// Let volumes promise more space than the stores have.
    ///
    /// Rebuilds, headroom and `whatif` then count written bytes. Writes that need new space wait once a store is 95 % full.
    Overcommit(overcommit::OvercommitArgs),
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

impl InZones {
    fn capacity(
        &self,
        control: &ZoneClient,
        project: Option<&str>,
    ) -> Result<RegionCapacity, Failure> {
        connect::block_on(control.admin().capacity(project, self.zone.as_deref()))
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
            output.show(&ledger::LedgerList::of(zones.capacity(&control()?, None)?)?)
        }
        CapacityCommand::Reserve(arguments) => {
            let list = reservations::reserve(&control()?, &arguments)?;
            gate(output, &list, "reserve all of it now", &list.shortfalls())
        }
        CapacityCommand::List(zones) => {
            output.show(&reservations::ReservationList::of(zones.capacity(&control()?, None)?))
        }
        CapacityCommand::Reset(of) => output.show(&reservations::reset(&control()?, &of)?),
        CapacityCommand::Usage(of) => output
            .show(&estimate::UsageList::of(of.zones.capacity(&control()?, Some(&of.project))?)),
        CapacityCommand::Estimate(arguments) => output.show(&estimate::run(arguments, global)?),
        CapacityCommand::Whatif(arguments) => whatif::run(arguments, global, output),
        CapacityCommand::Overcommit(arguments) => {
            output.show(&overcommit::set(&control()?, arguments)?)
        }
        CapacityCommand::Require(arguments) => {
            output.show(&whatif::require(&control()?, arguments)?)
        }
    }
}

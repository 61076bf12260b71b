//! `ashlar bench control`: options, table and plot. The measurement is in `tools/bench/src/control/`.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow};
use ashlar_admin::{Failure, FailureKind};
use ashlar_bench::control::{
    ControlPlan, ControlReport, ControlStep, NodeSwitch, OfferedLoad, ZoneTarget, measure,
};
use ashlar_chaos::region::backends::{ProcessRole, RunningRegion};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Format, Renderer, Show, columns};
use ashlar_cli_base::{completion, connect, logging};
use ashlar_host::process;
use ashlar_host::process::StopSignals;
use ashlar_plot::LineChart;
use clap::value_parser;
use nix::sys::signal::Signal;
use serde::Serialize;

/// Options of `ashlar bench control`.
#[derive(Debug, clap::Args)]
pub(super) struct BenchControlArgs {
    /// Zone to flood (default: that of the first endpoint).
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
    /// Idle volumes of 1 MiB to create first.
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u16).range(..=9_900))]
    volumes: u16,
    /// Offered loads, as multiples of the capacity, which is measured first. 1,500 callers share each load.
    #[arg(long, value_name = "TIMES", value_delimiter = ',', default_value = "0,0.5,1,2,5,10", value_parser = multiple)]
    load: Vec<f64>,
    /// Instead of --load: numbers of callers that never pause, such as 0,64,400,1500.
    #[arg(long, value_delimiter = ',', conflicts_with = "load", value_parser = value_parser!(u16).range(..=10_000))]
    callers: Vec<u16>,
    /// Duration of each load, or of each of its bursts, in seconds.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Bursts of each load.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=1_000))]
    bursts: u32,
    /// Time between bursts, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 3, requires = "bursts", value_parser = value_parser!(u64).range(..=3_600))]
    idle: u64,
    /// Callers repeat a refused call without waiting.
    #[arg(long)]
    ignore_retry_after: bool,
    /// Measure no failovers. Otherwise, in a region of `ashlar dev`, a node is killed and restarted at each load.
    #[arg(long)]
    no_kill: bool,
    /// Also write a plot to this file.
    #[arg(long, value_name = "FILE.svg", value_parser = ashlar_cli_base::output_file::plot())]
    plot: Option<PathBuf>,
}

fn multiple(text: &str) -> Result<f64, &'static str> {
    text.parse()
        .ok()
        .filter(|times| *times == 0.0 || (0.01..=100.0).contains(times))
        .ok_or("use 0, or 0.01 to 100")
}

pub(super) fn run(
    arguments: &BenchControlArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    process::allow_all_descriptors();
    logging::start("error");
    let endpoints = connect::find(global)?.endpoints().to_vec();
    let plan = ControlPlan {
        target: ZoneTarget { zone: arguments.zone.clone().unwrap_or_default(), endpoints },
        volumes: arguments.volumes.into(),
        loads: match arguments.callers.as_slice() {
            [] => arguments.load.iter().copied().map(OfferedLoad::Times).collect(),
            callers => {
                callers.iter().map(|callers| OfferedLoad::Callers((*callers).into())).collect()
            }
        },
        bursts: arguments.bursts,
        burst: Duration::from_secs(arguments.seconds),
        idle: Duration::from_secs(arguments.idle),
        obeys_retry_after: !arguments.ignore_retry_after,
    };
    let may_kill = global.endpoint.is_none() && !arguments.no_kill;
    let nodes =
        if may_kill { ashlar_dev::region(&ashlar_dev::folder())?.map(DevNodes) } else { None };
    let progress = |line| {
        if output.format() == Format::Table {
            drop(writeln!(std::io::stderr(), "{line}"));
        }
    };
    let view = ControlBenchView(connect::runtime()?.block_on(async {
        let (mut signals, nodes) =
            (StopSignals::new()?, nodes.as_ref().map(|nodes| nodes as &dyn NodeSwitch));
        let report = Box::pin(measure(&plan, nodes, &progress, signals.wait())).await;
        report.map_err(|error| Failure::caused_by("measure the control plane", &error))
    })?);
    output.show(&view)?;
    let Some(file) = &arguments.plot else { return Ok(()) };
    std::fs::write(file, view.plot()).map_err(|error| {
        Failure::new(FailureKind::Error, format!("write {}", file.display())).because(error)
    })
}

struct DevNodes(RunningRegion);

impl NodeSwitch for DevNodes {
    fn set_running(&self, zone: &str, node: u32, is_running: bool) -> anyhow::Result<()> {
        let found = self
            .0
            .processes
            .iter()
            .find(|process| process.zone == zone && process.role == ProcessRole::Node(node));
        let (folder, names) = (
            ashlar_dev::folder(),
            [found.context("`ashlar dev` does not run the primary")?.name.clone()],
        );
        let done = if is_running {
            ashlar_dev::control::start(&folder, &names)
        } else {
            ashlar_dev::control::stop(&folder, &names, Signal::SIGKILL)
        };
        done.map_err(|failure| anyhow!("{failure}"))
    }
}

#[derive(Debug, Serialize)]
#[serde(transparent)]
struct ControlBenchView(ControlReport);

impl ControlBenchView {
    fn plot(&self) -> String {
        let load = |step: &ControlStep| step.offered_times_capacity.unwrap_or(step.callers as f64);
        let curve = |name, value: fn(&ControlStep) -> Option<f64>| {
            (
                name,
                self.0.steps.iter().filter_map(|step| Some((load(step), value(step)?))).collect(),
            )
        };
        let of_load = if self.0.capacity_per_second.is_some() { "×" } else { "callers" };
        let chart = |title, unit, curves| LineChart {
            title,
            units: [of_load, unit],
            is_logarithmic: unit == "ms",
            curves,
            ..LineChart::default()
        };
        let calls = vec![
            curve("served", |step| Some(step.served_per_second)),
            curve("shed", |step| Some(step.shed_per_second)),
            curve("failed", |step| Some(step.failed_per_second)),
        ];
        let attaches = vec![
            curve("median", |step| step.attach_p50_millis),
            curve("longest", |step| step.attach_max_millis),
        ];
        let pauses = vec![
            curve("failover pause", |step| step.failover_millis),
            curve("time to recover", |step| Some(step.recovery_millis)),
        ];
        let failed: usize = self.0.steps.iter().map(|step| step.attach_errors.len()).sum();
        ashlar_plot::lines(&[
            chart("Calls against offered load", "/s", calls),
            chart(&format!("Attach latency ({failed} failed)"), "ms", attaches),
            chart("Failover and recovery", "ms", pauses),
        ])
    }
}

impl Show for ControlBenchView {
    fn table(&self) -> String {
        let ControlReport { zone, volumes, capacity_per_second, steps } = &self.0;
        let time =
            |millis: Option<f64>| millis.map_or("-".to_owned(), |millis| format!("{millis:.0} ms"));
        let row = |step: &ControlStep| {
            [
                step.offered_times_capacity
                    .map_or(format!("{} callers", step.callers), |times| format!("{times} x")),
                format!("{:.0}/s", step.served_per_second),
                format!("{:.0}/s", step.shed_per_second),
                format!("{:.0}/s", step.failed_per_second),
                format!("{} ok, {} failed", step.attaches, step.attach_errors.len()),
                time(step.attach_p50_millis),
                time(step.attach_max_millis),
                step.new_terms.to_string(),
                time(step.failover_millis),
                time(Some(step.recovery_millis)),
            ]
        };
        let head = [
            "LOAD",
            "SERVED",
            "SHED",
            "FAILED",
            "ATTACHES",
            "P50",
            "LONGEST",
            "NEW TERMS",
            "FAILOVER",
            "RECOVERY",
        ];
        let capacity = capacity_per_second
            .map(|rate| format!(", capacity {rate:.0} calls/s"))
            .unwrap_or_default();
        format!(
            "{}\n\nzone {zone}, {volumes} idle volumes{capacity}",
            columns(head, steps.iter().map(row))
        )
    }
}

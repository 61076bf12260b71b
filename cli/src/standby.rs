//! `ashlar standby`: of several hosts, one holds some volumes and runs a command (docs/regional.md).
//!
//! Whoever attaches the first volume without force has won, and fences the others. Timers only decide when a host tries.

pub(crate) mod command;
mod reports;
mod rule;
mod view;
mod volumes;

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use ashlar_proto::v1::{self, StandbyState};
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use ashlar_types::regional::STANDBY_PREFIX;

use crate::attach::AttachFolder;
use crate::connect::{self, ZoneClient};
use crate::failure::{Failure, FailureKind};
use crate::global::GlobalArgs;
use crate::mount::MakeFileSystem;
use crate::render::Renderer;
use crate::{completion, duration, logging, process};
use command::RunningCommand;
use reports::StandbyReports;
use volumes::HeldVolumes;

const CHECK_EVERY: Duration = Duration::from_millis(100);
/// After a failure a host leaves the next try to others, for longer each time.
const REST: BackoffPolicy =
    BackoffPolicy { first: Duration::from_secs(5), max: Duration::from_secs(300) };

static IS_STOPPING: AtomicBool = AtomicBool::new(false);

/// Arguments of `ashlar standby`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("mode").required(true).args(["mount", "status", "switch_to"]))]
pub(crate) struct StandbyArgs {
    /// The volumes, the same on every host.
    #[arg(required = true, value_name = "VOLUME", add = completion::volumes())]
    volumes: Vec<String>,
    /// Mount point. Several volumes get folders with their names in it.
    #[arg(long, value_name = "DIR", requires = "command")]
    mount: Option<PathBuf>,
    /// Create this file system on volumes that are blank.
    #[arg(long, value_enum, requires = "mount")]
    mkfs: Option<MakeFileSystem>,
    /// Take over from a host that has been silent for this time, or whose I/O has been stuck for twice as long.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = patience)]
    after: u64,
    /// The signal that stops the command for a switchover or at the end.
    #[arg(long, value_name = "SIGNAL", default_value = "SIGTERM")]
    stop_signal: nix::sys::signal::Signal,
    /// It is killed if it still runs after this time.
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = duration::parse_span)]
    stop_within: u64,
    /// Show the hosts, and which one is active.
    #[arg(long)]
    status: bool,
    /// Have the active host stop, and this one take over: its host name or its zone.
    #[arg(long, value_name = "HOST")]
    switch_to: Option<String>,
    #[command(flatten)]
    place: AttachFolder,
    /// The command, which must stay in the foreground. If it ends, another host takes over.
    #[arg(last = true, value_name = "COMMAND", requires = "mount")]
    command: Vec<OsString>,
}

fn patience(text: &str) -> Result<u64, String> {
    Some(duration::parse_span(text)?)
        .filter(|millis| (3_000..=60_000).contains(millis))
        .ok_or_else(|| "use 3s to 1m".into())
}

/// Why a host gives the volumes up.
#[derive(Debug)]
enum ActiveEnd {
    Planned,
    Fenced,
    Exited,
}

struct StandbyLoop<'a> {
    arguments: &'a StandbyArgs,
    name: String,
    ids: Vec<String>,
    volumes: HeldVolumes,
    reports: StandbyReports,
}

/// By id, so that all hosts agree on the first.
fn find_all(control: &ZoneClient, names: &[String]) -> Result<Vec<v1::Volume>, Failure> {
    let find = |name: &String| {
        let request = v1::GetVolumeRequest { volume: name.clone(), ..Default::default() };
        Ok(control.ask(&format!("find volume {name}"), &request)?.volume.unwrap_or_default())
    };
    let mut volumes = names.iter().map(find).collect::<Result<Vec<_>, Failure>>()?;
    volumes.sort_by(|one, other| one.id.cmp(&other.id));
    volumes.dedup_by(|one, other| one.id == other.id);
    Ok(volumes)
}

pub(crate) fn run(
    arguments: &StandbyArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let control = connect::find(global)?;
    let volumes = find_all(&control, &arguments.volumes)?;
    let ids: Vec<String> = volumes.iter().map(|volume| volume.id.clone()).collect();
    let Some(folder) = &arguments.mount else {
        return output.show(&view::run(
            &control,
            ids.first().cloned().unwrap_or_default(),
            arguments.switch_to.as_deref(),
        )?);
    };
    logging::start("info");
    let failed =
        |error: &dyn std::fmt::Display| Failure::new(FailureKind::Error, "stand by").because(error);
    ashlar_client::mount::possible().map_err(|error| failed(&error))?;
    let runtime = connect::runtime()?;
    let mut signals = runtime.block_on(async { process::StopSignals::new() })?;
    let listen = move || {
        runtime.block_on(signals.wait());
        IS_STOPPING.store(true, Ordering::Relaxed);
    };
    ashlar_env::task::spawn_thread("signals", listen).map_err(|error| failed(&error))?;
    let name = format!("{STANDBY_PREFIX}{}", ashlar_host::internal::located_name());
    let reports = StandbyReports::start(
        control.clone(),
        arguments.place.root(global),
        ids.clone(),
        name.clone(),
    )
    .map_err(|error| failed(&error))?;
    let volumes = HeldVolumes::new(
        (control, arguments.place.host(global)),
        volumes,
        folder,
        arguments.mkfs.map(Into::into),
    );
    StandbyLoop { arguments, name, ids, volumes, reports }.run();
    Ok(())
}

/// That of the first volume.
fn zone_of(ids: &[String]) -> Option<String> {
    Some(ids.first()?.parse::<ashlar_types::VolumeId>().ok()?.zone.to_string())
}

fn is_stopping() -> bool {
    IS_STOPPING.load(Ordering::Relaxed)
}

impl StandbyLoop<'_> {
    fn run(&mut self) {
        let (mut backoff, mut rests_until) = (Backoff::new(REST), Instant::now());
        tracing::info!("this is {}", self.name);
        while !is_stopping() {
            std::thread::sleep(CHECK_EVERY);
            let is_resting = Instant::now() < rests_until;
            self.reports.set_state(if is_resting {
                StandbyState::Resting
            } else {
                StandbyState::Waiting
            });
            let answers = self.reports.take_answers();
            let reason = |seen| {
                rule::reason_to_take_over(seen, &self.name, self.arguments.after, || {
                    self.volumes.are_served()
                })
            };
            let Some(answer) = answers.first().filter(|_| !is_resting) else { continue };
            // Another standby or an operator may have only some of them.
            let Some(why) =
                answers.iter().map(reason).reduce(|first, next| next.and(first)).flatten()
            else {
                continue;
            };
            tracing::info!("taking over: {why}");
            let began = Instant::now();
            self.reports.set_state(StandbyState::Starting);
            let end = self.be_active(answer);
            if began.elapsed() > REST.max {
                backoff.reset();
            }
            match &end {
                Ok(ActiveEnd::Planned) => {}
                Ok(ActiveEnd::Fenced) => {
                    tracing::warn!("fenced by another host; the command was killed")
                }
                Ok(ActiveEnd::Exited) => tracing::warn!("the command has ended"),
                Err(failure) => tracing::warn!("cannot take over: {}", failure.outermost_cause()),
            }
            self.volumes.release(matches!(end, Ok(ActiveEnd::Fenced)));
            if !matches!(end, Ok(ActiveEnd::Planned)) {
                rests_until = Instant::now() + REST.first + backoff.next_wait(connect::jitter());
            }
            // They are from before the release.
            self.reports.take_answers();
        }
    }

    fn be_active(&mut self, seen: &v1::ReportStandbyResponse) -> Result<ActiveEnd, Failure> {
        let generations = self.volumes.acquire(&self.name, seen, zone_of(&self.ids).as_deref())?;
        let (mut command, mut stops_by) = (RunningCommand::start(&self.arguments.command)?, None);
        self.reports.set_state(StandbyState::Active);
        tracing::info!("active");
        loop {
            std::thread::sleep(CHECK_EVERY);
            let answers = self.reports.take_answers();
            if answers.iter().zip(&generations).any(|(answer, own)| answer.generation > *own)
                || self
                    .ids
                    .iter()
                    .zip(&generations)
                    .any(|(id, own)| self.reports.is_fenced(id, *own))
            {
                return Ok(ActiveEnd::Fenced);
            }
            if command.has_ended() || stops_by.is_some_and(|deadline| Instant::now() > deadline) {
                return Ok(if stops_by.is_some() { ActiveEnd::Planned } else { ActiveEnd::Exited });
            }
            let is_asked =
                answers.iter().any(|answer| !["", &self.name].contains(&answer.switch_to.as_str()));
            if stops_by.is_none() && (is_stopping() || is_asked) {
                tracing::info!("stopping the command");
                command.signal(self.arguments.stop_signal);
                stops_by = Some(Instant::now() + Duration::from_millis(self.arguments.stop_within));
            }
        }
    }
}

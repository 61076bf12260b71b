//! The shell of `ashlar standby`: performs the actions of its core (`host/core/`), and decides nothing.

mod command;
mod fitness;
mod reports;
mod volumes;

use std::collections::VecDeque;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use ashlar_admin::{Failure, FailureKind};
use ashlar_host_base::identity;
use ashlar_host_core::{StandbyAction, StandbyCore, StandbyInput};
use ashlar_proto::v1;
use ashlar_types::regional::STANDBY_PREFIX;

use crate::connect::{self, ZoneClient};
use crate::{FileSystem, Host, process};
use command::RunningCommand;
pub use command::keep;
use reports::SharedStandby;
use volumes::HeldVolumes;

const CHECK_EVERY: Duration = Duration::from_millis(100);

/// What a standby does with its volumes.
#[derive(Debug)]
pub struct StandbyOptions {
    /// Mount point. Several volumes get folders with their names in it.
    pub folder: PathBuf,
    /// The file system for blank volumes.
    pub format_if_blank: Option<FileSystem>,
    /// For how long the active host may be silent.
    pub after_millis: u64,
    /// Stops the command.
    pub stop_signal: nix::sys::signal::Signal,
    /// It is killed if it still runs after this time.
    pub stop_within: Duration,
    /// The program and its arguments.
    pub command: Vec<OsString>,
}

/// By id, so that all hosts agree on the first.
///
/// # Errors
/// If one is not found.
pub fn find_all(control: &ZoneClient, names: &[String]) -> Result<Vec<v1::Volume>, Failure> {
    let find = |name: &String| {
        let request = v1::GetVolumeRequest { volume: name.clone(), ..Default::default() };
        Ok(control.ask(&format!("find volume {name}"), &request)?.volume.unwrap_or_default())
    };
    let mut volumes = names.iter().map(find).collect::<Result<Vec<_>, Failure>>()?;
    volumes.sort_by(|one, other| one.id.cmp(&other.id));
    volumes.dedup_by(|one, other| one.id == other.id);
    Ok(volumes)
}

/// That of the first volume.
fn zone_of(ids: &[String]) -> Option<String> {
    Some(ids.first()?.parse::<ashlar_types::VolumeId>().ok()?.zone.to_string())
}

/// Stands by for the volumes from [`find_all`] until a signal stops this process, which must be `ashlar`.
///
/// # Errors
/// If this host cannot mount, or start threads.
pub fn run(
    control: ZoneClient,
    host: Host,
    volumes: Vec<v1::Volume>,
    options: &StandbyOptions,
) -> Result<(), Failure> {
    let failed =
        |error: &dyn std::fmt::Display| Failure::new(FailureKind::Error, "stand by").because(error);
    ashlar_client::mount::possible().map_err(|error| failed(&error))?;
    let runtime = connect::runtime()?;
    let mut signals = runtime.block_on(async { process::StopSignals::new() })?;
    let ids: Vec<String> = volumes.iter().map(|volume| volume.id.clone()).collect();
    let name = format!("{STANDBY_PREFIX}{}", identity::located_name());
    let core =
        StandbyCore::new(name.clone(), ids.clone(), options.after_millis, options.stop_within);
    let core = SharedStandby::start(core, control.clone(), host.attachments.clone(), ids.clone())
        .map_err(|error| failed(&error))?;
    let stopped = core.clone();
    let listen = move || {
        runtime.block_on(signals.wait());
        stopped.handle(StandbyInput::Stop);
    };
    ashlar_env::task::spawn_thread("signals", listen).map_err(|error| failed(&error))?;
    let mut volumes =
        HeldVolumes::new((control, host), volumes, &options.folder, options.format_if_blank);
    tracing::info!(target: "ashlar::standby", "this is {name}");
    fitness::start(core.clone(), volumes.clone()).map_err(|error| failed(&error))?;
    let (mut actions, mut command) = (VecDeque::from([StandbyAction::Wait]), None);
    while let Some(action) = actions.pop_front() {
        let mut give = |result: Result<StandbyInput, Failure>| {
            let failed = |failure: Failure| StandbyInput::Failed(failure.outermost_cause());
            actions.extend(core.handle(result.unwrap_or_else(failed)));
        };
        match action {
            StandbyAction::Wait => {
                std::thread::sleep(CHECK_EVERY);
                let has_ended = command.as_mut().is_some_and(RunningCommand::has_ended);
                give(Ok(StandbyInput::Waited { has_ended }));
            }
            StandbyAction::AskServed => give(Ok(StandbyInput::Served(volumes.are_served()))),
            StandbyAction::Connect => {
                give(volumes.connect(zone_of(&ids).as_deref()).map(|()| StandbyInput::Connected))
            }
            StandbyAction::Fence(generation) => volumes.fence(generation),
            StandbyAction::Attach { volume, force } => {
                give(volumes.attach(volume, &name, force).map(StandbyInput::Attached))
            }
            StandbyAction::Mount(volume) => give(volumes.mount(volume).map(StandbyInput::Mounted)),
            StandbyAction::Start => give(RunningCommand::start(&options.command).map(|started| {
                command = Some(started);
                StandbyInput::Started
            })),
            StandbyAction::Signal => {
                command.iter_mut().for_each(|one| one.signal(options.stop_signal))
            }
            StandbyAction::Kill => command = None,
            StandbyAction::Release { volumes: numbers, force } => {
                numbers.into_iter().for_each(|volume| volumes.release(volume, force));
                give(Ok(StandbyInput::Released { random: connect::jitter() }));
            }
            StandbyAction::Inform(line) => tracing::info!(target: "ashlar::standby", "{line}"),
            StandbyAction::Warn(line) => tracing::warn!(target: "ashlar::standby", "{line}"),
        }
    }
    Ok(())
}

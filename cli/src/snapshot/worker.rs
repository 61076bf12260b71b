//! The snapshot worker of a member: a child process, so that its memory, CPU time and crashes are not the member's.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ashlar_controlplane::MemberSettings;
use ashlar_snapshot::WorkerSettings;

use crate::failure::{Failure, FailureKind};
use crate::process;

/// Pause before a worker that has ended is started again.
const RESTART_AFTER: Duration = Duration::from_secs(1);

fn settings(config: &Path) -> anyhow::Result<Option<WorkerSettings>> {
    Ok(WorkerSettings::read(&ashlar_env::text::read(config)?)?)
}

/// Keeps a worker running for as long as this process lives, if the member's file names a repository.
pub(crate) fn supervise(config: &Path) -> anyhow::Result<()> {
    if settings(config)?.is_none() {
        return Ok(());
    }
    // This process holds the socket, so nobody else can take its name between two workers.
    let name = format!("ashlar-worker-{}", uuid::Uuid::new_v4().simple());
    let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
    ashlar_controlplane::set_snapshot_worker(&name);
    // Not by its path: after an upgrade of the package that is another release.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("ashlar").args(["snapshot", "worker", "--config"]).arg(config);
    command.env(process::PARENT_VARIABLE, std::process::id().to_string());
    command.stdin(OwnedFd::from(listener));
    let restart = move || {
        loop {
            let ended = command.status();
            std::thread::sleep(RESTART_AFTER);
            tracing::warn!(?ended, "the snapshot worker has ended; starting it again");
        }
    };
    ashlar_env::task::spawn_thread::<_, ()>("snapshot-worker", restart)?;
    Ok(())
}

/// Runs the worker. Its standard input is the socket that its member calls.
pub(super) fn run(config: &Path) -> Result<(), Failure> {
    process::die_with_parent();
    crate::logging::start("info,object_store=warn");
    crate::secrets::choose_for("member", config, crate::secrets::required_by_member(config));
    let serve = || {
        let member = MemberSettings::load(config)?;
        let settings = settings(config)?.ok_or("the member names no repository")?;
        let listener = UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
        let name = format!("member-{}", member.member);
        runtime.block_on(ashlar_snapshot::run(
            settings,
            (name, member.listen),
            &member.data_dir,
            listener,
        ))
    };
    serve()
        .map_err(|error| Failure::new(FailureKind::Error, "run the snapshot worker").because(error))
}

//! The snapshot worker of a member: a child process, so that its memory, CPU time and crashes are not the member's.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use ashlar_admin::{Failure, FailureKind};
use ashlar_controlplane::MemberSettings;
use ashlar_host::process;
use ashlar_snapshot::WorkerSettings;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::sync::watch;

/// Pause before a worker that has ended is started again.
const RESTART_AFTER: Duration = Duration::from_secs(1);

type MemberValues = watch::Receiver<BTreeMap<String, String>>;

/// Runs one worker, and sends it each change of its settings. Another repository needs another worker. Returns how it
/// has ended otherwise.
async fn run_one(
    command: &mut Command,
    values: &mut MemberValues,
) -> anyhow::Result<Option<ExitStatus>> {
    let repository = WorkerSettings::of(&values.borrow()).repository;
    let (ours, theirs) = UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let mut ours = tokio::net::UnixStream::from_std(ours)?;
    let mut worker = command.stdout(OwnedFd::from(theirs)).kill_on_drop(true).spawn()?;
    loop {
        let settings = WorkerSettings::of(&values.borrow_and_update());
        if settings.repository != repository {
            return Ok(worker.kill().await.map(|()| None)?);
        }
        let tell = async {
            ours.write_all(&serde_json::to_vec(&settings)?).await?;
            anyhow::Ok(values.changed().await?)
        };
        tokio::select! {
            ended = worker.wait() => return Ok(Some(ended?)),
            changed = tell => changed?,
        }
    }
}

/// Keeps a worker running. A member without a repository needs one too, to flatten linked clones.
pub(crate) fn supervise(config: &Path, mut values: MemberValues) -> anyhow::Result<()> {
    WorkerSettings::check_file(&ashlar_env::text::read(config)?).map_err(anyhow::Error::msg)?;
    // This process holds the socket, so nobody else can take its name between two workers.
    let name = format!("ashlar-worker-{}", uuid::Uuid::new_v4().simple());
    let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
    ashlar_controlplane::set_snapshot_worker(&name);
    // Not by its path: after an upgrade of the package that is another release.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("ashlar").args(["snapshot", "worker", "--config"]).arg(config);
    command.env(process::PARENT_VARIABLE, std::process::id().to_string());
    command.stdin(OwnedFd::from(listener));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let restart = move || {
        while values.has_changed().is_ok() {
            if let Some(ended) = runtime.block_on(run_one(&mut command, &mut values)).transpose() {
                std::thread::sleep(RESTART_AFTER);
                tracing::warn!(target: "ashlar::snapshot::worker", ?ended, "the snapshot worker has ended; starting it again");
            }
        }
    };
    ashlar_env::task::spawn_thread("snapshot-worker", restart)?;
    Ok(())
}

/// The settings that the member sends.
fn settings() -> anyhow::Result<watch::Receiver<WorkerSettings>> {
    let member = io::BufReader::new(UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?));
    let mut sent = serde_json::Deserializer::from_reader(member).into_iter().map_while(Result::ok);
    let (news, settings) =
        watch::channel(sent.next().ok_or_else(|| anyhow::anyhow!("only a member starts it"))?);
    ashlar_env::task::spawn_thread("settings", move || {
        sent.for_each(|now| drop(news.send_replace(now)))
    })?;
    Ok(settings)
}

/// Runs the worker. Its standard input is the socket that its member calls, and its standard output brings its settings.
pub(super) fn run(config: &Path) -> Result<(), Failure> {
    process::die_with_parent();
    ashlar_cli_base::logging::start("info,object_store=warn");
    ashlar_cli_base::secrets::choose_for(
        "member",
        config,
        ashlar_cli_base::secrets::required_by_member(config),
    );
    let serve = || {
        let member = MemberSettings::load(config)?;
        let settings = settings()?;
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

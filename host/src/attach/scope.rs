//! Gives a daemon a systemd scope. In its caller's unit it would be stopped together with the node that it flushes to.
//!
//! A daemon may instead run in the unit `ashlar-attach@VOLUME`, which would undo a detach. In a Kubernetes pod, a launcher
//! takes the place of the scope (`host/kubernetes/src/driver/escape.rs`).

use std::path::Path;
use std::process::{Command, Stdio};

use ashlar_admin::{Failure, FailureKind};
use ashlar_client::daemon;
use ashlar_host_base::daemons::DAEMON_ROOT_VARIABLE;

const ARGUMENTS: [&str; 9] = [
    "--scope",
    "--quiet",
    "--collect",
    "--description=Ashlar attach daemon",
    "--property=After=network-online.target ashlar-member.service ashlar-node.service ashlar-drives.target",
    // That unit stops only when the users of all volumes have ended (`packaging/stop-users`).
    "--property=Wants=ashlar-shutdown.service",
    "--property=Before=ashlar-shutdown.service",
    "--property=TimeoutStopSec=10min",
    "--",
];

/// A command whose process becomes `program`: in a scope, if this user can make one.
pub(super) fn command(program: &Path) -> Command {
    if std::env::var_os(DAEMON_ROOT_VARIABLE).is_some() {
        let mut launcher = Command::new(program);
        launcher.args(["kubernetes", "daemon", "--"]);
        return launcher;
    }
    let scoped = |program: &Path| {
        let mut command = Command::new("systemd-run");
        command.args(ARGUMENTS).arg(program);
        command
    };
    let works =
        || scoped(Path::new("true")).stderr(Stdio::null()).status().is_ok_and(|end| end.success());
    if nix::unistd::geteuid().is_root() && Path::new("/run/systemd/system").exists() && works() {
        scoped(program)
    } else {
        Command::new(program)
    }
}

/// The unit `ashlar-attach@VOLUME`, if the daemon of this attachment runs in one.
pub(crate) fn restarting_unit(attachment: &Path) -> Option<String> {
    let groups =
        std::fs::read_to_string(format!("/proc/{}/cgroup", daemon::status(attachment).ok()?.pid))
            .ok()?;
    let is_unit = |name: &&str| name.starts_with("ashlar-attach@") && name.ends_with(".service");
    groups.split(['/', '\n']).find(is_unit).map(str::to_owned)
}

pub(crate) fn stop_unit(what: &str, unit: &str) -> Result<(), Failure> {
    let stopped =
        Command::new("systemctl").args(["stop", "--", unit]).stdin(Stdio::null()).status();
    if stopped.is_ok_and(|end| end.success()) {
        ashlar_admin::internal::warn(&format!(
            "stopped {unit}, which would attach the volume again; it still starts at boot"
        ));
        return Ok(());
    }
    Err(Failure::new(FailureKind::Error, what)
        .because(format!("{unit} attaches the volume again, and cannot be stopped"))
        .try_next(format!("systemctl stop {unit}, then repeat this command")))
}

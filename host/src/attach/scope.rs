//! Gives a daemon a systemd scope. In its caller's unit it would be stopped together with the node that it flushes to.

use std::path::Path;
use std::process::{Command, Stdio};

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

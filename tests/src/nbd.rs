//! Volumes attached only for NBD clients, and a standard NBD client that reconnects.

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::wait;

/// Time limit for a daemon to start serving.
const WITHIN: Duration = Duration::from_secs(60);

/// An attach daemon without a FUSE file.
#[derive(Debug)]
pub struct NbdDaemon {
    /// Its process id.
    pub daemon: Pid,
    /// Its NBD socket.
    pub socket: PathBuf,
}

impl NbdDaemon {
    /// Attaches a volume.
    #[must_use]
    pub fn new(cluster: &Cluster, volume: &str) -> Self {
        Self::of(&cluster.must(&["attach", volume, "--no-fuse", "-o", "json"]))
    }

    /// Kills the daemon (-9).
    pub fn kill(&self) {
        kill(self.daemon, Signal::SIGKILL).expect("kill the daemon");
    }

    /// Attaches a volume again after its daemon was killed.
    #[must_use]
    pub fn again(cluster: &Cluster, volume: &str) -> Self {
        // The lock of the dead process may be held for another moment.
        let said = wait::until("the daemon to restart", WITHIN, || {
            let (code, said, _) = cluster.ashlar(&["attach", volume, "--no-fuse", "-o", "json"]);
            (code == 0).then_some(said)
        });
        Self::of(&said)
    }

    fn of(said: &str) -> Self {
        let status: Value = serde_json::from_str(said).expect("it is JSON");
        let pid = status["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok());
        let socket = status["nbd_socket"].as_str().expect("a socket");
        Self { daemon: Pid::from_raw(pid.expect("a process")), socket: socket.into() }
    }
}

/// `nbdkit` with its retry filter in front of an attached volume; ended when dropped.
#[derive(Debug)]
pub struct RetryProxy {
    process: Child,
    /// Its NBD socket. Clients do not notice a restart of the attach daemon.
    pub socket: PathBuf,
}

impl RetryProxy {
    /// Serves `volume` of `attached` at the socket `at`.
    #[must_use]
    pub fn new(attached: &NbdDaemon, volume: &str, at: &Path) -> Self {
        let uri = format!("uri=nbd+unix:///{volume}?socket={}", attached.socket.display());
        let process = Command::new("nbdkit")
            .args(["--foreground", "--exit-with-parent", "--filter=retry", "-U"])
            .arg(at)
            .args(["nbd", &uri, "retry=60", "retries=60", "retry-delay=1", "retry-exponential=no"])
            .spawn()
            .expect("run nbdkit");
        let retrying = Self { process, socket: at.to_owned() };
        // The file exists a moment before the server listens.
        wait::until("nbdkit to listen", WITHIN, || UnixStream::connect(at).ok());
        retrying
    }
}

impl Drop for RetryProxy {
    fn drop(&mut self) {
        // It may already have ended.
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

//! `--watch` as people use it: it continues after the leader is killed, and exits silently.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests panic on failure")]

use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use ashlar_tests::cluster::Cluster;
use ashlar_tests::{binary, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// How long a change may take to be printed on a busy machine, including an election.
const PRINTED_WITHIN: Duration = Duration::from_secs(60);

/// A command that watches, and the lines that it prints.
struct Watch {
    child: Child,
    lines: Receiver<String>,
}

impl Watch {
    fn start(cluster: &Cluster, arguments: &[&str]) -> Self {
        // A shell that runs the tests in the background makes them and their children ignore Ctrl-C.
        let mut child = Command::new("env")
            .arg("--default-signal=INT")
            .arg(binary::ashlar())
            .args(arguments)
            .env("ASHLAR_DEV_DIR", cluster.folder())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self { child, lines }
    }

    /// The first line with all these words.
    fn line_with(&mut self, words: &[&str]) -> String {
        self.line_within(PRINTED_WITHIN, words).unwrap_or_else(|| {
            self.child.kill().ok();
            panic!("never: {words:?}; it said: {}", self.said());
        })
    }

    /// The same, if it comes within this time.
    fn line_within(&mut self, within: Duration, words: &[&str]) -> Option<String> {
        let deadline = Instant::now() + within;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let line = self.lines.recv_timeout(left).ok()?;
            if words.iter().all(|word| line.contains(word)) {
                return Some(line);
            }
        }
    }

    /// Its exit status and final message.
    fn ended(mut self) -> (std::process::ExitStatus, String) {
        let status =
            wait::until("the watch to end", PRINTED_WITHIN, || self.child.try_wait().unwrap());
        (status, self.said())
    }

    /// Everything it printed apart from its lines, once it has exited.
    fn said(&mut self) -> String {
        let mut said = String::new();
        self.child.stderr.take().unwrap().read_to_string(&mut said).unwrap();
        said
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

/// A node dies and returns, and both events are reported. A leader elected after the return never missed the node and
/// reports nothing; then the node is killed again.
fn tell_of_a_node(cluster: &Cluster, events: &mut Watch) {
    let is_told = (0..3).any(|_| {
        cluster.must(&["dev", "kill", "node-3"]);
        events.line_with(&["node-dead", "node-3 is dead"]);
        wait::until("the event to be listed", PRINTED_WITHIN, || {
            cluster.must(&["events", "-o", "json"]).contains("node-3 is dead").then_some(())
        });
        cluster.must(&["dev", "start", "node-3"]);
        events.line_within(PRINTED_WITHIN / 2, &["node-up", "node-3"]).is_some()
    });
    assert!(is_told, "no event says that node-3 is up again");
}

#[test]
#[ignore = "slow"]
fn a_watch_goes_on_after_its_leader_was_killed_and_ends_without_a_word() {
    let mut cluster = Cluster::start(&["--no-mount", "--nodes", "3"]);
    let mut volumes = Watch::start(&cluster, &["volume", "list", "--watch", "--timeout", "60"]);
    assert!(volumes.line_with(&["NAME"]).starts_with("NAME"));
    volumes.line_with(&["demo", "in-use"]);
    let mut one = Watch::start(&cluster, &["volume", "show", "demo", "--watch", "-o", "json"]);
    one.line_with(&["\"name\":\"demo\""]);
    cluster.must(&["volume", "create", "before", "--size", "64MiB", "--wait", "--timeout", "60"]);
    volumes.line_with(&["before", "available"]);
    let mut events = Watch::start(&cluster, &["events", "--follow", "--timeout", "60"]);
    events.line_with(&["leader", "is now the control plane leader"]);

    let status = cluster.must_status();
    cluster.kill(&format!("member-{}", status["leader"]));
    cluster.must(&["volume", "create", "after", "--size", "64MiB", "--wait", "--timeout", "60"]);
    volumes.line_with(&["after", "available"]);
    events.line_with(&["leader", "is now the control plane leader"]);
    tell_of_a_node(&cluster, &mut events);
    cluster.must(&["volume", "delete", "before"]);
    volumes.line_with(&["before", "deleted"]);

    kill(Pid::from_raw(volumes.child.id().try_into().unwrap()), Signal::SIGINT).unwrap();
    let (status, said) = volumes.ended();
    assert_eq!((status.signal(), said.as_str()), (Some(Signal::SIGINT as i32), ""));
    // The reader is gone: the command must notice that even with nothing to print.
    let mut nodes = Command::new(binary::ashlar())
        .args(["node", "list", "--watch"])
        .env("ASHLAR_DEV_DIR", cluster.folder())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut head = String::new();
    BufReader::new(nodes.stdout.take().unwrap()).read_line(&mut head).unwrap();
    assert!(head.starts_with("ZONE"), "{head}");
    wait::until("the watch to end", PRINTED_WITHIN, || nodes.try_wait().unwrap());
    let said = nodes.wait_with_output().unwrap().stderr;
    assert_eq!(String::from_utf8_lossy(&said), "");
    cluster.stop();
}

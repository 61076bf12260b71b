//! An emulated machine: a processor, memory, a serial line, and the devices that its test adds.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

/// Without the features that are slow to emulate: copies byte by byte (`rep movsb`), and five levels of page tables.
const PROCESSOR: &str = "max,erms=off,fsrm=off,la57=off";
/// On a panic the kernel ends the machine, instead of waiting at the console. Without `tsc=reliable` it reads an
/// emulated timer for every timestamp, and an idle zone takes so much CPU that its nodes miss their heartbeats.
const KERNEL_ARGUMENTS: &str =
    "console=ttyS0 quiet panic=-1 oops=panic tsc=reliable mitigations=off";

/// Ends with the test.
pub(crate) struct Machine {
    process: Child,
    lines: Receiver<String>,
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

impl Machine {
    pub(crate) fn start(kernel: &Path, image: &Path, more: &[&str]) -> Self {
        // A killed test run leaves no machine behind, and other work on this host has priority.
        Self::of(
            Command::new("setpriv")
                .args(["--pdeathsig", "KILL", "nice", "-n", "10", "qemu-system-x86_64"])
                .args(["-accel", "tcg,thread=multi", "-cpu", PROCESSOR, "-smp", "2"])
                .args(["-nodefaults", "-no-user-config", "-display", "none", "-no-reboot"])
                .args(["-serial", "stdio", "-append", KERNEL_ARGUMENTS, "-kernel"])
                .arg(kernel)
                .arg("-initrd")
                .arg(image)
                .args(more),
        )
    }

    /// A process that plays a machine.
    pub(crate) fn of(command: &mut Command) -> Self {
        let mut process = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let serial = BufReader::new(process.stdout.take().unwrap());
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            for line in serial.split(b'\n').map_while(Result::ok) {
                let line = String::from_utf8_lossy(&line).trim_end().to_owned();
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Self { process, lines }
    }

    /// The next line of its output; none once it has powered off.
    pub(crate) fn line(&self, deadline: Instant) -> Option<String> {
        let line = self.lines.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        assert_ne!(line, Err(RecvTimeoutError::Timeout), "the guest took too long");
        line.ok().inspect(|line| eprintln!("guest: {line}"))
    }

    /// The lines that have not been read yet.
    pub(crate) fn lines_so_far(&self) -> Vec<String> {
        self.lines.try_iter().inspect(|line| eprintln!("guest: {line}")).collect()
    }

    /// Whether it reports one more success in time.
    pub(crate) fn says_within(&self, time: Duration) -> bool {
        self.lines
            .recv_timeout(time)
            .inspect(|line| assert!(line.contains("verified"), "{line}"))
            .is_ok()
    }

    pub(crate) fn until_end(&self, within: Duration) -> Vec<String> {
        let deadline = Instant::now() + within;
        std::iter::from_fn(|| self.line(deadline)).collect()
    }
}

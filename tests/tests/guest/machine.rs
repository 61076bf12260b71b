//! An emulated machine without disk or network: it has a processor, memory, and a serial line.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

/// Enough for a zone whose stores are in memory.
const MEMORY_MIB: &str = "4096";
/// Without the features that are slow to emulate: copies byte by byte (`rep movsb`), and five levels of page tables.
const PROCESSOR: &str = "max,erms=off,fsrm=off,la57=off";
/// On a panic the kernel ends the machine, instead of waiting at the console. Without `tsc=reliable` it reads an
/// emulated timer for every timestamp, and an idle zone takes so much CPU that its nodes miss their heartbeats.
const KERNEL_ARGUMENTS: &str =
    "console=ttyS0 quiet panic=-1 oops=panic tsc=reliable mitigations=off";

/// Ends with the test.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Runs a guest until it powers off, and returns its output.
pub(crate) fn run(kernel: &Path, image: &Path, within: Duration) -> Vec<String> {
    let deadline = Instant::now() + within;
    // A killed test run leaves no machine behind, and other work on this host has priority.
    let child = Command::new("setpriv")
        .args(["--pdeathsig", "KILL", "nice", "-n", "10", "qemu-system-x86_64"])
        .args(["-accel", "tcg,thread=multi", "-cpu", PROCESSOR, "-smp", "2", "-m", MEMORY_MIB])
        .args(["-nodefaults", "-no-user-config", "-display", "none", "-no-reboot"])
        .args(["-serial", "stdio", "-append", KERNEL_ARGUMENTS, "-kernel"])
        .arg(kernel)
        .arg("-initrd")
        .arg(image)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut running = Running(child);
    let serial = BufReader::new(running.0.stdout.take().unwrap());
    let (sender, lines) = channel();
    std::thread::spawn(move || {
        for line in serial.split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line).trim_end().to_owned();
            if sender.send(line).is_err() {
                return;
            }
        }
    });
    let mut said = Vec::new();
    loop {
        match lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(line) => {
                eprintln!("guest: {line}");
                said.push(line);
            }
            Err(RecvTimeoutError::Disconnected) => return said,
            Err(RecvTimeoutError::Timeout) => {
                panic!("the guest did not end within {} s", within.as_secs())
            }
        }
    }
}

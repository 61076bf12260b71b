//! The log of a world's hosts. A process has one world.

use super::libc_overrides;
use std::fmt;
use std::io::{self, Write};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

/// Log filter for the output of a failed test.
const SHOWN: &str = "warn,turmoil=info,ashlar_controlplane=debug,ashlar_node=debug";

static LINES: Mutex<Vec<u8>> = Mutex::new(Vec::new());

fn lines() -> MutexGuard<'static, Vec<u8>> {
    LINES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Captures this thread's log, and prints it on any panic.
pub(crate) fn begin() -> DefaultGuard {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print();
        report(panic);
    }));
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(SHOWN))
        .with_ansi(false)
        .with_timer(Elapsed)
        .with_writer(|| LogWriter)
        .finish();
    tracing::subscriber::set_default(subscriber)
}

/// Warnings and errors that contain none of these texts.
pub(crate) fn unexpected(expected: &[&str]) -> Vec<String> {
    let is_bad = |line: &&str| line.contains(" WARN ") || line.contains(" ERROR ");
    let is_new = |line: &&str| !expected.iter().any(|known| line.contains(known));
    let lines = lines();
    let text = String::from_utf8_lossy(&lines);
    text.lines().filter(is_bad).filter(is_new).map(str::to_owned).collect()
}

/// Prints the whole log, once.
pub(crate) fn print() {
    let lines = std::mem::take(&mut *lines());
    print!("{}", String::from_utf8_lossy(&lines));
}

struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        lines().extend(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Prefixes lines with the simulated time.
struct Elapsed;

impl FormatTime for Elapsed {
    fn format_time(&self, line: &mut Writer<'_>) -> fmt::Result {
        write!(line, "{:9.3}", libc_overrides::elapsed().as_secs_f64())
    }
}

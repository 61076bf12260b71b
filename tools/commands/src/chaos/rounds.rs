//! Progress display for multiple runs: one live status line, plus a permanent line per finished run.

use std::cell::RefCell;
use std::time::Instant;

use ashlar_chaos::RunNotice;
use ashlar_cli_base::render::Format;
use indicatif::ProgressBar;

use super::load_text;

/// Progress of several runs.
#[derive(Debug)]
pub(super) struct RoundsProgress {
    bar: ProgressBar,
    format: Format,
    began: Instant,
    /// The present round.
    round: RefCell<String>,
}

impl RoundsProgress {
    /// Starts the display, unless the output is machine-readable.
    pub(super) fn new(format: Format) -> Self {
        let (bar, began) = (super::progress(format), Instant::now());
        Self { bar, format, began, round: RefCell::default() }
    }

    /// Prints a permanent line, to a log or a terminal.
    pub(super) fn print_line(&self, line: &str) {
        super::print_line(&self.bar, self.format, line);
    }

    /// Shows what has happened.
    pub(super) fn show(&self, notice: RunNotice) {
        let hours = self.began.elapsed().as_secs_f64() / 3_600.0;
        let change = |what: &str| {
            self.bar.set_message(format!("{hours:.2} h, {}: {what}", self.round.borrow()));
        };
        match notice {
            RunNotice::Round { number, scenario, passed: None } => {
                *self.round.borrow_mut() = format!("round {number}, {scenario}");
            }
            RunNotice::Round { number, scenario, passed: Some(passed) } => {
                let result = result_text(passed);
                self.print_line(&format!("{hours:.2} h  round {number}, {scenario}: {result}"));
            }
            RunNotice::Event(what) => change(&what),
            RunNotice::Load(load) => change(&load_text(load)),
        }
    }

    /// Updates the status line.
    pub(super) fn change(&self, what: &str) {
        self.bar.set_message(what.to_owned());
    }

    /// Clears the status line.
    pub(super) fn end(&self) {
        self.bar.finish_and_clear();
    }
}

/// The verdict of these checks, with the names of those that failed.
pub(super) fn verdict_text<'a>(checks: impl Iterator<Item = (&'a str, bool)>) -> String {
    let failed: Vec<&str> = checks.filter(|(_, passed)| !passed).map(|(name, _)| name).collect();
    let result = result_text(failed.is_empty());
    if failed.is_empty() { result.to_owned() } else { format!("{result}: {}", failed.join(", ")) }
}

pub(super) fn result_text(passed: bool) -> &'static str {
    if passed { "passed" } else { "FAILED" }
}

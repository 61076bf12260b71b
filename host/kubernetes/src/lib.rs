//! The processes of the Helm chart's pods, when the chart runs the whole zone (docs/internals/kubernetes.md).
//!
//! [`storage`] turns a labelled Kubernetes node into a host of the zone. [`driver`] runs the CSI driver from the image.
//! Neither keeps state in its pod: all of it is in a folder of the host, and whatever is in Kubernetes is made again
//! from that.

mod api;
pub mod driver;
pub mod storage;
mod supervised;

use std::fmt::Display;
use std::path::Path;

use ashlar_admin::{Failure, FailureKind};

/// The binary in the image, and in the root folder of the attach daemons.
const PROGRAM: &str = "/usr/bin/ashlar";

/// Names the file that an error is about.
fn at<E: Display>(path: impl AsRef<Path>) -> impl FnOnce(E) -> Failure {
    move |error| {
        Failure::new(FailureKind::Error, format!("use {}", path.as_ref().display())).because(error)
    }
}

/// A failure with its advice on one line, as an event of Kubernetes shows it.
fn one_line(failure: &Failure) -> String {
    format!("cannot {}", failure.to_string().trim_start_matches("error: ").replace("\n  ", "; "))
}

/// Logs a problem when it appears or changes, and not in each round.
#[derive(Debug, Default)]
struct ProblemLog(std::collections::BTreeMap<&'static str, String>);

impl ProblemLog {
    /// Returns the value of a task that has succeeded.
    fn note<T>(&mut self, task: &'static str, outcome: Result<T, Failure>) -> Option<T> {
        match outcome.as_ref().err().map(one_line) {
            Some(problem) if self.0.get(task) != Some(&problem) => {
                tracing::warn!(task, "{problem}");
                self.0.insert(task, problem);
            }
            Some(_) => {}
            None => drop(self.0.remove(task)),
        }
        outcome.ok()
    }
}

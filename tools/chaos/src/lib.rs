//! Fault injection for a running region: `ashlar chaos`.
//!
//! A run attaches its own volume, reads and writes it, injects the faults of a [`Scenario`] into the processes of a
//! [`Region`], and checks the results in a [`Report`]. It treats the region as a black box, through the API and the
//! client library.
//!
//! Each folder imports only from those above it.
//!
//! | folder | covers |
//! |---|---|
//! | [`history`] | test blocks, the record of reads and writes, linearizability |
//! | [`region`] | processes, their faults, and how to undo them |
//! | [`scenario`] | what to inject, and when |
//! | `verdict` | one check for each guarantee |
//! | [`report`] | results as data, HTML and plots |
//! | `load` | the workloads |
//! | [`mod@run`] | one scenario, from the first volume to the cleanup |
//! | `series` | soaks and replays |
//! | [`drill`] | a run on a region in use |
//!
//! [`Scenario`]: scenario::Scenario
//! [`Region`]: region::backends::RunningRegion
//! [`Report`]: report::RunReport

mod compat;
pub mod drill;
pub mod history;
mod load;
pub mod region;
pub mod report;
pub mod run;
pub mod scenario;
mod series;
mod verdict;

#[doc(hidden)]
pub use compat::*;
pub use history::record::LoadStatus;
pub use report::april::AprilMilestone;
pub use report::latency::P99Comparison;
pub use report::outage::{
    HighestLatencies, NeighbourReport, NodeWork, OutageReport, StuckSample, VolumeStall,
};
pub use run::clean::clean;
pub use run::{ChaosError, RunNotice, RunOptions, run};
pub use scenario::plan::{RunPlan, new_seed};
pub use series::replay::{
    CheckBefore, EarlierRun, ReplayError, ReplayReport, ReplayResult, Rerun, read_report, replay,
};
pub use series::rounds::Round;
pub use series::soak::{SoakReport, soak};
pub use verdict::CheckResult;
pub use verdict::replicas::replicas_equal;

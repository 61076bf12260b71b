//! Fault injection for a running region: `ashlar chaos`.
//!
//! A run attaches its own volume, reads and writes it, injects the faults of a [`Scenario`] into the processes of a
//! [`Region`], and checks the results in a [`Report`]. It treats the region as a black box, through the API and the
//! client library.
//!
//! [`Scenario`]: scenario::Scenario
//! [`Region`]: backends::RunningRegion
//! [`Report`]: report::RunReport

mod api;
pub mod backends;
mod clean;
mod concurrent;
mod crashes;
mod crowd;
pub mod drill;
pub mod faults;
pub mod history;
mod idle;
mod neighbours;
mod observed;
mod outage;
mod overlap;
mod plan;
mod plot;
mod record;
mod replay;
mod replicas;
pub mod report;
mod rounds;
pub mod run;
pub mod scenario;
mod side;
mod soak;
pub mod stamp;
mod storm;
pub mod undo;
mod verdict;
mod workload;

pub use clean::clean;
pub use outage::{
    AprilMilestone, HighestLatencies, NeighbourReport, NodeWork, OutageReport, P99Comparison,
    StuckSample, VolumeStall,
};
pub use plan::{RunPlan, new_seed};
pub use record::LoadStatus;
pub use replay::{
    CheckBefore, EarlierRun, ReplayError, ReplayReport, ReplayResult, Rerun, read_report, replay,
};
pub use replicas::replicas_equal;
pub use rounds::Round;
pub use run::{ChaosError, RunNotice, RunOptions, run};
pub use soak::{SoakReport, soak};
pub use verdict::CheckResult;

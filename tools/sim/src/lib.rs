//! Deterministic simulation of whole zones in one process, under a virtual clock, from one seed (design.md section 13).
//!
//! It runs the real cores of nodes, control-plane members and clients, and simulates their environment: two networks,
//! disks, crashes and time. The same seed gives the same events and the same output. `world.rs` executes events in time
//! order; `faults.rs` has the faults, `operator.rs` the operator actions, `checker.rs` the rules that must hold.
//!
//! Not simulated: the shells (sockets, gRPC, files). The tests in `tests/` run those for real.
#![allow(
    clippy::indexing_slicing,
    reason = "a missing client or member is a bug in the simulation: the run stops"
)]

mod april;
mod checker;
mod client;
mod control;
mod event;
mod faults;
mod net;
mod node;
mod operator;
#[cfg(test)]
mod overcommit;
mod queue;
mod region;
#[cfg(test)]
mod regional;
mod run;
mod scenario;
mod setup;
mod shrink;
mod snapshot;
mod state;
mod tally;
mod trace;
#[cfg(test)]
mod whatif;
mod world;

pub use april::{April, AprilReport, OtherZones, Protections, Sample, replay_april};
pub use ashlar_env::span::parse_span;
pub use checker::Violation;
pub use faults::kinds::{FaultKind, Kinds, UnknownKind};
pub use region::cells::run_cells;
pub use run::{InjectedBug, SimOptions, SimOutcome, Topology, run, run_logged, run_stepped};
pub use scenario::{
    SimScenario, SimScenarioError, network_states, scenario, scenarios, truth_table,
    truth_table_with_ceilings,
};
pub use shrink::shrink;
pub use tally::Tally;

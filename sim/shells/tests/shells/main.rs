//! The network shells of members, nodes and clients on a simulated network, in virtual time.
//!
//! Each test is a story. It runs on its own host, alongside three members with their real services and three nodes with
//! their real streams, injects faults and asserts the results. See "The gRPC layer" in docs/testing.md.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stdout,
    reason = "a test fails by panicking, wherever its code stands"
)]

mod calls;
mod clients;
mod ends;
mod kernel;
mod limits;
mod log;
mod nodes;
mod play;
mod regions;
mod snapshots;
mod stage;
mod watches;
mod wires;

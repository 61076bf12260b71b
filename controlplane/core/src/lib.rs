//! The decision logic of a zone's control plane; pure.
//!
//! Each folder imports only from those above it.
//!
//! | folder | covers |
//! |---|---|
//! | [`state`] | what is committed, and the commands that change it identically on every member |
//! | [`liveness`] | what the leader observes, and which nodes are dead (design.md section 6) |
//! | [`place`] | free space, racks, headroom: where a replica can go |
//! | [`plan`] | what the leader proposes next: elections, rebuilds, moves, drains |
//! | [`describe`] | health, causes and events, for operators |
//! | [`region`] | limits on calls to other zones (design.md section 10) |
//! | [`admission`] | which calls run, wait or are refused under load (design.md section 9) |
//!
//! No clock, no random numbers, no I/O: time is an argument, and random numbers come in commands. Applying a command
//! never depends on one leader's observations, except as evidence that the command carries.
#![no_std]
extern crate alloc;

pub mod admission;
mod compat;
pub mod describe;
pub mod liveness;
pub mod place;
pub mod plan;
pub mod region;
pub mod state;
#[cfg(feature = "testing")]
pub mod testing;

#[doc(hidden)]
pub use compat::*;

//! The rules of the three cores, tested without I/O: a test feeds in messages and time, and inspects the effects.
//!
//! `zone` has the parts that they drive.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "tests and their helpers panic on failure"
)]

mod client;
mod controlplane;
mod node;
mod zone;

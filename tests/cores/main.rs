//! The rules of the three cores, tested without I/O: a test feeds in messages and time, and inspects the effects.
//!
//! `zone` has the parts that they drive.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by panicking, wherever its code stands"
)]

mod client;
mod controlplane;
mod node;
mod zone;

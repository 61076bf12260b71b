//! The rules of a client: order, retries and fencing.

#![allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a model for tests: sizes are small"
)]

mod checker;
mod clones;
mod readers;
mod refused;
mod requests;
mod restore;
mod snapshots;
mod unaligned;
mod window;

//! A model of a zone for testing the core: nodes that delay, drop, duplicate and reject, connections that break,
//! primaries that change, and a checker of the user's results.
//!
//! Replication itself is assumed correct: a chunk has one content, served by its primary. Writes in flight during a
//! failover behave as design.md 4.5 and 4.8 allow: each is applied or lost before any request of the new term or
//! session.

#![allow(
    clippy::wildcard_enum_match_arm,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a model for tests: sizes are small, and every other message is a failure"
)]

mod checker;
mod readers;
mod refused;
mod tests;
mod unaligned;
mod window;
mod zone;

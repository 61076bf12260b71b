//! The lock of `region/gate.rs`, and the atomics of `notice.rs`.
//!
//! `tests/races.rs` compiles these files against `shuttle`'s versions instead, to explore thread interleavings.

pub(crate) use std::sync::atomic::{AtomicBool, Ordering};
pub(crate) use std::sync::{Mutex, MutexGuard, PoisonError};

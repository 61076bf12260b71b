//! Locks, conditions, atomics and threads for the code that several threads share.
//!
//! Such code takes them only from here, so that `tests/races.rs` can compile it with the primitives
//! of `shuttle`, which explores thread interleavings.

pub(crate) use ashlar_env::task::spawn_thread;
pub(crate) use std::sync::atomic::{AtomicBool, Ordering};
pub(crate) use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
pub(crate) use std::thread::{JoinHandle, sleep};

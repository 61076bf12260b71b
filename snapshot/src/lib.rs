//! Snapshots: the repository, and the worker that fills it and serves it (`docs/use/snapshots.md`).
//!
//! This crate is a part of the `ashlar` binary, not a library: programs use `SnapshotService`.

#![doc(hidden)]

mod access;
mod clone;
mod copy;
mod cut;
mod error;
mod flatten;
mod identity;
mod names;
mod operations;
mod overlay;
mod progress;
mod quota;
mod renames;
mod repository;
mod restore;
mod revert;
mod room;
mod schedules;
mod service;
mod settings;
mod source;
mod take;
mod worker;

pub use error::{DamagedObject, SnapshotError};
pub use repository::check_location;
pub use service::{LongCall, ProgressStream, UnaryCall};
pub use settings::WorkerSettings;
pub use worker::{SnapshotWorker, process::run};

fn unix_millis() -> u64 {
    ashlar_env::clock::Clock::wall_millis(&ashlar_env::clock::SystemClock)
}

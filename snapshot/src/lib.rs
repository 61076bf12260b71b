//! The snapshot repository, and the worker that fills it.

mod error;
mod source;

pub use error::SnapshotError;

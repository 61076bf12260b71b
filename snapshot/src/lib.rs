//! The snapshot repository, and the worker that fills it.

mod cut;
mod error;
mod source;

pub use error::SnapshotError;

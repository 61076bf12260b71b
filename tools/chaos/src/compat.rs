//! The released paths of modules that have moved.

pub use crate::history::stamp;
pub use crate::region::{backends, faults, undo};

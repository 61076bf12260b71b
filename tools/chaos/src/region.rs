//! A running region: its API, its processes, and the faults that can be injected into them and undone.

pub(crate) mod api;
pub mod backends;
pub mod faults;
pub mod undo;

//! The workloads of a run. Each verifies what it reads.

pub(crate) mod concurrent;
pub(crate) mod context;
pub(crate) mod crowd;
mod idle;
mod noisy;
pub(crate) mod overload;
pub(crate) mod side;
pub(crate) mod workload;

//! What nodes, clients and workers have told the leader, where several features or the replies to calls show it.
//!
//! Each type keeps its fields private. None of them proposes a command or answers a call.

pub(crate) mod layers;
pub(crate) mod processes;
pub(crate) mod restores;
pub(crate) mod workers;

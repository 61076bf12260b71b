//! The leader's side of nodes: their streams, who they are, and what they are still to be told.
//!
//! Operators' calls about nodes are in `calls/cluster/`.

pub(crate) mod descriptors;
pub(crate) mod due;
pub(crate) mod erasing;
pub(crate) mod identity;
pub(crate) mod registration;
pub(crate) mod relay;
pub(crate) mod sessions;

//! Messages as plain values. `data` crosses the two data networks as frames; `cluster` crosses
//! the stream between a node and its zone's control plane as gRPC.

pub mod cluster;
#[doc(hidden)]
pub mod cut;
pub mod data;
#[doc(hidden)]
pub mod history_table;
#[doc(hidden)]
pub mod layers;
#[doc(hidden)]
pub mod load;
#[doc(hidden)]
pub mod marks;
#[doc(hidden)]
pub mod peer;
#[doc(hidden)]
pub mod sealed;

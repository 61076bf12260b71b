//! The gRPC services of members, nodes and clients on a simulated network, in virtual time: half-open connections,
//! stalls and shutdowns.

mod calls;
mod clients;
mod limits;
mod nodes;
mod regions;
mod shutdown;
mod snapshots;
mod watches;

//! Tests of clients, members and nodes over sockets, in one process. `zone` sets them up.
//!
//! Nothing here starts the binary: the `live` test program does that.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::print_stderr,
    clippy::disallowed_methods,
    reason = "tests and their helpers panic on failure"
)]

mod apart;
mod client;
mod controlplane;
mod node;
mod simulated;
mod wait;
mod zone;

//! A zone's control plane: Raft group, gRPC services and the thread that drives its core.
//!
//! [`member`] makes the decisions, without clock or thread; the rest does its I/O:
//!
//! | file | purpose |
//! |---|---|
//! | [`config`] | reads and validates the configuration |
//! | [`mod@server`] | startup, listener, graceful shutdown |
//! | `machine.rs` | the thread that owns the member and its disks |
//! | `methods.rs` | the table of API calls |
//! | `access.rs` | certificates, projects and the audit log |
//! | `hop.rs` | marks calls that members forward |
//! | `region.rs` | the region gateway: routes calls to zones |
//! | `calls.rs` | calls for the local zone: forwards to the leader, honours deadlines |
//! | `conventions.rs` | requirements for every call: client token, deadline |
//! | `watch.rs` | change streams |
//! | `nodes.rs` | streams of storage nodes |
//! | `peers.rs` | Raft transport between members |
//! | `raft_thread.rs` | the separate thread that serves Raft |
//! | `notice.rs` | wakes the member when Raft has output for it |
//! | `probe.rs` | connection probes to silent nodes |
//! | `rescue.rs` | recovers a zone that lost its quorum |
//! | `snapshots.rs` | passes calls to the snapshot worker |
//! | `health.rs` | the checks of a zone |
//! | `metrics.rs`, `console.rs` | what the member serves over HTTP |
//! | `routes.rs` | several services behind one listener |
//! | `errors.rs` | maps the core's rejections to API errors |

mod access;
mod admission;
mod calls;
pub mod config;
mod console;
mod conventions;
mod errors;
mod folder;
#[doc(hidden)]
pub mod health;
mod hop;
mod join;
mod keep_alive;
mod machine;
pub mod member;
mod methods;
mod metrics;
mod nodes;
mod notice;
mod peers;
mod pipeline;
mod probe;
mod raft_thread;
mod region;
mod rescue;
mod routes;
pub mod server;
mod snapshots;
mod survival;
mod sync;
mod watch;

#[doc(hidden)]
pub use access::hosts_of;
pub use ashlar_proto as proto;
pub use config::{MemberConfigError, MemberSettings, MemberTiming, PlacementRules};
pub use machine::MemberExecutor;
pub use rescue::{rescue, restore};
pub use server::{
    INITIAL_LEVEL_VARIABLE, MemberEnvironment, ServerError, run, run_blocking,
    run_blocking_with_http, serve,
};
#[doc(hidden)]
pub use snapshots::set_snapshot_worker;

/// The gateway's routing logic, without sockets or clock, so that the simulation can drive it too.
pub mod gateway {
    pub use crate::calls::{LEADER_POLL, check_safe_to_retry};
    pub use tonic::Status;

    pub use crate::methods::call_class_of;
    pub use crate::region::{
        CallRoute, FanOut, GatewayStep, RouteError, ZoneCall, is_unanswered, route,
    };
}

//! A zone's control plane: Raft group, gRPC services and the thread that drives its core.
//!
//! [`member`] makes the decisions, without clock or thread; what follows it does its I/O. Each imports only those above.
//!
//! | module | purpose |
//! |---|---|
//! | `errors`, `admission` | API errors, and the limits at which a busy member turns callers away |
//! | `methods` | the table of API calls |
//! | `health` | the checks of a zone |
//! | [`member`] | the state machine |
//! | [`config`] | reads and validates the configuration |
//! | `machine` | the threads that own the member, its disks and Raft |
//! | `pipeline` | the steps of every call, and the audit log |
//! | `region` | routes calls and watches to their zone and its leader |
//! | `services` | gRPC: users' calls, and the streams of nodes and of Raft |
//! | `metrics`, `console` | what the member serves over HTTP |
//! | [`mod@server`] | startup, joining, rescue, graceful shutdown |

mod admission;
mod clock;
pub mod config;
mod console;
mod errors;
#[doc(hidden)]
pub mod health;
mod machine;
pub mod member;
mod methods;
mod metrics;
mod pipeline;
mod region;
pub mod server;
mod services;
mod sync;

pub use ashlar_proto as proto;
pub use config::{MemberConfigError, MemberSettings, MemberTiming, PlacementRules};
pub use machine::MemberExecutor;
pub use server::rescue::{rescue, restore};
pub use server::{
    INITIAL_LEVEL_VARIABLE, MemberEnvironment, ServerError, run, run_blocking,
    run_blocking_with_http, serve,
};
#[doc(hidden)]
pub use services::access::hosts_of;
#[doc(hidden)]
pub use services::snapshots::set_snapshot_worker;

/// The gateway's routing logic, without sockets or clock, so that the simulation can drive it too.
pub mod gateway {
    pub use crate::region::local::{LEADER_POLL, check_safe_to_retry};
    pub use tonic::Status;

    pub use crate::methods::call_class_of;
    pub use crate::region::{
        CallRoute, FanOut, GatewayStep, RouteError, ZoneCall, is_unanswered, route,
    };
}

//! A zone's control plane: Raft group, gRPC services and the thread that drives its core.
//!
//! [`member`] makes the decisions, without clock or thread; what follows it does its I/O. Each imports only those above.
//!
//! | module | purpose |
//! |---|---|
//! | `errors`, `methods`, `health`, [`member`] | from `controlplane/member/`: API errors, the table of calls, the checks of a zone, the state machine |
//! | `admission` | the limits at which a busy member turns callers away |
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
mod machine;
mod metrics;
mod pipeline;
mod region;
pub mod server;
mod services;
mod sync;

use ashlar_controlplane_member::{errors, methods};

#[doc(hidden)]
pub use ashlar_controlplane_member::health;
pub use ashlar_proto as proto;
pub use config::{MemberConfigError, MemberSettings, MemberTiming, PlacementRules};
pub use machine::MemberExecutor;
pub use server::rescue::{rescue, restore};
pub use server::{
    INITIAL_LEVEL_VARIABLE, MemberEnvironment, MemberProcess, ServerError, run, run_blocking,
    run_blocking_with, serve,
};
#[doc(hidden)]
pub use services::access::hosts_of;
#[doc(hidden)]
pub use services::snapshots::set_snapshot_worker;

/// One member of a zone's control plane as a state machine: see [`ashlar_controlplane_member`].
pub mod member {
    pub use ashlar_controlplane_member::{
        CallId, Member, MemberAddresses, MemberDisks, MemberError, MemberInput, MemberOptions,
        MemberOutput, MemberReply, NodeDetails, Now, PublishedZone, Reply, Request, RescueError,
        RescueRequest, RescueResult, Revisioned, SessionKey, TICK_MILLIS, rescue,
    };
    pub(crate) use ashlar_controlplane_member::{
        NO_REPLICATION, NODE_QUEUE, PEERS_CONFIGURED_MAX, ProcessConfig, RaftInput, RaftOutput,
        SharedRaft, ThrottledCall, ValueCheck, ZONE_MEMBERS_MAX, ZONES_MAX, ZoneBackup,
        rescue_as_of, trouble_of,
    };
}

/// The gateway's routing logic, without sockets or clock, so that the simulation can drive it too.
pub mod gateway {
    pub use crate::region::local::{LEADER_POLL, check_safe_to_retry};
    pub use tonic::Status;

    pub use crate::methods::call_class_of;
    pub use crate::region::{
        CallRoute, FanOut, GatewayStep, RouteError, ZoneCall, cell_for, directory_for,
        is_unanswered, redirection, route,
    };
}

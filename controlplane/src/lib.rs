//! A zone's control plane: Raft group, gRPC services and the thread that drives its core.
//!
//! [`member`] decides, without clock or thread; the rest carries bytes to and from it:
//!
//! | file | does |
//! |---|---|
//! | [`config`] | reads and checks the configuration |
//! | [`mod@server`] | starts everything, listens, stops in order |
//! | `machine.rs` | one thread that owns the member and its disks |
//! | `methods.rs` | the calls of the API, one row each |
//! | `hop.rs` | marks calls that members forward |
//! | `region.rs` | the region gateway: which zone a call is for |
//! | `calls.rs` | calls for the own zone: forwards to the leader, honours deadlines |
//! | `conventions.rs` | what every call has to bring: client token, deadline |
//! | `watch.rs` | streams that tell of changes |
//! | `nodes.rs` | streams of storage nodes |
//! | `peers.rs` | Raft's messages between members |
//! | `raft_thread.rs` | a thread that serves Raft beside it |
//! | `notice.rs` | tells the member that Raft has something for it |
//! | `probe.rs` | tries to connect to nodes that fell silent |
//! | `rescue.rs` | has a zone go on that lost the majority of its members |
//! | `routes.rs` | several services behind one listener |
//! | `errors.rs` | refusals of the core as errors of the API |

mod calls;
pub mod config;
mod conventions;
mod errors;
mod hop;
mod join;
mod keep_alive;
mod machine;
pub mod member;
mod methods;
mod nodes;
mod notice;
mod peers;
mod probe;
mod raft_thread;
mod region;
mod rescue;
mod routes;
mod seam;
pub mod server;
mod watch;

pub use ashlar_proto as proto;
pub use config::{MemberConfigError, MemberSettings, MemberTiming, PlacementRules};
pub use machine::Drive;
pub use rescue::rescue;
pub use server::{MemberEnvironment, ServerError, run, run_blocking, serve};

/// What decides about calls, without sockets or clock: the simulation drives it as the gateway does.
pub mod gateway {
    pub use crate::calls::{LEADER_POLL, may_ask_again};
    pub use tonic::Status;

    pub use crate::methods::api_of;
    pub use crate::region::{
        CallRoute, FanOut, GatewayStep, RouteError, ZoneCall, is_silence, route,
    };
}

//! One member of a zone's control plane as a state machine: Raft, state, observations and planner.
//!
//! Synchronous, without clock, threads or RNG of its own: [`Member::handle`] takes an input and fills an outbox.
//! Outputs may be executed at once: what they depend on is already in the Raft log and in the metadata store. The
//! process drives the member from one thread with real disks, the simulator with in-memory disks; the same seed and
//! inputs give the same outputs.
//!
//! ```text
//! input ─► accept ─► raft.settle ─► apply ─► plan (leader) ─► propose ─┐
//!            │            ▲                                            │
//!            │            └────────────────── until nothing is new ◄──┘
//!            └─► answers, node messages, probes, raft messages ─► outbox
//! ```
//!
//! [`Member`] only routes. Each feature keeps its state in a struct with private fields, and gets the shared `Zone` and
//! the state of any other feature that it needs as arguments. A module imports only those listed before it.
//!
//! | module | purpose |
//! |---|---|
//! | [`errors`], [`admission`] | API errors, and the limits at which a busy leader turns callers away |
//! | [`methods`] | the table of API calls |
//! | [`health`] | the checks of a zone |
//! | `time`, `ids`, `text`, `options`, `fatal` | small types and helpers that all other modules use |
//! | `raft` | Raft behind its lock, and the state on disk |
//! | `reports` | what nodes, clients and workers have told the leader |
//! | `zone` | what all features share, and how they propose commands |
//! | `view` | the zone as operators and watchers see it |
//! | `messages` | the member's inputs and outputs |
//! | `step`, `reads` | what the handler of a call returns; when its reply may be sent |
//! | `events`, `incidents`, `poison` | what has happened in the zone; what crashes processes |
//! | `nodes`, `planner` | the streams of nodes; the leader's plans |
//! | `calls` | the handlers of calls, in `volumes`, `capacity`, `operations` and `cluster` |
//! | `cells`, `layers` | the directory of cells; local snapshots, reverts and linked clones |
//! | `rescue` | backups, and recovery from the loss of a quorum |
//! | `member` | hands inputs, calls and turns to the features |
//!
//! Path: between `controlplane/src/server.rs` (gRPC) and `controlplane/core`, `controlplane/raft`.

pub mod admission;
mod calls;
mod cells;
pub mod errors;
mod events;
mod fatal;
pub mod health;
mod ids;
mod incidents;
mod layers;
mod member;
mod messages;
pub mod methods;
mod nodes;
mod options;
mod planner;
mod poison;
mod raft;
mod reads;
mod reports;
mod rescue;
mod step;
#[cfg(test)]
mod tests;
mod text;
mod time;
mod view;
mod zone;

pub use calls::cluster::addresses::{ZONE_MEMBERS_MAX, ZONES_MAX};
pub use calls::cluster::config::PEERS_CONFIGURED_MAX;
pub use calls::throttling::ThrottledCall;
pub use fatal::MemberError;
pub use ids::{CallId, SessionKey};
pub use member::Member;
pub use messages::{MemberInput, MemberOutput};
pub use methods::{Reply, Request};
pub use nodes::sessions::NODE_QUEUE;
pub use options::MemberOptions;
pub use raft::keep_alive::KeepAlives;
pub use raft::storage::MemberDisks;
pub use raft::{RaftInput, RaftOutput, SharedRaft};
pub use reports::processes::NodeDetails;
pub use rescue::backup::ZoneBackup;
pub use rescue::{RescueError, RescueRequest, RescueResult, rescue, rescue_as_of};
pub use time::{Now, TICK_MILLIS};
pub use view::NO_REPLICATION;
pub use view::maps::{MemberReply, trouble_of};
pub use view::published::{PublishedZone, Revisioned};
pub use zone::config::{ProcessConfig, ValueCheck};
pub use zone::members::MemberAddresses;
pub use zone::notices::NoticeBoard;
pub use zone::poison::PoisonList;

//! The decision logic of a zone's control plane; pure.
//!
//! | file | covers |
//! |---|---|
//! | [`command`] | commands and their encoding |
//! | [`state`] | the committed state (volumes, chunks, nodes, tokens, erasures) and its encoding |
//! | [`snapshot`] | incremental encoding of snapshots |
//! | `index` | secondary indexes of the state |
//! | [`apply`] | applying committed commands, identically on every member |
//! | [`clock`] | the time that commands carry |
//! | [`quota`] | admission of calls when the token table is nearly full |
//! | [`change`] | allowed changes of a chunk's configuration (invariants 1 and 4) |
//! | [`observe`] | the leader's volatile observations: heartbeats, evidence, reports |
//! | `reports` | nodes' reports of their replicas |
//! | `adoption` | which chunks have adopted the generation of an attachment |
//! | `proposals` | the queue of primaries' proposals |
//! | [`liveness`] | which nodes are dead, on evidence (design.md section 6) |
//! | [`votes`] | the tally of nodes' votes about each other |
//! | [`networks`] | which networks are slow or lossy; for display only |
//! | [`place`] | placement: free space, racks, space reserved for lost replicas |
//! | `space_search` | whether a chunk that lacks a replica gets space now |
//! | [`sharing`] | which nodes share chunks, and the bound on their number |
//! | [`elect`] | which chunks need a new primary, the most urgent first |
//! | [`primary_balance`] | primary handovers, so that all nodes serve about as many chunks |
//! | [`interruption`] | whether so many nodes are lost that searches stop |
//! | [`limit`] | the operator's limit on rebuilds |
//! | [`gate`] | whether nodes may search while space is short |
//! | [`plan`] | what the leader proposes next |
//! | `blame` | whether a primary or the secondary that it reports is at fault |
//! | [`partitions`] | which healthy nodes cannot reach each other |
//! | [`moves`] | moves of replicas between working nodes, and release of the old replica |
//! | [`stages`] | the stage of each move, and counts per node and stage |
//! | [`drain`] | draining nodes: feasibility and progress |
//! | [`quarantine`] | which chunks keep a failed node in quarantine |
//! | [`removal`] | when a node can be removed, and what that revokes |
//! | [`replaced`] | when the zone gives up replaced disks |
//! | [`grow`] | volume growth, and when clients see it |
//! | [`salvage`] | an operator's promotion of a stale replica, and what that revokes |
//! | [`rescue`] | continuing with a single control-plane member |
//! | [`inquiry`] | querying nodes after a rescue, and settling chunks by their answers |
//! | [`salvage_plan`] | the leader's check of a salvage before it proposes one |
//! | [`describe`] | health of volumes and chunks, with causes |
//! | [`remirror`] | why replicas are missing, and what happens next |
//! | [`events`] | events for operators |
//! | [`filter`] | filters for volume lists |
//! | [`bulkhead`] | limits on calls to another zone (design.md section 10) |
//! | [`remote_calls`] | kinds of calls to another zone, and which of its members is called |
//!
//! No clock, no random numbers, no I/O: time is an argument, and random numbers come in commands. Applying a command
//! never depends on one leader's observations, except as evidence that the command carries.
#![no_std]
extern crate alloc;

mod adoption;
pub mod apply;
pub mod balance;
mod blame;
pub mod bulkhead;
pub mod change;
pub mod clock;
mod codec;
pub mod command;
pub mod deleted_volumes;
pub mod describe;
pub mod drain;
pub mod elect;
pub mod events;
pub mod filter;
pub mod gate;
pub mod grow;
mod index;
pub mod inquiry;
pub mod interruption;
pub mod key;
pub mod limit;
pub mod liveness;
mod members;
pub mod missed_growth;
pub mod moves;
pub mod networks;
pub mod observe;
pub mod partitions;
pub mod place;
pub mod plan;
pub mod primary_balance;
mod proposals;
pub mod quarantine;
pub mod quota;
pub mod remirror;
pub mod remote_calls;
pub mod removal;
pub mod replaced;
mod reports;
pub mod rescue;
pub mod salvage;
pub mod salvage_plan;
pub mod sharing;
pub mod snapshot;
mod space_search;
pub mod stages;
pub mod state;
#[cfg(feature = "testing")]
pub mod testing;
pub mod votes;

//! The decisions of a zone's control plane; pure.
//!
//! | file | decides |
//! |---|---|
//! | [`command`] | what can be committed, and its bytes |
//! | [`state`] | what is committed: volumes, chunks, nodes, tokens, erasures; its bytes |
//! | [`snapshot`] | its bytes, made in parts |
//! | `index` | what is looked up in the state otherwise than by key |
//! | [`apply`] | what a committed command does; the same on every member |
//! | [`clock`] | which time commands carry |
//! | [`quota`] | which calls are taken when very many are remembered |
//! | [`change`] | which change of a chunk's configuration is allowed (invariants 1 and 4) |
//! | [`observe`] | what this leader sees: heartbeats, evidence, reports; volatile |
//! | `reports` | what nodes say of their replicas |
//! | `adoption` | which chunks have adopted the generation of an attachment |
//! | `proposals` | which proposals of primaries are judged first |
//! | [`verdict`] | who is dead, on evidence (design.md section 6) |
//! | `votes` | what nodes say of each other, added up |
//! | [`networks`] | which networks are slow or lossy, for people alone |
//! | [`place`] | where replicas go: room, racks; what room is kept for lost replicas |
//! | [`sharing`] | which nodes share chunks, and how few with each |
//! | [`elect`] | which chunks need another primary, the most urgent first |
//! | [`spread`] | which primaries are handed over, so that all nodes serve about as many chunks |
//! | [`interruption`] | whether so many nodes are lost that searching for new homes stops |
//! | [`limit`] | what an operator allows a zone that makes replicas again |
//! | [`gate`] | whether nodes search at all while room is short |
//! | [`plan`] | what the leader proposes next |
//! | [`moves`] | which replicas go from one working node to another, and when the former leaves |
//! | `stages` | how far the move of a replica is, and how many replicas of each node are how far |
//! | [`drain`] | which nodes are to hold nothing, whether they can, and how far that is |
//! | [`quarantine`] | which chunks hold a node back that has failed |
//! | [`removal`] | when the zone forgets a node, and what that revokes |
//! | [`replaced`] | when the zone gives up disks that were replaced |
//! | [`grow`] | how a volume grows, and when clients are told |
//! | [`salvage`] | when an operator has a stale replica take over, and what that revokes |
//! | [`rescue`] | how a zone goes on with one member of its control plane |
//! | [`inquiry`] | what nodes are asked after that, and what is settled by their answers |
//! | [`salvage_plan`] | what a salvage would do, as the leader sees it before it proposes one |
//! | [`describe`] | how volumes and chunks are, with causes |
//! | [`remirror`] | why replicas are missing, and what happens next |
//! | [`events`] | what people are told of what happens |
//! | [`filter`] | which volumes a list is to hold |
//! | [`bulkhead`] | what calls to another zone may cost (design.md section 10) |
//! | [`way`] | kinds of calls to another zone, and which of its members is asked |
//!
//! No clock, no random numbers, no I/O: time is an argument, random numbers come in commands.
//! Applying a command never depends on what one leader saw, except as evidence that the command
//! carries.
#![no_std]
extern crate alloc;

mod adoption;
pub mod apply;
pub mod balance;
pub mod bulkhead;
pub mod change;
pub mod clock;
mod codec;
pub mod command;
pub mod describe;
pub mod drain;
pub mod elect;
pub mod ended;
pub mod events;
pub mod filter;
pub mod gate;
pub mod grow;
mod index;
pub mod inquiry;
pub mod interruption;
pub mod key;
pub mod limit;
mod members;
pub mod moves;
pub mod networks;
pub mod observe;
pub mod place;
pub mod plan;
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
pub mod spread;
mod stages;
pub mod state;
pub mod verdict;
mod votes;

#[cfg(test)]
mod tests;

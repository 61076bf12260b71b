//! Which writes a replica's history consists of (design.md 4.10). Replicas compare these tables to find out that one
//! of them was restored from a snapshot. `node/core/src/restores/history_table.rs` keeps and compares them.

use crate::epoch::{Epoch, Lsn, Term};
use crate::id::NodeId;
use alloc::vec::Vec;

/// A random number of one process. A restored node repeats its start numbers, and so its terms, but not this number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProcessNonce(pub u64);

/// The latest terms of a history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryTable {
    /// The table says nothing about the positions up to this one.
    pub unknown_upto: Lsn,
    /// The terms that have writes, and the current term. The oldest comes first.
    pub terms: Vec<TermSpan>,
    /// The newest write of a client that is known to be committed.
    pub newest_write: Option<CommittedWrite>,
    /// The latest election that may have been a salvage, which drops committed writes on purpose.
    pub salvaged: Option<Epoch>,
    /// The election of the adopted configuration has kept the generation, which no salvage does.
    pub is_failover: bool,
    /// The stale replicas that have left a serving primary.
    pub departures: Vec<Departure>,
    /// The replicas that were away while a replica that is stale now was still in sync.
    pub absences: Vec<Absence>,
}

/// The part of a term that belongs to a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TermSpan {
    /// The term.
    pub term: Term,
    /// The process of its primary, if the primary has sent its table.
    pub process: Option<ProcessNonce>,
    /// How many of its first writes belong to the opening, and so come from no client.
    pub opening_writes: u64,
    /// The counter of its last write in this history.
    pub end: u64,
}

/// A write that every in-sync replica has had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommittedWrite {
    /// Its position.
    pub lsn: Lsn,
    /// The process that has assigned the position, if that is known.
    pub process: Option<ProcessNonce>,
}

/// What was committed when a replica left the in-sync set. The replica cannot know of a later commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Departure {
    /// The node of the replica.
    pub node: NodeId,
    /// The last epoch in which the replica was in sync.
    pub last_in_sync: Epoch,
    /// The primary's committed position when it adopted the removal.
    pub committed: Lsn,
}

/// The epochs in which a replica was not in sync. It cannot vouch for their writes, even after it has been refilled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Absence {
    /// The node of the replica.
    pub node: NodeId,
    /// The epoch before the first one.
    pub after: Epoch,
    /// The last one that is known.
    pub upto: Epoch,
}

crate::wire_struct! {
    Absence { node, after, upto }
    ProcessNonce { 0 }
    HistoryTable { unknown_upto, terms, newest_write, salvaged, is_failover, departures, absences }
    TermSpan { term, process, opening_writes, end }
    CommittedWrite { lsn, process }
    Departure { node, last_in_sync, committed }
}

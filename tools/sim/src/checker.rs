//! Checks the behaviour of clients and the zone against rules. Each violation names its rule and fails the run.
//!
//! - `lost write`: a read returns a write older than one that was acknowledged, or read, before the read began
//!   (invariants 2 and 3). A salvage lowers that bound for its chunks (`operator/salvage.rs`).
//! - `unknown content`: a read returns bytes that were never written to that block.
//! - `two writers`: a node acknowledges a write after a later term that lacks this write has acknowledged others
//!   (invariant 1). A paused primary may send a late acknowledgement for a write that was committed in time.
//! - `stale read`: a node answers a read that began after another node had acknowledged a write of the chunk under a
//!   later term (3).
//! - `replicas differ`: after healing, in-sync replicas of a chunk are not byte-identical (6).
//! - `logged`: an unexpected warning or error.
//! - `committed writes discarded`: a node raises that alarm about a chunk that was neither restored nor salvaged.
//! - `a size before its chunks`: a client sees a new size before the new chunks have served.
//! - `not writable`, `not whole`, `not grown`: requests, replicas or growths stay unfinished after all faults have
//!   ended (10).
//!
//! The client library orders a client's writes to a block. So a block's history is a list of versions, and
//! linearizability reduces to a lower and an upper bound on the version that a read returns. An unaligned write creates
//! a version only of the cells that it covers, so the bounds are kept per cell.

mod alarms;
pub(crate) mod bounds;
pub(crate) mod ceilings;
pub(crate) mod effects;
mod end;
pub(crate) mod erased;
mod hosts;
mod leaks;
mod order;
pub(crate) mod racks;
mod traffic;
pub(crate) mod watch;

use crate::net::SimHost;
use ashlar_types::{BLOCK_SIZE, ChunkId, Lsn, NodeId, Term, Time};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

/// A violation of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Simulated time.
    pub at: Time,
    /// Name of the rule.
    pub rule: &'static str,
    /// What happened.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}: {}", self.at, self.rule, self.detail)
    }
}

/// A block, identified by the client that uses the volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BlockKey {
    pub(crate) client: usize,
    pub(crate) number: u64,
}

impl fmt::Display for BlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "block {} of {}", self.number, SimHost::Client(self.client))
    }
}

/// Cells per block. A write covers a cell completely or not at all.
pub(crate) const CELLS: usize = 5;
/// First byte of each cell, and the end of the last one.
pub(crate) const CELL_BORDERS: [usize; CELLS + 1] = [0, 13, 512, 1_337, 4_083, BLOCK_SIZE];
/// A version for each cell of a block: unaligned writes change some of them.
pub(crate) type CellVersions = [u64; CELLS];

/// Versions of one block: 0 is "never written".
#[derive(Clone, Copy, Debug, Default)]
struct BlockHistory {
    /// Last version handed to the client library.
    submitted: u64,
    /// Last version of each cell that was acknowledged, or returned by a finished read.
    settled: CellVersions,
    /// When a salvage has last lowered these.
    salvaged: Time,
}

/// Histories and violations of a run.
#[derive(Debug, Default)]
pub(crate) struct Checker {
    blocks: BTreeMap<BlockKey, BlockHistory>,
    /// For each chunk, the newest term with an acknowledged write, the node, and the time of the first one.
    acknowledged_under: BTreeMap<ChunkId, (Term, NodeId, Time)>,
    /// For each opened term, the position up to which its primary had all writes.
    taken_over: BTreeMap<ChunkId, BTreeMap<Term, Lsn>>,
    pub(crate) violations: Vec<Violation>,
    pub(crate) writes_acknowledged: u64,
    pub(crate) reads_finished: u64,
    /// Clock drift exceeds the supported bound, so lease reads may be stale (design.md section 12).
    pub(crate) clocks_apart: bool,
    /// Number of stale reads since then.
    pub(crate) stale_reads: u64,
    /// Requests that failed because of blocks that are damaged in every replica.
    pub(crate) reads_refused: u64,
}

impl Checker {
    pub(crate) fn violated(&mut self, at: Time, rule: &'static str, detail: String) {
        self.violations.push(Violation { at, rule, detail });
    }

    /// Adds a write or zeroing of a block that a client submits. Returns its version.
    pub(crate) fn write_submitted(&mut self, block: BlockKey) -> u64 {
        let history = self.blocks.entry(block).or_default();
        history.submitted += 1;
        history.submitted
    }

    /// A write to these cells was acknowledged to the client.
    pub(crate) fn write_acknowledged(
        &mut self,
        block: BlockKey,
        cells: Range<usize>,
        version: u64,
    ) {
        let history = self.blocks.entry(block).or_default();

        for settled in history.settled.get_mut(cells).into_iter().flatten() {
            *settled = version.max(*settled);
        }
        self.writes_acknowledged += 1;
    }

    /// Lowers the read floor of a block to what a salvaged replica had. True if the floor was higher.
    pub(crate) fn may_be_older(
        &mut self,
        now: Time,
        block: BlockKey,
        floor: &CellVersions,
    ) -> bool {
        let history = self.blocks.entry(block).or_default();
        history.salvaged = now;
        let mut is_less = false;
        for (settled, floor) in history.settled.iter_mut().zip(floor) {
            is_less |= floor < settled;
            *settled = (*settled).min(*floor);
        }
        is_less
    }

    /// When a block was last salvaged, if that was after `begun`.
    pub(crate) fn salvaged_after(&self, block: BlockKey, begun: Time) -> Option<Time> {
        Some(self.blocks.get(&block)?.salvaged).filter(|at| *at > begun)
    }

    /// Blocks that were written, with the least version that each cell must have.
    pub(crate) fn settled_in(
        &self,
        blocks: Range<BlockKey>,
    ) -> impl Iterator<Item = (BlockKey, CellVersions)> {
        self.blocks.range(blocks).map(|(block, history)| (*block, history.settled))
    }

    /// The blocks that a client has written, with the least and the highest versions that they may have now.
    pub(crate) fn bounds_of(
        &self,
        client: usize,
    ) -> impl Iterator<Item = (u64, (CellVersions, u64))> {
        let own = self.blocks.iter().filter(move |(block, _)| block.client == client);
        own.map(|(block, history)| (block.number, (history.settled, history.submitted)))
    }

    /// The least versions that a read beginning now may return.
    pub(crate) fn read_floor(&self, block: BlockKey) -> CellVersions {
        self.blocks.get(&block).map_or([0; CELLS], |history| history.settled)
    }

    /// Checks the cells of a block returned by a read. `shown` has their versions, or `None` for content that the
    /// client did not write.
    pub(crate) fn read_shows(
        &mut self,
        at: Time,
        block: BlockKey,
        cells: Range<usize>,
        floor: &CellVersions,
        shown: Option<&CellVersions>,
    ) {
        match shown {
            Some(versions) => self.read_finished(at, block, cells, floor, versions),
            None => {
                let detail = format!("{block} holds unknown bytes");
                self.violated(at, "unknown content", detail);
            }
        }
    }

    /// Checks the cell versions returned by a read. `floor` was [`Self::read_floor`] when the read began.
    fn read_finished(
        &mut self,
        at: Time,
        block: BlockKey,
        cells: Range<usize>,
        floor: &CellVersions,
        versions: &CellVersions,
    ) {
        let history = self.blocks.entry(block).or_default();
        self.reads_finished += 1;
        let all = history.settled.iter_mut().zip(floor).zip(versions).zip(CELL_BORDERS);
        for (((settled, floor), version), byte) in all.skip(cells.start).take(cells.len()) {
            let submitted = history.submitted;
            let (rule, detail) = if version < floor && self.clocks_apart {
                self.stale_reads += 1;
                return;
            } else if version < floor {
                (
                    "lost write",
                    format!(
                        "reads as version {version}, but {floor} was already acknowledged or read"
                    ),
                )
            } else if *version > submitted {
                ("unknown content", format!("reads as version {version}, never written"))
            } else {
                *settled = (*settled).max(*version);
                continue;
            };
            let detail = format!("{block} from byte {byte} on {detail}");
            return self.violated(at, rule, detail);
        }
    }

    /// A primary opens a term, and has all writes up to `last`.
    pub(crate) fn term_opened(&mut self, chunk: ChunkId, term: Term, last: Lsn) {
        self.taken_over.entry(chunk).or_default().entry(term).or_insert(last);
    }

    /// A node acknowledges a write at this position.
    pub(crate) fn node_acknowledges(&mut self, at: Time, chunk: ChunkId, lsn: Lsn, node: NodeId) {
        let known = self.acknowledged_under.get(&chunk).copied();
        let Some((newest, by, _)) = known.filter(|(newest, ..)| *newest > lsn.term) else {
            if known.is_none_or(|(newest, ..)| newest < lsn.term) {
                self.acknowledged_under.insert(chunk, (lsn.term, node, at));
            }
            return;
        };
        let later = self.taken_over.get(&chunk).into_iter().flatten();
        let mut between = later.filter(|(term, _)| **term > lsn.term && **term <= newest);
        if between.any(|(_, last)| *last < lsn) {
            let detail = format!("{node} at {lsn} after {by} under {newest} in {chunk}");
            self.violated(at, "two writers", detail);
        }
    }

    /// A node answers a read under this term. The client sent the read at `asked`.
    pub(crate) fn node_answers_read(
        &mut self,
        at: Time,
        asked: Time,
        chunk: ChunkId,
        term: Term,
        node: NodeId,
    ) {
        let known = self.acknowledged_under.get(&chunk).copied();
        let later = known.filter(|(newest, _, since)| *newest > term && *since < asked);
        let Some((newest, by, since)) = later else { return };
        if self.clocks_apart {
            self.stale_reads += 1;
            return;
        }
        let detail = format!(
            "{node} answers under {term} a read sent at {asked}; {by} has acknowledged under \
             {newest} since {since} in {chunk}"
        );
        self.violated(at, "stale read", detail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{ChunkIndex, Epoch, StartNumber, VolumeId, ZoneId};

    #[test]
    fn the_checker_finds_a_read_of_a_deposed_primary() {
        let term = |elected| Term { elected: Epoch(elected), start: StartNumber(1) };
        let (old, new) = (NodeId(1), NodeId(2));
        let volume = VolumeId { zone: ZoneId::default(), uuid: 1 };
        let chunk = ChunkId { volume, index: ChunkIndex(0) };
        let mut checker = Checker::default();
        let lsn = Lsn { term: term(2), counter: 1 };
        checker.node_acknowledges(Time::from_millis(5), chunk, lsn, new);
        let at = Time::from_millis(9);
        checker.node_answers_read(at, Time::from_millis(4), chunk, term(1), old);
        checker.node_answers_read(at, Time::from_millis(6), chunk, term(2), new);
        assert!(checker.violations.is_empty(), "asked before, or answered by the newest");
        checker.node_answers_read(at, Time::from_millis(6), chunk, term(1), old);
        assert_eq!(checker.violations.len(), 1);
    }

    #[test]
    fn the_checker_finds_a_lost_write_and_an_unseen_one() {
        let mut checker = Checker::default();
        let block = BlockKey { client: 0, number: 7 };
        let version = checker.write_submitted(block);
        checker.write_acknowledged(block, 0..CELLS, version);
        let none = [0; CELLS];
        assert_eq!(
            checker.read_floor(BlockKey { client: 1, ..block }),
            none,
            "another client's volume"
        );
        let read = |checker: &mut Checker, floor: &CellVersions, versions: CellVersions| {
            checker.read_finished(Time::ZERO, block, 0..CELLS, floor, &versions);
        };
        let floor = checker.read_floor(block);
        read(&mut checker, &floor, none);
        assert_eq!(checker.violations.len(), 1);
        checker.write_submitted(block);
        read(&mut checker, &[1; CELLS], [2; CELLS]);
        let floor = checker.read_floor(block);
        read(&mut checker, &floor, [1; CELLS]);
        assert_eq!(checker.violations.len(), 2, "a read went back to an older version");
        read(&mut checker, &none, [9; CELLS]);
        assert_eq!(checker.violations.len(), 3, "a version that was never written passed");
        checker.clocks_apart = true;
        read(&mut checker, &floor, [1; CELLS]);
        assert_eq!((checker.violations.len(), checker.stale_reads), (3, 1));
    }

    #[test]
    fn the_checker_finds_a_neighbour_that_an_unaligned_write_has_lost() {
        let mut checker = Checker::default();
        let block = BlockKey { client: 0, number: 7 };
        for cells in [0..CELLS, 1..2, 2..3] {
            let version = checker.write_submitted(block);
            checker.write_acknowledged(block, cells, version);
        }
        let floor = checker.read_floor(block);
        assert_eq!(floor, [1, 2, 3, 1, 1]);
        checker.read_finished(Time::ZERO, block, 2..CELLS, &floor, &[1, 1, 3, 1, 1]);
        assert_eq!(checker.violations, [], "only what was read counts");
        checker.read_finished(Time::ZERO, block, 0..CELLS, &floor, &[1, 1, 3, 1, 1]);
        assert_eq!(checker.violations.len(), 1);
    }

    #[test]
    fn a_late_word_about_what_was_taken_over_is_no_second_writer() {
        let term = |elected| Term { elected: Epoch(elected), start: StartNumber(1) };
        let at = |elected, counter| Lsn { term: term(elected), counter };
        let volume = "vol-a-000000000000000000000000000000aa".parse().unwrap();
        let chunk = ChunkId { volume, index: ChunkIndex(0) };
        let mut checker = Checker::default();
        checker.node_acknowledges(Time::ZERO, chunk, at(1, 4), NodeId(1));
        checker.term_opened(chunk, term(2), at(1, 6));
        checker.node_acknowledges(Time::ZERO, chunk, at(2, 3), NodeId(2));
        checker.node_acknowledges(Time::ZERO, chunk, at(1, 6), NodeId(1));
        assert_eq!(checker.violations, Vec::new());
        checker.node_acknowledges(Time::ZERO, chunk, at(1, 7), NodeId(1));
        assert_eq!(checker.violations.len(), 1, "the new term does not hold that write");
    }
}

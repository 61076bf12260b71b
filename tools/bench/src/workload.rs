//! Describes a workload: which operations, at which offsets, how many at a time, and for how long.
//!
//! Offsets depend on a seed, so that two runs access the same blocks in the same order.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// Order of the offsets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Pattern {
    /// Uniformly random offsets.
    Random,
    /// Consecutive offsets, starting again at the end.
    Sequential,
}

/// Kind of operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// Reads.
    Read,
    /// Writes.
    Write,
}

/// The load of a measurement.
#[derive(Debug, Clone, serde::Serialize)]
pub struct Workload {
    /// Order of the offsets.
    pub pattern: Pattern,
    /// Percentage of reads.
    pub read_percent: u8,
    /// Size of an operation in bytes, a multiple of 4096.
    pub block_bytes: u32,
    /// Operations in flight.
    pub depth: u32,
    /// Whether each write is followed by a flush; both count as one operation.
    pub flush: bool,
    /// Time during which new operations are started.
    pub duration: Duration,
    /// Size of the area to use, from the start of the device, in bytes.
    pub span_bytes: u64,
    /// Seed of the offsets and of the order of reads and writes.
    pub seed: u64,
}

/// The sequence of operations of a workload.
#[derive(Debug)]
pub struct Sequence {
    rng: SmallRng,
    pattern: Pattern,
    read_percent: u8,
    block_bytes: u64,
    blocks: u64,
    next: u64,
}

impl Sequence {
    /// The sequence of `workload`; `None` if its area is smaller than a block.
    #[must_use]
    pub fn new(workload: &Workload) -> Option<Self> {
        let block_bytes = u64::from(workload.block_bytes);
        let blocks = workload.span_bytes.checked_div(block_bytes)?;
        (blocks > 0).then(|| Self {
            rng: SmallRng::seed_from_u64(workload.seed),
            pattern: workload.pattern,
            read_percent: workload.read_percent,
            block_bytes,
            blocks,
            next: 0,
        })
    }

    /// The next operation and its offset in bytes.
    pub fn draw(&mut self) -> (Operation, u64) {
        let block = match self.pattern {
            Pattern::Random => self.rng.random_range(0..self.blocks),
            Pattern::Sequential => {
                let block = self.next;
                self.next = (self.next + 1) % self.blocks;
                block
            }
        };
        let read = self.rng.random_range(0..100_u8) < self.read_percent;
        let operation = if read { Operation::Read } else { Operation::Write };
        (operation, block * self.block_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn workload(pattern: Pattern, read_percent: u8) -> Workload {
        Workload {
            pattern,
            read_percent,
            block_bytes: 4096,
            depth: 1,
            flush: false,
            duration: Duration::from_secs(1),
            span_bytes: 16 * 4096,
            seed: 7,
        }
    }

    #[test]
    fn the_same_seed_draws_the_same_sequence_within_the_span() {
        let draw = || {
            let mut sequence = Sequence::new(&workload(Pattern::Random, 50)).unwrap();
            (0..1000).map(|_| sequence.draw()).collect::<Vec<_>>()
        };
        assert_eq!(draw(), draw());
        assert!(draw().iter().all(|(_, offset)| offset % 4096 == 0 && *offset < 16 * 4096));
        let reads = draw().iter().filter(|(operation, _)| *operation == Operation::Read).count();
        assert!((400..600).contains(&reads), "{reads}");
    }

    #[test]
    fn a_sequential_walk_goes_round() {
        let mut sequence = Sequence::new(&workload(Pattern::Sequential, 0)).unwrap();
        let offsets: Vec<u64> = (0..17).map(|_| sequence.draw().1).collect();
        assert_eq!((offsets[0], offsets[15], offsets[16]), (0, 15 * 4096, 0));
    }

    #[test]
    fn a_span_without_a_block_is_no_workload() {
        let mut small = workload(Pattern::Random, 0);
        small.span_bytes = 4095;
        assert!(Sequence::new(&small).is_none());
        small.block_bytes = 0;
        assert!(Sequence::new(&small).is_none());
    }
}

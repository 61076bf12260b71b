//! Alternative workloads that a swarm draws for its first volume. All use the real chunk size.
//!
//! They issue fewer requests than the usual load, with less overlap, so only some seeds use one.

use crate::faults::SimFault;
use crate::faults::kinds::FaultKind;
use crate::faults::swarm::Swarm;
use crate::scenario::ClientLoad;
use crate::world::{SimEvent, World};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_types::NodeId;
use ashlar_types::limit::{CHUNK_BYTES_FLOOR, CHUNK_BYTES_MIN, IO_BLOCKS_MAX, PART_BLOCKS};
use std::time::Duration;

/// Small requests, and a few trims a second that may be as long as a chunk.
const OF_REAL_CHUNKS: ClientLoad = ClientLoad {
    hot_blocks: 64,
    blocks_max: 16,
    long_trims: 10,
    per_second: Some(300),
    ..ClientLoad::USUAL
};

/// Keeps more data in flight than a slow link carries in a second.
const BULK: ClientLoad = ClientLoad {
    depth: 64,
    hot_blocks: 8_192,
    reads: 10,
    zeroes: 0,
    blocks_max: IO_BLOCKS_MAX as u64,
    ..ClientLoad::USUAL
};

/// Hundreds of writes end up waiting for space, while those to the hot blocks need none.
const OF_FULL_STORES: ClientLoad = ClientLoad {
    depth: 600,
    hot_blocks: PART_BLOCKS as u64,
    reads: 10,
    zeroes: 20,
    blocks_max: 4,
    per_second: Some(400),
    ..ClientLoad::USUAL
};

/// Bytes per second of the slowest link under bulk load: 50 Mbit/s. The fastest has four times as much.
const SLOW_LINK_MIN: u64 = 6_250_000;
/// Shortest time for which all stores are full. The longest is three times as long.
const FULL_MIN: Duration = Duration::from_secs(2);

impl Swarm {
    /// The load of the first volume, unless it is the usual one.
    pub(crate) fn load(&self) -> Option<ClientLoad> {
        self.kinds.iter().find_map(|kind| match kind {
            FaultKind::RealChunks => Some(OF_REAL_CHUNKS),
            FaultKind::Bulk => Some(BULK),
            FaultKind::FullStores => Some(OF_FULL_STORES),
            _no_load => None,
        })
    }

    /// Size of the first volume's chunks.
    pub(crate) fn chunk_bytes(&self) -> u64 {
        if self.load().is_some() { CHUNK_BYTES_MIN } else { CHUNK_BYTES_FLOOR }
    }

    /// Bytes that a link carries in a second, if the load needs slow ones.
    pub(crate) fn slow_link(&self, seed: u64) -> Option<u64> {
        let drawn = || SeededRng::stream(seed, "slow links").below(3 * SLOW_LINK_MIN);
        self.kinds.contains(FaultKind::Bulk).then(|| SLOW_LINK_MIN + drawn())
    }
}

impl World {
    /// Draws when all stores are full together, and for how long.
    pub(crate) fn schedule_full_stores(&mut self, storm: Duration) {
        let at = self.draw_fault_time(storm / 4);
        let length = FULL_MIN + self.draw_fault_time(2 * FULL_MIN);
        let all: Vec<NodeId> = self.nodes.keys().copied().collect();
        for node in all {
            self.schedule_in(at, SimEvent::Fault(SimFault::ShortOfSpace { node, length }));
        }
    }
}

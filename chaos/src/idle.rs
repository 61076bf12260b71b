//! A second client of a run's volume, which only reads, and rests while nodes are hurt.
//!
//! The load asks for the new primary as soon as the old one does not answer. This client asks nobody meanwhile, and
//! believes afterwards what was true before: a node that has been replaced must not answer it.

use ashlar_client::Volume;
use tokio::time::sleep;

use crate::record::{SharedRecord, is_in_doubt};
use crate::workload::{BLOCKS, IDLE, PACE, read_block};

/// Newest of the blocks written once that are read each time: some of them are in every chunk.
const NEWEST: usize = 24;

/// Reads at once, and again each time that the last fault of a node has ended.
pub(crate) async fn read_after_faults(volume: Volume, shared: SharedRecord) {
    let mut last = None;
    loop {
        let (stopped, healed) = {
            let record = shared.lock();
            (record.stopped, record.healed)
        };
        if stopped {
            return;
        }
        if last == Some(healed) {
            sleep(PACE).await;
            continue;
        }
        last = Some(healed);
        for block in blocks(&shared) {
            if read_block(&volume, &shared, IDLE, block).await.is_none() {
                return;
            }
        }
    }
}

/// What to read. The blocks written once come first: a former primary answers for the others only if no write to them
/// waits there, and each read that waits makes the client look for the new one.
fn blocks(shared: &SharedRecord) -> Vec<u64> {
    let record = shared.lock();
    let written = record.events.iter().rev().filter(|event| event.write && !is_in_doubt(event));
    let once = written.map(|event| event.block).filter(|block| *block >= BLOCKS);
    once.take(NEWEST).chain(0..BLOCKS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::HistoryEvent;

    #[test]
    fn the_newest_blocks_are_read_first_and_then_those_that_are_overwritten() {
        let shared = SharedRecord::default();
        for block in [BLOCKS + 1, 3, BLOCKS + 2] {
            let event = shared.begin(1, block, 1, true);
            shared.end(1, HistoryEvent { ended: event.began, ..event });
        }
        // Nobody knows whether it was written.
        let event = shared.begin(1, BLOCKS + 3, 1, true);
        shared.end(1, event);
        let read = blocks(&shared);
        assert_eq!(read[..3], [BLOCKS + 2, BLOCKS + 1, 0]);
        assert_eq!(read.len() as u64, BLOCKS + 2);
    }
}

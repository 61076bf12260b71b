//! A second, read-only client of the run's volume, which stays idle during node faults.
//!
//! The load looks up the new primary as soon as the old one stops answering. This client sends nothing meanwhile, so it
//! resumes with a stale map: a replaced primary must not answer it.

use ashlar_client::Volume;
use tokio::time::sleep;

use crate::history::record::{SharedRecord, is_in_doubt};
use crate::load::workload::{BLOCKS, IDLE, PACE, read_block};

/// Number of the newest write-once blocks read each time: enough to cover every chunk.
const NEWEST: usize = 24;

/// Reads immediately, and again whenever the last active node fault has been healed.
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

/// The blocks to read, write-once blocks first: a former primary answers for the others only if no write to them is
/// pending there, and each blocked read makes the client look for the new primary.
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
        // The outcome of this write is unknown.
        let event = shared.begin(1, BLOCKS + 3, 1, true);
        shared.end(1, event);
        let read = blocks(&shared);
        assert_eq!(read[..3], [BLOCKS + 2, BLOCKS + 1, 0]);
        assert_eq!(read.len() as u64, BLOCKS + 2);
    }
}

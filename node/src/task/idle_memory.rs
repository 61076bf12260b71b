//! Decides when a node gives back the memory of its last writes.
//!
//! Journalled content stays in memory until a checkpoint, and only more writes would cause one. So some time after the
//! last write the stores make a checkpoint, and a little later the process returns what that has freed.

use crate::task::TICK;

/// Less content is not worth a checkpoint.
const BYTES_MIN: usize = 4 << 20;
/// Less content does not end a pause, or one volume with rare writes would keep the memory of all.
const BUSY_BYTES: usize = 1 << 20;
/// Ticks of a pause before the checkpoint: 30 s. Writes that come in bursts would otherwise pay for new pages in each.
const CHECKPOINT_AT: u128 = 30_000 / TICK.as_millis();
/// A checkpoint takes less than these 5 s, unless the disk is very slow. Then the memory stays until the next time.
const RELEASE_AT: u128 = CHECKPOINT_AT + 5_000 / TICK.as_millis();

/// What the loop has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemoryStep {
    Checkpoint,
    Release,
}

/// Watches the content that all stores of the node get.
#[derive(Debug, Default)]
pub(super) struct IdleMemory {
    /// Content since memory was last released.
    bytes: usize,
    /// Content and ticks since the pause began.
    idle_bytes: usize,
    idle_ticks: u128,
}

impl IdleMemory {
    pub(super) const fn note_content(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
        self.idle_bytes += bytes;
        if self.idle_bytes >= BUSY_BYTES {
            (self.idle_bytes, self.idle_ticks) = (0, 0);
        }
    }

    pub(super) const fn on_tick(&mut self) -> Option<MemoryStep> {
        self.idle_ticks += 1;
        match self.idle_ticks {
            _ if self.bytes < BYTES_MIN => None,
            CHECKPOINT_AT => Some(MemoryStep::Checkpoint),
            RELEASE_AT => {
                self.bytes = 0;
                Some(MemoryStep::Release)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::MemoryStep::{Checkpoint, Release};
    use super::*;

    #[test]
    fn memory_is_released_once_after_enough_content_and_a_pause() {
        let mut memory = IdleMemory::default();
        let mut pause_after = |bytes, ticks| {
            memory.note_content(bytes);
            (0..ticks).filter_map(|_| memory.on_tick()).collect::<Vec<_>>()
        };
        assert_eq!(pause_after(BYTES_MIN - 1, 3 * RELEASE_AT), []);
        assert_eq!(pause_after(BUSY_BYTES, CHECKPOINT_AT - 1), []);
        assert_eq!(pause_after(BUSY_BYTES, RELEASE_AT - 1), [Checkpoint]);
        assert_eq!(pause_after(BUSY_BYTES - 1, 3 * RELEASE_AT), [Release]);
        assert_eq!(pause_after(BUSY_BYTES, 3 * RELEASE_AT), []);
    }
}

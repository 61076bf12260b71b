//! Fills the zone before the outage: volumes, clients for some of them, and content for all others.

use crate::april::April;
use crate::node::blocks::Block;
use crate::run::SimOptions;
use crate::world::World;
use ashlar_types::limit::CHUNK_BYTES_FLOOR;
use ashlar_types::{BLOCK_SIZE, ChunkConfig};
use bytes::Bytes;
use std::time::Duration;

/// Volumes that are created at the same time.
const AT_ONCE: u32 = 500;
/// How long that may take.
const CREATED_WITHIN: Duration = Duration::from_secs(60);
/// Polling interval.
const CHECK_EVERY: Duration = Duration::from_millis(20);
/// Longer than any run: no volume is deleted.
pub(super) const KEPT_FOR: Duration = Duration::from_secs(24 * 3_600);
/// Retry delay after a rejected create, as given in the error.
const TRIED_AGAIN_AFTER: Duration = Duration::from_secs(5);

impl World {
    /// Creates all volumes.
    pub(crate) fn fill_zone(&mut self, april: April, options: &SimOptions) -> Result<(), String> {
        // Allow all log lines: a zone without protections logs many warnings.
        self.lines_allowed.push(String::new());
        self.watch.rest(april.volumes.max(1).ilog2());
        let (used, mut idle) = april.used_and_idle();
        for number in 1..=used {
            self.set_up_volume(&format!("used-{number}"), (1, CHUNK_BYTES_FLOOR), options)?;
        }
        while idle > 0 {
            let some = idle.min(AT_ONCE);
            (0..some).for_each(|_| self.begin_churn_volume(1, KEPT_FOR));
            idle -= some;
            self.wait_until_created()?;
        }
        self.fill_idle_volumes();
        self.passing.pause = Some(TRIED_AGAIN_AFTER);
        self.watch.resume();
        Ok(())
    }

    fn wait_until_created(&mut self) -> Result<(), String> {
        let deadline = self.now + CREATED_WITHIN;
        while self.passing.waiting() > 0 {
            if self.now >= deadline {
                let (waiting, members) = (self.passing.waiting(), self.control.describe());
                return Err(format!("{waiting} volumes were not created: {members}"));
            }
            let look = self.now + CHECK_EVERY;
            while self.step(look) {}
        }
        Ok(())
    }

    /// Pre-fills volumes without a client, so that there is data to copy.
    fn fill_idle_volumes(&mut self) {
        let bytes = Bytes::from(vec![7; BLOCK_SIZE]);
        let content: Block = (crc32c::crc32c(&bytes), bytes);
        let is_idle = |config: &&ChunkConfig| self.client_of(config.chunk.volume).is_none();
        let idle: Vec<ChunkConfig> = self.control.configs().filter(is_idle).cloned().collect();
        for config in idle {
            for replica in &config.in_sync {
                let node = self.nodes.get_mut(&replica.node);
                if let Some(store) = node.and_then(|node| node.store_mut(replica.store)) {
                    store.fill(config.chunk, config.blocks, &content);
                }
            }
        }
    }
}

//! How much more an overcommitted zone can write before the room for a loss is no longer proven.

use super::{LossCases, LossTrial, NodeSpace, Survival, ZoneSketch};
use crate::place::headroom::share;

/// The steps between what is written now and full volumes.
const STEPS: u64 = 1_024;

impl ZoneSketch {
    /// In bytes of replicas, if each chunk writes the same share of what it still can. `None`: all of it.
    #[must_use]
    pub fn spare_bytes(&self, cases: &LossCases) -> Option<u64> {
        let chunks_on = self.is_thin.then(|| self.chunks_by_store())?;
        let is_proven = |step| {
            let sketch = &self.grown(step);
            let mut trial = LossTrial { sketch, chunks_on: &chunks_on, looks: 0, only_proof: true };
            trial.all(cases).survival == Survival::Yes
        };
        if is_proven(STEPS) {
            return None;
        }
        let (mut proven, mut beyond) = (0, STEPS);
        while beyond - proven > 1 {
            let step = u64::midpoint(proven, beyond);
            if is_proven(step) { proven = step } else { beyond = step }
        }
        let unwritten = self.chunks.iter().map(|chunk| chunk.unwritten * chunk.wanted as u64);
        Some(share(unwritten.sum(), proven, STEPS))
    }

    fn grown(&self, step: u64) -> Self {
        let mut grown = self.clone();
        for chunk in &mut grown.chunks {
            let more = share(chunk.unwritten, step, STEPS);
            chunk.bytes += more;
            for (place, at) in self.stores_of(chunk).iter().filter_map(|at| self.stores.get(*at)) {
                let rooms = grown.targets.get_mut(*at).into_iter().flat_map(|it| &mut it.stores);
                for room in rooms.filter(|room| room.store == place.store) {
                    room.free = room.free.saturating_sub(more);
                }
            }
        }
        grown.targets.iter_mut().for_each(NodeSpace::update_best_store);
        grown
    }
}

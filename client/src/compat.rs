//! Released names, as adapters to today's. Each is re-exported at its released path.

use std::sync::Arc;
use tokio::sync::watch;

pub use crate::task::CachedMap as Whereabouts;

#[doc(hidden)]
impl crate::Volume {
    #[must_use]
    pub fn whereabouts(&self) -> watch::Receiver<Arc<Whereabouts>> {
        self.cached_map()
    }
}

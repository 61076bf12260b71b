//! Released names, as adapters to today's. Each is re-exported at its released path.

use crate::device::BlockDevice;
use crate::export::nbd::{Clients, Listener, serve_handed_over};
use std::io;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use crate::task::CachedMap as Whereabouts;

#[doc(hidden)]
impl crate::Volume {
    #[must_use]
    pub fn whereabouts(&self) -> watch::Receiver<Arc<Whereabouts>> {
        self.cached_map()
    }
}

/// The released form of [`serve_handed_over`], which counts no clients.
#[doc(hidden)]
pub async fn serve_given(
    device: BlockDevice,
    listener: Listener,
    stop: CancellationToken,
) -> io::Result<()> {
    serve_handed_over(device, listener, &Clients::default(), stop).await
}

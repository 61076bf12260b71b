//! Completes the reads that the machine's task has submitted to a store's io_uring.

use crate::store::{OpenedStore, RingReader};
use ashlar_env::clock::SystemClock;
use ashlar_env::disk::EngineChoice;
use ashlar_env::task::spawn_named;
use std::io;
use std::sync::Arc;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Enables io_uring for small reads, where that is allowed.
///
/// # Errors
/// If the runtime cannot poll the ring.
pub(crate) fn start(stores: &mut [(usize, OpenedStore)], engine: EngineChoice) -> io::Result<()> {
    let store = with_ring(stores, engine).map(|(_, opened)| &mut opened.store);
    let Some(ring) = store.and_then(|store| store.read_through_ring(Arc::new(SystemClock))) else {
        return Ok(());
    };
    #[allow(unsafe_code, reason = "tokio requires the descriptor to stay open")]
    // SAFETY: the reader owns its descriptor, and keeps the same one for its whole lifetime.
    let ring = unsafe { AsyncFd::register_with_interest(ring, Interest::READABLE) }?;
    drop(spawn_named("ring-reads", complete(ring)));
    Ok(())
}

/// The node's store, if it has only one. Several stores use their read threads: the kernel may block the caller on a
/// hung disk, and the other disks must keep working.
fn with_ring<T>(stores: &mut [T], engine: EngineChoice) -> Option<&mut T> {
    match (stores, engine) {
        ([only], EngineChoice::Auto | EngineChoice::Uring) => Some(only),
        _otherwise => None,
    }
}

async fn complete(ring: AsyncFd<Arc<RingReader>>) {
    // It fails only when the runtime shuts down.
    while let Ok(mut ready) = ring.readable().await {
        // Clear readiness first, so that a read that completes meanwhile sets it again.
        ready.clear_ready();
        ring.get_ref().complete();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_of_several_stores_gets_no_ring_nor_does_one_that_is_to_use_threads() {
        assert_eq!(with_ring(&mut [1], EngineChoice::Auto), Some(&mut 1));
        assert_eq!(with_ring(&mut [1, 2], EngineChoice::Uring), None);
        assert_eq!(with_ring(&mut [1], EngineChoice::Threads), None);
    }
}

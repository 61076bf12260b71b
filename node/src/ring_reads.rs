//! Gives the machine's thread a store's io_uring, to submit and complete small reads itself.

use crate::store::{OpenedStore, RingReader};
use ashlar_env::clock::SystemClock;
use ashlar_env::disk::EngineChoice;
use ashlar_env::poller::{PolledSource, Registry};
use std::io;
use std::sync::Arc;

/// The ring's token in the poller. No connection has this number.
pub(crate) const TOKEN: u64 = 0;

/// Enables io_uring for small reads, where that is allowed.
///
/// # Errors
/// If the ring cannot be polled.
pub(crate) fn start(
    stores: &mut [(usize, OpenedStore)],
    engine: EngineChoice,
    registry: &Registry,
) -> io::Result<Option<PolledSource<Arc<RingReader>>>> {
    let store = with_ring(stores, engine).map(|(_, opened)| &mut opened.store);
    let ring = store.and_then(|store| store.read_through_ring(Arc::new(SystemClock)));
    ring.map(|ring| registry.watch(ring, TOKEN)).transpose()
}

/// The node's store, if it has only one. Several stores use their read threads: the kernel may block the caller on a
/// hung disk, and the other disks must keep working.
fn with_ring<T>(stores: &mut [T], engine: EngineChoice) -> Option<&mut T> {
    match (stores, engine) {
        ([only], EngineChoice::Auto | EngineChoice::Uring) => Some(only),
        _otherwise => None,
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

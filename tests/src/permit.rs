//! Limits the number of clusters that run at once. Two cores can run two of them while each mostly
//! waits, but only one if a test measures time.

use std::sync::{Condvar, Mutex, PoisonError};

const SLOTS: usize = 2;

static FREE: Mutex<usize> = Mutex::new(SLOTS);
static RELEASED: Condvar = Condvar::new();

/// Slots that a cluster occupies until it is dropped.
#[derive(Debug)]
pub struct ClusterPermit {
    slots: usize,
}

impl ClusterPermit {
    /// Waits for a free slot, next to at most one other cluster.
    #[must_use]
    pub fn shared() -> Self {
        Self::of(1)
    }

    /// Waits until no other cluster is running.
    #[must_use]
    pub fn alone() -> Self {
        Self::of(SLOTS)
    }

    fn of(slots: usize) -> Self {
        // The state stays valid if a test panics, and its slots are released.
        let free = FREE.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = RELEASED.wait_while(free, |free| *free < slots);
        *waited.unwrap_or_else(PoisonError::into_inner) -= slots;
        Self { slots }
    }
}

impl Drop for ClusterPermit {
    fn drop(&mut self) {
        *FREE.lock().unwrap_or_else(PoisonError::into_inner) += self.slots;
        RELEASED.notify_all();
    }
}

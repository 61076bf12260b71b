//! The metadata store in memory, for tests and simulation.
//!
//! [`MemStore::crash`] returns it to the last flush, which is the worst that can happen to the real
//! one.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use super::{KeyValue, MetaBatch, MetaError, MetaOp, MetaStore, check_batch};

/// A metadata store in memory that can lose unflushed changes.
#[derive(Debug, Default)]
pub struct MemStore {
    state: Mutex<MemMetaState>,
}

#[derive(Debug, Default)]
struct MemMetaState {
    now: MetaContent,
    flushed: MetaContent,
}

#[derive(Clone, Debug, Default)]
struct MetaContent {
    map: BTreeMap<Vec<u8>, Vec<u8>>,
    applied: u64,
}

impl MemStore {
    /// An empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Drops every batch since the last flush.
    pub fn crash(&self) {
        let mut state = self.lock();
        state.now = state.flushed.clone();
    }

    fn lock(&self) -> MutexGuard<'_, MemMetaState> {
        // Plain data that changes only by whole batches, after all checks: it stays consistent if
        // another thread panics with the lock held.
        self.state.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

impl MetaStore for MemStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, MetaError> {
        Ok(self.lock().now.map.get(key).cloned())
    }

    fn scan_prefix(&self, prefix: &[u8]) -> Result<Vec<KeyValue>, MetaError> {
        let state = self.lock();
        let from = state.now.map.range(prefix.to_vec()..);
        Ok(from
            .take_while(|(k, _)| k.starts_with(prefix))
            .map(|(k, v)| (k.clone(), v.clone()))
            .collect())
    }

    fn commit(&self, batch: MetaBatch) -> Result<(), MetaError> {
        let mut state = self.lock();
        check_batch(&batch, state.now.applied)?;
        for op in batch.ops {
            match op {
                MetaOp::Put(key, value) => {
                    state.now.map.insert(key, value);
                }
                MetaOp::Remove(key) => {
                    state.now.map.remove(&key);
                }
                MetaOp::RemovePrefix(prefix) => {
                    state.now.map.retain(|k, _| !k.starts_with(&prefix));
                }
            }
        }
        state.now.applied = batch.applied;
        Ok(())
    }

    fn applied_index(&self) -> Result<u64, MetaError> {
        Ok(self.lock().now.applied)
    }

    fn flush(&self) -> Result<(), MetaError> {
        let mut state = self.lock();
        state.flushed = state.now.clone();
        Ok(())
    }
}

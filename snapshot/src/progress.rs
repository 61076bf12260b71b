//! How far a piece of long work is, shared with whoever reports it.

use crate::repository::lock;
use ashlar_proto::v1;
use std::sync::Mutex;

#[derive(Debug, Default)]
pub(crate) struct WorkProgress(Mutex<v1::OperationProgress>);

impl WorkProgress {
    pub(crate) fn begin(&self, phase: &str, total: u64) {
        self.set(phase, 0, total);
    }

    pub(crate) fn set(&self, phase: &str, done: u64, total: u64) {
        *lock(&self.0) =
            v1::OperationProgress { phase: phase.to_owned(), done, total, ..Default::default() };
    }

    pub(crate) fn begin_upload(&self, total: u64, taken_unix_millis: u64) {
        let phase = "upload".to_owned();
        *lock(&self.0) =
            v1::OperationProgress { phase, total, taken_unix_millis, ..Default::default() };
    }

    /// Work that is done again counts again, so the sum is capped.
    pub(crate) fn add(&self, bytes: u64) {
        let mut now = lock(&self.0);
        now.done = now.total.min(now.done + bytes);
    }

    pub(crate) fn get(&self) -> v1::OperationProgress {
        lock(&self.0).clone()
    }
}

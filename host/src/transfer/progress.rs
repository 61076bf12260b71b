//! Tells the caller how far a transfer is, and lets it interrupt.

use std::sync::Arc;

use ashlar_admin::Failure;
use futures::future::BoxFuture;

/// How far one stage of a transfer is.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct TransferProgress {
    /// For example `counting`, `exporting`, `importing` or `comparing`.
    pub stage: &'static str,
    /// Bytes so far, including holes and those of an earlier run.
    pub done_bytes: u64,
    /// Bytes of the whole stage; 0 if unknown.
    pub total_bytes: u64,
    /// This is the last report of the stage, whether it has succeeded or not.
    pub is_last: bool,
}

/// Follows a transfer. Implemented for closures that take the progress.
pub trait TransferObserver: Send + Sync + 'static {
    /// Called when a stage begins or ends, and after each piece; not always on the same thread.
    fn progress(&self, progress: TransferProgress);

    /// Called within a Tokio runtime when copying begins. The transfer is interrupted when the future completes.
    ///
    /// # Errors
    /// An error fails the transfer.
    fn interruption(&self) -> Result<BoxFuture<'static, ()>, Failure> {
        Ok(Box::pin(std::future::pending()))
    }
}

impl<F: Fn(TransferProgress) + Send + Sync + 'static> TransferObserver for F {
    fn progress(&self, progress: TransferProgress) {
        self(progress);
    }
}

pub(super) type SharedObserver = Arc<dyn TransferObserver>;

/// Reports one stage, until it is dropped.
pub(super) struct StageMeter<'a>(TransferProgress, &'a SharedObserver);

impl<'a> StageMeter<'a> {
    pub(super) fn new(total_bytes: u64, stage: &'static str, observer: &'a SharedObserver) -> Self {
        let progress = TransferProgress { stage, done_bytes: 0, total_bytes, is_last: false };
        observer.progress(progress);
        Self(progress, observer)
    }

    pub(super) fn add(&mut self, bytes: u64) {
        self.0.done_bytes += bytes;
        self.1.progress(self.0);
    }
}

impl Drop for StageMeter<'_> {
    fn drop(&mut self) {
        self.1.progress(TransferProgress { is_last: true, ..self.0 });
    }
}

#[cfg(test)]
pub(super) fn unobserved() -> SharedObserver {
    Arc::new(drop)
}

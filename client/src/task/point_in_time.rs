//! Point-in-time copies of a volume that is being written. [`PointInTimeCopy`] decides which writes wait.
//!
//! The task holds writes back, and the copier reads regions in any order. Either side can end the copy. Writes resume
//! at once when the copier is dropped, when it has made no progress for a held write within [`HELD_MAX`], or when it
//! has not covered a long trim within three times that. The copier then gets an error.

use super::{Running, TaskRequest};
use crate::device::{ChannelSink, Command, Content, Io, IoError, Submission};
use ashlar_client_core::{HELD_MAX, OpId, PointInTimeCopy, REGION_BYTES};
use ashlar_types::Time;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot, watch};

/// Capacity of the task's queue of copier steps.
const STEPS_MAX: usize = 16;

/// Why a copy cannot be made or completed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(crate) enum CopyError {
    /// A copy is already in progress.
    #[error("another export of the volume is running on this host")]
    Busy,
    /// Another client writes the volume, and its writes cannot be held back here.
    #[error("the volume is attached read-only on this host")]
    Reader,
    /// Some of its content is still only in a snapshot.
    #[error("the volume is being restored from a snapshot; try again when that has finished")]
    Restoring,
    /// A write has waited too long.
    #[error("it was too slow: a write was blocked for {HELD_MAX:?} or longer, and was released")]
    TooSlow,
    /// The volume is closed.
    #[error("the volume is being detached, or its attach daemon is shutting down")]
    Closed,
    /// A region cannot be read.
    #[error(transparent)]
    Io(#[from] IoError),
}

/// The regions that writes wait for, or why the copy has ended.
pub(crate) type WantedRegions = Result<Vec<u64>, CopyError>;

/// What the copier does next.
#[derive(Debug)]
pub(super) enum CopyStep {
    /// Read a region. Bypasses the volume's queue, where the read could be stuck behind writes that wait for it.
    Read(Submission),
    /// The region is read, and may change.
    Copied(u64),
}

/// The task's side of a copy.
#[derive(Debug)]
pub(super) struct CopyInProgress {
    moment: PointInTimeCopy,
    steps: mpsc::Receiver<CopyStep>,
    wanted: watch::Sender<WantedRegions>,
    /// A request was held or a region was copied since the wanted regions were last published.
    is_changed: bool,
}

/// A handle for starting copies of a volume.
#[derive(Clone, Debug)]
pub(crate) struct CopyStarter {
    pub(crate) asks: mpsc::Sender<TaskRequest>,
    /// This client is a reader, and another client may write the volume.
    pub(crate) is_reader: bool,
}

impl CopyStarter {
    /// Starts a copy of the volume's current content, for one copier.
    pub(crate) async fn begin(&self) -> Result<PointInTimeReader, CopyError> {
        if self.is_reader {
            return Err(CopyError::Reader);
        }
        let (answer, begun) = oneshot::channel();
        if self.asks.send(TaskRequest::Copy(answer)).await.is_err() {
            return Err(CopyError::Closed);
        }
        begun.await.unwrap_or(Err(CopyError::Closed))
    }
}

/// Reads the content as of one point in time. While it exists, writes to uncopied regions wait.
#[derive(Debug)]
pub(crate) struct PointInTimeReader {
    /// Size of the volume at that moment.
    pub(crate) size_bytes: u64,
    steps: mpsc::Sender<CopyStep>,
    wanted: watch::Receiver<WantedRegions>,
}

impl PointInTimeReader {
    /// Number of regions.
    pub(crate) const fn regions(&self) -> u64 {
        self.size_bytes.div_ceil(REGION_BYTES)
    }

    /// Copies a region, which may change from then on.
    pub(crate) async fn copy(&self, region: u64) -> Result<Content, CopyError> {
        let offset = region * REGION_BYTES;
        let len = self.size_bytes.saturating_sub(offset).min(REGION_BYTES);
        let io = Io::Read { offset, len: u32::try_from(len).unwrap_or(u32::MAX) };
        let (sink, mut completions) = ChannelSink::new(1);
        let submission = Submission { commands: vec![Command { tag: 0, io }], sink };
        self.take(CopyStep::Read(submission)).await?;
        let completion = completions.recv().await.and_then(|mut batch| batch.pop());
        let content = completion.map_or(Err(IoError::Closed), |completion| completion.result)?;
        // If the task still accepts this step, writes were held back until now, so the content includes none of them.
        self.take(CopyStep::Copied(region)).await?;
        Ok(content)
    }

    async fn take(&self, step: CopyStep) -> Result<(), CopyError> {
        let sent = self.steps.send(step).await;
        sent.map_err(|_| self.wanted().err().unwrap_or(CopyError::Closed))
    }

    /// The regions that writes wait for now.
    pub(crate) fn wanted(&self) -> WantedRegions {
        self.wanted.borrow().clone()
    }

    /// Notifies when [`Self::wanted`] changes.
    pub(crate) fn news(&self) -> watch::Receiver<WantedRegions> {
        self.wanted.clone()
    }
}

/// The next step of the copier; none if it is gone. Never returns without a copy.
pub(super) async fn next_step(copy: Option<&mut CopyInProgress>) -> Option<CopyStep> {
    match copy {
        Some(copy) => copy.steps.recv().await,
        None => std::future::pending().await,
    }
}

impl Running {
    pub(super) fn begin_copy(&mut self) -> Result<PointInTimeReader, CopyError> {
        if self.closing.is_some() {
            return Err(CopyError::Closed);
        }
        if self.copy.as_ref().is_some_and(|copy| !copy.wanted.is_closed()) {
            return Err(CopyError::Busy);
        }
        // Its copier has just gone.
        self.end_copy(CopyError::Closed);
        let size_bytes = *self.task.size.borrow();
        let (steps, steps_in) = mpsc::channel(STEPS_MAX);
        let (wanted_out, wanted) = watch::channel(Ok(Vec::new()));
        let moment = PointInTimeCopy::new(size_bytes);
        let copy =
            CopyInProgress { moment, steps: steps_in, wanted: wanted_out, is_changed: false };
        self.copy = Some(copy);
        Ok(PointInTimeReader { size_bytes, steps, wanted })
    }

    /// Returns a request that need not wait for a copy.
    pub(super) fn pass(&mut self, now: Time, op: OpId, request: Io) -> Option<Io> {
        let Some(copy) = &mut self.copy else { return Some(request) };
        let passed = copy.moment.submit(now, op, request);
        copy.is_changed |= passed.is_none();
        passed
    }

    pub(super) fn on_copy_step(&mut self, step: Option<CopyStep>) {
        match step {
            Some(CopyStep::Read(submission)) => {
                // Ahead of the requests that wait for capacity: they may be writes that wait for this region.
                let now = self.now();
                let Submission { commands, sink } = submission;
                for command in commands {
                    let (op, request) = self.requests.begin(command, sink.clone());
                    self.submit(now, op, request);
                }
            }
            Some(CopyStep::Copied(region)) => {
                let now = self.now();
                if let Some(copy) = &mut self.copy {
                    copy.moment.copied(now, region, &mut self.released);
                    copy.is_changed = true;
                }
            }
            None => self.end_copy(CopyError::Closed),
        }
    }

    /// Ends the copy, if there is one, and releases all writes.
    pub(super) fn end_copy(&mut self, why: CopyError) {
        let Some(copy) = self.copy.take() else { return };
        // Publish the reason before closing the step channel, because the copier reads it when the channel closes.
        drop(copy.wanted.send_replace(Err(why)));
        copy.moment.end(&mut self.released);
    }

    /// When the copy must be aborted, if writes wait for it.
    pub(super) fn copy_due(&self) -> Option<Time> {
        self.copy.as_ref()?.moment.due()
    }

    /// Submits released requests, and publishes the wanted regions to the copier.
    pub(super) fn resume_after_copies(&mut self) {
        if self.copy.is_none() && self.released.is_empty() {
            return;
        }
        let now = self.now();
        if self.copy_due().is_some_and(|due| now >= due) {
            tracing::warn!("aborting an export: it has blocked writes for too long");
            self.end_copy(CopyError::TooSlow);
        }
        // The rest follows as the core completes other requests; nothing new is accepted until then.
        while self.task.core.has_room()
            && let Some((op, request)) = self.released.pop_front()
        {
            self.submit(now, op, request);
        }
        if let Some(copy) = &mut self.copy
            && std::mem::take(&mut copy.is_changed)
        {
            let wanted = Ok(copy.moment.wanted());
            copy.wanted.send_if_modified(|known| {
                let is_news = *known != wanted;
                *known = wanted;
                is_news
            });
        }
    }
}

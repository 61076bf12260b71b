//! The calls of a restoring volume: reads of its snapshot, and reports to the control plane. Any member serves both.

use crate::control::{ControlError, ControlPlane};
use crate::device::IoError;
use crate::encryption::VolumeCipher;
use crate::restore_report::{CALL_WITHIN, report};
use ashlar_client_core::Fence;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_proto::reason::Reason;
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use ashlar_types::{Generation, VolumeId};
use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const RETRY: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(200), max: Duration::from_secs(5) };
/// How long one member may take to read from the repository.
const READ_WITHIN: Duration = Duration::from_secs(30);

/// What a call has brought.
pub(super) enum SourceAnswer {
    /// The data at this offset; `None` if the fetch failed.
    Fetched(u64, Option<Bytes>),
    /// Ranges that hold data, up to this offset.
    Listed(Vec<Range<u64>>, u64),
    /// The restore is going on.
    Restoring { has_header: bool },
    /// The control plane knows that it has finished.
    Finished,
    /// The attachment has ended.
    Ended(IoError),
    /// Nothing new.
    Nothing,
}

enum SourceReply {
    Read(Range<u64>, Result<v1::ReadSnapshotResponse, ControlError>),
    Diff(Result<v1::DiffSnapshotsResponse, ControlError>),
    Report(Result<Option<v1::VolumeRestore>, ControlError>),
}

/// The calls in progress. A failed one is answered after a backoff.
pub(super) struct RestoreSource {
    control: ControlPlane,
    volume: VolumeId,
    generation: Generation,
    /// A snapshot of an encrypted volume holds ciphertext.
    cipher: Option<Arc<VolumeCipher>>,
    /// Id of the snapshot; known from the first report on.
    snapshot: String,
    calls: FuturesUnordered<BoxFuture<'static, (ControlPlane, SourceReply)>>,
    backoff: Backoff,
    /// Where the listing continues; `None` while a page is on its way, and after the last.
    listing: Option<u64>,
    listed: u64,
    is_reporting: bool,
    /// Why the last read of the snapshot failed.
    waits_for: String,
}

impl RestoreSource {
    pub(super) fn new(
        (control, volume, generation): (ControlPlane, VolumeId, Generation),
        cipher: Option<Arc<VolumeCipher>>,
    ) -> Self {
        Self {
            control,
            volume,
            generation,
            cipher,
            snapshot: String::new(),
            calls: FuturesUnordered::new(),
            backoff: Backoff::new(RETRY),
            listing: Some(0),
            listed: 0,
            is_reporting: false,
            waits_for: String::new(),
        }
    }

    pub(super) fn fetch(&mut self, range: Range<u64>) {
        let (snapshot, offset, length) =
            (self.snapshot.clone(), range.start, range.end - range.start);
        self.read(v1::ReadSnapshotRequest { snapshot, offset, length }, |reply| {
            SourceReply::Read(range, reply)
        });
    }

    /// Asks for the next page of the snapshot's data, unless one is on its way.
    pub(super) fn list(&mut self) {
        if let Some(offset) = self.listing.take() {
            let request = v1::DiffSnapshotsRequest {
                snapshot: self.snapshot.clone(),
                offset,
                ..Default::default()
            };
            self.read(request, SourceReply::Diff);
        }
    }

    fn read<R: Rpc>(
        &mut self,
        request: R,
        reply: impl FnOnce(Result<R::Reply, ControlError>) -> SourceReply + Send + 'static,
    ) {
        let (mut control, mut backoff) = (self.control.clone(), self.backoff);
        // Short at first, so that a cause is soon known; a slow repository gets more time.
        let within = (CALL_WITHIN / 2 * (backoff.attempts() + 1)).min(READ_WITHIN);
        self.calls.push(Box::pin(async move {
            let result = control.call(within, within, &request).await;
            if result.is_err() {
                let wait = backoff.next_wait(SeededRng::system().next_u64());
                tokio::time::sleep(wait).await;
            }
            (control, reply(result))
        }));
    }

    /// Reports how much is absent, unless a report is on its way.
    pub(super) fn report(&mut self, absent_bytes: Option<u64>) {
        if std::mem::replace(&mut self.is_reporting, true) {
            return;
        }
        let (volume, generation) = (self.volume.to_string(), self.generation.0);
        let waits_for = self.waits_for.clone();
        let request = v1::ReportRestoreRequest {
            volume,
            generation,
            // Only a prepared volume is opened, which a control plane may have forgotten.
            prepared: true,
            absent_bytes,
            waits_for,
        };
        let mut control = self.control.clone();
        self.calls.push(Box::pin(async move {
            let result = report(&mut control, &request).await;
            (control, SourceReply::Report(result))
        }));
    }

    /// Waits for the next answer. Cancelling it loses nothing.
    pub(super) async fn next(&mut self) -> SourceAnswer {
        let Some((control, reply)) = self.calls.next().await else {
            return std::future::pending().await;
        };
        // It knows which member answered last.
        self.control = control;
        match reply {
            SourceReply::Read(range, result) => {
                let data = result.map(|reply| reply.data).map_err(|error| error.to_string());
                let is_whole =
                    |data: &Bytes| [0, range.end - range.start].contains(&(data.len() as u64));
                let data = data.and_then(|data| {
                    Some(data).filter(is_whole).ok_or("a reply has the wrong length".into())
                });
                let data = data.map(|data| {
                    self.cipher
                        .as_ref()
                        .map(|cipher| cipher.decrypt(range.start, &data))
                        .unwrap_or(data)
                });
                SourceAnswer::Fetched(range.start, self.note(data))
            }
            SourceReply::Diff(result) => {
                let Some(page) = self.note(result.map_err(|error| error.to_string())) else {
                    self.listing = Some(self.listed);
                    return SourceAnswer::Nothing;
                };
                self.listing = Some(page.next_offset).filter(|next| *next > 0);
                self.listed = self.listing.unwrap_or(u64::MAX);
                let data = page.ranges.iter().filter(|range| !range.hole);
                let data =
                    data.map(|range| range.offset..range.offset.saturating_add(range.length));
                SourceAnswer::Listed(data.collect(), self.listed)
            }
            SourceReply::Report(result) => self.on_reported(result),
        }
    }

    fn note<T>(&mut self, result: Result<T, String>) -> Option<T> {
        match &result {
            Ok(_) => {
                self.backoff.reset();
                self.waits_for.clear();
            }
            Err(error) => {
                self.backoff.next_wait(0);
                let cause = format!("cannot read snapshot {}: {error}", self.snapshot);
                if std::mem::replace(&mut self.waits_for, cause).is_empty() {
                    tracing::warn!(volume = %self.volume, "absent parts wait: {}", self.waits_for);
                }
            }
        }
        result.ok()
    }

    fn on_reported(
        &mut self,
        result: Result<Option<v1::VolumeRestore>, ControlError>,
    ) -> SourceAnswer {
        self.is_reporting = false;
        match result {
            Ok(None) => SourceAnswer::Finished,
            Ok(Some(restore)) if !restore.prepared => SourceAnswer::Nothing,
            Ok(Some(restore)) => {
                self.snapshot = restore.source;
                SourceAnswer::Restoring { has_header: restore.has_header }
            }
            Err(ControlError::Refused(error)) if error.reason == Reason::Fenced => {
                let current = error.metadata.get("current").and_then(|text| text.parse().ok());
                let (current, ours) =
                    (current.map_or(self.generation.next(), Generation), self.generation);
                SourceAnswer::Ended(IoError::Fenced(Fence::Generation { current, ours }))
            }
            Err(error) if error.reason() == Some(Reason::VolumeNotFound) => {
                SourceAnswer::Ended(IoError::Fenced(Fence::Deleted))
            }
            Err(error) => {
                tracing::info!(%error, "cannot report on the restore");
                SourceAnswer::Nothing
            }
        }
    }
}

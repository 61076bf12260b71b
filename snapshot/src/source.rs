//! What an upload reads: one volume as it was at a cut. Nodes provide it (`cut/`); tests provide their own.

use crate::SnapshotError;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::ops::Range;

/// A volume at one moment. Offsets are bytes of the volume, and multiples of 4 KiB.
pub(crate) trait UploadSource: Send + Sync {
    /// Starts to read a chunk, from its next view if it was opened before. Returns, in order, the ranges that may
    /// differ from the parent snapshot; everything else equals the parent, or zeros if there is none.
    ///
    /// Fails with [`SnapshotError::ViewLost`] if no view of the chunk is left.
    fn open(&self, chunk: u64) -> BoxFuture<'_, Result<Vec<CandidateRange>, SnapshotError>>;

    /// Reads at most 1 MiB of an open chunk; holes read as zeros. Several reads may be in flight.
    ///
    /// After [`SnapshotError::ViewLost`] the caller drops all that it has read of the chunk, and opens it again.
    fn read(&self, range: Range<u64>) -> BoxFuture<'_, Result<Bytes, SnapshotError>>;

    /// The chunk is uploaded: its views are no longer needed.
    fn close(&self, chunk: u64);

    /// After the last chunk: what the next cut must know of this one to trust the nodes' marks. The manifest keeps it.
    fn basis(&self) -> Vec<u8>;
}

/// A range that may have changed since the parent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CandidateRange {
    pub(crate) range: Range<u64>,
    /// It is known to read as zeros, so it need not be read.
    pub(crate) hole: bool,
}

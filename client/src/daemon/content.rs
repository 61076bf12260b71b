//! Searches the volume for content, for a command that is about to format it.
//!
//! Holes are skipped without reading them; allocated blocks are read up to the first non-zero byte. Each request is
//! time-limited and returns the position reached, from which the client continues.

use super::control_socket::{self, ControlReply, ControlRequest};
use super::{ANSWER_WITHIN, CONTROL_SOCKET, DaemonError};
use crate::device::{BlockDevice, Io, IoError, Piece};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::{Duration, Instant};

/// Range of one query for holes.
const BLOCK_STATUS_BYTES: u64 = 1 << 30;
/// Largest read.
const READ_BYTES: u64 = 1 << 20;
/// Time limit of the search per request.
const LOOK_WITHIN: Duration = Duration::from_secs(1);

/// Result of a search for content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SearchResult {
    /// Everything from the start of the search to this byte is zero.
    zero_until: u64,
    /// That byte is not zero.
    found: bool,
    /// The search has reached the end of the volume.
    over: bool,
}

/// Searches for the first non-zero byte at or after `from`.
pub(super) async fn find_data(device: &BlockDevice, from: u64) -> Result<SearchResult, IoError> {
    let until = Instant::now() + LOOK_WITHIN;
    let mut at = from;
    while at < device.size_bytes() {
        if Instant::now() >= until {
            return Ok(SearchResult { zero_until: at, found: false, over: false });
        }
        let len = shorter(device.size_bytes() - at, BLOCK_STATUS_BYTES);
        // Only the first run: reading one with data may take long.
        let status = device.ask(Io::Survey { offset: at, len }).await?;
        let is_hole = |piece: &&Piece| piece.data.is_none();
        let hole: u64 =
            status.pieces.iter().take_while(is_hole).map(|piece| u64::from(piece.len)).sum();
        at += hole;
        if hole > 0 {
            continue;
        }
        let run = status.pieces.first().map_or(len, |piece| piece.len);
        let len = shorter(u64::from(run), READ_BYTES);
        let content = device.ask(Io::Read { offset: at, len }).await?.into_bytes();
        if let Some(first) = content.iter().position(|byte| *byte != 0) {
            return Ok(SearchResult { zero_until: at + first as u64, found: true, over: false });
        }
        at += u64::from(len);
    }
    Ok(SearchResult { zero_until: at, found: false, over: true })
}

/// The smaller one; `most` fits in 32 bits.
fn shorter(bytes: u64, most: u64) -> u32 {
    u32::try_from(bytes.min(most)).unwrap_or(u32::MAX)
}

/// The first non-zero byte at or after `from` of the volume that this folder's daemon serves.
///
/// # Errors
/// There is no daemon, or it cannot read the volume.
pub(crate) fn first_content(state_dir: &Path, mut from: u64) -> Result<Option<u64>, DaemonError> {
    loop {
        let question = ControlRequest::Content { from };
        let socket = state_dir.join(CONTROL_SOCKET);
        match control_socket::ask(&socket, question, ANSWER_WITHIN)? {
            ControlReply::Content(SearchResult { found: true, zero_until, .. }) => {
                return Ok(Some(zero_until));
            }
            ControlReply::Content(SearchResult { over: true, .. }) => return Ok(None),
            ControlReply::Content(SearchResult { zero_until, .. }) => from = zero_until,
            ControlReply::Failed(reason) => return Err(DaemonError::Refused(reason)),
            ControlReply::Status(_)
            | ControlReply::Counts(_)
            | ControlReply::Machine(_)
            | ControlReply::Device(_)
            | ControlReply::Ended(_)
            | ControlReply::Stuck(_)
            | ControlReply::NotFenced(_) => {
                return Err(DaemonError::Refused("unexpected reply type".to_owned()));
            }
        }
    }
}

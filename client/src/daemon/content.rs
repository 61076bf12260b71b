//! Searches the volume for content, for a command that is about to format it.
//!
//! Holes are skipped without reading them; allocated blocks are read up to the first non-zero byte. Each request is
//! time-limited and returns the position reached, from which the client continues.

use super::control_socket::PendingCommand;
use crate::daemon_api::protocol::{ControlReply, SearchResult};
use crate::device::{BlockDevice, Io, IoError, Piece};
use ashlar_env::task::spawn_named;
use std::time::{Duration, Instant};

/// Range of one query for holes.
const BLOCK_STATUS_BYTES: u64 = 1 << 30;
/// Largest read.
const READ_BYTES: u64 = 1 << 20;
/// Time limit of the search per request.
const LOOK_WITHIN: Duration = Duration::from_secs(1);

/// Answers a request for a search on another task, because the daemon must answer other requests meanwhile.
pub(super) fn spawn_search(device: BlockDevice, from: u64, request: PendingCommand) {
    spawn_named("client-content", async move {
        let looked = find_data(&device, from).await;
        let reply =
            looked.map_or_else(|e| ControlReply::Failed(e.to_string()), ControlReply::Content);
        request.reply(reply);
    });
}

/// Searches for the first non-zero byte at or after `from`.
async fn find_data(device: &BlockDevice, from: u64) -> Result<SearchResult, IoError> {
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

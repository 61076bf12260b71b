//! Sends a point-in-time copy of the volume to `ashlar volume export`, while programs keep writing.
//!
//! The command sends `{"ask":"export"}` on the control socket. For each region it receives a line of JSON, followed by
//! the region's data. Regions that writes wait for are sent at once; the others follow in sequence, under flow control:
//! the command sends grants, 8-byte numbers that each give the first volume offset that it does not accept yet.
//!
//! Writes wait until a region has been read, not until the command has received it. They also wait for the command only
//! if its backlog reaches [`WANTED_BYTES_MAX`], and then not for long (`client/core/src/point_in_time.rs`).

use crate::daemon_api::error::DaemonError;
use crate::daemon_api::protocol::{ANSWER_WITHIN, CONTROL_SOCKET, NOT_A_QUESTION};
use crate::device::{Content, Piece};
use crate::task::{CopyError, CopyStarter, PointInTimeReader};
use ashlar_client_core::REGION_BYTES;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, VecDeque};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream as BlockingStream;
use std::path::Path;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::watch;

/// Maximum number of regions read concurrently.
const COPIES_MAX: usize = 16;
/// The same limit for regions that no write waits for.
const BACKGROUND_REGIONS_MAX: usize = 8;
/// Limit of buffered data that the command has not received, while writes wait for more regions.
const WANTED_BYTES_MAX: u64 = 64 << 20;
/// The same limit while no write waits.
const BACKGROUND_BYTES_MAX: u64 = 16 << 20;
/// Longest line: a region has at most 256 runs.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// The line that asks for a copy.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "lowercase")]
enum ExportRequest {
    Export,
}

/// A line of the answer.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum CopyLine {
    /// The point in time is fixed. Carries the volume's size in bytes.
    Begun(u64),
    /// A region; its data follows.
    Region(RegionHead),
    /// All regions were sent.
    Complete,
    /// The copy could not start, or was aborted. Earlier releases also send this for any unknown request.
    Failed(String),
}

#[derive(Debug, Serialize, Deserialize)]
struct RegionHead {
    /// First byte.
    at: u64,
    /// Lengths in bytes, and whether there is data; otherwise the run is zero.
    runs: Vec<(u32, bool)>,
}

/// Whether a request on the control socket is for [`serve`].
pub(super) fn is_wanted(line: &[u8]) -> bool {
    serde_json::from_slice::<ExportRequest>(line).is_ok()
}

/// Sends a copy until it is complete or the command disconnects.
pub(super) async fn serve(stream: UnixStream, copy_starter: &CopyStarter) -> io::Result<()> {
    let (from, mut to) = stream.into_split();
    let reader = match copy_starter.begin().await {
        Ok(reader) => reader,
        Err(error) => {
            return to.write_all(&to_line(&CopyLine::Failed(error.to_string()))?).await;
        }
    };
    let (grant, granted) = watch::channel(0);
    let mut sending = CopySender { regions: reader.regions(), ..CopySender::default() };
    sending.push(to_line(&CopyLine::Begun(reader.size_bytes))?);
    tokio::select! {
        gone = listen(from, grant) => gone,
        sent = sending.run(reader, granted, &mut to) => sent,
    }
}

/// Receives grants until the command disconnects.
async fn listen(mut from: OwnedReadHalf, grant: watch::Sender<u64>) -> io::Result<()> {
    loop {
        grant.send_replace(from.read_u64_le().await?);
    }
}

fn to_line(line: &CopyLine) -> io::Result<Bytes> {
    let mut text = serde_json::to_vec(line)?;
    text.push(b'\n');
    Ok(text.into())
}

/// A copy that is being sent.
#[derive(Debug, Default)]
struct CopySender {
    regions: u64,
    /// The next region in sequence: all earlier ones are copied or being copied.
    next: u64,
    /// Later regions that were copied out of sequence.
    ahead: BTreeSet<u64>,
    /// Data not yet sent to the command.
    out: VecDeque<Bytes>,
    out_bytes: u64,
}

impl CopySender {
    async fn run(
        &mut self,
        reader: PointInTimeReader,
        granted: watch::Receiver<u64>,
        to: &mut OwnedWriteHalf,
    ) -> io::Result<()> {
        let last = match self.copy_all(&reader, granted, to).await? {
            Ok(()) => CopyLine::Complete,
            Err(error) => CopyLine::Failed(error.to_string()),
        };
        // No write waits while the command receives the rest.
        drop(reader);
        self.push(to_line(&last)?);
        while !self.out.is_empty() {
            self.write(to).await?;
        }
        Ok(())
    }

    /// Returns when all regions are copied, or on an error; the last ones may not have been sent yet.
    async fn copy_all(
        &mut self,
        reader: &PointInTimeReader,
        mut granted: watch::Receiver<u64>,
        to: &mut OwnedWriteHalf,
    ) -> io::Result<Result<(), CopyError>> {
        let mut news = reader.news();
        let mut copies = FuturesUnordered::new();
        loop {
            let wanted = match reader.wanted() {
                Ok(wanted) => wanted,
                Err(error) => return Ok(Err(error)),
            };
            let until = *granted.borrow();
            while let Some(region) = self.next_region(copies.len(), &wanted, until) {
                copies.push(async move { (region, reader.copy(region).await) });
            }
            if copies.is_empty() && self.next == self.regions {
                return Ok(Ok(()));
            }
            tokio::select! {
                Some((region, copied)) = copies.next() => match copied {
                    Ok(content) => self.push_region(region, content)?,
                    Err(error) => return Ok(Err(error)),
                },
                written = self.write(to) => written?,
                changed = news.changed() => if changed.is_err() {
                    return Ok(Err(CopyError::Closed));
                },
                changed = granted.changed() => if changed.is_err() {
                    return Err(io::ErrorKind::BrokenPipe.into());
                },
            }
        }
    }

    /// The region to copy next, if the limits allow one.
    fn next_region(&mut self, under_way: usize, wanted: &[u64], granted: u64) -> Option<u64> {
        while self.ahead.remove(&self.next) {
            self.next += 1;
        }
        let bytes = self.out_bytes + under_way as u64 * REGION_BYTES;
        let is_new = |region: &&u64| **region >= self.next && !self.ahead.contains(*region);
        if let Some(region) = wanted.iter().find(is_new).copied() {
            let has_room = under_way < COPIES_MAX && bytes < WANTED_BYTES_MAX;
            return has_room.then(|| {
                self.ahead.insert(region);
                region
            });
        }
        let is_granted = self.next < self.regions && self.next * REGION_BYTES < granted;
        let has_room = under_way < BACKGROUND_REGIONS_MAX && bytes < BACKGROUND_BYTES_MAX;
        (is_granted && has_room).then(|| {
            self.next += 1;
            self.next - 1
        })
    }

    fn push_region(&mut self, region: u64, content: Content) -> io::Result<()> {
        let runs = content.pieces.iter().map(|piece| (piece.len, piece.data.is_some())).collect();
        let head = RegionHead { at: region * REGION_BYTES, runs };
        self.push(to_line(&CopyLine::Region(head))?);
        content.pieces.into_iter().filter_map(|piece| piece.data).for_each(|data| self.push(data));
        Ok(())
    }

    fn push(&mut self, bytes: Bytes) {
        self.out_bytes += bytes.len() as u64;
        self.out.push_back(bytes);
    }

    /// Writes as much as the socket accepts. Never returns if there is nothing to write.
    async fn write(&mut self, to: &mut OwnedWriteHalf) -> io::Result<()> {
        let Some(front) = self.out.front_mut() else { return std::future::pending().await };
        self.out_bytes -= to.write_buf(front).await? as u64;
        if front.is_empty() {
            self.out.pop_front();
        }
        Ok(())
    }
}

/// A point-in-time copy of an attached volume, streamed from its attach daemon. Ends when dropped.
#[derive(Debug)]
pub struct VolumeCopy {
    stream: BufReader<BlockingStream>,
    size_bytes: u64,
}

/// A part of a [`VolumeCopy`].
#[derive(Debug)]
pub struct CopiedRegion {
    /// Its first byte in the volume.
    pub offset: u64,
    /// Its bytes.
    pub content: Content,
}

/// Flow control for regions sent in sequence. Regions that writes wait for need no grant.
#[derive(Debug)]
pub struct CopyGrants(BlockingStream);

impl CopyGrants {
    /// Grants everything before this volume offset.
    ///
    /// # Errors
    /// The daemon is gone.
    pub fn until(&mut self, byte: u64) -> io::Result<()> {
        self.0.write_all(&byte.to_le_bytes())
    }
}

impl VolumeCopy {
    /// Bytes of each region; the last one may have fewer.
    pub const REGION_BYTES: u64 = REGION_BYTES;

    /// Starts a point-in-time copy of the volume that this folder's daemon serves. It contains every write acknowledged
    /// before the call, and none started later.
    ///
    /// # Errors
    /// There is no daemon, or it rejects the request.
    pub fn begin(state_dir: &Path) -> Result<Self, DaemonError> {
        let socket = state_dir.join(CONTROL_SOCKET);
        let ask = || -> io::Result<(Self, CopyLine)> {
            let mut stream = BlockingStream::connect(&socket)?;
            stream.set_read_timeout(Some(ANSWER_WITHIN))?;
            let mut line = serde_json::to_vec(&ExportRequest::Export)?;
            line.push(b'\n');
            stream.write_all(&line)?;
            let mut copy = Self { stream: BufReader::new(stream), size_bytes: 0 };
            let answer = copy.read_line()?;
            // No timeout: a region arrives only when the nodes have answered.
            copy.stream.get_ref().set_read_timeout(None)?;
            Ok((copy, answer))
        };
        match ask().map_err(|cause| DaemonError::Ask { socket: socket.clone(), cause })? {
            (copy, CopyLine::Begun(size_bytes)) => Ok(copy.of_size(size_bytes)),
            (_, CopyLine::Failed(why)) if why.starts_with(NOT_A_QUESTION) => {
                let why = "it runs an earlier release, which cannot export an attached volume; restart it";
                Err(DaemonError::Refused(why.to_owned()))
            }
            (_, CopyLine::Failed(why)) => Err(DaemonError::Refused(why)),
            (_, CopyLine::Region(_) | CopyLine::Complete) => {
                Err(DaemonError::Refused("unexpected reply type".to_owned()))
            }
        }
    }

    fn of_size(mut self, size_bytes: u64) -> Self {
        self.size_bytes = size_bytes;
        self
    }

    /// Size of the volume at the point in time.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// The handle for grants; no region is sent in sequence before the first grant.
    ///
    /// # Errors
    /// Out of file descriptors.
    pub fn grants(&self) -> io::Result<CopyGrants> {
        self.stream.get_ref().try_clone().map(CopyGrants)
    }

    /// Waits for the next region; each arrives once, in any order. None after the last one.
    ///
    /// # Errors
    /// The daemon is gone, or could not complete the copy: the regions received so far are then unusable.
    pub fn next_region(&mut self) -> io::Result<Option<CopiedRegion>> {
        let malformed = || io::Error::from(io::ErrorKind::InvalidData);
        let head = match self.read_line()? {
            CopyLine::Region(head) => head,
            CopyLine::Complete => return Ok(None),
            CopyLine::Failed(why) => return Err(io::Error::other(why)),
            CopyLine::Begun(_) => return Err(malformed()),
        };
        if head.runs.iter().map(|(len, _)| u64::from(*len)).sum::<u64>() > REGION_BYTES {
            return Err(malformed());
        }
        let mut content = Content::default();
        for (len, has_data) in head.runs {
            let mut data = vec![0; if has_data { len as usize } else { 0 }];
            self.stream.read_exact(&mut data).map_err(daemon_exited_error)?;
            content.pieces.push(Piece { len, data: has_data.then(|| data.into()) });
        }
        Ok(Some(CopiedRegion { offset: head.at, content }))
    }

    fn read_line(&mut self) -> io::Result<CopyLine> {
        let mut line = Vec::new();
        (&mut self.stream)
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line)
            .map_err(daemon_exited_error)?;
        if !line.ends_with(b"\n") && (line.len() as u64) < LINE_BYTES_MAX {
            return Err(daemon_exited_error(io::ErrorKind::UnexpectedEof.into()));
        }
        Ok(serde_json::from_slice(&line)?)
    }
}

/// Reports that the daemon has exited, at whatever point in its reply that happened.
fn daemon_exited_error(error: io::Error) -> io::Error {
    if !matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset) {
        return error;
    }
    io::Error::new(io::ErrorKind::UnexpectedEof, "the attach daemon has exited")
}

impl Drop for VolumeCopy {
    fn drop(&mut self) {
        // Grants may keep the connection open.
        drop(self.stream.get_ref().shutdown(Shutdown::Both));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regions_that_writes_wait_for_come_before_their_turn_and_only_once() {
        let mut sending = CopySender { regions: 6, ..CopySender::default() };
        assert_eq!(sending.next_region(0, &[], 0), None, "nothing is granted");
        assert_eq!(sending.next_region(0, &[3, 1], 0), Some(3));
        assert_eq!(sending.next_region(1, &[3, 1], 0), Some(1));
        assert_eq!(sending.next_region(2, &[3, 1], 0), None);
        let all = 6 * REGION_BYTES;
        let rest = std::iter::from_fn(|| sending.next_region(0, &[3], all));
        assert_eq!(rest.collect::<Vec<_>>(), [0, 2, 4, 5]);
        assert_eq!(sending.next, 6);
    }

    #[test]
    fn a_slow_command_stops_what_comes_in_turn_before_what_writes_wait_for() {
        let mut sending = CopySender { regions: 100, ..CopySender::default() };
        sending.out_bytes = BACKGROUND_BYTES_MAX;
        assert_eq!(sending.next_region(0, &[], u64::MAX), None);
        assert_eq!(sending.next_region(0, &[9], u64::MAX), Some(9));
        sending.out_bytes = WANTED_BYTES_MAX;
        assert_eq!(sending.next_region(0, &[8], u64::MAX), None);
    }

    #[test]
    fn the_request_is_no_other_one() {
        assert!(is_wanted(b"{\"ask\":\"export\"}"));
        assert!(!is_wanted(b"{\"ask\":\"status\"}") && !is_wanted(b""));
    }

    #[test]
    fn a_daemon_that_dies_in_the_middle_of_its_answer_is_said_to_have_ended() {
        let head = RegionHead { at: 0, runs: vec![(4096, true)] };
        let line = to_line(&CopyLine::Region(head)).unwrap();
        for sent in [0, 5, line.len()] {
            let (mut daemon, command) = BlockingStream::pair().unwrap();
            daemon.write_all(&line[..sent]).unwrap();
            daemon.shutdown(Shutdown::Write).unwrap();
            let mut copy = VolumeCopy { stream: BufReader::new(command), size_bytes: 4096 };
            assert_eq!(copy.next_region().unwrap_err().to_string(), "the attach daemon has exited");
        }
    }
}

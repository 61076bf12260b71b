//! Compresses mirrored writes and rebuilds on the replication network, while that pays.
//!
//! Each frame is compressed alone, so its length says nothing about another volume. It is verified as usual once it is
//! expanded. The work is done on the node's loop, so it gets a share of the time, and little for content that resists.

use super::connection::CloseReason;
use crate::identity::ZoneIdentity;
use ashlar_proto::frame::{
    BODY_BYTES_MAX, Frame, FrameQueue, HEADER_BYTES, next_frame, push_message,
};
use ashlar_types::Time;
use ashlar_types::level::Feature;
use ashlar_types::limit::IO_BYTES_MAX;
use ashlar_types::message::data::DataMessage;
use bytes::{Bytes, BytesMut};
use std::io::Write;
use std::time::{Duration, Instant};

const SETTING: &str = "node.compress_cpu_percent";
const PERCENT_DEFAULT: u32 = 25;
/// A tick that comes later shows that the loop has no time to spare.
const LATE_TICK: Duration = Duration::from_millis(150);
/// Time that saves nothing counts this many times.
const WASTE_WEIGHT: u32 = 25;

#[derive(Debug, Default)]
pub(crate) struct FrameCompressor {
    ticked: Time,
    /// The share of the last tick, and the time that is not paid for yet.
    allowed: Duration,
    spent: Duration,
    saved: usize,
    pub(super) saved_in_all: u64,
}

impl FrameCompressor {
    pub(crate) fn on_tick(&mut self, now: Time, zone: &ZoneIdentity) {
        let passed = now.since(std::mem::replace(&mut self.ticked, now));
        let percent = zone.config.borrow().values.get(SETTING).and_then(|text| text.parse().ok());
        self.spent = self.spent.saturating_sub(self.allowed);
        self.allowed = match zone.level().allows(Feature::CompressedFrames) && passed < LATE_TICK {
            true => passed * percent.unwrap_or(PERCENT_DEFAULT) / 100,
            false => Duration::ZERO,
        };
    }

    /// The bytes that were saved since the last call.
    pub(crate) fn take_saved(&mut self) -> usize {
        std::mem::take(&mut self.saved)
    }

    /// The message's frame, if that becomes at least an eighth shorter.
    pub(super) fn compress(&mut self, message: &DataMessage) -> Option<Bytes> {
        let (DataMessage::Mirror { data, .. } | DataMessage::Copy { data, .. }) = message else {
            return None;
        };
        if self.spent >= self.allowed || data.data.is_empty() {
            return None;
        }
        let (began, mut queue, mut frame) = (Instant::now(), FrameQueue::default(), Vec::new());
        push_message(message, &mut queue);
        queue.write(|slices| frame.write_vectored(slices)).ok()?;
        let packed =
            zstd::bulk::compress(&frame, 1).ok().filter(|it| it.len() <= data.data.len() / 8 * 7);
        // The thread may have been descheduled meanwhile.
        self.spent +=
            (began.elapsed() * if packed.is_some() { 1 } else { WASTE_WEIGHT }).min(LATE_TICK);
        let packed = packed?;
        self.saved += data.data.len() - packed.len();
        self.saved_in_all += (data.data.len() - packed.len()) as u64;
        Some(packed.into())
    }
}

pub(super) fn expand(packed: &[u8]) -> Result<DataMessage, CloseReason> {
    let malformed = || CloseReason::Violation("malformed compressed frame");
    let length = zstd::zstd_safe::get_frame_content_size(packed)
        .ok()
        .flatten()
        .and_then(|it| usize::try_from(it).ok());
    let length = length
        .filter(|length| *length <= HEADER_BYTES + BODY_BYTES_MAX + IO_BYTES_MAX)
        .ok_or_else(malformed)?;
    let mut frame = BytesMut::from(Bytes::from(
        zstd::bulk::decompress(packed, length).map_err(|_| malformed())?,
    ));
    match next_frame(&mut frame)? {
        Some(Frame::Message(message @ (DataMessage::Mirror { .. } | DataMessage::Copy { .. })))
            if frame.is_empty() =>
        {
            Ok(message)
        }
        _ => Err(malformed()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_frame_or_expands_too_far_is_refused() {
        let packed = |length| zstd::bulk::compress(&vec![0; length], 1).unwrap();
        for wrong in [Vec::new(), vec![7; 100], packed(0), packed(4_096)] {
            assert!(expand(&wrong).is_err_and(|end| end.is_misbehaviour()));
        }
        assert!(matches!(expand(&packed(8 * IO_BYTES_MAX)), Err(CloseReason::Violation(_))));
    }
}

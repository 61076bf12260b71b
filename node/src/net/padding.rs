//! Pads beat connections with full-size packets, to detect MTU black holes.
//!
//! A path with a wrong MTU delivers small packets and drops large ones. Beats alone would report it as healthy while no
//! write gets through. Behind padding they stall as data does, so the path is marked down and the other one is used.

use ashlar_types::message::data::DataMessage;
use ashlar_types::{BlockRange, RequestId};

/// Largest packet size on real networks. Only loopback exceeds it, and needs no test.
const JUMBO_BYTES: u32 = 9_216;

/// Encoded size of a run of blocks in a frame.
const RUN_BYTES: u32 = 8;

/// A message that fills a TCP segment of this size, and that every release ignores on a beat connection.
pub(super) fn padding(segment_bytes: u32) -> Option<DataMessage> {
    let range = BlockRange { first: 0, count: 1 };
    let runs = (segment_bytes <= JUMBO_BYTES).then(|| segment_bytes.div_ceil(RUN_BYTES))?;
    Some(DataMessage::BlockStatusReply {
        id: RequestId(0),
        range,
        written: vec![range; runs as usize],
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_proto::frame::{FrameQueue, push_message};

    #[test]
    fn padding_fills_a_segment_and_hardly_more() {
        for segment in [536, 1_448, 8_948] {
            let mut queue = FrameQueue::default();
            push_message(&padding(segment).unwrap(), &mut queue);
            let bytes = u32::try_from(queue.waiting_bytes()).unwrap();
            assert!((segment..segment + 64).contains(&bytes), "{bytes} for {segment}");
        }
        assert_eq!(padding(32_768), None);
    }
}

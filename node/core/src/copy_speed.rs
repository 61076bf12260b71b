//! How fast the networks and disks between a source and its learner are, so that copies can take a share of that
//! (`copy_pace.rs`).
//!
//! A learner may delay the acknowledgement of a deferrable copy, so its round trip says nothing. Now and then a copy is
//! therefore sent as a **probe**, which is acknowledged at once. The source passes the result on in the number of each
//! copy, so that both ends use the same speed.
//!
//! A single probe can be too fast, because of a write cache or the burst allowance of a shaped link. It can be too slow,
//! because it has waited behind requests. So the speed follows the probes in limited steps.

use alloc::collections::BTreeMap;
use ashlar_types::NodeId;
use core::time::Duration;

/// One of this many full-length copies to a node is a probe.
const PROBE_EVERY: u8 = 16;
/// A probe may raise any speed to this one, at which copies get about their default minimum.
const MIBS_AT_ONCE: u16 = 64;
/// Otherwise it moves the speed by at most one of this many parts. The speed settles where a sixth of the probes is
/// faster. A shaped link shows its limit only when it is congested, so a slow rise keeps that rare.
const RISE_PARTS: u16 = 32;
const FALL_PARTS: u16 = 5 * RISE_PARTS;
/// Until the first probe is slower, the speed rises faster.
const FIRST_RISE_PARTS: u16 = 4;
/// A probe that takes this many times too long has met congestion. Two in a row halve the speed.
const CONGESTED_BELOW: u16 = 4;

/// The parts of a copy's number on the wire. Learners of all releases echo them.
const DEFERRABLE_FLAG: u64 = 1 << 63;
const PROBE_FLAG: u64 = 1 << 62;
const SPEED_SHIFT: u32 = 46;

/// MiB per second that full-length copies reach one at a time; 0: unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CopySpeed(pub(crate) u16);

impl CopySpeed {
    pub(crate) const fn bytes_per_second(self) -> u64 {
        (self.0 as u64) << 20
    }
}

/// The speed to each node, whichever of its disks has the learner. One fill is too short to find it.
#[derive(Debug, Default)]
pub(crate) struct CopySpeeds(BTreeMap<NodeId, SpeedEstimate>);

#[derive(Debug, Default)]
struct SpeedEstimate {
    mibs: u16,
    /// Whether the last probe met congestion.
    was_congested: bool,
    /// Whether any probe was slower than the estimate.
    was_too_high: bool,
    copies_since_probe: u8,
}

impl CopySpeeds {
    /// Counts a full-length copy that is sent. Returns whether it is a probe.
    pub(crate) fn count_copy(&mut self, to: NodeId) -> bool {
        let copies = &mut self.0.entry(to).or_default().copies_since_probe;
        *copies = (*copies + 1) % PROBE_EVERY;
        *copies == 0
    }

    /// A probe was acknowledged. No time at all is beyond the resolution of the clock, and measures nothing.
    pub(crate) fn note_probe(&mut self, to: NodeId, bytes: usize, took: Duration) {
        let per_second = (bytes as u128 * 1_000_000_000).checked_div(took.as_nanos());
        let Some(per_second) = per_second else { return };
        let measured = u16::try_from(per_second >> 20).unwrap_or(u16::MAX);
        let SpeedEstimate { mibs, was_congested, was_too_high, .. } = self.0.entry(to).or_default();
        *was_too_high |= measured < *mibs;
        let is_congested = measured < *mibs / CONGESTED_BELOW;
        *mibs = if core::mem::replace(was_congested, is_congested) && is_congested {
            *mibs / 2
        } else {
            let parts = if *was_too_high { RISE_PARTS } else { FIRST_RISE_PARTS };
            let highest = mibs.saturating_add(*mibs / parts).max(MIBS_AT_ONCE);
            measured.clamp(*mibs - mibs.div_ceil(FALL_PARTS), highest)
        };
    }

    pub(crate) fn to(&self, node: NodeId) -> CopySpeed {
        CopySpeed(self.0.get(&node).map_or(0, |estimate| estimate.mibs))
    }
}

/// When a busy learner acknowledges a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyAckTiming {
    /// At once, after all earlier copies of the chunk.
    Prompt,
    /// When it is due.
    Deferrable,
    /// At once, before those that it holds back: to release them would cause a burst of copies.
    Probe,
    /// Once it has journalled that the fill has ended. This copy has no content, and follows all other acknowledgements.
    End,
}

/// The parts of the number in a `Copy` and its `CopyAck`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyNumber {
    /// Counts the copies of a primary. At 1 GiB/s it would overflow after five centuries.
    pub count: u64,
    pub(crate) ack: CopyAckTiming,
    pub(crate) speed: CopySpeed,
}

impl CopyNumber {
    pub(crate) const fn encode(self) -> u64 {
        let flag = match self.ack {
            CopyAckTiming::Prompt => 0,
            CopyAckTiming::Deferrable => DEFERRABLE_FLAG,
            CopyAckTiming::Probe => PROBE_FLAG,
            CopyAckTiming::End => DEFERRABLE_FLAG | PROBE_FLAG,
        };
        flag | (self.speed.0 as u64) << SPEED_SHIFT | self.count
    }

    /// Splits a number from the wire.
    #[must_use]
    pub const fn decode(number: u64) -> Self {
        Self {
            count: number & ((1 << SPEED_SHIFT) - 1),
            ack: match (number & DEFERRABLE_FLAG, number & PROBE_FLAG) {
                (0, 0) => CopyAckTiming::Prompt,
                (0, _) => CopyAckTiming::Probe,
                (_, 0) => CopyAckTiming::Deferrable,
                _ => CopyAckTiming::End,
            },
            speed: CopySpeed((number >> SPEED_SHIFT & 0xffff) as u16),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_speed_rises_slowly_after_a_slower_probe_and_halves_after_two_much_slower_ones() {
        let mut speeds = CopySpeeds::default();
        let seen = [0, 1, 1, 1, 1, 1, 1, 90, 15, 1, 90, 90, 1].map(|millis| {
            speeds.note_probe(NodeId(1), 1 << 20, Duration::from_millis(millis));
            speeds.to(NodeId(1)).0
        });
        assert_eq!(seen, [0, 64, 80, 100, 125, 156, 195, 193, 191, 196, 194, 97, 100]);
        assert_eq!(speeds.to(NodeId(2)), CopySpeed(0));
    }

    #[test]
    fn the_released_numbers_keep_their_meaning() {
        for (wire, ack) in [
            (0x0000_c000_0000_0007, CopyAckTiming::Prompt),
            (0x4000_c000_0000_0007, CopyAckTiming::Probe),
            (0x8000_c000_0000_0007, CopyAckTiming::Deferrable),
            (0xc000_c000_0000_0007, CopyAckTiming::End),
        ] {
            let number = CopyNumber { count: 7, ack, speed: CopySpeed(3) };
            assert_eq!((number.encode(), CopyNumber::decode(wire)), (wire, number));
        }
    }

    #[test]
    fn the_parts_of_a_number_do_not_overlap_and_earlier_releases_send_only_the_count() {
        let plain = CopyNumber { count: 7, ack: CopyAckTiming::Prompt, speed: CopySpeed(0) };
        assert_eq!(CopyNumber::decode(7), plain);
        for number in [
            CopyNumber { count: (1 << SPEED_SHIFT) - 1, ..plain },
            CopyNumber { ack: CopyAckTiming::Deferrable, ..plain },
            CopyNumber { ack: CopyAckTiming::Probe, ..plain },
            CopyNumber { speed: CopySpeed(u16::MAX), ..plain },
        ] {
            assert_eq!(CopyNumber::decode(number.encode()), number);
        }
    }
}

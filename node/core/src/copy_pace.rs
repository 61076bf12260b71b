//! Throttles copies for learners at source and target, so that clients come first (design.md section 7).
//!
//! - An idle node copies as fast as disks and networks allow. The more requests it handles, from its own clients or
//!   mirrored, the less it copies, down to a minimum ([`NodeTiming::copy_bytes_per_second_min`]). On fast networks and
//!   disks, full-length copies get a share of the measured speed (`copy_speed.rs`) if that is more.
//! - A source delays each copy until it is due. The zone may set a lower rate.
//! - A target delays each acknowledgement until it is due. Sources have few copies in flight, so this limits their
//!   total rate, however many there are. No acknowledgement is delayed so long that its copy times out.
//! - Only the source knows whether a copy can wait, and flags it as deferrable. Other copies are acknowledged at once,
//!   but count against the rate. They are probes, or come from chunks that are down to one replica or whose writes
//!   wait, or from earlier releases, which have shorter timeouts.
//! - A fill that writes have outrun before might never finish if it yielded to them, so only the zone's rate limits it.
//!   It may last as long as the writes, so its source charges it to no other limit.
//! - A source sends short copies first. Returning replicas get these, and are soon complete.

use crate::copy_speed::{CopyAckTiming, CopyNumber, CopySpeed, CopySpeeds};
use crate::timing::NodeTiming;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use ashlar_types::message::data::DataMessage;
use ashlar_types::{ChunkId, NodeId, ReplicaId, Time};
use core::time::Duration;

/// Share of the speed that copies get under any load. So a busy node has a copy in flight for half of the time.
const BUSY_PERCENT: u64 = 50;
/// Maximum size of a short copy.
const SHORT_BYTES: usize = 32 << 10;
/// Cost of one request: 4,000 small requests per second are full load.
const REQUEST_NANOS: u64 = 250_000;
/// Below this load, in thousandths, copies are not throttled.
const LOAD_MIN: u64 = 50;
/// Maximum time to catch up on: the node may have had no input since its last tick.
const LATE_MAX: Duration = Duration::from_millis(60);
/// Maximum delay of an acknowledgement: half of its source's timeout (`primary/fill/copies.rs`).
const HELD_MAX: Duration = Duration::from_secs(1);
/// Maximum wait for the next copy: at a zone's lowest rate, each of 256 nodes sends one copy per minute.
const WAIT_MAX: Duration = Duration::from_secs(64);

/// Which limits apply to a copy at its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyPriority {
    /// The request load, and the zone's rate.
    CanWait,
    /// The zone's rate.
    Outrun,
    /// Nothing.
    Urgent,
}

/// A copy that its source wants to send.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PacedCopy {
    pub(crate) bytes: usize,
    pub(crate) priority: CopyPriority,
    pub(crate) speed: CopySpeed,
}

/// The acknowledgement of a copy that is not due yet.
#[derive(Debug)]
pub(crate) struct HeldAck {
    pub(crate) chunk: ChunkId,
    /// The learner here.
    pub(crate) replica: ReplicaId,
    pub(crate) to: NodeId,
    pub(crate) message: DataMessage,
}

/// A node's throttle for copies and their acknowledgements.
#[derive(Debug, Default)]
pub(crate) struct CopyPace {
    /// Cost of the requests since the last tick, in nanoseconds.
    work: u64,
    last_tick: Time,
    /// In thousandths. It rises at once, and decays within a second.
    load: u64,
    /// The zone's rate limit for this source; 0: unlimited.
    zone_bytes_per_second: u64,
    /// When the next copy may be sent, and acknowledged.
    send_at: Time,
    take_at: Time,
    /// When there was last an opportunity to send copies.
    woken: Time,
    /// Queue of chunks with a copy that is not due yet.
    waiting: VecDeque<ChunkId>,
    held: VecDeque<(Time, HeldAck)>,
    pub(crate) speeds: CopySpeeds,
}

impl CopyPace {
    /// Counts a client request or a mirrored write of this size.
    pub(crate) const fn note_request(&mut self, bytes: usize) {
        self.work = self.work.saturating_add(REQUEST_NANOS + bytes as u64);
    }

    pub(crate) fn on_tick(&mut self, now: Time) {
        let passed = u64::try_from(now.since(self.last_tick).as_micros()).unwrap_or(u64::MAX);
        let Some(load) = self.work.checked_div(passed) else { return };
        self.load = load.min(1_000).max(self.load * 7 / 8);
        (self.work, self.last_tick) = (0, now);
    }

    /// Applies a new rate limit from the zone.
    pub(crate) fn set_zone_rate(&mut self, now: Time, bytes_per_second: u64) {
        let before = core::mem::replace(&mut self.zone_bytes_per_second, bytes_per_second);
        if before > 0 && before != bytes_per_second {
            // The remaining wait stands for bytes: convert it to the new rate.
            let left = self.send_at.since(now).as_nanos() * u128::from(before);
            let nanos = left.checked_div(bytes_per_second.into()).unwrap_or(0);
            self.send_at =
                now + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX)).min(WAIT_MAX);
        }
    }

    /// Bytes per second that the request load leaves for copies; `None`: unlimited. Half load leaves four times the
    /// minimum. Any load leaves a share of `speed`.
    fn bandwidth_left_for_copies(&self, speed: CopySpeed, timing: &NodeTiming) -> Option<u64> {
        self.is_throttled(timing).then(|| {
            let least = timing.copy_bytes_per_second_min;
            let by_load = least.saturating_mul(1_000_000) / (self.load * self.load);
            by_load.max(speed.bytes_per_second() * BUSY_PERCENT / 100)
        })
    }

    /// The same for uploads: a sixteenth of the minimum, from a quarter of full load. They slow writers down, whose lower
    /// load would otherwise speed them up again.
    pub(crate) fn bandwidth_left_for_uploads(&self, timing: &NodeTiming) -> Option<u64> {
        let for_copies = self.bandwidth_left_for_copies(CopySpeed(0), timing)?;
        Some((for_copies / 16).max(timing.copy_bytes_per_second_min) / 16)
    }

    const fn is_throttled(&self, timing: &NodeTiming) -> bool {
        timing.copy_bytes_per_second_min > 0 && self.load >= LOAD_MIN
    }

    fn send_rate(&self, copy: PacedCopy, timing: &NodeTiming) -> Option<u64> {
        let of_zone = Some(self.zone_bytes_per_second).filter(|rate| *rate > 0);
        let left = self.bandwidth_left_for_copies(copy.speed, timing);
        left.filter(|_| copy.priority != CopyPriority::Outrun).into_iter().chain(of_zone).min()
    }

    /// Whether a copy may be sent now. If not, the chunk is queued ([`Self::next_waiting`]).
    pub(crate) fn may_send(
        &mut self,
        now: Time,
        chunk: ChunkId,
        copy: PacedCopy,
        timing: &NodeTiming,
    ) -> bool {
        let ahead = if copy.bytes <= SHORT_BYTES { SHORT_BYTES } else { 0 };
        let rate = self.send_rate(copy, timing).filter(|_| copy.priority != CopyPriority::Urgent);
        let may = rate.is_none_or(|rate| self.send_at <= now + transfer_time(ahead, rate));
        if !may && !self.waiting.contains(&chunk) {
            self.waiting.push_back(chunk);
        }
        may
    }

    /// Accounts for a sent copy.
    pub(crate) fn note_sent(&mut self, now: Time, copy: PacedCopy, timing: &NodeTiming) {
        let PacedCopy { bytes, priority, .. } = copy;
        let Some(rate) = self.send_rate(copy, timing) else {
            if priority != CopyPriority::Outrun {
                self.send_at = now;
            }
            return;
        };
        // Only ticks wake an idle node, and its catch-up burst delays no request.
        let woken = if self.load < LOAD_MIN { Time::ZERO } else { self.woken };
        let mut since = self.send_at.max(woken).max(now - LATE_MAX);
        if priority == CopyPriority::Urgent {
            // These are sent as soon as they are read: limit how long they delay the other copies.
            since = since.min(now + HELD_MAX);
        }
        self.send_at = since + transfer_time(bytes, rate).min(WAIT_MAX);
    }

    /// How many chunks wait.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// The next queued chunk, if a copy is due.
    pub(crate) fn next_waiting(&mut self, now: Time, timing: &NodeTiming) -> Option<ChunkId> {
        let is_limited = self.is_throttled(timing) || self.zone_bytes_per_second > 0;
        let is_due = self.send_at <= now || !is_limited;
        self.waiting.pop_front_if(|_| is_due)
    }

    /// All copies that were due have been sent.
    pub(crate) const fn note_woken(&mut self, now: Time) {
        self.woken = now;
    }

    /// Accounts for a received copy of this size. Returns the acknowledgements that are now due, in order: except for a
    /// probe's, one that overtook others of its chunk would make those look lost.
    pub(crate) fn hold(
        &mut self,
        now: Time,
        ack: HeldAck,
        (bytes, number): (usize, CopyNumber),
        timing: &NodeTiming,
    ) -> Vec<HeldAck> {
        let rate = self.bandwidth_left_for_copies(number.speed, timing);
        let can_wait = number.ack == CopyAckTiming::Deferrable;
        let due = if rate.is_some() { self.take_at.max(now) } else { now };
        let takes = rate.map_or(Duration::ZERO, |rate| transfer_time(bytes, rate));
        self.take_at = (due + takes).min(now + HELD_MAX);
        let (chunk, is_due) = (ack.chunk, due <= now || bytes == 0);
        let is_of_chunk = |(_, held): &(Time, HeldAck)| held.chunk == chunk;
        let is_first = !self.held.iter().any(is_of_chunk);
        if number.ack == CopyAckTiming::Probe || (is_first && (is_due || !can_wait)) {
            return alloc::vec![ack];
        }
        self.held.push_back((due, ack));
        if can_wait {
            return Vec::new();
        }
        let (released, kept): (VecDeque<_>, _) = self.held.drain(..).partition(is_of_chunk);
        self.held = kept;
        released.into_iter().map(|(_, ack)| ack).collect()
    }

    /// The next acknowledgement that is due.
    pub(crate) fn next_held(&mut self, now: Time) -> Option<HeldAck> {
        self.held.pop_front_if(|(due, _)| *due <= now).map(|(_, ack)| ack)
    }
}

fn transfer_time(bytes: usize, per_second: u64) -> Duration {
    Duration::from_nanos((bytes as u64).saturating_mul(1_000_000_000) / per_second.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{ChunkIndex, RequestId, VolumeId};

    const COPY: usize = 256 << 10;

    fn chunk(index: u32) -> ChunkId {
        ChunkId {
            volume: VolumeId { zone: "a".parse().unwrap(), uuid: 1 },
            index: ChunkIndex(index),
        }
    }

    const fn deferrable(bytes: usize) -> PacedCopy {
        PacedCopy { bytes, priority: CopyPriority::CanWait, speed: CopySpeed(0) }
    }

    const fn number(is_deferrable: bool) -> CopyNumber {
        let ack = if is_deferrable { CopyAckTiming::Deferrable } else { CopyAckTiming::Prompt };
        CopyNumber { count: 1, ack, speed: CopySpeed(0) }
    }

    fn timing() -> NodeTiming {
        NodeTiming { copy_bytes_per_second_min: 10 * COPY as u64, ..NodeTiming::default() }
    }

    /// Simulates ten seconds at `requests` per second, and calls `act` each millisecond.
    fn run(pace: &mut CopyPace, requests: u64, mut act: impl FnMut(&mut CopyPace, Time)) {
        for millis in 0..10_050 {
            let now = Time::from_millis(millis);
            let due = (millis + 1) * requests / 1_000 - millis * requests / 1_000;
            (0..due).for_each(|_| pace.note_request(0));
            if millis % 50 == 0 {
                pace.on_tick(now);
            }
            if millis >= 50 {
                act(pace, now);
            }
            pace.note_woken(now);
        }
    }

    /// Copies per second from a source that could send a thousand.
    fn sent(requests: u64, zone_copies: u64) -> u64 {
        let (mut pace, mut sent) = (CopyPace::default(), 0);
        pace.set_zone_rate(Time::ZERO, zone_copies * COPY as u64);
        run(&mut pace, requests, |pace, now| {
            if pace.may_send(now, chunk(0), deferrable(COPY), &timing()) {
                pace.note_sent(now, deferrable(COPY), &timing());
                sent += 1;
            }
        });
        sent / 10
    }

    #[test]
    fn a_source_copies_what_requests_leave_and_its_minimum_under_any_load() {
        assert_eq!(sent(0, 0), 1_000);
        assert_eq!(sent(100, 0), 1_000);
        assert!((38..=41).contains(&sent(2_000, 0)), "{}", sent(2_000, 0));
        assert_eq!((sent(4_000, 0), sent(100_000, 0)), (10, 10));
    }

    #[test]
    fn the_rate_of_the_zone_holds_for_an_idle_source_too() {
        assert_eq!((sent(0, 5), sent(4_000, 5), sent(4_000, 50)), (5, 5, 10));
    }

    fn ack(index: u32) -> HeldAck {
        let message = DataMessage::WriteDone { id: RequestId(0) };
        HeldAck { chunk: chunk(index), replica: ReplicaId::default(), to: NodeId(2), message }
    }

    /// Copies per second that a target accepts from sources with `in_flight` copies in flight.
    fn taken(requests: u64, in_flight: u32) -> u64 {
        let (mut pace, mut free, mut taken) = (CopyPace::default(), in_flight, 0);
        run(&mut pace, requests, |pace, now| {
            for source in 0..core::mem::take(&mut free) {
                free += u32::from(
                    !pace.hold(now, ack(source), (COPY, number(true)), &timing()).is_empty(),
                );
                taken += 1;
            }
            while pace.next_held(now).is_some() {
                free += 1;
            }
        });
        taken / 10
    }

    #[test]
    fn a_busy_target_takes_its_minimum_of_all_sources_together_and_holds_nothing_for_long() {
        assert_eq!(taken(0, 8), 8_000);
        assert_eq!((taken(4_000, 2), taken(4_000, 8)), (10, 10));
        assert!((95..=110).contains(&taken(4_000, 100)), "each is acknowledged within a second");
    }

    #[test]
    fn an_urgent_copy_is_acknowledged_at_once_behind_all_others_of_its_chunk() {
        let (mut pace, now) = (CopyPace::default(), Time::from_millis(50));
        (0..1_000).for_each(|_| pace.note_request(0));
        pace.on_tick(now);
        let mut released =
            |index, can_wait| pace.hold(now, ack(index), (COPY, number(can_wait)), &timing()).len();
        assert_eq!([released(0, true), released(2, true), released(0, true)], [1, 0, 0]);
        assert_eq!([released(1, false), released(0, false), released(0, false)], [1, 2, 1]);
        assert_eq!(pace.held.len(), 1);
    }

    #[test]
    fn a_change_of_the_zones_rate_forgives_no_byte_and_short_copies_come_first() {
        let (mut pace, at) =
            (CopyPace::default(), |seconds: u64| Time::from_millis(1_000 * seconds));
        pace.set_zone_rate(at(1), COPY as u64 / 16);
        pace.note_sent(at(1), deferrable(COPY), &timing());
        pace.set_zone_rate(at(1), COPY as u64 / 32);
        let mut may =
            |seconds, bytes| pace.may_send(at(seconds), chunk(0), deferrable(bytes), &timing());
        assert_eq!(
            [may(28, 4096), may(30, 4096), may(30, COPY), may(33, COPY)],
            [false, true, false, true]
        );
        pace.set_zone_rate(at(2), 0);
        assert!(pace.may_send(at(2), chunk(0), deferrable(COPY), &timing()));
    }
}

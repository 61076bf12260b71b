//! Invariants of the client's core, checked in debug builds: after every input, or under very deep queues every tick.

use crate::OpId;
use crate::input::{ClientInput, PARTS_MAX};
use crate::link::LinkState;
use crate::op::{PartContent, PartState, RequestPart};
use crate::volume::VolumeCore;
use crate::window::WriteWindow;
use alloc::collections::{BTreeMap, BTreeSet};
use ashlar_types::limit::REQUESTS_PER_CONNECTION_MAX;
use ashlar_types::{ChunkIndex, NodeId, RequestId, Time};

/// A check visits all requests. Above this number, checking after every input would be too slow.
const ALWAYS_CHECKED_MAX: usize = 256;

impl VolumeCore {
    pub(crate) fn is_checked_after(&self, input: &ClientInput) -> bool {
        self.ops.len() <= ALWAYS_CHECKED_MAX || matches!(input, ClientInput::Tick)
    }

    /// Asserts the invariants.
    ///
    /// # Panics
    /// If one is violated: a request could be lost, completed twice, or sent out of order.
    pub fn check(&self) {
        assert!(self.parts.len() <= PARTS_MAX, "the table of parts exceeds its capacity");
        self.check_fence();
        self.check_requests();
        self.check_chunks();
        self.check_connections();
        for (slot, part) in self.parts.iter() {
            self.check_part(slot, part);
        }
    }

    fn check_fence(&self) {
        if self.fenced.is_none() {
            return;
        }
        assert!(self.ops.is_empty(), "a request is open after the attachment has ended");
        assert!(self.flushes.is_empty(), "a flush is open after the attachment has ended");
        assert!(
            self.allocations.is_empty(),
            "an allocation is open after the attachment has ended"
        );
        assert!(self.parts.len() == 0, "a part is in progress after the attachment has ended");
        assert!(self.nodes.is_empty(), "a connection is kept after the attachment has ended");
        assert!(
            self.held.is_empty(),
            "a write-zeroes remainder is left after the attachment has ended"
        );
    }

    /// Requests and their parts are counted correctly, and flushes wait for the writes before them.
    fn check_requests(&self) {
        let mut parts: BTreeMap<OpId, u32> = BTreeMap::new();
        for (_, part) in self.parts.iter() {
            *parts.entry(part.op).or_default() += 1;
        }
        let (mut numbers, mut writes) = (BTreeSet::new(), BTreeSet::new());
        for (id, op) in &self.ops {
            let counted = parts.get(id).copied().unwrap_or(0);
            assert!(counted == op.parts_left, "parts of a request are miscounted");
            assert!(counted > 0, "a request without parts was not answered");
            assert!(op.number < self.number_next, "a request has a number that was never assigned");
            assert!(numbers.insert(op.number), "duplicate request number");
            let is_open = op.writes() && !op.reported;
            if is_open {
                writes.insert(op.number);
            }
            assert!(
                (is_open && op.holds_flushes()) == self.writes_open.contains(&op.number),
                "the writes that flushes wait for differ from the open writes"
            );
            assert!(
                (is_open && !op.holds_flushes()) == self.allocations.contains(id),
                "an open allocation is not tracked, or a completed one still is"
            );
        }
        self.held.check();
        assert!(
            self.held.zeroings().all(|number| writes.contains(&number)),
            "a completed write-zeroes request has a remainder"
        );
        assert!(
            self.writes_open.iter().all(|number| numbers.contains(number)),
            "flushes wait for a write without a request"
        );
        assert!(
            self.allocations.iter().all(|id| self.ops.contains_key(id)),
            "an allocation without a request"
        );
        let flushes = || self.flushes.iter().map(|(number, _)| *number);
        assert!(flushes().zip(flushes().skip(1)).all(|(a, b)| a <= b), "flushes out of order");
        let oldest = self.writes_open.first().copied().unwrap_or(u64::MAX);
        assert!(
            flushes().all(|number| number > oldest),
            "a flush is blocked although all earlier writes have completed"
        );
    }

    fn check_chunks(&self) {
        let mut parts: BTreeMap<ChunkIndex, u32> = BTreeMap::new();
        for (_, part) in self.parts.iter() {
            *parts.entry(part.chunk).or_default() += 1;
        }
        for (index, chunk) in (0_u32..).map(ChunkIndex).zip(&self.chunks) {
            chunk.order.check();
            let counted = parts.get(&index).copied().unwrap_or(0);
            assert!(counted == chunk.parts, "parts of a chunk are miscounted");
            assert!(
                chunk.lookup.is_none() || self.pending_lookups.contains(&index),
                "a chunk with a primary lookup is not scheduled for retry"
            );
            if let Some(config) = &chunk.config {
                assert!(
                    config.chunk.index == index,
                    "a configuration is stored under the wrong chunk"
                );
                assert!(
                    config.chunk.volume == self.settings.volume,
                    "a configuration of another volume"
                );
                assert!(config.check().is_ok(), "an inconsistent configuration");
            }
        }
        assert!(
            parts.keys().all(|index| (index.0 as usize) < self.chunks.len()),
            "a part beyond the end of the volume"
        );
    }

    fn check_connections(&self) {
        let mut in_flight: BTreeMap<NodeId, usize> = BTreeMap::new();
        let mut windows: BTreeMap<NodeId, WriteWindow> = BTreeMap::new();
        let mut ids: BTreeSet<(NodeId, RequestId)> = BTreeSet::new();
        for (_, part) in self.parts.iter() {
            if let PartState::InFlight { node, id, bytes, .. } = part.state {
                windows.entry(node).or_default().enter(bytes);
                *in_flight.entry(node).or_default() += 1;
                assert!(ids.insert((node, id)), "two parts in flight have the same request id");
            }
        }
        for (id, node) in &self.nodes {
            let counted = in_flight.remove(id).unwrap_or(0);
            assert!(counted == node.in_flight, "parts in flight are miscounted");
            let window = windows.remove(id).unwrap_or_default();
            assert!(window == node.window, "writes in flight are miscounted");
            assert!(counted <= REQUESTS_PER_CONNECTION_MAX, "too many requests on a connection");
            assert!(
                counted == 0 || matches!(node.link, LinkState::Up(_)),
                "parts in flight on a closed connection"
            );
            assert!(
                node.session().is_none_or(|session| session < self.session_next),
                "a session has a number that was never assigned"
            );
        }
        assert!(in_flight.is_empty(), "a part in flight to a node that was never dialled");
    }

    fn check_part(&self, slot: u16, part: &RequestPart) {
        assert!(self.ops.contains_key(&part.op), "a part without its request");
        assert!(part.range.count > 0, "an empty part");
        if let PartContent::Write(data) = &part.content {
            assert!(data.range == part.range, "a part with the content of another range");
        }
        if let PartContent::Unaligned(write) = &part.content {
            assert!(
                write.unread().is_some(),
                "an unaligned write was not merged after its reads completed"
            );
        }
        match part.state {
            PartState::Ordered => {
                assert!(part.is_write(), "a read waits for a write");
                assert!(
                    !self.is_active_in_order(slot, part),
                    "a write is blocked without an overlapping earlier write"
                );
            }
            PartState::InFlight { node, session, id, sent, .. } => {
                let link = self.nodes.get(&node).map(|node| node.link);
                assert!(
                    link == Some(LinkState::Up(session)),
                    "a part in flight on a closed connection"
                );
                assert!(id.0 != 0, "a part in flight without a request id");
                assert!(sent > Time::ZERO, "a part in flight has no send time");
            }
            PartState::Unrouted | PartState::Ready { .. } | PartState::Waiting { .. } => {}
        }
        if part.is_write() && part.state != PartState::Ordered {
            assert!(
                self.is_active_in_order(slot, part),
                "a write is sent before an earlier overlapping one"
            );
        }
    }

    fn is_active_in_order(&self, slot: u16, part: &RequestPart) -> bool {
        let chunk = self.chunks.get(part.chunk.0 as usize);
        chunk.is_some_and(|chunk| chunk.order.is_active(slot, part.range))
    }
}

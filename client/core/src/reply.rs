//! Handles replies from nodes, and connections going up or down.
//!
//! Ignores messages from earlier connections, and replies to request ids that are no longer in use.

use crate::input::{ClientEffect, ClientOutbox, Fence, OpError};
use crate::link::LinkState;
use crate::op::{OpKind, PartContent, PartState, ReadPiece, RequestPart, Zeroes};
use crate::submit::with_sums;
use crate::volume::VolumeCore;
use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;
use ashlar_types::message::data::{DataMessage, NotReady, Refusal};
use ashlar_types::message::load::THROTTLED_ID;
use ashlar_types::{
    BlockData, BlockRange, ChunkConfig, ChunkIndex, NodeId, RequestId, SessionId, Time,
};
use core::time::Duration;

/// Attempts to read a damaged range before the request fails. Meanwhile the node repairs the range from a peer.
const UNREADABLE_TRIES_MAX: u8 = 10;
/// Each waits so much longer than the one before, at least. Jitter alone could use them up in a moment.
const UNREADABLE_STEP: Duration = Duration::from_millis(25);

/// A node's reply to a part that succeeded.
enum PartReply {
    /// Written.
    Done,
    Content(BlockData),
    /// A range, and its runs that have data.
    Runs(BlockRange, Vec<BlockRange>),
}

impl PartReply {
    /// Whether the reply matches this part's request.
    fn fits(&self, part: &RequestPart) -> bool {
        match (self, &part.content) {
            (Self::Done, content) => matches!(content, PartContent::Write(_)),
            (Self::Content(data), PartContent::Read) => {
                data.range == part.range && data.check().is_ok()
            }
            (Self::Content(data), PartContent::Unaligned(write)) => {
                Some(data.range) == write.unread() && data.check().is_ok()
            }
            (Self::Runs(range, written), PartContent::BlockStatus) => {
                let ordered = written.windows(2).all(|pair| match pair {
                    [one, next] => one.end() < next.first,
                    _ => true,
                });
                let inside = |run: &BlockRange| {
                    run.count > 0 && range.first <= run.first && run.end() <= range.end()
                };
                *range == part.range && ordered && written.iter().all(inside)
            }
            (Self::Content(_) | Self::Runs(..), _) => false,
        }
    }
}

impl VolumeCore {
    pub(crate) fn on_link_up(
        &mut self,
        now: Time,
        id: NodeId,
        session: SessionId,
        out: &mut ClientOutbox,
    ) {
        // After a fence, events of connections that were closed may still arrive.
        let Some(node) = self.nodes.get_mut(&id) else { return };
        if matches!(node.link, LinkState::Dialling(dialled, _) if dialled == session) {
            (node.link, node.heard) = (LinkState::Up(session), now);
            self.send_or_dial(now, id, out);
        }
    }

    /// Resends what was in flight, and immediately looks up the current primary.
    pub(crate) fn on_link_down(
        &mut self,
        now: Time,
        id: NodeId,
        session: SessionId,
        out: &mut ClientOutbox,
    ) {
        let rng = (self.rng)();
        let Some(node) = self.nodes.get_mut(&id) else { return };
        if node.session() != Some(session) {
            return;
        }
        if node.link == LinkState::Up(session) {
            // A clone begins by losing its connections.
            self.probe_at = now;
        }
        // Otherwise a dead node would be probed for as long as its former chunks are unused.
        self.map.wanted |= node.probe.take().is_some();
        node.link = LinkState::Down { retry_at: now + node.redial.next_wait(rng) };
        node.questions.clear();
        let mut chunks: BTreeSet<ChunkIndex> = BTreeSet::new();
        let mut lost: Vec<u16> = Vec::new();
        for (slot, part) in self.parts.iter() {
            match part.state {
                PartState::InFlight { node, session: s, .. } if node == id && s == session => {
                    lost.push(slot);
                    chunks.insert(part.chunk);
                }
                PartState::Ready { node, .. } if node == id => {
                    chunks.insert(part.chunk);
                }
                PartState::Ordered
                | PartState::Unrouted
                | PartState::Ready { .. }
                | PartState::Waiting { .. }
                | PartState::InFlight { .. } => {}
            }
        }
        for slot in lost {
            self.resend_part(now, slot, out);
        }
        for chunk in chunks {
            self.lookup(now, chunk, true, out);
        }
    }

    pub(crate) fn on_message(
        &mut self,
        now: Time,
        id: NodeId,
        session: SessionId,
        message: DataMessage,
        out: &mut ClientOutbox,
    ) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        if node.link != LinkState::Up(session) {
            return;
        }
        node.redial.reset();
        node.heard = now;
        match message {
            DataMessage::WriteDone { id: request } => {
                if let Some(slot) = self.answered(id, session, request) {
                    self.on_done(now, slot, PartReply::Done, out);
                }
            }
            DataMessage::ReadDone { id: request, data } => {
                if let Some(slot) = self.answered(id, session, request) {
                    self.on_done(now, slot, PartReply::Content(data), out);
                }
            }
            DataMessage::BlockStatusReply { id: request, range, written } => {
                if let Some(slot) = self.answered(id, session, request) {
                    self.on_done(now, slot, PartReply::Runs(range, written), out);
                }
            }
            DataMessage::ConfigIs { config, .. } => {
                self.adopt_all(now, vec![*config], out);
            }
            // Also in answer to a query: the chunk may have moved to a node that does not know the other process.
            DataMessage::Refused { refusal: Refusal::SessionEnded, .. } if !self.is_reader() => {
                self.fence(Fence::Session, out);
            }
            DataMessage::Refused { id: THROTTLED_ID, .. } => self.on_throttled(now, id),
            DataMessage::Refused { id: request, refusal } => {
                if let Some(slot) = self.answered(id, session, request) {
                    self.on_refused(now, slot, refusal, out);
                }
            }
            // No node sends any of these to this client.
            DataMessage::Read { .. }
            | DataMessage::BlockStatus { .. }
            | DataMessage::Inspect { .. }
            | DataMessage::Inspected { .. }
            | DataMessage::Write { .. }
            | DataMessage::FindConfig { .. }
            | DataMessage::Beat { .. }
            | DataMessage::Relay { .. }
            | DataMessage::Relayed { .. }
            | DataMessage::BeatReply { .. }
            | DataMessage::Adopt { .. }
            | DataMessage::Collect { .. }
            | DataMessage::Collected { .. }
            | DataMessage::Fetch { .. }
            | DataMessage::Fetched { .. }
            | DataMessage::OpenTerm { .. }
            | DataMessage::OpenLearner { .. }
            | DataMessage::Mirror { .. }
            | DataMessage::MirrorAck { .. }
            | DataMessage::Committed { .. }
            | DataMessage::Confirm { .. }
            | DataMessage::Confirmed { .. }
            | DataMessage::Copy { .. }
            | DataMessage::CopyAck { .. }
            | DataMessage::Recall { .. }
            | DataMessage::Recalled { .. }
            | DataMessage::Compare { .. }
            | DataMessage::PeerRefused { .. } => self.disconnect(now, id, session, out),
        }
        if self.fenced.is_none() {
            self.send_or_dial(now, id, out);
        }
    }

    /// The slot of the part that this reply is for, if the part is still in flight under this request id.
    fn answered(&self, from: NodeId, on: SessionId, request: RequestId) -> Option<u16> {
        let slot = u16::try_from(request.0 & 0xffff).ok()?;
        let PartState::InFlight { node, session, id, .. } = self.parts.find(slot)?.state else {
            return None;
        };
        (node == from && session == on && id == request).then_some(slot)
    }

    /// The chunk of the request that a reply with this id would answer.
    #[doc(hidden)]
    #[must_use]
    pub fn chunk_of(&self, request: RequestId) -> Option<ChunkIndex> {
        Some(self.parts.find(u16::try_from(request.0 & 0xffff).ok()?)?.chunk)
    }

    fn on_done(&mut self, now: Time, slot: u16, answer: PartReply, out: &mut ClientOutbox) {
        let part = self.parts.get(slot);
        let PartState::InFlight { node, session, .. } = part.state else {
            unreachable!("a reply to a part that is not in flight")
        };
        if !answer.fits(part) {
            // A reply of the wrong kind: the peer is faulty, or not an Ashlar node. Nothing else on this connection can
            // be trusted.
            self.disconnect(now, node, session, out);
            return;
        }
        let (id, index, skipped_blocks) = (part.op, part.chunk, part.skipped_blocks);
        if let Some(set) = part.refused_by.filter(|_| part.content_bytes() > 0) {
            self.on_refused_done(node, set);
        }
        self.chunk_mut(index).lookup = None;
        match (&mut self.op_mut(id).kind, answer) {
            (OpKind::Read { pieces, .. }, PartReply::Content(data)) => {
                pieces.push(ReadPiece { skipped_blocks, data });
            }
            (OpKind::Write, PartReply::Content(data)) => {
                self.merge(slot, &data);
                return self.resend_part(now, slot, out);
            }
            (OpKind::BlockStatus { runs, .. }, PartReply::Runs(range, written)) => {
                let from_start = |run: BlockRange| {
                    (skipped_blocks.saturating_add(run.first - range.first), run.count)
                };
                runs.extend(written.into_iter().map(from_start));
            }
            (OpKind::Write, PartReply::Done) => {}
            (kind, _) => unreachable!("the reply matches its part, but not {kind:?}"),
        }
        self.end_part(now, slot, out);
    }

    /// Adds blocks that were read for an unaligned write. Once all are there, it becomes a whole-block write.
    fn merge(&mut self, slot: u16, data: &BlockData) {
        let (checksum, op) = (self.checksum, self.parts.get(slot).op);
        let leaves_holes = matches!(self.op_mut(op).zeroes, Zeroes::Holes);
        let part = self.parts.get_mut(slot);
        if let PartContent::Unaligned(write) = &mut part.content {
            write.take(data);
            if write.unread().is_none() {
                // A trim must not need space: it may be what frees some.
                let merged = write.merged();
                let is_hole =
                    leaves_holes && write.is_zeroing() && merged.iter().all(|byte| *byte == 0);
                let merged = if is_hole {
                    BlockData::holes(part.range)
                } else {
                    with_sums(checksum, part.range, merged)
                };
                part.content = PartContent::Write(merged);
            }
        }
    }

    fn on_refused(&mut self, now: Time, slot: u16, refusal: Refusal, out: &mut ClientOutbox) {
        let part = self.parts.get_mut(slot);
        let index = part.chunk;
        let ours = self.settings.generation;
        match refusal {
            Refusal::WrongEpoch(config) | Refusal::NotPrimary(config) => {
                self.on_config_refusal(now, slot, *config, out);
            }
            // Only a node of an earlier release rejects a reader this way: attachments never fence readers.
            Refusal::WrongGeneration { .. } | Refusal::SessionEnded if ours.is_readers() => {
                self.wait(now, slot, out);
                self.lookup(now, index, true, out);
            }
            Refusal::WrongGeneration { current } if current > ours => {
                self.fence(Fence::Generation { current, ours }, out);
            }
            // This node has not adopted our generation yet; another replica has (design.md 4.8).
            Refusal::WrongGeneration { .. } => {
                self.wait(now, slot, out);
                self.lookup(now, index, true, out);
            }
            Refusal::SessionEnded => self.fence(Fence::Session, out),
            Refusal::UnknownChunk => {
                self.wait(now, slot, out);
                self.lookup(now, index, true, out);
            }
            Refusal::NotReady(NotReady::QueueFull) if part.content_bytes() > 0 => {
                self.chunk_mut(index).lookup = None;
                self.queue_refused_write(now, slot, out);
            }
            Refusal::NotReady(
                NotReady::OpeningTerm | NotReady::QueueFull | NotReady::Uncommitted,
            ) => {
                self.wait(now, slot, out);
                self.chunk_mut(index).lookup = None;
            }
            Refusal::BadRequest => self.fail_part(now, slot, OpError::Refused, out),
            Refusal::Unreadable(range) => {
                part.unreadable += 1;
                if part.unreadable >= UNREADABLE_TRIES_MAX {
                    self.fail_part(now, slot, OpError::Unreadable(range), out);
                } else {
                    let least = UNREADABLE_STEP * u32::from(part.unreadable);
                    self.wait_at_least(now, slot, least, out);
                }
            }
        }
    }

    /// The node has a different configuration. If it is newer than ours, the part goes to the new primary at once; if
    /// the node is behind, the part waits.
    fn on_config_refusal(
        &mut self,
        now: Time,
        slot: u16,
        config: ChunkConfig,
        out: &mut ClientOutbox,
    ) {
        let part = self.parts.get(slot);
        let PartState::InFlight { epoch: sent_under, .. } = part.state else {
            unreachable!("a rejection of a part that is not in flight")
        };
        let index = part.chunk;
        // Before adopting the configuration, which would treat the part as in flight.
        self.withdraw(slot);
        self.adopt_all(now, vec![config], out);
        if self.parts.find(slot).is_none_or(|part| part.state != PartState::Unrouted) {
            return; // Adopting has sent it to the new primary, or ended it.
        }
        if self.epoch_of(index) > Some(sent_under) {
            self.resend_part(now, slot, out);
        } else {
            self.wait(now, slot, out);
            self.lookup(now, index, true, out);
        }
    }

    /// Removes a part from the connection or queue that it is in.
    pub(crate) fn withdraw(&mut self, slot: u16) {
        let part = self.parts.get_mut(slot);
        let before = core::mem::replace(&mut part.state, PartState::Unrouted);
        if let PartState::InFlight { node, bytes, .. } = before {
            self.node_mut(node).end_flight(bytes);
        }
    }

    /// Temporary rejection: retries the part with backoff.
    fn wait(&mut self, now: Time, slot: u16, out: &mut ClientOutbox) {
        self.wait_at_least(now, slot, Duration::ZERO, out);
    }

    fn wait_at_least(&mut self, now: Time, slot: u16, least: Duration, out: &mut ClientOutbox) {
        let rng = (self.rng)();
        self.withdraw(slot);
        let part = self.parts.get_mut(slot);
        part.state = PartState::Waiting { until: now + part.backoff.next_wait(rng).max(least) };
        let id = part.op;
        if self.is_reported(id) {
            self.end_part(now, slot, out);
        }
    }

    fn fail_part(&mut self, now: Time, slot: u16, error: OpError, out: &mut ClientOutbox) {
        let id = self.parts.get(slot).op;
        self.op_mut(id).failed = Some(error);
        self.end_part(now, slot, out);
    }

    /// Closes a connection. Parts in flight are resent on the next one, whose higher session number also ends the old
    /// session at the node.
    pub(crate) fn disconnect(
        &mut self,
        now: Time,
        node: NodeId,
        session: SessionId,
        out: &mut ClientOutbox,
    ) {
        out.push(ClientEffect::Disconnect { node, session });
        self.on_link_down(now, node, session, out);
    }
}

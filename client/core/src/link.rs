//! The connection to one node, and the parts and questions that wait for it.

use crate::op::RequestPart;
use crate::refused::RefusedWrites;
use crate::slab::Slab;
use crate::window::{SMALL_BYTES_MAX, WriteWindow};
use alloc::collections::{BTreeSet, VecDeque};
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use ashlar_types::{ChunkIndex, SessionId, Time};
use core::time::Duration;

/// Wait before a node is dialled again: short at first, because a restarted node is back within a second.
const REDIAL: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(20), max: Duration::from_secs(2) };

/// One node that holds chunks of the volume.
#[derive(Debug)]
pub(crate) struct NodeLink {
    pub(crate) link: LinkState,
    pub(crate) redial: Backoff,
    /// Parts to send, each with the ticket under which it was queued. An entry whose part has left the queue
    /// (its state says so) is skipped.
    pub(crate) ready: VecDeque<(u16, u64)>,
    /// Writes from the front of that queue for which the window has no room yet, by their size.
    large: VecDeque<(u16, u64)>,
    small: VecDeque<(u16, u64)>,
    pub(crate) refused: RefusedWrites,
    pub(crate) in_flight: usize,
    pub(crate) window: WriteWindow,
    /// When the last message arrived, or the connection was made.
    pub(crate) heard: Time,
    /// Chunks whose configuration the node is to be asked for.
    pub(crate) questions: BTreeSet<ChunkIndex>,
}

/// State of the connection; without one, when the node is dialled next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkState {
    Down { retry_at: Time },
    Dialling(SessionId, Time),
    Up(SessionId),
}

impl NodeLink {
    pub(crate) fn new() -> Self {
        Self {
            link: LinkState::Down { retry_at: Time::ZERO },
            redial: Backoff::new(REDIAL),
            ready: VecDeque::new(),
            large: VecDeque::new(),
            small: VecDeque::new(),
            refused: RefusedWrites::default(),
            in_flight: 0,
            window: WriteWindow::default(),
            heard: Time::ZERO,
            questions: BTreeSet::new(),
        }
    }

    pub(crate) fn wants_link(&self) -> bool {
        [&self.ready, &self.large, &self.small].iter().any(|queue| !queue.is_empty())
            || !self.questions.is_empty()
    }

    /// Takes the part to send next out of the queues.
    pub(crate) fn take_next(&mut self, parts: &Slab<RequestPart>) -> Option<u16> {
        loop {
            let (large, small) = (front(&mut self.large, parts), front(&mut self.small, parts));
            if large.is_some_and(|bytes| self.window.has_room(bytes)) {
                return self.large.pop_front().map(|(slot, _)| slot);
            }
            if small.is_some_and(|bytes| self.window.lets_small_go(bytes, large.is_some())) {
                return self.small.pop_front().map(|(slot, _)| slot);
            }
            let bytes = front(&mut self.ready, parts)?;
            let entry = self.ready.pop_front()?;
            let (kept, may_go) = if bytes > SMALL_BYTES_MAX {
                (&mut self.large, self.window.has_room(bytes))
            } else {
                (&mut self.small, self.window.lets_small_go(bytes, large.is_some()))
            };
            if bytes == 0 || (may_go && kept.is_empty()) {
                return Some(entry.0);
            }
            kept.push_back(entry);
        }
    }

    /// Removes the entries of parts that have left the queues.
    pub(crate) fn forget_moved(&mut self, parts: &Slab<RequestPart>) {
        for queue in [&mut self.ready, &mut self.large, &mut self.small] {
            queue.retain(|entry| queued(parts, *entry).is_some());
        }
        self.refused.extract(parts, |_| false);
    }

    /// A part that was sent with so many bytes of content is in flight no more.
    pub(crate) fn end_flight(&mut self, bytes: usize) {
        self.in_flight -= 1;
        self.window.leave(bytes);
    }

    /// The number of the connection that is dialled or up.
    pub(crate) const fn session(&self) -> Option<SessionId> {
        match self.link {
            LinkState::Down { .. } => None,
            LinkState::Dialling(session, _) | LinkState::Up(session) => Some(session),
        }
    }
}

/// The part of an entry, if it is still queued under that ticket.
pub(crate) fn queued(
    parts: &Slab<RequestPart>,
    (slot, ticket): (u16, u64),
) -> Option<&RequestPart> {
    parts.find(slot).filter(|part| part.is_queued(ticket))
}

/// Bytes of content of the first part of a queue. Drops the entries before it, whose parts have left.
fn front(queue: &mut VecDeque<(u16, u64)>, parts: &Slab<RequestPart>) -> Option<usize> {
    loop {
        if let Some(part) = queued(parts, *queue.front()?) {
            return Some(part.content_bytes());
        }
        queue.pop_front();
    }
}

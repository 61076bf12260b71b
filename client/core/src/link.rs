//! The connection to one node, and the parts and configuration queries queued for it.

use crate::op::RequestPart;
use crate::refused::RefusedWrites;
use crate::slab::Slab;
use crate::window::{SMALL_BYTES_MAX, WriteWindow};
use alloc::collections::{BTreeSet, VecDeque};
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use ashlar_types::{ChunkIndex, SessionId, Time};
use core::time::Duration;

/// Reconnect backoff: short at first, because a restarted node is back within a second.
const REDIAL: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(20), max: Duration::from_secs(2) };

/// One node that holds chunks of the volume.
#[derive(Debug)]
pub(crate) struct NodeLink {
    pub(crate) link: LinkState,
    pub(crate) redial: Backoff,
    /// Parts to send, each with the ticket under which it was queued. Stale entries (the part's state no longer
    /// matches) are skipped.
    pub(crate) ready: VecDeque<(u16, u64)>,
    /// Writes taken from the front of `ready` that are too large for the window at present.
    large: VecDeque<(u16, u64)>,
    small: VecDeque<(u16, u64)>,
    pub(crate) refused: RefusedWrites,
    pub(crate) in_flight: usize,
    pub(crate) window: WriteWindow,
    /// When the last message arrived, or the connection was made.
    pub(crate) heard: Time,
    /// Chunks whose configuration is to be queried from the node.
    pub(crate) questions: BTreeSet<ChunkIndex>,
    /// A query that no request waits for (`probe.rs`).
    pub(crate) probe: Option<ChunkIndex>,
}

/// State of the connection, or the time of the next dial if there is none.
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
            probe: None,
        }
    }

    pub(crate) fn wants_link(&self) -> bool {
        [&self.ready, &self.large, &self.small].iter().any(|queue| !queue.is_empty())
            || !self.questions.is_empty()
    }

    /// Dequeues the next part to send.
    pub(crate) fn take_next(&mut self, parts: &Slab<RequestPart>) -> Option<u16> {
        loop {
            let (large, small) = (front(&mut self.large, parts), front(&mut self.small, parts));
            if large.is_some_and(|bytes| self.window.has_room(bytes)) {
                return self.large.pop_front().map(|(slot, _)| slot);
            }
            if small.is_some_and(|bytes| self.window.admits_small_write(bytes, large.is_some())) {
                return self.small.pop_front().map(|(slot, _)| slot);
            }
            let bytes = front(&mut self.ready, parts)?;
            let entry = self.ready.pop_front()?;
            let (kept, may_go) = if bytes > SMALL_BYTES_MAX {
                (&mut self.large, self.window.has_room(bytes))
            } else {
                (&mut self.small, self.window.admits_small_write(bytes, large.is_some()))
            };
            if bytes == 0 || (may_go && kept.is_empty()) {
                return Some(entry.0);
            }
            kept.push_back(entry);
        }
    }

    /// Removes stale queue entries.
    pub(crate) fn drop_stale_entries(&mut self, parts: &Slab<RequestPart>) {
        for queue in [&mut self.ready, &mut self.large, &mut self.small] {
            queue.retain(|entry| queued(parts, *entry).is_some());
        }
        self.refused.extract(parts, |_| false);
    }

    /// Records that a part with `bytes` of payload is no longer in flight.
    pub(crate) fn end_flight(&mut self, bytes: usize) {
        self.in_flight -= 1;
        self.window.leave(bytes);
    }

    /// Session number of the connection that is being dialled or is up.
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

/// Payload size of the first part in a queue. Drops stale entries in front of it.
fn front(queue: &mut VecDeque<(u16, u64)>, parts: &Slab<RequestPart>) -> Option<usize> {
    loop {
        if let Some(part) = queued(parts, *queue.front()?) {
            return Some(part.content_bytes());
        }
        queue.pop_front();
    }
}

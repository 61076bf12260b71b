//! Keeps a peer from making itself a holder of a chunk by a configuration that it has invented (design.md section 16).
//!
//! A *stranger* is a peer that this node's own configuration of the chunk does not name. Without a replica here, every
//! peer is one: a replica that a peer had planted would pass its configuration on once the zone places the chunk here.
//!
//! A real primary is often a little quicker than the control plane. So a stranger's messages are not refused. They wait,
//! in order, until this node has that configuration from somebody whom it believes.

use super::DataCore;
use crate::outbox::{NodeEffect, NodeOutbox};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::level::Feature;
use ashlar_types::message::cluster::{ControlUp, Proposal};
use ashlar_types::message::data::{DataMessage, PeerRefusal};
use ashlar_types::message::marks::config_request;
use ashlar_types::message::peer::PeerMessage;
use ashlar_types::{ChunkConfig, ChunkId, NodeId, Time};
use core::time::Duration;

/// The control plane sends nothing of its own accord if it believes that this node has the configuration.
const ASKED_AFTER: Duration = Duration::from_millis(300);
/// A primary repeats what is dropped.
const DROPPED_AFTER: Duration = Duration::from_secs(2);
/// Memory of all messages that wait. Further ones are dropped.
const BYTES_MAX: usize = 32 << 20;
/// What a message is counted as, besides its content and lists.
const MESSAGE_BYTES: usize = 2 << 10;
/// Configurations that are asked for in one tick.
const REQUESTS_MAX: usize = 256;

/// The messages that wait, by chunk and sender.
#[derive(Debug, Default)]
pub(super) struct StrangerMessages {
    queues: BTreeMap<(ChunkId, NodeId), StrangerQueue>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct StrangerQueue {
    since: Time,
    has_asked: bool,
    /// The first has the configuration.
    messages: Vec<PeerMessage>,
}

fn config_in(message: &DataMessage) -> Option<&ChunkConfig> {
    match message {
        DataMessage::Adopt { config }
        | DataMessage::Collect { config, .. }
        | DataMessage::OpenLearner { config, .. }
        | DataMessage::PeerRefused { refusal: PeerRefusal::LowerEpoch(config), .. } => Some(config),
        _without_one => None,
    }
}

fn bytes_of(message: &PeerMessage) -> usize {
    MESSAGE_BYTES
        + match &message.released {
            DataMessage::Collected { history, .. } => size_of_val(history.uncommitted.as_slice()),
            DataMessage::OpenTerm { overwrite, .. } => size_of_val(overwrite.as_slice()),
            other => other.content_bytes(),
        }
}

impl StrangerMessages {
    pub(super) fn keep(&mut self, now: Time, from: NodeId, message: PeerMessage) {
        let bytes = self.bytes + bytes_of(&message);
        if let Some(chunk) = message.released.peer_chunk().filter(|_| bytes <= BYTES_MAX) {
            let empty = StrangerQueue { since: now, ..StrangerQueue::default() };
            self.queues.entry((chunk, from)).or_insert(empty).messages.push(message);
            self.bytes = bytes;
        }
    }

    fn take(&mut self, key: (ChunkId, NodeId)) -> Vec<PeerMessage> {
        let messages = self.queues.remove(&key).unwrap_or_default().messages;
        self.bytes -= messages.iter().map(bytes_of).sum::<usize>();
        messages
    }
}

impl DataCore {
    /// Whether a message has a stranger's configuration, or follows one that has.
    pub(super) fn must_wait(&self, from: NodeId, message: &DataMessage) -> bool {
        let queues = &self.strangers.queues;
        let follows = |chunk| queues.contains_key(&(chunk, from));
        self.is_hearsay(from, message)
            || (!queues.is_empty() && message.peer_chunk().is_some_and(follows))
    }

    /// Whether this node would adopt a configuration, or create a replica, on the word of a stranger.
    fn is_hearsay(&self, from: NodeId, message: &DataMessage) -> bool {
        let Some(config) = config_in(message) else { return false };
        let is_hearsay = match self.config(config.chunk) {
            Some(held) => config.epoch > held.epoch && held.replicas().all(|one| one.node != from),
            None => self.local_replica_in(config).is_some_and(|named| {
                let has_gaps = self.stores.get(named.store).is_some_and(|part| part.has_gaps);
                // No peer can create these, so it is told at once that they are not held.
                let is_refused = self.erased.refuses(config.chunk, named)
                    || (has_gaps && config.is_learner(named));
                !is_refused
            }),
        };
        is_hearsay && self.level.allows(Feature::DistrustedPeers)
    }

    /// Handles the messages about a chunk that need wait no longer.
    pub(super) fn hear_strangers(&mut self, now: Time, chunk: ChunkId, out: &mut NodeOutbox) {
        let queues = self.strangers.queues.range((chunk, NodeId(0))..=(chunk, NodeId(u32::MAX)));
        let believed = queues.filter(|((_, from), queue)| {
            !queue.messages.first().is_some_and(|first| self.is_hearsay(*from, &first.released))
        });
        for from in believed.map(|((_, from), _)| *from).collect::<Vec<_>>() {
            for message in self.strangers.take((chunk, from)) {
                self.on_peer(now, from, message, out);
            }
        }
    }

    pub(super) fn tick_strangers(&mut self, now: Time, out: &mut NodeOutbox) {
        let mut requests: Vec<Proposal> = Vec::new();
        for key @ (chunk, _) in self.strangers.queues.keys().copied().collect::<Vec<_>>() {
            self.hear_strangers(now, chunk, out);
            let Some(queue) = self.strangers.queues.get_mut(&key) else { continue };
            let waited = now.since(queue.since);
            if waited >= DROPPED_AFTER {
                self.strangers.take(key);
            } else if waited >= ASKED_AFTER && !queue.has_asked && requests.len() < REQUESTS_MAX {
                queue.has_asked = true;
                let config = queue.messages.first().and_then(|first| config_in(&first.released));
                let own = config.and_then(|it| it.replicas().find(|one| one.node == self.me.node));
                requests.extend(own.map(|own| config_request(chunk, own)));
            }
        }
        if !requests.is_empty() {
            out.push(NodeEffect::Control(ControlUp::Propose(requests)));
        }
    }
}

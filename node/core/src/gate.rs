//! Persist before send, by construction: a message that depends on a journal record is held here until the record is
//! durable.
//!
//! The gate numbers the records, and holds each effect until the last record numbered before it is durable. Two
//! things bypass it: [`crate::context::Context::send_ungated`], and replies to clients, which wait for the commit.
//!
//! A hung store blocks all effects while its peers keep retrying. So the number of held effects is bounded by the
//! records, not by the retries: an acknowledgement replaces an earlier one that depends on the same record, and
//! duplicate replies are dropped.

use crate::outbox::NodeEffect;
use crate::record::JournalSeq;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use ashlar_types::{ChunkId, Epoch, Generation, Lsn, NodeId, ReplicaId};
use smallvec::SmallVec;

/// Holds effects until the records that they depend on are durable.
#[derive(Debug, Default)]
pub struct DurabilityGate {
    numbered: JournalSeq,
    /// The last record that effects may depend on. Later ones can safely be lost in a crash.
    needed: JournalSeq,
    durable: JournalSeq,
    held: VecDeque<(JournalSeq, HeldEffects)>,
    /// Number of effects released from `held`.
    left: usize,
    /// Absolute queue index of the newest held reply for each key.
    answers: BTreeMap<AnswerKey, usize>,
    /// Absolute queue index of each chunk's acknowledgement that is held for the record `needed`.
    acks: BTreeMap<ChunkId, usize>,
}

/// The subject of a reply: the chunk, and the requesting or addressed replica. Thousands of replies may wait for one
/// record, so they are indexed.
pub type AnswerKey = (ChunkId, ReplicaId);

#[derive(Debug)]
enum HeldEffects {
    // Boxed, because the frequent ones are half as large.
    Effect(Box<NodeEffect>),
    Answer(Box<(AnswerKey, NodeEffect)>),
    Ack(ChunkId, Acknowledge),
    Own(ChunkId),
    Adopted(ChunkId, Epoch, Generation),
}

/// An acknowledgement of a contiguous prefix, to the primary's node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acknowledge {
    /// The primary's node.
    pub to: NodeId,
    /// Epoch adopted here.
    pub epoch: Epoch,
    /// The prefix.
    pub lsn: Lsn,
    /// Base of the fill that it belongs to.
    pub fill: Option<Lsn>,
}

/// Effects whose records have become durable.
#[derive(Debug, Default)]
pub struct ReleasedEffects {
    /// Effects, in order.
    pub effects: Vec<NodeEffect>,
    /// The newest acknowledgement of each chunk, by chunk.
    pub acks: SmallVec<(ChunkId, Acknowledge), 4>,
    /// Chunks whose local writes have become durable, each once and in order.
    pub own: SmallVec<ChunkId, 4>,
    /// Epochs, with their generations, that have become durable.
    pub adopted: BTreeMap<ChunkId, (Epoch, Generation)>,
}

impl DurabilityGate {
    /// Numbers the next record. No effect is held for a record that may wait for the next group
    /// ([`crate::record::Record::may_wait`]).
    pub fn number(&mut self, may_wait: bool) -> JournalSeq {
        self.numbered.0 += 1;
        if !may_wait {
            self.needed = self.numbered;
            self.forget_acks();
        }
        self.numbered
    }

    /// Unlike `clear`, this keeps the tree's root for the next write.
    fn forget_acks(&mut self) {
        while self.acks.pop_first().is_some() {}
    }

    /// The last record numbered.
    #[must_use]
    pub const fn numbered(&self) -> JournalSeq {
        self.numbered
    }

    /// Everything up to here is on stable media.
    #[must_use]
    pub const fn durable(&self) -> JournalSeq {
        self.durable
    }

    /// The last record that a message sent now must wait for.
    #[must_use]
    pub const fn needed(&self) -> JournalSeq {
        self.needed
    }

    /// Whether all records that effects may depend on are durable.
    fn open(&self) -> bool {
        self.durable >= self.needed
    }

    /// Holds `effect` until all records that it may depend on are durable. Returns it if they already are.
    #[must_use]
    pub fn hold(&mut self, effect: NodeEffect) -> Option<NodeEffect> {
        if self.open() {
            return Some(effect);
        }
        self.held.push_back((self.needed, HeldEffects::Effect(Box::new(effect))));
        None
    }

    /// Like [`Self::hold`], for the reply to a request that is retried until answered. A duplicate is dropped: the
    /// equal reply already held makes the same promise, and is released no later.
    #[must_use]
    pub fn hold_answer(&mut self, key: AnswerKey, answer: NodeEffect) -> Option<NodeEffect> {
        if self.open() {
            return Some(answer);
        }
        let place = self.left + self.held.len();
        let known = self.answers.insert(key, place);
        if let Some(known) = known
            && let Some((_, HeldEffects::Answer(held))) = self.held.get(known - self.left)
            && held.1 == answer
        {
            self.answers.insert(key, known);
            return None;
        }
        self.held.push_back((self.needed, HeldEffects::Answer(Box::new((key, answer)))));
        None
    }

    /// Holds an acknowledgement, replacing an earlier one for the chunk that depends on the same record. One that
    /// depends on an earlier record stays: under load, always waiting for the newest would starve the primary.
    #[must_use]
    pub fn hold_ack(&mut self, chunk: ChunkId, ack: Acknowledge) -> Option<Acknowledge> {
        if self.open() {
            return Some(ack);
        }
        let known = self.acks.get(&chunk).and_then(|place| self.held.get_mut(place - self.left));
        if let Some((_, HeldEffects::Ack(_, known))) = known {
            *known = ack;
        } else {
            self.acks.insert(chunk, self.left + self.held.len());
            self.held.push_back((self.needed, HeldEffects::Ack(chunk, ack)));
        }
        None
    }

    /// Notes that the last record needed is this node's own write to the chunk.
    pub fn note_own_write(&mut self, chunk: ChunkId) {
        self.held.push_back((self.needed, HeldEffects::Own(chunk)));
    }

    /// Notes that the last record needed adopts an epoch.
    pub fn note_adopted(&mut self, chunk: ChunkId, epoch: Epoch, generation: Generation) {
        self.held.push_back((self.needed, HeldEffects::Adopted(chunk, epoch, generation)));
    }

    /// Panics if the gate's order is broken.
    ///
    /// # Panics
    /// On a broken invariant: an effect could be released before its record is durable.
    pub fn check(&self) {
        assert!(
            self.durable <= self.numbered,
            "the durable sequence number exceeds the last one assigned"
        );
        assert!(
            self.needed <= self.numbered,
            "the required sequence number exceeds the last one assigned"
        );
        assert!(
            self.held.iter().zip(self.held.iter().skip(1)).all(|((a, _), (b, _))| a <= b),
            "held effects out of order"
        );
        assert!(
            self.held.front().is_none_or(|(at, _)| *at > self.durable),
            "an effect is held although its record is durable"
        );
    }

    /// All records up to `seq` are durable.
    ///
    /// # Panics
    /// If the journal reports a record that was never given to it.
    pub fn release(&mut self, seq: JournalSeq) -> ReleasedEffects {
        assert!(
            seq <= self.numbered,
            "the journal reports {seq:?}, only {:?} exist",
            self.numbered
        );
        self.durable = self.durable.max(seq);
        let mut released = ReleasedEffects::default();
        while let Some((_, held)) = self.held.pop_front_if(|(at, _)| *at <= self.durable) {
            self.left += 1;
            match held {
                HeldEffects::Effect(effect) => released.effects.push(*effect),
                HeldEffects::Answer(answer) => {
                    let (key, effect) = *answer;
                    if self.answers.get(&key).is_some_and(|place| *place < self.left) {
                        self.answers.remove(&key);
                    }
                    released.effects.push(effect);
                }
                HeldEffects::Ack(chunk, ack) => released.acks.push((chunk, ack)),
                HeldEffects::Own(chunk) => released.own.push(chunk),
                HeldEffects::Adopted(chunk, epoch, generation) => {
                    released.adopted.insert(chunk, (epoch, generation));
                }
            }
        }
        if self.open() {
            self.forget_acks();
        }
        // Newest first, as the sort is stable and the first of each chunk stays.
        released.acks.reverse();
        released.acks.sort_by_key(|(chunk, _)| *chunk);
        released.acks.dedup_by_key(|(chunk, _)| *chunk);
        released.own.sort_unstable();
        released.own.dedup();
        released
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outbox::Endpoint;
    use alloc::vec;
    use ashlar_types::message::data::{DataMessage, Network};
    use ashlar_types::{BlockRange, ChunkIndex, VolumeId};

    fn answer(chunk: ChunkId, blocks: u32) -> NodeEffect {
        let (epoch, at, range) = (Epoch(1), Lsn::ZERO, BlockRange::new(0, blocks));
        let message = DataMessage::Recall { chunk, epoch, at, range };
        NodeEffect::Send { to: Endpoint::Peer(NodeId(2), Network::Primary), message }
    }

    /// With a linear search of the held effects, this takes minutes.
    #[test]
    fn a_hundred_thousand_answers_and_acknowledgements_wait_for_one_record_and_none_twice() {
        let volume = VolumeId { zone: "a".parse().unwrap(), uuid: 1 };
        let chunk = |index| ChunkId { volume, index: ChunkIndex(index) };
        let mut gate = DurabilityGate::default();
        let hold = |gate: &mut DurabilityGate, index, blocks| {
            let key = (chunk(index), ReplicaId::default());
            assert_eq!(gate.hold_answer(key, answer(chunk(index), blocks)), None);
        };
        for _ in 0..2 {
            let seq = gate.number(false);
            (0..3).for_each(|_| (0..100_000).for_each(|index| hold(&mut gate, index, 1)));
            hold(&mut gate, 7, 2);
            hold(&mut gate, 7, 2);
            let ack = |epoch| Acknowledge {
                to: NodeId(2),
                epoch: Epoch(epoch),
                lsn: Lsn::ZERO,
                fill: None,
            };
            for (index, epoch) in (0..3).flat_map(|epoch| (0..100_000).map(move |i| (i, epoch))) {
                assert_eq!(gate.hold_ack(chunk(index), ack(epoch)), None);
            }
            assert_eq!(gate.held.len(), 200_001);
            let released = gate.release(seq);
            assert_eq!(released.effects.len(), 100_001);
            assert_eq!(released.effects[100_000..], vec![answer(chunk(7), 2)]);
            assert_eq!(released.acks.len(), 100_000);
            assert!(released.acks.iter().all(|(_, last)| *last == ack(2)));
            assert!(gate.answers.is_empty() && gate.acks.is_empty());
        }
    }

    #[test]
    fn an_acknowledgement_waits_for_its_own_record_and_only_the_newest_durable_one_is_sent() {
        let volume = VolumeId { zone: "a".parse().unwrap(), uuid: 1 };
        let chunk = |index| ChunkId { volume, index: ChunkIndex(index) };
        let ack =
            |epoch| Acknowledge { to: NodeId(2), epoch: Epoch(epoch), lsn: Lsn::ZERO, fill: None };
        let mut gate = DurabilityGate::default();
        for (index, epoch) in [(1, 1), (0, 2), (1, 3), (1, 4)] {
            gate.number(false);
            assert_eq!(gate.hold_ack(chunk(index), ack(epoch)), None);
        }
        assert_eq!(gate.release(JournalSeq(3)).acks[..], [(chunk(0), ack(2)), (chunk(1), ack(3))]);
        assert_eq!(gate.release(JournalSeq(4)).acks[..], [(chunk(1), ack(4))]);
    }
}

//! Drops messages that no correct peer or control plane sends, before they can reach a journal or an assertion.
//!
//! This is no defence against a holder of the chunk that lies consistently. For other peers, see `strangers.rs`.

use super::DataCore;
use crate::durable::ReplicaDurable;
use crate::outbox::{Alarm, NodeEffect, NodeOutbox};
use ashlar_types::limit::IO_BLOCKS_MAX;
use ashlar_types::message::data::{DataMessage, PeerRefusal};
use ashlar_types::{BlockRange, ChunkConfig, ChunkId, Lsn, Term};

impl DataCore {
    /// Whether the configuration or the ranges in a peer's message fit the chunk that it names.
    pub(super) fn is_valid_message(&self, message: &DataMessage, out: &mut NodeOutbox) -> bool {
        match message {
            DataMessage::Adopt { config } => self.is_valid_config(config.chunk, config, out),
            // A replica that followed a term of a future election would refuse every real primary until then.
            DataMessage::Collect { config, term }
            | DataMessage::OpenLearner { config, base: Lsn { term, .. }, .. } => {
                self.is_valid_config(config.chunk, config, out) && term.elected <= config.elected
            }
            // Each of these makes the receiver read the range into memory.
            DataMessage::Fetch { range, .. } => (1..=IO_BLOCKS_MAX).contains(&range.count),
            DataMessage::Recall { range, .. }
            | DataMessage::Compare { range, .. }
            | DataMessage::PeerRefused { refusal: PeerRefusal::Damaged(range), .. } => {
                range.count <= IO_BLOCKS_MAX
            }
            DataMessage::PeerRefused { chunk, refusal: PeerRefusal::LowerEpoch(config) } => {
                self.is_valid_config(*chunk, config, out)
            }
            DataMessage::OpenTerm { chunk, overwrite, .. } => {
                overwrite.iter().all(|range| range.count > 0)
                    && self.are_within(*chunk, overwrite.iter().copied())
            }
            DataMessage::Mirror { lsn, committed, .. } => committed.term <= lsn.term,
            DataMessage::Collected { chunk, history, .. } => {
                self.are_within(*chunk, history.uncommitted.iter().map(|write| write.range))
            }
            _checked_by_its_handler => true,
        }
    }

    /// Whether this can be a configuration of the chunk: its size is fixed, its width and generation never decrease,
    /// and a primary opens only terms above the one that it has followed. Raises an alarm if not.
    pub(super) fn is_valid_config(
        &self,
        chunk: ChunkId,
        config: &ChunkConfig,
        out: &mut NodeOutbox,
    ) -> bool {
        let opened = Term { elected: config.elected, start: self.me.start };
        let can_follow = |held: &ReplicaDurable| {
            let stays_primary = held.config.primary == held.replica && opened == held.term;
            config.generation >= held.config.generation
                && config.blocks >= held.config.blocks
                && (config.primary != held.replica || opened > held.term || stays_primary)
        };
        let fits = |held: &ReplicaDurable| {
            config.layout().visible_blocks() == held.config.layout().visible_blocks()
                && (config.epoch <= held.config.epoch || can_follow(held))
        };
        let is_valid = config.chunk == chunk
            && config.check().is_ok()
            && self.replicas.get(&chunk).is_none_or(|held| fits(&held.durable));
        if !is_valid {
            out.push(NodeEffect::Alarm(Alarm::ConfigRefused { chunk }));
        }
        is_valid
    }

    fn are_within(&self, chunk: ChunkId, mut ranges: impl Iterator<Item = BlockRange>) -> bool {
        let held = self.replicas.get(&chunk);
        held.is_none_or(|held| ranges.all(|range| range.end() <= held.durable.config.blocks))
    }
}

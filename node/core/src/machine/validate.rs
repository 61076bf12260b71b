//! Drops messages that no correct peer or control plane sends, before they can reach a journal or an assertion.

use super::DataCore;
use crate::outbox::{Alarm, NodeEffect, NodeOutbox};
use ashlar_types::message::data::{DataMessage, PeerRefusal};
use ashlar_types::{BlockRange, ChunkConfig, ChunkId};

impl DataCore {
    /// Whether the configuration or the ranges in a peer's message fit the chunk that it names.
    pub(super) fn is_valid_message(&self, message: &DataMessage, out: &mut NodeOutbox) -> bool {
        match message {
            DataMessage::Adopt { config }
            | DataMessage::Collect { config, .. }
            | DataMessage::OpenLearner { config, .. } => {
                self.is_valid_config(config.chunk, config, out)
            }
            DataMessage::PeerRefused { chunk, refusal: PeerRefusal::LowerEpoch(config) } => {
                self.is_valid_config(*chunk, config, out)
            }
            DataMessage::OpenTerm { chunk, overwrite, .. } => {
                self.are_within(*chunk, overwrite.iter().copied())
            }
            DataMessage::Collected { chunk, history, .. } => {
                self.are_within(*chunk, history.uncommitted.iter().map(|write| write.range))
            }
            _checked_by_its_handler => true,
        }
    }

    /// Whether this can be a configuration of the chunk: its size is fixed, and its generation never decreases. Raises
    /// an alarm if not.
    pub(super) fn is_valid_config(
        &self,
        chunk: ChunkId,
        config: &ChunkConfig,
        out: &mut NodeOutbox,
    ) -> bool {
        let fits = |held: &ChunkConfig| {
            config.blocks == held.blocks
                && (config.epoch <= held.epoch || config.generation >= held.generation)
        };
        let is_valid = config.chunk == chunk
            && config.check().is_ok()
            && self.replicas.get(&chunk).is_none_or(|held| fits(&held.durable.config));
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

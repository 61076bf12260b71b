//! Makes two processes with the same memory, such as forks of a virtual machine, meet at a node (design.md 4.8).
//!
//! A node serves one session of an attachment, but clones may write to different nodes. So a client that writes keeps a
//! session with all primaries of its volume, and probes them with a configuration query. A node that serves the other
//! process refuses it, which fences this one. No request waits for a probe.

use crate::input::ClientOutbox;
use crate::link::NodeLink;
use crate::volume::VolumeCore;
use alloc::collections::BTreeMap;
use ashlar_types::{ChunkIndex, NodeId, Time};
use core::time::Duration;

/// How long a superseded process can write to a node that the other one does not reach. Each round visits all chunks.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

impl VolumeCore {
    /// Probes the other primaries, if that is due, when a write is queued at `target`.
    pub(crate) fn probe_sessions(&mut self, now: Time, target: NodeId, out: &mut ClientOutbox) {
        if now < self.probe_at {
            return;
        }
        self.probe_at = now + PROBE_INTERVAL;
        let primaries: BTreeMap<NodeId, ChunkIndex> =
            self.configs().map(|config| (config.primary.node, config.chunk.index)).collect();
        // Clones dial in the same order, so that all nodes compare their session numbers alike.
        for (node, index) in primaries {
            let link = self.nodes.entry(node).or_insert_with(NodeLink::new);
            link.probe = (node != target).then_some(index);
            self.send_or_dial(now, node, out);
        }
    }
}

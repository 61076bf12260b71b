//! An operator's salvage, and the content that it may roll back.
//!
//! The operator sees which nodes are down, and confirms that those blocking a chunk are fenced. The simulation knows
//! for each block what may be lost: a replica that leaves the in-sync set has everything acknowledged or read by then.
//! If a salvage makes it primary, reads of its chunk may return that older content, but reads of other chunks may not.

use crate::checker::CellVersions;
use crate::node::{ProcessExit, SimNode};
use crate::run::InjectedBug;
use crate::world::{SimEvent, World};
use ashlar_controlplane::member::{Reply, Request};
use ashlar_controlplane_core::state::ZoneState;
use ashlar_controlplane_core::state::degraded::NEVER_IN_SYNC;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::{ChunkConfig, ChunkId, NodeId, ReplicaId, StaleInfo, StoreId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Delay between two calls.
const NEXT_CALL: Duration = Duration::from_millis(300);
/// How long the former client keeps writing.
pub(crate) const FORMER_WRITES_FOR: Duration = Duration::from_secs(1);
/// Time after which a node whose store was revoked comes back with an empty disk.
const DISK_EXCHANGED: Duration = Duration::from_secs(1);

/// State of salvages.
#[derive(Debug, Default)]
pub(crate) struct Salvages {
    asking: bool,
    /// Number of salvages that left a chunk for the next one.
    turn: usize,
    /// Nodes that a swarm has lost until the volume is salvaged (`faults/stranding.rs`).
    pub(crate) stranded_by: BTreeSet<NodeId>,
    /// The chunks that were salvaged.
    pub(crate) chunks: BTreeSet<ChunkId>,
    /// For each replica that has left an in-sync set, the versions that were settled by then.
    had: BTreeMap<(ChunkId, ReplicaId), Vec<CellVersions>>,
}

impl Salvages {
    /// Whether a salvage is requested and not answered yet.
    pub(crate) const fn is_asking(&self) -> bool {
        self.asking
    }
}

impl World {
    /// Requests a salvage, until there is a final answer.
    pub(crate) fn begin_salvage(&mut self) {
        self.salvages.asking = true;
        if let Some(first) = self.clients.first_mut() {
            first.client.may_be_fenced = true;
        }
        self.retry_salvage();
    }

    /// Nodes that are down and prevent a chunk from being served.
    fn lost_nodes(&self) -> BTreeSet<NodeId> {
        if !self.salvages.stranded_by.is_empty() {
            return self.stranded_on();
        }
        let is_up = |node| self.nodes.get(&node).is_some_and(SimNode::is_up);
        let is_lost = |config: &&ChunkConfig| config.in_sync.iter().all(|r| !is_up(r.node));
        let lost = self.control.configs().filter(is_lost);
        lost.flat_map(|config| config.in_sync.iter().map(|replica| replica.node)).collect()
    }

    pub(crate) fn retry_salvage(&mut self) {
        if !self.salvages.asking {
            if !self.salvages.stranded_by.is_empty() {
                self.begin_salvage();
            }
            return;
        }
        let fenced_nodes: Vec<u32> = self.lost_nodes().into_iter().map(|node| node.0).collect();
        let names: Vec<String> = fenced_nodes.iter().map(u32::to_string).collect();
        let request = v1::SalvageVolumeRequest {
            volume: "demo".into(),
            operator: "operator".into(),
            client_token: format!("salvage-{}", names.join("-")) + &"+".repeat(self.salvages.turn),
            fenced_nodes,
            ..Default::default()
        };
        self.control.find_leader();
        self.ask(Request::SalvageVolume(request));
    }

    /// Handles the answer to a call. True if it was such a call.
    pub(crate) fn salvage_answered(
        &mut self,
        request: &Request,
        result: &Result<Reply, ApiError>,
    ) -> bool {
        let Request::SalvageVolume(_) = request else { return false };
        let is_stranded = !self.stranded_on().is_empty();
        match result {
            // The salvage skips a chunk whose stale replica was down at that moment.
            Ok(_) if is_stranded => {
                self.salvages.turn += 1;
                self.schedule_in(NEXT_CALL, SimEvent::SalvageAgain);
            }
            Ok(_) => {
                self.tally.note("salvages");
                self.salvages.asking = false;
                // The former client keeps writing, and must be rejected.
                self.reattach(FORMER_WRITES_FOR);
                self.end_stranding();
            }
            Err(error) if error.reason == Reason::NothingToSalvage && !is_stranded => {
                self.tally.note("salvages refused");
                self.salvages.asking = false;
                if !self.salvages.stranded_by.is_empty() {
                    // An earlier call was carried out, and its answer lost.
                    self.reattach(FORMER_WRITES_FOR);
                    self.end_stranding();
                }
            }
            Err(_) => self.schedule_in(NEXT_CALL, SimEvent::SalvageAgain),
        }
        true
    }

    /// A committed configuration has changed.
    pub(crate) fn note_for_salvage(&mut self, known: &ChunkConfig, config: &ChunkConfig) {
        let chunk = config.chunk;
        if self.is_salvaged(config) {
            self.salvages.chunks.insert(chunk);
        }
        let Some((_, client)) = self.client_of(chunk.volume) else { return };
        let blocks = client.blocks_of(chunk.index);
        let was_stale = |replica| known.stale.iter().any(|(stale, _)| *stale == replica);
        for (replica, _) in config.stale.iter().filter(|(replica, _)| !was_stale(*replica)) {
            let settled = blocks.clone().map(|block| self.checker.read_floor(block));
            self.salvages.had.insert((chunk, *replica), settled.collect());
        }
        if self.is_salvaged(config) {
            let is_settling = self.is_settling(known, config);
            self.tally.note(if is_settling { "chunks settled at risk" } else { "chunks salvaged" });
            let was_absent = |(replica, info): &(ReplicaId, StaleInfo)| {
                *replica == config.primary && info.last_in_sync == NEVER_IN_SYNC
            };
            if known.stale.iter().any(was_absent) {
                self.tally.note("chunks salvaged empty");
                let empty = blocks.clone().map(|_| CellVersions::default());
                self.salvages.had.insert((chunk, config.primary), empty.collect());
            }
            let had = self.salvages.had.get(&(chunk, config.primary));
            for (block, floor) in blocks.zip(had.into_iter().flatten()) {
                if self.bug != InjectedBug::ExpectNoLoss
                    && self.checker.may_be_older(self.now, block, floor)
                {
                    self.tally.note("blocks that may be older");
                }
            }
        }
    }

    /// Whether a configuration is the result of a salvage.
    pub(crate) fn is_salvaged(&self, config: &ChunkConfig) -> bool {
        let of = |state: &ZoneState| {
            let mut risks = state.at_risk(config.chunk.volume);
            risks.any(|(chunk, risk)| chunk == config.chunk && risk.epoch == config.epoch)
        };
        self.control.state().is_some_and(of)
    }

    /// A node learns that one of its stores was revoked. Its process exits and does not open this store again. An
    /// operator replaces the disk by an empty one.
    pub(crate) fn node_is_revoked(&mut self, id: NodeId, store: Option<StoreId>) {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.is_up()) else { return };
        let at = node.stores.iter().position(|known| Some(known.id) == store);
        self.tally.note("revoked stores refused");
        self.end_node(id, ProcessExit::Killed);
        if let (Some(at), Some(node)) = (at, self.nodes.get_mut(&id)) {
            node.replace_disk(at, &mut self.fault_rng);
        }
        self.schedule_in(DISK_EXCHANGED, SimEvent::Start { node: id });
    }
}

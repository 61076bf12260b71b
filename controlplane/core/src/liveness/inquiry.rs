//! Queries nodes chunk by chunk after a rescue, and decides when a chunk is settled (`rescue.rs`).
//!
//! A node that opens a stream first reports all its replicas. So once it has answered any query, it has *spoken*: its
//! replicas of unknown configurations have been noticed, and are queried too.
//!
//! Volatile, like all of a leader's observations: a new leader asks again. The cost is proportional to the number of
//! unsettled chunks.

use crate::liveness::unknown::UnknownChunks;
use crate::state::index::chunks_of;
use crate::state::missed_growth::{GrowthObstacle, MissedChunks};
use crate::state::rescue::SettledChunk;
use crate::state::{VolumeRecord, ZoneState};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use ashlar_types::message::cluster::{HeldConfig, ReplicaReport, ReplicaState};
use ashlar_types::{ChunkConfig, ChunkId, Geometry, NodeId, ReplicaId, Time, VolumeId};
use core::time::Duration;

/// Most chunks in one question: as many configurations as a message has elsewhere.
pub const CHUNKS_PER_QUERY_MAX: usize = 256;
/// Most chunks that are settled by one command, and as many that are found to be newer: some 300 bytes each, and 700
/// with as many replicas as a chunk can have.
pub const SETTLED_PER_COMMAND_MAX: usize = 1_024;
/// Timeout after which an unanswered query is repeated.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Pending queries and the answers so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RescueQueries {
    begun: bool,
    /// By node: chunks that it is still to be asked about.
    due: BTreeMap<NodeId, BTreeSet<ChunkId>>,
    /// The last question to each node that has no answer yet, and when it was asked.
    asked: BTreeMap<NodeId, (Time, Vec<ChunkId>)>,
    told: BTreeSet<(ChunkId, NodeId)>,
    /// Per node: chunks omitted from its answer, because its store has lost part of them.
    withheld: BTreeMap<NodeId, BTreeSet<ChunkId>>,
    /// Per chunk: nodes that have erased their replica, which implies a configuration newer than any that names it.
    erased: BTreeMap<ChunkId, BTreeSet<NodeId>>,
    /// Per chunk: nodes whose replica is suspect.
    suspect: BTreeMap<ChunkId, BTreeSet<NodeId>>,
    missed: MissedChunks,
    pub(crate) unknown: UnknownChunks,
    spoken: BTreeSet<NodeId>,
    /// Configurations newer than the committed ones.
    newest: BTreeMap<ChunkId, ChunkConfig>,
    /// Of these, those that are to be committed.
    found: BTreeSet<ChunkId>,
    /// Chunks with new information since they were last checked.
    touched: BTreeSet<ChunkId>,
    /// Chunks that no known node has as they were last. Nodes that were added after the zone's last record may, and
    /// settling would discard their replicas. So these wait for the end of the hold.
    pub(crate) vanished: BTreeSet<ChunkId>,
    /// Volumes that an operator deletes or salvages, whose chunks do not wait for that.
    given_up: BTreeSet<VolumeId>,
}

impl RescueQueries {
    /// A new leader has asked nothing.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            begun: false,
            due: BTreeMap::new(),
            asked: BTreeMap::new(),
            told: BTreeSet::new(),
            withheld: BTreeMap::new(),
            erased: BTreeMap::new(),
            suspect: BTreeMap::new(),
            missed: MissedChunks::new(),
            unknown: UnknownChunks(BTreeMap::new()),
            spoken: BTreeSet::new(),
            newest: BTreeMap::new(),
            found: BTreeSet::new(),
            touched: BTreeSet::new(),
            vanished: BTreeSet::new(),
            given_up: BTreeSet::new(),
        }
    }

    fn newest<'a>(&'a self, state: &'a ZoneState, chunk: ChunkId) -> Option<&'a ChunkConfig> {
        let known = state.config(chunk)?;
        let newer = self.newest.get(&chunk).filter(|newer| newer.epoch > known.epoch);
        Some(newer.unwrap_or(known))
    }

    fn ask_all(&mut self, config: &ChunkConfig) {
        for replica in config.replicas() {
            if !self.told.contains(&(config.chunk, replica.node)) {
                self.due.entry(replica.node).or_default().insert(config.chunk);
            }
        }
    }

    /// Queues queries for all unsettled chunks, once.
    fn begin(&mut self, state: &ZoneState) {
        if self.begun || state.unsettled().len() == 0 {
            return;
        }
        self.begun = true;
        for chunk in state.unsettled() {
            if let Some(config) = state.config(chunk) {
                self.ask_all(config);
            }
            self.touched.insert(chunk);
        }
    }

    /// The next query for a node. It is empty if the node only needs to have spoken.
    pub fn question(&mut self, now: Time, state: &ZoneState, node: NodeId) -> Option<Vec<ChunkId>> {
        state.rescued()?;
        self.begin(state);
        if self.asked.get(&node).is_some_and(|(at, _)| now.since(*at) < QUERY_TIMEOUT) {
            return None;
        }
        let due = self.due.get(&node).into_iter().flatten().copied();
        let chunks: Vec<ChunkId> = due.take(CHUNKS_PER_QUERY_MAX).collect();
        if chunks.is_empty() && self.spoken.contains(&node) {
            return None;
        }
        self.asked.insert(node, (now, chunks.clone()));
        Some(chunks)
    }

    /// A node has opened a new stream: its pending query is lost, and it may now know the chunks it omitted.
    pub(crate) fn on_connected(&mut self, node: NodeId) {
        self.asked.remove(&node);
        if let Some(withheld) = self.withheld.remove(&node) {
            self.due.entry(node).or_default().extend(withheld);
        }
    }

    /// Handles a node's answer. `by_stream`: it came over the node's own stream, on which it has already reported all
    /// its replicas.
    pub fn on_query_reply(
        &mut self,
        state: &ZoneState,
        node: NodeId,
        held: Vec<HeldConfig>,
        by_stream: bool,
    ) {
        for HeldConfig { chunk, config, erased } in held {
            self.forget_due(node, chunk);
            if let Some(withheld) = self.withheld.get_mut(&node) {
                withheld.remove(&chunk);
            }
            config.iter().for_each(|config| self.missed.on_config(config));
            config.iter().for_each(|config| self.unknown.on_config(state, config));
            let Some(known) = self.newest(state, chunk).filter(|known| !state.is_settled(known))
            else {
                continue;
            };
            let is_newer = |config: &ChunkConfig| {
                config.chunk == chunk
                    && config.layout().visible_blocks() == known.layout().visible_blocks()
                    && config.epoch > known.epoch
                    && !state.is_settled(config)
                    && config.check().is_ok()
            };
            let newer = config.filter(is_newer);
            self.told.insert((chunk, node));
            self.touched.insert(chunk);
            if erased {
                self.erased.entry(chunk).or_default().insert(node);
            }
            if let Some(config) = newer {
                self.ask_all(&config);
                self.newest.insert(chunk, config);
                self.found.insert(chunk);
            }
        }
        let (_, asked) = self.asked.remove(&node).unwrap_or_default();
        for chunk in asked {
            if !self.told.contains(&(chunk, node)) {
                self.forget_due(node, chunk);
                self.withheld.entry(node).or_default().insert(chunk);
            }
        }
        if by_stream && self.spoken.insert(node) {
            // Chunks that waited for it to speak.
            self.touched.extend(state.unsettled());
        }
    }

    /// A replica that no configuration here names may be of a newer one.
    pub(crate) fn on_report(&mut self, state: &ZoneState, node: NodeId, report: &ReplicaReport) {
        let chunk = report.chunk;
        let is_newer = match self.newest(state, chunk).map(|known| known.epoch) {
            Some(known) if known >= state.floor() => return,
            Some(known) => report.adopted > known,
            None if self.missed.on_report(state, node, report) => true,
            None if report.replica.node == node && self.unknown.on_report(state, report) => true,
            None => return,
        };
        // A damaged store can answer once it has created a learner anew.
        let was_withheld = self.withheld.get(&node).is_some_and(|all| all.contains(&chunk));
        if report.state == ReplicaState::Suspect {
            self.suspect.entry(chunk).or_default().insert(node);
            self.touched.insert(chunk);
        } else if (is_newer || was_withheld) && !self.told.contains(&(chunk, node)) {
            self.due.entry(node).or_default().insert(chunk);
        }
    }

    /// Whether nodes hold chunks beyond the end of this volume.
    #[must_use]
    pub fn has_missed_growth(&self, volume: &VolumeRecord) -> bool {
        self.missed.first(volume.id).is_some()
    }

    /// Begins to settle a chunk of a missed growth or of an adopted volume once the zone has it.
    pub(crate) fn on_applied(&mut self, config: &ChunkConfig) {
        // Chunks that the adoption had no room for return like those of a growth.
        for (index, chunk) in self.unknown.0.remove(&config.chunk.volume).unwrap_or_default() {
            let holders = chunk.replicas.iter().map(|replica| replica.node).collect();
            self.missed.insert(config.chunk.volume, index, holders, chunk.config);
        }
        let Some(holders) = self.missed.remove(config.chunk) else { return };
        for node in holders {
            self.due.entry(node).or_default().insert(config.chunk);
        }
        self.ask_all(config);
    }

    /// Checks that a growth reuses the id of no chunk that the lost members created.
    ///
    /// # Errors
    /// If nodes hold such a chunk, or as many are silent as can acknowledge a write.
    pub fn check_growth(
        &self,
        state: &ZoneState,
        volume: &VolumeRecord,
        to: Geometry,
    ) -> Result<(), GrowthObstacle> {
        if let Some(index) = self.missed.first(volume.id).filter(|at| *at < to.chunk_count()) {
            return Err(GrowthObstacle::Exists(index));
        }
        if state.rescued().is_none_or(|rescue| volume.created_millis > rescue.at_millis) {
            return Ok(());
        }
        let silent = self.silent_nodes(state);
        let fewest =
            state.volume_configs(volume.id).next().map_or(1, ChunkConfig::copies_min_ahead);
        let are_enough = silent.len() + state.fenced_nodes() >= usize::from(fewest);
        match silent.first() {
            Some(node) if are_enough => Err(GrowthObstacle::Silent(*node)),
            _none_or_few => Ok(()),
        }
    }

    /// Whether the zone may still need the descriptors that a node has, so that they must not be replaced.
    #[must_use]
    pub fn awaits_descriptors(&self, state: &ZoneState, node: NodeId) -> bool {
        state.rescued().is_some() && !self.spoken.contains(&node)
    }

    /// Whether a node has yet to answer a query.
    pub(crate) fn awaits_answer(&self, node: NodeId) -> bool {
        !self.spoken.contains(&node) || self.due.contains_key(&node)
    }

    fn is_suspect(&self, chunk: ChunkId, node: NodeId) -> bool {
        self.suspect.get(&chunk).is_some_and(|nodes| nodes.contains(&node))
    }

    fn forget_due(&mut self, node: NodeId, chunk: ChunkId) {
        if let Some(due) = self.due.get_mut(&node) {
            due.remove(&chunk);
            if due.is_empty() {
                self.due.remove(&node);
            }
        }
    }

    /// Chunks that are settled now.
    pub fn settled(&mut self, state: &ZoneState) -> Vec<SettledChunk> {
        for config in self.missed.take_adoptable(state) {
            self.found.insert(config.chunk);
            self.newest.insert(config.chunk, config);
        }
        if state.unsettled().len() == 0 {
            // Drop all inquiry state, except what growths are checked against.
            if self.begun && self.missed.is_empty() && self.unknown.0.is_empty() {
                *self = Self { spoken: core::mem::take(&mut self.spoken), ..Self::default() };
            }
            return Vec::new();
        }
        self.begin(state);
        if !state.is_on_hold() {
            self.touched.append(&mut self.vanished);
        }
        if self.touched.is_empty() {
            return Vec::new();
        }
        let silent = self.silent_nodes(state);
        let (mut settled, mut looked) = (Vec::new(), Vec::new());
        for chunk in &self.touched {
            if settled.len() >= SETTLED_PER_COMMAND_MAX {
                break;
            }
            looked.push(*chunk);
            self.vanished.remove(chunk);
            let may_wait = state.is_on_hold() && !self.given_up.contains(&chunk.volume);
            match self.settled_chunk(state, *chunk, silent.is_empty()) {
                Some((_, has_vanished)) if has_vanished && may_wait => {
                    self.vanished.extend([*chunk])
                }
                found => settled.extend(found.map(|(one, _)| one)),
            }
        }
        for chunk in looked {
            self.touched.remove(&chunk);
        }
        settled
    }

    /// The volumes with chunks that wait for nodes which the zone may not know.
    #[must_use]
    pub fn vanished_volumes(&self) -> BTreeSet<VolumeId> {
        self.vanished.iter().map(|chunk| chunk.volume).collect()
    }

    /// Whether that is so for this chunk.
    #[must_use]
    pub fn has_vanished(&self, chunk: ChunkId) -> bool {
        self.vanished.contains(&chunk)
    }

    /// Ends that wait for a volume.
    pub fn give_up(&mut self, volume: VolumeId) {
        for chunk in self.vanished.range(chunks_of(volume)) {
            self.given_up.insert(volume);
            self.touched.insert(*chunk);
        }
    }

    /// Newer configurations of chunks that are not settled yet: committed, so that their nodes are known
    /// where an operator states that one of them is lost.
    pub fn found(&mut self) -> Vec<ChunkConfig> {
        let chunks: Vec<ChunkId> =
            self.found.iter().copied().take(SETTLED_PER_COMMAND_MAX).collect();
        for chunk in &chunks {
            self.found.remove(chunk);
        }
        chunks.iter().filter_map(|chunk| self.newest.get(chunk)).cloned().collect()
    }

    /// Requeues chunks whose commit failed.
    pub fn again(&mut self, settled: &[ChunkId], found: &[ChunkId]) {
        self.touched.extend(settled);
        self.found.extend(found);
    }

    /// With whether it has vanished.
    fn settled_chunk(
        &self,
        state: &ZoneState,
        chunk: ChunkId,
        all_spoken: bool,
    ) -> Option<(SettledChunk, bool)> {
        let newest = self.newest(state, chunk).filter(|known| !state.is_settled(known))?;
        let (fenced, silent) = self.fenced_and_unanswered(state, newest);
        let is_heard = || all_spoken && self.nodes_yet_to_reply(state, chunk).next().is_none();
        let is_sure = silent.is_empty() && (!self.is_in_doubt(chunk, &fenced) || is_heard());
        // Writes are acknowledged by `copies_min` nodes. While fewer are fenced, and all others know nothing
        // newer, none can be missing.
        let lost = state.fenced_nodes() + self.suspect.get(&chunk).map_or(0, BTreeSet::len);
        let at_risk = !fenced.is_empty() && lost >= usize::from(newest.copies_min_ahead());
        // A later configuration was lost with all its replicas and their acknowledged writes. A node also reports the
        // replicas of a failed store as erased; that store is then fenced.
        let mut unfenced = newest.in_sync.iter().filter(|replica| !fenced.contains(replica));
        let erased = self.erased.get(&chunk);
        let is_outdated = erased.is_some_and(|nodes| unfenced.any(|r| nodes.contains(&r.node)));
        let has_vanished =
            is_outdated || newest.in_sync.iter().all(|r| state.is_revoked(r.node, r.store));
        let settled = || SettledChunk { config: newest.clone(), at_risk: at_risk || is_outdated };
        is_sure.then(|| (settled(), has_vanished))
    }

    /// Whether a later configuration may exist that none of the queried nodes knows.
    fn is_in_doubt(&self, chunk: ChunkId, fenced: &[ReplicaId]) -> bool {
        !fenced.is_empty() || self.erased.contains_key(&chunk)
    }

    /// Nodes that a chunk waits for.
    #[must_use]
    pub fn waits_for(&self, state: &ZoneState, chunk: ChunkId) -> BTreeSet<NodeId> {
        let Some(config) = self.newest(state, chunk) else { return BTreeSet::new() };
        let (fenced, silent) = self.fenced_and_unanswered(state, config);
        let mut nodes: BTreeSet<NodeId> = silent.into_iter().map(|replica| replica.node).collect();
        if self.is_in_doubt(chunk, &fenced) {
            nodes.extend(self.silent_nodes(state));
            nodes.extend(self.nodes_yet_to_reply(state, chunk));
        }
        nodes
    }

    /// Nodes that hold a replica of the chunk and have not reported, or cannot report, its configuration.
    fn nodes_yet_to_reply(
        &self,
        state: &ZoneState,
        chunk: ChunkId,
    ) -> impl Iterator<Item = NodeId> {
        let asked = self.due.iter().chain(&self.withheld);
        let holders =
            asked.filter(move |(_, chunks)| chunks.contains(&chunk)).map(|(node, _)| *node);
        let is_fenced = |node: &NodeId| {
            state.node(*node).is_some_and(|known| state.check_revoked(known).is_err())
        };
        holders.filter(move |node| !is_fenced(node) && !self.is_suspect(chunk, *node))
    }

    /// Nodes that may hold replicas unknown here: they have not spoken, or not for all their stores.
    pub(crate) fn silent_nodes(&self, state: &ZoneState) -> BTreeSet<NodeId> {
        let is_silent = |record: &&crate::state::command::NodeRecord| {
            state.check_revoked(record).is_ok()
                && (!self.spoken.contains(&record.node)
                    || state.unfenced_missing_stores(record.node).next().is_some())
        };
        state.nodes().filter(is_silent).map(|record| record.node).collect()
    }

    /// The in-sync replicas and learners that are fenced, and those that have not answered.
    fn fenced_and_unanswered(
        &self,
        state: &ZoneState,
        config: &ChunkConfig,
    ) -> (Vec<ReplicaId>, Vec<ReplicaId>) {
        let members = config.in_sync.iter().chain(&config.learners).copied();
        let (fenced, others): (Vec<_>, Vec<_>) = members.partition(|replica| {
            state.is_revoked(replica.node, replica.store)
                || self.is_suspect(config.chunk, replica.node)
        });
        // A node whose store was replaced cannot answer for the old store.
        let is_silent = |replica: &ReplicaId| {
            state.is_store_gone(*replica) || !self.told.contains(&(config.chunk, replica.node))
        };
        (fenced, others.into_iter().filter(is_silent).collect())
    }
}

//! Rescue: after losing its majority, a control plane continues with one member (design.md section 9, decisions/0011).
//!
//! The lost members may have committed configurations that the survivor never received, and nodes may have acknowledged
//! writes under them. So nothing is decided about a chunk until it is *settled*:
//! - every in-sync replica and learner of the newest configuration known to any node reports its own configuration. If
//!   that is newer, the replicas it names are queried too (`inquiry.rs`);
//! - a replica that does not answer blocks the chunk, unless an operator states that it is fenced, which revokes its
//!   store. Then every node has to report, as others may hold what it knew last. If so many nodes are fenced that they
//!   alone may have held writes, the chunk is recorded as at risk, and the volume must be attached again, as its client
//!   may have read those writes;
//! - a suspect replica cannot answer and never serves again, so it counts as fenced, for its chunk alone;
//! - a settled chunk continues under an epoch above any that the lost members can have issued. Incarnations derive from
//!   epochs, so none of theirs is reused either.

pub mod adopt;
pub mod descriptor;
mod hold;

use crate::state::apply::CommandRefusal;
use crate::state::change;
use crate::state::command::{StoreLocation, ZoneAction, ZoneCommand};
use crate::state::removal::NO_NODE;
use crate::state::salvage::AtRisk;
use crate::state::{AttachmentRecord, Chunk, Key, VolumeRecord, ZoneState};
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::level::{Feature, FeatureLevel};
use ashlar_types::{
    ChunkConfig, ChunkId, Epoch, Generation, ReplicaId, StaleInfo, StoreId, VolumeId, wire_struct,
};

/// The feature level from which the records of volumes follow the nodes, and unknown volumes can be adopted.
pub const FOLLOWS_NODES: FeatureLevel = FeatureLevel(4);
/// How far epochs jump: a chunk that changes a hundred times a second needs more than a year to get there.
const EPOCHS_SKIPPED: u64 = 1 << 32;
/// How far the generation jumps for a volume that may have lost writes: beyond any attachment known only to fenced
/// nodes.
const GENERATIONS_SKIPPED: u64 = 1 << 16;
/// The client name of an attachment whose generation only nodes knew.
const UNKNOWN_CLIENT: &str = "unknown since the control plane was rescued";

/// The committed record of the latest rescue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RescueRecord {
    /// Chunks below this epoch are not settled.
    pub floor: Epoch,
    /// When, milliseconds since 1970.
    pub at_millis: u64,
    /// Operator name.
    pub by: String,
}

/// A chunk whose relevant replicas have all reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettledChunk {
    /// The newest configuration that any node has.
    pub config: ChunkConfig,
    /// A replica that is fenced or lost may have had acknowledged writes that no other one has.
    pub at_risk: bool,
}

wire_struct! {
    RescueRecord { floor, at_millis, by }
    SettledChunk { config, at_risk }
}

/// The operator's statement for a rescue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RescueDeclaration {
    /// Members that will never run again, with their addresses: all but one.
    pub lost: Vec<(u64, String)>,
    /// The surviving member.
    pub left: (u64, String),
    /// Stores that will never run again with their current data.
    pub fenced: BTreeSet<StoreLocation>,
    /// When, milliseconds since 1970.
    pub at_millis: u64,
    /// Operator name.
    pub by: String,
    /// The revision up to which the survivor has every change.
    pub revision: u64,
}

impl ZoneState {
    /// The latest rescue, if there was one.
    #[must_use]
    pub const fn rescued(&self) -> Option<&RescueRecord> {
        self.rescued.as_ref()
    }

    /// Whether the control plane may decide about a chunk: always, unless it is still unsettled after a rescue.
    #[must_use]
    pub fn is_settled(&self, config: &ChunkConfig) -> bool {
        config.epoch >= self.floor()
    }

    /// Number of nodes with a store that was ever stated to be fenced. Stores of removed nodes do not count: those
    /// nodes held nothing, then or since.
    pub fn fenced_nodes(&self) -> usize {
        let nodes = self.revoked.iter().map(|place| place.node).filter(|node| *node != NO_NODE);
        nodes.collect::<BTreeSet<_>>().len()
    }

    /// Chunks that are not settled, in order.
    pub fn unsettled(&self) -> impl ExactSizeIterator<Item = ChunkId> {
        self.unsettled.iter().copied()
    }

    /// Epoch of a new chunk, and the least that a settled one has.
    pub fn floor(&self) -> Epoch {
        self.rescued.as_ref().map_or(Epoch(1), |record| record.floor)
    }

    /// Whether a floor is that of another rescue of this zone, which this state does not descend from. Those of its
    /// own rescues are a whole jump apart.
    #[must_use]
    pub fn is_rival_floor(&self, floor: Epoch) -> bool {
        self.rescued.is_some()
            && (1..EPOCHS_SKIPPED / 2).contains(&self.floor().0.abs_diff(floor.0))
    }

    /// The least generation that is issued. The lost members may have given a client one that no node reports: the
    /// attach did not wait for nodes, or only a fenced node had adopted it.
    #[must_use]
    pub fn generation_floor(&self, id: VolumeId) -> Generation {
        let both = self.volume(id).zip(self.rescued());
        let is_newer =
            both.is_some_and(|(volume, rescue)| volume.created_millis > rescue.at_millis);
        Generation(if self.level().allows(Feature::RescueAdoption) && !is_newer {
            self.floor().0
        } else {
            1
        })
    }

    /// All known stores of a node: those it has, and those that replicas are named on.
    #[must_use]
    pub fn places_of(&self, node: ashlar_types::NodeId) -> BTreeSet<StoreLocation> {
        let known = self.node(node).into_iter().flat_map(|record| record.stores.iter().copied());
        let named = self.configs_of_node(node).flat_map(ChunkConfig::replicas);
        let named = named.filter(|replica| replica.node == node).map(|replica| replica.store);
        known.chain(named).map(|store| StoreLocation { node, store }).collect()
    }

    /// Where a store is, by what is known of nodes and replicas.
    #[must_use]
    pub fn place_of_store(&self, store: StoreId) -> Option<StoreLocation> {
        let nodes = self.nodes().map(|record| record.node);
        nodes.flat_map(|node| self.places_of(node)).find(|place| place.store == store)
    }

    /// Turns the state into the one with which the zone continues without its other members. Not a command: there is no
    /// quorum to commit it, and the result starts a new log.
    pub fn rescue(&mut self, said: &RescueDeclaration) {
        let before: Vec<(u64, String)> =
            said.lost.iter().chain(core::iter::once(&said.left)).cloned().collect();
        for (member, _) in &said.lost {
            let before = before.clone();
            let action = ZoneAction::RemoveMember { token: None, member: *member, before };
            self.apply(&ZoneCommand { at_millis: said.at_millis, action });
        }
        let settled = self.volumes().map(|one| one.id).filter(|id| self.check_settled(*id).is_ok());
        for id in settled.collect::<Vec<_>>() {
            self.ignore_descriptors(id, said.revision, &mut BTreeSet::new());
        }
        let highest = self.configs().map(|config| config.epoch).max().unwrap_or_default();
        let floor = Epoch(highest.max(self.floor()).0 + EPOCHS_SKIPPED);
        self.revoked.extend(&said.fenced);
        self.forget_erasures_of_revoked_stores(&mut BTreeSet::new());
        // Not before any known volume's creation, whatever this host's clock says.
        let (at_millis, by) = (said.at_millis.max(self.clock_millis), said.by.clone());
        self.put_rescue(RescueRecord { floor, at_millis, by });
        self.begin_hold();
    }

    pub(crate) fn put_rescue(&mut self, record: RescueRecord) {
        self.rescued = Some(record);
        let unsettled = self.configs().filter(|config| !self.is_settled(config));
        let unsettled = unsettled.map(|config| config.chunk).collect();
        self.unsettled = unsettled;
    }

    /// Whether calls may change a volume.
    ///
    /// # Errors
    /// If any of its chunks is not settled.
    pub fn check_settled(&self, volume: VolumeId) -> Result<(), CommandRefusal> {
        let at = |index| ChunkId { volume, index: ashlar_types::ChunkIndex(index) };
        let chunks = self.unsettled.range(at(0)..=at(u32::MAX)).count();
        if chunks > 0 { Err(CommandRefusal::Unsettled { volume, chunks }) } else { Ok(()) }
    }

    /// Adopts configurations that only nodes had. This settles nothing.
    pub(crate) fn adopt_found_configs(
        &mut self,
        found: &[ChunkConfig],
        changed: &mut BTreeSet<Key>,
    ) {
        for config in found {
            if self.may_settle(config) {
                let readopting = self.readopting(config);
                changed.insert(Key::Chunk(config.chunk));
                self.put_chunk(Chunk { config: config.clone(), readopting });
            }
        }
    }

    /// What is known of learners that were in sync once.
    fn readopting(&self, config: &ChunkConfig) -> Vec<(ReplicaId, StaleInfo)> {
        let former = self.chunks.get(&config.chunk).map(|chunk| chunk.readopting.clone());
        let learns = |(replica, _): &(ReplicaId, _)| config.is_learner(*replica);
        former.into_iter().flatten().filter(learns).collect()
    }

    /// Settles chunks by the reports of their replicas. Outdated reports change nothing.
    pub(crate) fn settle(&mut self, chunks: &[SettledChunk], changed: &mut BTreeSet<Key>) {
        for chunk in chunks {
            if self.may_settle(&chunk.config) {
                self.settle_chunk(chunk, changed);
            }
        }
        // Detached volumes skip their generations now: exports and imports take any other step than one for a second client.
        let volumes: BTreeSet<VolumeId> =
            chunks.iter().map(|chunk| chunk.config.chunk.volume).collect();
        for id in volumes {
            self.follow_copies(id, changed);
            let floor = self.generation_floor(id);
            let is_due = self.volume(id).is_some_and(|volume| {
                volume.attachment.is_none() && volume.generation.next() < floor
            });
            if is_due && self.check_settled(id).is_ok() {
                self.raise_generation(id, None, changed).ok();
            }
        }
    }

    fn may_settle(&self, found: &ChunkConfig) -> bool {
        self.config(found.chunk).is_some_and(|known| {
            !self.is_settled(known)
                && !self.is_settled(found)
                && found.epoch >= known.epoch
                && found.layout().visible_blocks() == known.layout().visible_blocks()
                && found.check().is_ok()
        })
    }

    fn settle_chunk(&mut self, found: &SettledChunk, changed: &mut BTreeSet<Key>) {
        let id = found.config.chunk;
        let Some(volume) = self.volume(id.volume).cloned() else {
            unreachable!("{id} has a configuration and no volume")
        };
        let floor = self.floor();
        let is_first = || self.at_risk(id.volume).all(|(_, risk)| risk.epoch != floor);
        let newest = volume.generation.max(found.config.generation);
        let (generation, client) = if found.at_risk && is_first() {
            (Generation(newest.0 + GENERATIONS_SKIPPED).max(self.generation_floor(id.volume)), None)
        } else {
            (newest, Some(UNKNOWN_CLIENT))
        };
        if generation > volume.generation {
            self.adopt_generation(volume, generation, client, changed);
        }
        let mut config = found.config.clone();
        (config.epoch, config.generation) = (floor, generation);
        let readopting = self.readopting(&config);
        if found.at_risk {
            let (epoch, primary) = (config.epoch, config.primary);
            let (at_millis, by) =
                self.rescued.as_ref().map_or((0, String::new()), |r| (r.at_millis, r.by.clone()));
            let complete_to = found.config.epoch;
            self.note_risk(id, AtRisk { epoch, primary, complete_to, at_millis, by }, changed);
        }
        self.put_chunk(Chunk { config, readopting });
        changed.insert(Key::Chunk(id));
    }

    /// Moves the volume to a later generation. If nodes knew that generation, it was attached or detached since. Its
    /// client is unknown, so taking it over needs `--force`.
    fn adopt_generation(
        &mut self,
        volume: VolumeRecord,
        generation: Generation,
        client: Option<&str>,
        changed: &mut BTreeSet<Key>,
    ) {
        let (id, since_millis) = (volume.id, self.clock_millis);
        let attachment =
            client.map(|name| AttachmentRecord { client_name: name.into(), since_millis });
        self.put_volume(VolumeRecord { generation, attachment, ..volume });
        changed.insert(Key::Volume(id));
        let settled = self.volume_configs(id).filter(|config| self.is_settled(config));
        let next: Vec<Chunk> = settled
            .filter_map(|config| self.chunks.get(&config.chunk))
            .map(|chunk| change::with_generation(chunk, generation))
            .collect();
        for chunk in next {
            changed.insert(Key::Chunk(chunk.config.chunk));
            self.put_chunk(chunk);
        }
    }
}

//! The committed state of a zone: volumes, chunk configurations, nodes, tokens, erasures.
//!
//! Changed only by [`crate::state::apply`]; the secondary indexes are in `index.rs`. Every entry has a key and a versioned
//! value, so a member stores the state entry by entry in its metadata store, and a snapshot is the list of all entries
//! in key order. Keys are defined in `key.rs`. Byte 0 of a value is its version, followed by the fields
//! (types/src/codec.rs).

pub(crate) mod action;
pub mod apply;
pub mod cells;
pub mod change;
pub(crate) mod chunk;
mod classes;
pub mod client_tokens;
pub mod clock;
pub mod command;
pub mod config;
pub mod crashes;
pub mod degraded;
pub mod deleted_volumes;
pub(crate) mod draining;
pub mod drill;
pub mod events;
pub mod group;
pub mod grow;
pub mod host_reports;
mod hosts;
pub mod incident;
pub(crate) mod index;
pub mod key;
pub mod labels;
pub mod layers;
pub mod level;
pub mod limit;
pub(crate) mod members;
pub mod missed_growth;
pub mod modify;
pub mod mutes;
pub mod network_turn;
pub mod operation;
mod pauses;
pub(crate) mod pending;
pub mod projects;
pub mod publication;
pub mod raft_snapshot;
pub(crate) mod records;
pub mod recycle_bin;
mod regional;
pub mod removal;
pub mod rename;
pub mod replaced;
pub mod repository;
pub mod rescue;
pub mod restore;
pub mod salvage;
pub mod schedule;
pub mod settings;
pub mod sharing;
pub(crate) mod stage_counts;
pub mod throttle;
pub mod trust;
pub mod volume_limits;
pub(crate) mod wire;
mod witness;

use crate::state::apply::CommandResult;
use crate::state::command::{MemberRecord, NodeRecord, StoreLocation};
use crate::state::draining::DrainRecord;
use crate::state::grow::GrowthRecord;
use crate::state::index::{Indexes, count_lookup};
pub use crate::state::key::Key;
use crate::state::limit::RemirrorLimit;
use crate::state::raft_snapshot::SnapshotDraft;
use crate::state::records::TaggedRecords;
use crate::state::rescue::RescueRecord;
use crate::state::salvage::AtRisk;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use ashlar_types::codec::{self, CodecError, Reader, Wire};
use ashlar_types::{
    ChunkConfig, ChunkId, ChunkIndex, ConfigError, Generation, Geometry, NodeId, ReplicaId,
    StaleInfo, StoreId, VolumeId, ZoneId, wire_struct,
};
use core::ops::Bound;
use thiserror::Error;

/// The newest value version that this build writes and reads. Version 2: nodes with several stores. Version 3: racks of
/// nodes, request timeouts of volumes. Version 4: growth of volumes. Version 5, only for entry 15: a rescue. Version 6,
/// only for entry 15 1: an operator's limit. Version 7, only for the entries of `records.rs`.
pub const VALUE_VERSION: u8 = 7;
/// The version of the limit entry.
const LIMIT_VERSION: u8 = 6;
/// The version of the rescue entry.
const RESCUE_VERSION: u8 = 5;
/// The version of all other entries, so that a zone that was never rescued and has no limit can be downgraded to the
/// previous release.
const BASELINE_VERSION: u8 = 4;
/// Version of the list of entries in a snapshot.
pub const SNAPSHOT_VERSION: u16 = 1;
/// Most volumes of a zone.
pub const VOLUMES_MAX: usize = 10_000;
/// Most chunks of a zone: some 300 bytes each in every member's memory.
pub const CHUNKS_PER_ZONE_MAX: usize = 1_000_000;
/// Most replicas that new volumes and growths may put on a node: each takes 4 KB of its memory, and adds to its startup
/// time. Rebuilt and moved replicas may exceed this.
pub const REPLICAS_PER_NODE_MAX: usize = 300_000;
/// Most nodes of a zone. Three times a second each reports on all others, and the leader processes that.
pub const NODES_MAX: usize = 256;
/// Most client tokens remembered below feature level 3.
pub const TOKENS_MAX: usize = 100_000;
/// How long a token is remembered (design.md section 9).
pub const TOKEN_LIFE_MILLIS: u64 = 24 * 60 * 60 * 1_000;

/// Whether these numbers of volumes and chunks are within a zone's limits.
pub const fn is_within_zone_limits(volumes: usize, chunks: usize) -> bool {
    volumes <= VOLUMES_MAX && chunks <= CHUNKS_PER_ZONE_MAX
}

impl ZoneState {
    /// Whether adding these numbers of volumes and chunks stays within the limits.
    #[must_use]
    pub fn may_add(&self, volumes: usize, chunks: usize) -> bool {
        is_within_zone_limits(self.volumes.len() + volumes, self.chunks.len() + chunks)
    }
}

/// A volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeRecord {
    /// Its id.
    pub id: VolumeId,
    /// Its name; may be empty.
    pub name: String,
    /// Sizes.
    pub geometry: Geometry,
    /// In-sync replicas aimed for.
    pub copies_wanted: u8,
    /// In-sync replicas below which writes wait.
    pub copies_min: u8,
    /// Every primary has served once.
    pub ready: bool,
    /// Number of the latest attachment or detachment.
    pub generation: Generation,
    /// The current attachment.
    pub attachment: Option<AttachmentRecord>,
    /// When it was created, milliseconds since 1970.
    pub created_millis: u64,
}

/// One client's right to write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttachmentRecord {
    /// The client's self-chosen name.
    pub client_name: String,
    /// When it was committed, milliseconds since 1970.
    pub since_millis: u64,
}

/// An operator's statement about a volume: no client from before this attachment will write again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FenceStatement {
    /// The attachment.
    pub generation: Generation,
    /// Operator name.
    pub by: String,
    /// When, milliseconds since 1970.
    pub at_millis: u64,
}

/// A chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// Its configuration.
    pub config: ChunkConfig,
    /// The stale info of learners that were once in sync, restored if their fill is aborted. Learners not listed here
    /// were never in sync.
    pub readopting: Vec<(ReplicaId, StaleInfo)>,
}

/// A remembered call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenRecord {
    /// Hash of the request.
    pub request_hash: u128,
    /// What was answered.
    pub answer: CommandResult,
    /// When it is forgotten, milliseconds since 1970.
    pub expires_millis: u64,
}

wire_struct! {
    VolumeRecord {
        id, name, geometry, copies_wanted, copies_min, ready, generation, attachment,
        created_millis,
    }
    AttachmentRecord { client_name, since_millis }
    FenceStatement { generation, by, at_millis }
    Chunk { config, readopting }
    TokenRecord { request_hash, answer, expires_millis }
}

/// Why stored bytes cannot be read as a state.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ZoneStateError {
    /// Written by a newer release.
    #[error("stored state has version {found}; this release reads up to {known}")]
    NewerVersion {
        /// Version found.
        found: u16,
        /// Newest version read here.
        known: u16,
    },
    /// Damaged.
    #[error("stored state is damaged: {0}")]
    Codec(#[from] CodecError),
    /// An inconsistent configuration.
    #[error("stored state has an invalid chunk configuration: {0}")]
    Config(#[from] ConfigError),
    /// The state of another zone.
    #[error("stored state belongs to zone {found}, this member to zone {expected}")]
    Zone {
        /// Zone of the state.
        found: ZoneId,
        /// Zone of the member.
        expected: ZoneId,
    },
    /// An unknown key kind.
    #[error("stored state has an entry of unknown kind {0}")]
    Kind(u8),
}

/// The committed state of a zone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ZoneState {
    pub(crate) zone: ZoneId,
    /// Latest wall time that a command carried; never goes back.
    pub(crate) clock_millis: u64,
    pub(crate) volumes: BTreeMap<VolumeId, VolumeRecord>,
    pub(crate) names: BTreeMap<String, VolumeId>,
    pub(crate) chunks: BTreeMap<ChunkId, Chunk>,
    pub(crate) nodes: BTreeMap<NodeId, NodeRecord>,
    /// Each [`TokenRecord`] is kept encoded, which halves the memory of a full table.
    pub(crate) tokens: BTreeMap<Arc<str>, Box<[u8]>>,
    pub(crate) token_expiry: BTreeSet<(u64, Arc<str>)>,
    pub(crate) erasures: BTreeSet<(ChunkId, ReplicaId)>,
    pub(crate) zone_key: Option<[u8; 32]>,
    /// Members, removed ones too. Empty until they change for the first time: before, every
    /// member's configuration names them.
    pub(crate) members: BTreeMap<u64, MemberRecord>,
    /// Stores that an operator stated to be fenced: never admitted again.
    pub(crate) revoked: BTreeSet<StoreLocation>,
    /// What salvages may have lost, until an operator has acknowledged it.
    pub(crate) salvaged: BTreeMap<ChunkId, AtRisk>,
    /// What operators stated about present attachments.
    pub(crate) fenced: BTreeMap<VolumeId, FenceStatement>,
    /// Nodes that are draining or drained.
    pub(crate) draining: BTreeMap<NodeId, DrainRecord>,
    /// Request timeouts in milliseconds, for the volumes that have one.
    pub(crate) error_after: BTreeMap<VolumeId, u64>,
    /// Growths whose chunks do not all serve yet.
    pub(crate) growing: BTreeMap<VolumeId, GrowthRecord>,
    /// The latest rescue of the control plane.
    pub(crate) rescued: Option<RescueRecord>,
    /// The operator's re-mirroring limit, if any.
    pub(crate) limit: Option<RemirrorLimit>,
    pub(crate) records: TaggedRecords,
    /// Volumes that are not ready yet.
    pub(crate) creating: BTreeSet<VolumeId>,
    /// Chunks that are not settled since the rescue.
    pub(crate) unsettled: BTreeSet<ChunkId>,
    pub(crate) index: Indexes,
}

impl ZoneState {
    /// An empty zone.
    #[must_use]
    pub const fn new(zone: ZoneId) -> Self {
        Self {
            zone,
            clock_millis: 0,
            volumes: BTreeMap::new(),
            names: BTreeMap::new(),
            chunks: BTreeMap::new(),
            nodes: BTreeMap::new(),
            tokens: BTreeMap::new(),
            token_expiry: BTreeSet::new(),
            erasures: BTreeSet::new(),
            zone_key: None,
            members: BTreeMap::new(),
            revoked: BTreeSet::new(),
            salvaged: BTreeMap::new(),
            fenced: BTreeMap::new(),
            draining: BTreeMap::new(),
            error_after: BTreeMap::new(),
            growing: BTreeMap::new(),
            rescued: None,
            limit: None,
            records: TaggedRecords::new(),
            creating: BTreeSet::new(),
            unsettled: BTreeSet::new(),
            index: Indexes::new(),
        }
    }

    /// The zone.
    #[must_use]
    pub const fn zone(&self) -> ZoneId {
        self.zone
    }

    /// All volumes, in order of id. This includes the deleted ones that are still kept, as in the recycle bin.
    pub fn volumes(&self) -> impl DoubleEndedIterator<Item = &VolumeRecord> {
        self.volumes.values()
    }

    /// Volumes after `last`, in order of id.
    pub fn volumes_after(&self, last: Option<VolumeId>) -> impl Iterator<Item = &VolumeRecord> {
        use core::ops::Bound::{Excluded, Unbounded};
        let from = last.map_or(Unbounded, Excluded);
        self.volumes.range((from, Unbounded)).map(|(_, volume)| volume)
    }

    /// A volume.
    #[must_use]
    pub fn volume(&self, id: VolumeId) -> Option<&VolumeRecord> {
        self.volumes.get(&id)
    }

    /// The volume with this id or name.
    #[must_use]
    pub fn find_volume(&self, id_or_name: &str) -> Option<&VolumeRecord> {
        let by_id = id_or_name.parse().ok().and_then(|id| self.listed_volume(id));
        by_id.or_else(|| self.names.get(id_or_name).and_then(|id| self.volumes.get(id)))
    }

    /// Private half of the key that signs tokens; the first leader sets it.
    #[must_use]
    pub const fn zone_key(&self) -> Option<&[u8; 32]> {
        self.zone_key.as_ref()
    }

    /// The operator's fencing statement for the volume's current attachment, if any.
    #[must_use]
    pub fn fenced(&self, volume: VolumeId) -> Option<&FenceStatement> {
        let present = self.volumes.get(&volume)?.generation;
        self.fenced.get(&volume).filter(|said| said.generation == present)
    }

    /// The volume's timeout for blocked requests, in milliseconds; 0: wait forever.
    #[must_use]
    pub fn error_after_millis(&self, volume: VolumeId) -> u64 {
        self.error_after.get(&volume).copied().unwrap_or(0)
    }

    /// Volumes whose primaries have not all served yet.
    pub fn creating(&self) -> impl Iterator<Item = VolumeId> {
        self.creating.iter().copied()
    }

    /// A chunk's configuration.
    #[must_use]
    pub fn config(&self, chunk: ChunkId) -> Option<&ChunkConfig> {
        count_lookup();
        self.chunks.get(&chunk).map(|chunk| &chunk.config)
    }

    /// All configurations, in order of chunk.
    pub fn configs(&self) -> impl Iterator<Item = &ChunkConfig> {
        self.chunks.values().map(|chunk| &chunk.config).inspect(|_| count_lookup())
    }

    /// Configurations of a volume's chunks, in order; while it grows, those of the new ones too.
    pub fn volume_configs(&self, volume: VolumeId) -> impl Iterator<Item = &ChunkConfig> {
        self.volume_configs_from(volume, ChunkIndex(0))
    }

    /// The same from a given chunk on.
    pub(crate) fn volume_configs_from(
        &self,
        volume: VolumeId,
        first: ChunkIndex,
    ) -> impl Iterator<Item = &ChunkConfig> {
        let at = |index| ChunkId { volume, index };
        let all = self.chunks.range(at(first)..=at(ChunkIndex(u32::MAX)));
        all.map(|(_, chunk)| &chunk.config).inspect(|_| count_lookup())
    }

    /// Whether a replica's node has registered without its store since: an empty, exchanged or failed
    /// disk.
    #[must_use]
    pub fn is_store_gone(&self, replica: ReplicaId) -> bool {
        self.is_gone(replica.node, replica.store)
    }

    /// The same for a store.
    pub(crate) fn is_gone(&self, node: NodeId, store: StoreId) -> bool {
        let record = self.nodes.get(&node);
        self.is_revoked(node, store) || record.is_some_and(|known| !known.stores.contains(&store))
    }

    /// The stores that should hold replicas of the node, are gone, and have not been stated to be fenced.
    pub(crate) fn unfenced_missing_stores(&self, node: NodeId) -> impl Iterator<Item = StoreId> {
        let stores = self.stores_in_use(node);
        stores.filter(move |store| self.is_gone(node, *store) && !self.is_revoked(node, *store))
    }

    /// All nodes, in order of number.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.nodes.values()
    }

    /// A node.
    #[must_use]
    pub fn node(&self, node: NodeId) -> Option<&NodeRecord> {
        self.nodes.get(&node)
    }

    /// The members that are committed, removed ones too, in order of number. None until they change
    /// for the first time: before, every member's configuration names them.
    pub fn members(&self) -> impl Iterator<Item = &MemberRecord> {
        self.members.values()
    }

    /// A member.
    #[must_use]
    pub fn member(&self, member: u64) -> Option<&MemberRecord> {
        self.members.get(&member)
    }

    /// Whether a member was removed. Permanent, as numbers are not reused.
    #[must_use]
    pub fn is_removed(&self, member: u64) -> bool {
        self.members.get(&member).is_some_and(|record| record.removed)
    }

    /// Bytes of a chunk that can hold data: the last chunk of a volume may reach past its end.
    #[must_use]
    pub fn chunk_bytes(geometry: Geometry, index: ChunkIndex) -> u64 {
        let start = u64::from(index.0).saturating_mul(geometry.chunk_bytes());
        geometry.size_bytes().saturating_sub(start).min(geometry.chunk_bytes())
    }

    /// A volume's geometry, including a growth in progress.
    pub(crate) fn largest_geometry(&self, id: VolumeId) -> Option<Geometry> {
        let now = self.volumes.get(&id)?.geometry;
        let larger = self.grows_to(id).and_then(|to| Geometry::new(to, now.chunk_bytes()).ok());
        Some(larger.unwrap_or(now))
    }

    /// A chunk's accounted size: the bytes that its volume can put into it, including a growth in progress.
    #[must_use]
    pub fn bytes_of(&self, id: ChunkId) -> u64 {
        let geometry = self.largest_geometry(id.volume);
        geometry.map_or(0, |geometry| Self::chunk_bytes(geometry, id.index))
    }

    /// How many chunks a volume has; while it grows, with the new ones.
    #[must_use]
    pub fn chunk_count(&self, volume: VolumeId) -> u32 {
        self.largest_geometry(volume).map_or(0, Geometry::chunk_count)
    }

    /// How many chunks all volumes have.
    #[must_use]
    pub fn total_chunk_count(&self) -> usize {
        self.chunks.len()
    }

    /// The number of entries of the numerous kinds.
    #[must_use]
    pub fn entry_count(&self) -> usize {
        self.chunks.len() + self.volumes.len() + self.tokens.len() + self.erasures.len()
    }

    /// Latest wall time that a command carried, in milliseconds since 1970.
    #[must_use]
    pub const fn clock_millis(&self) -> u64 {
        self.clock_millis
    }

    /// The present value of an entry; `None`: it is gone.
    #[must_use]
    pub fn value(&self, key: &Key) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        self.put_value(key, &mut out).then_some(out)
    }

    /// Appends an entry's value. Returns false, and appends nothing, if the entry does not exist.
    pub(crate) fn put_value(&self, key: &Key, out: &mut Vec<u8>) -> bool {
        fn put_versioned(version: u8, value: Option<&impl Wire>, out: &mut Vec<u8>) -> bool {
            let Some(value) = value else { return false };
            out.push(version);
            value.put(out);
            true
        }
        fn usual(value: Option<&impl Wire>, out: &mut Vec<u8>) -> bool {
            put_versioned(BASELINE_VERSION, value, out)
        }
        match key {
            Key::Clock => usual(Some(&(self.zone, self.clock_millis)), out),
            Key::Volume(id) => usual(self.volumes.get(id), out),
            Key::Chunk(id) => usual(self.chunks.get(id), out),
            Key::Node(id) => usual(self.nodes.get(id), out),
            Key::Token(token) => {
                let Some(record) = self.tokens.get(token.as_str()) else { return false };
                usual(Some(token), out);
                out.extend_from_slice(record);
                true
            }
            Key::Erase(chunk, replica) => usual(self.erasures.get(&(*chunk, *replica)), out),
            Key::ZoneKey => usual(self.zone_key.as_ref(), out),
            Key::Member(id) => usual(self.members.get(id), out),
            Key::Revoked(place) => usual(self.revoked.get(place), out),
            Key::Salvaged(id) => {
                usual(self.salvaged.get(id).map(|risk| (*id, risk.clone())).as_ref(), out)
            }
            Key::Fenced(id) => {
                usual(self.fenced.get(id).map(|said| (*id, said.clone())).as_ref(), out)
            }
            Key::Draining(id) => usual(self.draining.get(id), out),
            Key::ErrorAfter(id) => {
                usual(self.error_after.get(id).map(|millis| (*id, *millis)).as_ref(), out)
            }
            Key::Growth(id) => usual(self.growing.get(id), out),
            Key::Rescue => put_versioned(RESCUE_VERSION, self.rescued.as_ref(), out),
            Key::Limit => put_versioned(LIMIT_VERSION, self.limit.as_ref(), out),
            Key::Record(kind, id) => {
                put_versioned(VALUE_VERSION, self.records.encoded(*kind, id).as_ref(), out)
            }
        }
    }

    /// The first keys, in order; their entries need not exist. [`Self::bulk_keys_after`] follows.
    pub(crate) fn first_keys(&self) -> impl Iterator<Item = Key> {
        core::iter::once(Key::Clock).chain(self.volumes.keys().map(|id| Key::Volume(*id)))
    }

    /// Keys of the numerous entries after `last`, or all of them, in order: chunks, nodes, tokens, erasures.
    /// [`Self::last_keys`] follows.
    pub(crate) fn bulk_keys_after(&self, last: Option<&Key>) -> impl Iterator<Item = Key> {
        // Where each kind resumes; none if it is finished.
        let chunks = match last {
            None => Some(Bound::Unbounded),
            Some(Key::Chunk(id)) => Some(Bound::Excluded(*id)),
            Some(_later) => None,
        };
        let nodes = match last {
            None | Some(Key::Chunk(_)) => Some(Bound::Unbounded),
            Some(Key::Node(id)) => Some(Bound::Excluded(*id)),
            Some(_later) => None,
        };
        let tokens = match last {
            None | Some(Key::Chunk(_) | Key::Node(_)) => Some(Bound::Unbounded),
            Some(Key::Token(token)) => Some(Bound::Excluded(token.as_str().into())),
            Some(_later) => None,
        };
        let erasures = match last {
            Some(Key::Erase(chunk, replica)) => Bound::Excluded((*chunk, *replica)),
            _earlier => Bound::Unbounded,
        };
        let chunks = keys_from(&self.chunks, chunks).map(|id| Key::Chunk(*id));
        let nodes = keys_from(&self.nodes, nodes).map(|id| Key::Node(*id));
        let tokens = keys_from(&self.tokens, tokens).map(|token| Key::Token(token.as_ref().into()));
        let end: Bound<(ChunkId, ReplicaId)> = Bound::Unbounded;
        let erasures = self.erasures.range::<(ChunkId, ReplicaId), _>((erasures, end));
        let erasures = erasures.map(|(chunk, replica)| Key::Erase(*chunk, *replica));
        chunks.chain(nodes).chain(tokens).chain(erasures)
    }

    /// The chunks from one of them on, in order.
    pub(crate) fn chunks_from(&self, from: Bound<ChunkId>) -> impl Iterator<Item = ChunkId> {
        let range: (Bound<ChunkId>, Bound<ChunkId>) = (from, Bound::Unbounded);
        self.chunks.range(range).map(|(id, _)| *id)
    }

    /// The last keys; otherwise like [`Self::first_keys`].
    pub(crate) fn last_keys(&self) -> impl Iterator<Item = Key> {
        let members = self.members.keys().map(|id| Key::Member(*id));
        members
            .chain(core::iter::once(Key::ZoneKey))
            .chain(self.revoked.iter().map(|place| Key::Revoked(*place)))
            .chain(self.salvaged.keys().map(|id| Key::Salvaged(*id)))
            .chain(self.fenced.keys().map(|id| Key::Fenced(*id)))
            .chain(self.draining.keys().map(|id| Key::Draining(*id)))
            .chain(self.error_after.keys().map(|id| Key::ErrorAfter(*id)))
            .chain(self.growing.keys().map(|id| Key::Growth(*id)))
            .chain([Key::Rescue, Key::Limit])
            .chain(self.records.keys())
    }

    /// All entries: key and value, in order of key.
    pub fn entries(&self) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
        let keys = self.first_keys().chain(self.bulk_keys_after(None)).chain(self.last_keys());
        keys.filter_map(|key| self.value(&key).map(|value| (key.encode(), value)))
    }

    /// Rebuilds a state from its entries, which must come in order of key.
    ///
    /// # Errors
    /// Damage, a newer version, another zone.
    pub fn from_entries<'a>(
        zone: ZoneId,
        entries: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Result<Self, ZoneStateError> {
        let mut state = Self::new(zone);
        for (key, value) in entries {
            state.load(key, value)?;
        }
        state.finish_loading();
        Ok(state)
    }

    fn load(&mut self, key: &[u8], value: &[u8]) -> Result<(), ZoneStateError> {
        let kind = key.first().copied().unwrap_or(0);
        let (version, body) = value.split_first().ok_or(CodecError::Short)?;
        if *version > VALUE_VERSION {
            let (found, known) = (u16::from(*version), u16::from(VALUE_VERSION));
            return Err(ZoneStateError::NewerVersion { found, known });
        }
        match kind {
            1 => {
                let (found, clock_millis) = codec::decode(body)?;
                if found != self.zone {
                    return Err(ZoneStateError::Zone { found, expected: self.zone });
                }
                self.clock_millis = clock_millis;
            }
            2 => self.put_volume(codec::decode(body)?),
            3 => {
                let chunk: Chunk = codec::decode(body)?;
                chunk.config.check()?;
                self.put_chunk(chunk);
            }
            4 => {
                let node: NodeRecord = codec::decode(body)?;
                self.nodes.insert(node.node, node);
            }
            5 => {
                let (token, record) = codec::decode::<(String, TokenRecord)>(body)?;
                self.put_token(token, record);
            }
            6 => {
                let (chunk, replica) = codec::decode(body)?;
                self.put_erasure(chunk, replica);
            }
            8 => self.zone_key = Some(codec::decode(body)?),
            7 => {
                let member: MemberRecord = codec::decode(body)?;
                self.members.insert(member.member, member);
            }
            9 => {
                self.revoked.insert(codec::decode(body)?);
            }
            10 => {
                let (chunk, risk) = codec::decode(body)?;
                self.salvaged.insert(chunk, risk);
            }
            11 => {
                let (volume, said) = codec::decode(body)?;
                self.fenced.insert(volume, said);
            }
            12 => {
                let record: DrainRecord = codec::decode(body)?;
                self.draining.insert(record.node, record);
            }
            13 => {
                let (volume, millis) = codec::decode(body)?;
                self.error_after.insert(volume, millis);
            }
            14 => self.put_growth(codec::decode(body)?),
            15 => match key {
                [_, 1] => self.limit = Some(codec::decode(body)?),
                [_, kind, id @ ..] => self.records.load(*kind, id, body)?,
                _ => self.put_rescue(codec::decode(body)?),
            },
            other => return Err(ZoneStateError::Kind(other)),
        }
        Ok(())
    }

    pub(crate) fn put_volume(&mut self, volume: VolumeRecord) {
        if !volume.name.is_empty() {
            self.names.insert(volume.name.clone(), volume.id);
        }
        if volume.ready {
            self.creating.remove(&volume.id);
        } else {
            self.creating.insert(volume.id);
        }
        self.volumes.insert(volume.id, volume);
    }

    pub(crate) fn put_token(&mut self, token: String, record: TokenRecord) {
        let token: Arc<str> = token.into();
        self.token_expiry.insert((record.expires_millis, Arc::clone(&token)));
        self.tokens.insert(token, codec::encode(&record).as_slice().into());
    }

    /// Encodes the whole state.
    #[must_use]
    pub fn to_snapshot(&self) -> Vec<u8> {
        SnapshotDraft::default().finish(self).into_bytes()
    }

    /// A state from the bytes of a snapshot.
    ///
    /// # Errors
    /// Damage, a newer version, another zone.
    pub fn from_snapshot(zone: ZoneId, bytes: &[u8]) -> Result<Self, ZoneStateError> {
        let mut reader = Reader::new(bytes);
        let found = u16::get(&mut reader)?;
        if found > SNAPSHOT_VERSION {
            return Err(ZoneStateError::NewerVersion { found, known: SNAPSHOT_VERSION });
        }
        let mut state = Self::new(zone);
        while reader.left() > 0 {
            let mut part = || -> Result<&[u8], CodecError> {
                let len = u32::get(&mut reader)?;
                reader.take(len as usize)
            };
            let (key, value) = (part()?, part()?);
            state.load(key, value)?;
        }
        state.finish_loading();
        Ok(state)
    }
}

/// The keys of a map from one of them on.
fn keys_from<K: Ord, V>(map: &BTreeMap<K, V>, from: Option<Bound<K>>) -> impl Iterator<Item = &K> {
    let rest = from.map(|from| {
        let range: (Bound<K>, Bound<K>) = (from, Bound::Unbounded);
        map.range::<K, _>(range)
    });
    rest.into_iter().flatten().map(|(key, _)| key)
}

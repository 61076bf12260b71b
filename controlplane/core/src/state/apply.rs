//! Applies committed commands to the state, deterministically on every member.
//!
//! Results are part of the state: a call retried with its token gets the stored result. A rejected command changes only
//! the clock. The rules for configurations are in [`crate::state::change`].

use crate::state::action::TokenRule;
use crate::state::change::{self, ChangeRefusal};
use crate::state::command::{
    ChunkChange, NodeRecord, StoreLocation, TokenUse, ZoneAction, ZoneCommand,
};
use crate::state::grow::GrowthRefusal;
use crate::state::layers::{LayerRecord, LayerRefusal};
use crate::state::operation::OperationRefusal;
use crate::state::recycle_bin::RecycledRecord;
use crate::state::removal::RemovalObstacle;
use crate::state::rename::RenameRefusal;
use crate::state::rescue::descriptor::FollowedRecord;
use crate::state::restore::RestoreRefusal;
use crate::state::salvage::SalvageRefusal;
use crate::state::wire::wire_enum;
use crate::state::{
    AttachmentRecord, CHUNKS_PER_ZONE_MAX, Chunk, FenceStatement, Key, TOKEN_LIFE_MILLIS,
    TOKENS_MAX, TokenRecord, VOLUMES_MAX, VolumeRecord, ZoneState,
};
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::{
    ChunkConfig, ChunkId, ChunkIndex, Epoch, Generation, Incarnation, NodeId, ReplicaId,
    StartNumber, StoreId, VolumeId, codec,
};
use thiserror::Error;

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandResult {
    /// Nothing to tell.
    Done {},
    /// The volume as it was right after the call.
    Volume {
        /// The volume.
        volume: VolumeRecord,
    },
    /// The volume is gone.
    Deleted {
        /// Its id.
        volume: VolumeId,
    },
    /// A member was added or removed.
    Member {
        /// Its number.
        member: u64,
        /// `ip:port` of its services.
        address: String,
    },
    /// An operation was started or changed.
    Operation {
        /// Its number.
        number: u64,
    },
}

wire_enum! { CommandResult {
    0 => Done {},
    1 => Volume { volume },
    2 => Deleted { volume },
    3 => Member { member, address },
    4 => Operation { number },
} }

/// The outcome of one chunk change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeOutcome {
    /// The chunk.
    pub chunk: ChunkId,
    /// The epoch that was to be changed.
    pub epoch: Epoch,
    /// The new epoch, or why there is none.
    pub result: Result<Epoch, ChangeRefusal>,
}

/// Effects of one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandEffects {
    /// For the caller.
    pub answer: Result<CommandResult, CommandRefusal>,
    /// For each change of [`ZoneAction::Change`], in order.
    pub outcomes: Vec<ChangeOutcome>,
    /// Entries that were changed or removed.
    pub changed: BTreeSet<Key>,
}

/// Why a command was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CommandRefusal {
    /// No such volume.
    #[error("no volume {0}")]
    VolumeNotFound(VolumeId),
    /// A volume cannot be in a group.
    #[error("{volume} cannot join the group: {why}")]
    Group {
        /// Its name or id.
        volume: String,
        /// The reason.
        why: String,
    },
    /// The project lives elsewhere.
    #[error("the project lives in cell {0}")]
    WrongCell(ashlar_types::ZoneId),
    /// The directory does not allow it.
    #[error("{0}")]
    Cells(String),
    /// The name is taken.
    #[error("the name is already used by volume {by}")]
    NameTaken {
        /// The volume with that name.
        by: VolumeId,
    },
    /// Attached, and not forced.
    #[error("the volume is attached to {client_name:?} (generation {generation})")]
    Attached {
        /// The client that holds the attachment.
        client_name: String,
        /// Its generation.
        generation: Generation,
    },
    /// An orchestrator has given it to others.
    #[error("the volume is published to {client_names}")]
    Published {
        /// Those clients.
        client_names: String,
    },
    /// Not attached.
    #[error("the volume is not attached")]
    NotAttached,
    /// The named attachment is not the current one.
    #[error("the attachment has ended: the current generation is {current}")]
    OtherGeneration {
        /// The present one.
        current: Generation,
    },
    /// The token was used with another request.
    #[error("the client token was already used for a different request")]
    TokenMismatch,
    /// Too many tokens are remembered.
    #[error("the zone cannot remember more mutating calls")]
    TooManyTokens,
    /// Too many volumes or chunks.
    #[error("a zone has at most {VOLUMES_MAX} volumes and {CHUNKS_PER_ZONE_MAX} chunks")]
    TooManyVolumes,
    /// The nodes chosen by the leader no longer fit.
    #[error("the nodes chosen for the volume are unknown or not distinct")]
    Placement,
    /// The node's number belongs to another process, which has other stores and is up.
    #[error("node number {node} belongs to store {store}, and its process is up")]
    NodeTaken {
        /// The number.
        node: NodeId,
        /// The store bound to it.
        store: StoreId,
    },
    /// The store belongs to another node.
    #[error("the store is bound to {node}")]
    StoreTaken {
        /// The node bound to it.
        node: NodeId,
    },
    /// A lower start number than before: the store was copied or restored from an old copy.
    #[error(
        "start number {offered} is lower than the recorded {recorded}: the store was restored from \
         a backup or cloned"
    )]
    StartBack {
        /// Number of this registration.
        offered: StartNumber,
        /// Number recorded.
        recorded: StartNumber,
    },
    /// A chunk cannot be salvaged as requested.
    #[error("chunk {chunk} cannot be salvaged: {cause}")]
    Salvage {
        /// The chunk.
        chunk: ChunkId,
        /// Why.
        cause: SalvageRefusal,
    },
    /// The volume cannot grow as requested.
    #[error(transparent)]
    Growth(GrowthRefusal),
    /// Its layers do not allow this.
    #[error(transparent)]
    Layers(#[from] LayerRefusal),
    /// The volume cannot get that name.
    #[error(transparent)]
    Rename(#[from] RenameRefusal),
    /// The volume's restore does not allow this.
    #[error(transparent)]
    Restore(RestoreRefusal),
    /// An operation or schedule cannot be changed as requested.
    #[error(transparent)]
    Operation(OperationRefusal),
    /// Nothing was named to salvage.
    #[error("no chunk to salvage was specified")]
    NothingToSalvage,
    /// The store was stated to be fenced.
    #[error(
        "store {store} of {node} is revoked and its data is outdated; replace it with an empty \
         store"
    )]
    StoreRevoked {
        /// Its node.
        node: NodeId,
        /// The store.
        store: StoreId,
    },
    /// The store belonged to a node that was removed, or was replaced long ago.
    #[error(
        "store {store} was revoked when its node was removed from the zone or its disk was \
         replaced, and its data is outdated; {node} can join with empty stores"
    )]
    NodeRemoved {
        /// The node that registers with it.
        node: NodeId,
        /// The store.
        store: StoreId,
    },
    /// The node cannot be removed.
    #[error("{node} cannot be removed")]
    NodeNeeded {
        /// The node.
        node: NodeId,
        /// Everything that blocks the removal.
        obstacles: Vec<RemovalObstacle>,
    },
    /// Since the control plane was rescued, not every replica has reported what it holds.
    #[error(
        "{chunks} chunks of the volume are waiting for replica reports after a control plane rescue"
    )]
    Unsettled {
        /// The volume.
        volume: VolumeId,
        /// How many.
        chunks: usize,
    },
    /// No such node.
    #[error("{0} is not registered")]
    UnknownNode(NodeId),
    /// No such member.
    #[error("unknown member {0}")]
    UnknownMember(u64),
    /// The member was removed.
    #[error("member {0} was removed; its number is never reused")]
    RemovedMember(u64),
    /// A member that has run before has an empty store: it may have voted.
    #[error("member {0} previously ran with another store; it must not vote with an empty one")]
    MemberRan(u64),
    /// A project's quota does not allow it.
    #[error("project {project} has {used} {what}, and a quota of {limit}")]
    Quota {
        /// Its name.
        project: String,
        /// What is counted.
        what: &'static str,
        /// Without what was asked for.
        used: u64,
        /// The quota.
        limit: u64,
    },
}

impl ZoneState {
    /// Carries out a committed command.
    ///
    /// # Panics
    /// If a change that the rules allow breaks an invariant that guards data: the member must stop.
    pub fn apply(&mut self, command: &ZoneCommand) -> CommandEffects {
        self.apply_noting(command, |_, _| {})
    }

    /// The same. A command for many volumes tells `note` which one it works on, so that a crash can be blamed on it.
    pub fn apply_noting(
        &mut self,
        command: &ZoneCommand,
        note: fn(Option<VolumeId>, &'static str),
    ) -> CommandEffects {
        let mut applied = CommandEffects {
            answer: Ok(CommandResult::Done {}),
            outcomes: Vec::new(),
            changed: BTreeSet::new(),
        };
        self.advance_clock(command.at_millis, &mut applied.changed);
        applied.answer = self.act(&command.action, &mut applied, note);
        applied
    }

    /// The answer remembered for a token, if there is one.
    ///
    /// # Errors
    /// If the token was used with another request.
    pub fn replay(
        &self,
        token: Option<&TokenUse>,
    ) -> Result<Option<CommandResult>, CommandRefusal> {
        let Some(token) = token else { return Ok(None) };
        match self.tokens.get(token.token.as_str()).map(|bytes| codec::decode::<TokenRecord>(bytes))
        {
            None => Ok(None),
            Some(Ok(record)) if record.request_hash == token.request_hash => {
                Ok(Some(record.answer))
            }
            Some(Ok(_)) => Err(CommandRefusal::TokenMismatch),
            Some(Err(error)) => unreachable!("a token record was encoded here: {error}"),
        }
    }

    fn advance_clock(&mut self, at_millis: u64, changed: &mut BTreeSet<Key>) {
        if at_millis > self.clock_millis {
            self.note_pause(at_millis, changed);
            self.clock_millis = at_millis;
            changed.insert(Key::Clock);
        }
        self.expire_throttles(changed);
        // A million tokens at once would hold up elections. Earlier releases drop all that have expired.
        let kept = if self.tokens_max() > TOKENS_MAX {
            self.tokens.len().saturating_sub(4_096)
        } else {
            0
        };
        while let Some((expires, token)) = self.token_expiry.first().cloned() {
            if expires > self.clock_millis || self.tokens.len() < kept {
                break;
            }
            self.token_expiry.pop_first();
            self.tokens.remove(&token);
            changed.insert(Key::Token(token.as_ref().into()));
        }
    }

    /// Executes an action, unless its token shows that it was already executed.
    fn act(
        &mut self,
        action: &ZoneAction,
        applied: &mut CommandEffects,
        note: fn(Option<VolumeId>, &'static str),
    ) -> Result<CommandResult, CommandRefusal> {
        let token = match action.token() {
            TokenRule::Normal(token) | TokenRule::Urgent(token) => token.as_ref(),
            TokenRule::Untracked => None,
        };
        if let Some(answer) = self.replay(token)? {
            return Ok(answer);
        }
        if token.is_some() && self.tokens.len() >= self.tokens_max() {
            return Err(CommandRefusal::TooManyTokens);
        }
        self.check_cell(action)?;
        action.check_quota(self)?;
        self.check_ceilings(action)?;
        let answer = action.apply(self, &mut applied.changed, &mut applied.outcomes, note)?;
        self.remember(token, &answer, &mut applied.changed);
        Ok(answer)
    }

    /// The state, for a change that must wait until the volume has settled after a rescue, and that must not touch it
    /// in the recycle bin.
    pub(super) fn settled(&mut self, volume: VolumeId) -> Result<&mut Self, CommandRefusal> {
        self.check_settled(volume)?;
        if self.recycled(volume).is_some() {
            return Err(CommandRefusal::VolumeNotFound(volume));
        }
        Ok(self)
    }

    pub(super) fn set_zone_key(
        &mut self,
        secret: &[u8; 32],
        changed: &mut BTreeSet<Key>,
    ) -> CommandResult {
        if self.zone_key.is_none() {
            self.zone_key = Some(*secret);
            changed.insert(Key::ZoneKey);
        }
        CommandResult::Done {}
    }

    pub(super) fn forget_erasures(
        &mut self,
        replicas: &[(ChunkId, ReplicaId)],
        changed: &mut BTreeSet<Key>,
    ) -> CommandResult {
        for (chunk, replica) in replicas {
            if self.take_erasure(*chunk, *replica) {
                changed.insert(Key::Erase(*chunk, *replica));
            }
        }
        CommandResult::Done {}
    }

    /// Stores the answer of a call.
    pub(crate) fn remember(
        &mut self,
        token: Option<&TokenUse>,
        answer: &CommandResult,
        changed: &mut BTreeSet<Key>,
    ) {
        let Some(token) = token else { return };
        let expires_millis = self.clock_millis.saturating_add(TOKEN_LIFE_MILLIS);
        let (request_hash, answer) = (token.request_hash, answer.clone());
        self.put_token(token.token.clone(), TokenRecord { request_hash, answer, expires_millis });
        changed.insert(Key::Token(token.token.clone()));
    }

    /// Whether a registration is valid.
    ///
    /// # Errors
    /// If its number, store or start number contradict what is known.
    pub fn check_registration(&self, node: &NodeRecord) -> Result<(), CommandRefusal> {
        self.check_revoked(node)?;
        let has = |known: &NodeRecord| known.stores.iter().any(|store| node.stores.contains(store));
        let known = self.nodes.get(&node.node).filter(|known| has(known));
        if let Some(known) = known.filter(|known| node.start < known.start) {
            let (offered, recorded) = (node.start, known.start);
            return Err(CommandRefusal::StartBack { offered, recorded });
        }
        let other = self.nodes.values().find(|known| known.node != node.node && has(known));
        other.map_or(Ok(()), |other| Err(CommandRefusal::StoreTaken { node: other.node }))
    }

    pub(super) fn register(
        &mut self,
        node: &NodeRecord,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        self.check_registration(node)?;
        self.put_node(node.clone());
        changed.insert(Key::Node(node.node));
        Ok(CommandResult::Done {})
    }

    /// Records an erase order for a replica that no configuration names any more. The order is kept until the replica's
    /// node confirms it: an absent store may return with the replica, and would serve a deleted chunk. A revoked store
    /// never returns.
    pub(crate) fn erase(
        &mut self,
        chunk: ChunkId,
        replica: ReplicaId,
        changed: &mut BTreeSet<Key>,
    ) {
        if !self.is_revoked(replica.node, replica.store) {
            self.put_erasure(chunk, replica);
            changed.insert(Key::Erase(chunk, replica));
        }
    }

    /// Drops erase orders on revoked stores: no node could execute them.
    pub(crate) fn forget_erasures_of_revoked_stores(&mut self, changed: &mut BTreeSet<Key>) {
        let never: Vec<_> = self.void_erasures().collect();
        for (chunk, replica) in never {
            self.take_erasure(chunk, replica);
            changed.insert(Key::Erase(chunk, replica));
        }
    }

    pub(super) fn create(
        &mut self,
        action: &ZoneAction,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        let (ZoneAction::CreateVolume {
            volume: id,
            name,
            geometry,
            copies_wanted,
            copies_min,
            placement,
            error_after,
            ..
        }
        | ZoneAction::CreateLimitedVolume {
            volume: id,
            name,
            geometry,
            copies_wanted,
            copies_min,
            placement,
            error_after,
            ..
        }) = action
        else {
            unreachable!("{action:?} does not create a volume")
        };
        if let Some(by) = self.names.get(name) {
            return Err(CommandRefusal::NameTaken { by: *by });
        }
        let count = geometry.chunk_count() as usize;
        if !self.may_add(1, count) {
            return Err(CommandRefusal::TooManyVolumes);
        }
        if placement.0.len() != count || self.volumes.contains_key(id) {
            return Err(CommandRefusal::Placement);
        }
        let volume = VolumeRecord {
            id: *id,
            name: name.clone(),
            geometry: *geometry,
            copies_wanted: *copies_wanted,
            copies_min: *copies_min,
            ready: false,
            generation: Generation(0),
            attachment: None,
            created_millis: self.clock_millis,
        };
        let chunks: Vec<Chunk> = (0_u32..)
            .zip(&placement.0)
            .map(|(index, places)| self.first_chunk(&volume, ChunkIndex(index), places))
            .collect::<Option<_>>()
            .ok_or(CommandRefusal::Placement)?;
        self.put_volume(volume.clone());
        changed.insert(Key::Volume(*id));
        if error_after.millis > 0 {
            self.error_after.insert(*id, error_after.millis);
            changed.insert(Key::ErrorAfter(*id));
        }
        for chunk in chunks {
            changed.insert(Key::Chunk(chunk.config.chunk));
            self.put_chunk(chunk);
        }
        Ok(CommandResult::Volume { volume })
    }

    /// A new chunk: nothing is written yet, so all its replicas are in sync. After a rescue nodes
    /// may hold replicas of the same chunk, from a growth that was lost: the new ones have higher
    /// numbers.
    pub(crate) fn first_chunk(
        &self,
        volume: &VolumeRecord,
        index: ChunkIndex,
        places: &[StoreLocation],
    ) -> Option<Chunk> {
        let first = self.floor();
        let replica = |place: &StoreLocation| {
            let known = self.nodes.get(&place.node)?;
            // Up to command version 3 a placement names only the node: its only store is meant.
            let only = place.store == StoreId(0);
            let store = if only { known.first_store() } else { place.store };
            let replica = ReplicaId { node: place.node, store, incarnation: Incarnation(first.0) };
            known.has_store_of(replica).then_some(replica)
        };
        let in_sync: Vec<ReplicaId> = places.iter().map(replica).collect::<Option<_>>()?;
        let config = ChunkConfig {
            chunk: ChunkId { volume: volume.id, index },
            blocks: volume.geometry.chunk_blocks(),
            epoch: first,
            elected: first,
            generation: volume.generation,
            primary: *in_sync.first()?,
            in_sync,
            learners: Vec::new(),
            stale: Vec::new(),
            copies_wanted: volume.copies_wanted,
            copies_min: volume.copies_min,
        };
        let whole = config.in_sync.len() == usize::from(config.copies_wanted);
        (whole && !self.shares_a_host(&config) && config.check().is_ok())
            .then_some(Chunk { config, readopting: Vec::new() })
    }

    pub(super) fn delete(
        &mut self,
        id: VolumeId,
        force: bool,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        let volume = self.volumes.get(&id).ok_or(CommandRefusal::VolumeNotFound(id))?;
        refuse_attached(volume, force)?;
        if self.clones_of(id).next().is_some() {
            return self.hide_parent(id, changed);
        }
        self.take_chunks_of(id, changed);
        self.forget_growth(id, changed);
        if let Some(volume) = self.volumes.remove(&id) {
            self.names.remove(&volume.name);
        }
        self.creating.remove(&id);
        if self.error_after.remove(&id).is_some() {
            changed.insert(Key::ErrorAfter(id));
        }
        self.clear_fence_declaration(id, changed);
        self.forget_salvages(id, changed);
        self.forget_volume_limits(id, changed);
        self.forget_modifications(id, changed);
        self.forget_restore(id, changed);
        self.forget_publication(id, changed);
        self.forget_schedules_of(id, changed);
        self.leave_group(id, changed);
        self.set_class(id, "", changed);
        self.remove_record::<LayerRecord>(&codec::encode(&id), changed);
        self.remove_record::<RecycledRecord>(&codec::encode(&id), changed);
        self.remove_record::<FollowedRecord>(&codec::encode(&id), changed);
        changed.insert(Key::Volume(id));
        Ok(CommandResult::Deleted { volume: id })
    }

    pub(super) fn attach(
        &mut self,
        id: VolumeId,
        client_name: &str,
        force: bool,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        let volume = self.volumes.get(&id).ok_or(CommandRefusal::VolumeNotFound(id))?;
        refuse_attached(volume, force)?;
        self.check_not_reverting(id)?;
        if self.repository_revert(id).is_some() {
            self.check_no_repository_revert(id)?;
        }
        self.check_attach_in_restore(volume).map_err(CommandRefusal::Restore)?;
        let attachment =
            AttachmentRecord { client_name: client_name.into(), since_millis: self.clock_millis };
        self.raise_generation(id, Some(attachment), changed)
    }

    pub(super) fn detach(
        &mut self,
        id: VolumeId,
        generation: Generation,
        force: bool,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        // The way out when the orchestrator is gone.
        if force && generation == Generation(0) && self.publication(id).is_some() {
            self.forget_publication(id, changed);
            return self.raise_generation(id, None, changed);
        }
        let volume = self.volumes.get(&id).ok_or(CommandRefusal::VolumeNotFound(id))?;
        let Some(attachment) = &volume.attachment else { return Err(CommandRefusal::NotAttached) };
        if generation != Generation(0) && generation != volume.generation {
            return Err(CommandRefusal::OtherGeneration { current: volume.generation });
        }
        if generation == Generation(0) && !force {
            return Err(CommandRefusal::Attached {
                client_name: attachment.client_name.clone(),
                generation: volume.generation,
            });
        }
        self.raise_generation(id, None, changed)
    }

    /// Fences the previous client: raises the generation of the volume and of every chunk.
    pub(crate) fn raise_generation(
        &mut self,
        id: VolumeId,
        attachment: Option<AttachmentRecord>,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        let floor = self.generation_floor(id);
        let volume = self.volumes.get_mut(&id).ok_or(CommandRefusal::VolumeNotFound(id))?;
        let generation = volume.generation.next().max(floor);
        assert!(generation > volume.generation, "the generation of {id} decreased");
        volume.generation = generation;
        volume.attachment = attachment;
        let volume = volume.clone();
        changed.insert(Key::Volume(id));
        let next: Vec<Chunk> = self
            .volume_configs(id)
            .filter_map(|config| self.chunks.get(&config.chunk))
            .map(|chunk| change::with_generation(chunk, generation))
            .collect();
        assert!(next.len() >= volume.geometry.chunk_count() as usize, "{id} is missing chunks");
        for chunk in next {
            changed.insert(Key::Chunk(chunk.config.chunk));
            self.put_chunk(chunk);
        }
        Ok(CommandResult::Volume { volume })
    }

    /// An operator states that only the present attachment writes: its call need not wait for nodes
    /// that could still serve an earlier client (design.md 4.8).
    pub(super) fn declare_fenced(
        &mut self,
        id: VolumeId,
        generation: Generation,
        by: &str,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        let volume = self.volumes.get(&id).ok_or(CommandRefusal::VolumeNotFound(id))?;
        if volume.generation != generation {
            return Err(CommandRefusal::OtherGeneration { current: volume.generation });
        }
        if volume.attachment.is_none() {
            return Err(CommandRefusal::NotAttached);
        }
        let said = FenceStatement { generation, by: by.into(), at_millis: self.clock_millis };
        let answer = CommandResult::Volume { volume: volume.clone() };
        self.fenced.insert(id, said);
        changed.insert(Key::Fenced(id));
        Ok(answer)
    }

    fn clear_fence_declaration(&mut self, id: VolumeId, changed: &mut BTreeSet<Key>) {
        if self.fenced.remove(&id).is_some() {
            changed.insert(Key::Fenced(id));
        }
    }

    pub(super) fn mark_ready(&mut self, id: VolumeId, changed: &mut BTreeSet<Key>) {
        let Some(volume) = self.volumes.get(&id) else { return };
        if !volume.ready {
            self.put_volume(VolumeRecord { ready: true, ..volume.clone() });
            changed.insert(Key::Volume(id));
        }
    }

    pub(super) fn change(
        &mut self,
        change: &ChunkChange,
        changed: &mut BTreeSet<Key>,
    ) -> ChangeOutcome {
        let id = change.chunk;
        let next = match self.chunks.get(&id) {
            None => Err(ChangeRefusal::UnknownChunk),
            Some(chunk) if !self.is_settled(&chunk.config) => Err(ChangeRefusal::Unsettled),
            Some(chunk) => {
                let node = |node| self.nodes.get(&node);
                let next = change::next(chunk, change, node, |replica| self.is_store_gone(replica));
                next.and_then(|mut next| {
                    self.check_hosts(&chunk.config, &change.kind, &next.chunk.config)?;
                    self.keep_hosts_apart(&chunk.config, &mut next.chunk.config);
                    self.keep_zones_apart(&mut next.chunk.config, change.epoch).map(|()| next)
                })
            }
        };
        let result = next.map(|next| {
            let epoch = next.chunk.config.epoch;
            self.put_chunk(next.chunk);
            changed.insert(Key::Chunk(id));
            if let Some(replica) = next.forgotten {
                self.erase(id, replica, changed);
            }
            epoch
        });
        ChangeOutcome { chunk: id, epoch: change.epoch, result }
    }
}

pub(super) fn refuse_attached(volume: &VolumeRecord, force: bool) -> Result<(), CommandRefusal> {
    match &volume.attachment {
        Some(attachment) if !force => Err(CommandRefusal::Attached {
            client_name: attachment.client_name.clone(),
            generation: volume.generation,
        }),
        Some(_) | None => Ok(()),
    }
}

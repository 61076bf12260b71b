//! The commands of a zone: one row each, with everything that the rest of the code must know about it.
//!
//! | column | meaning |
//! |---|---|
//! | number | its case in the log, never reused. The fields follow in the order of the row |
//! | `version` | the command version that it is written with. A new command gets the next one |
//! | `level` | the feature level from which every member reads it |
//! | `token` | [`TokenRule`] |
//! | `reserves` | [`Reserved`] |
//! | `in_rescue` | [`InRescue`] |
//! | `quota` | whether its project may take that much. Checked when it is applied, so that concurrent ones cannot all pass |
//! | `apply` | its effect, on every member |
//!
//! No column has a default. The fields of a released command never change, so a new one carries a record with tagged
//! fields (`records.rs`).

use crate::state::apply::{ChangeOutcome, CommandRefusal, CommandResult};
use crate::state::cells::CellChange;
use crate::state::command::{
    ChunkChange, ChunkSalvage, ErrorAfter, NodeRecord, Placement, StoreLocation, TokenUse,
};
use crate::state::config::ConfigRecord;
use crate::state::crashes::CrashRecord;
use crate::state::drill::FaultRecord;
use crate::state::events::EventRecord;
use crate::state::group::GroupRecord;
use crate::state::host_reports::HostRecord;
use crate::state::incident::record::IncidentChange;
use crate::state::labels::NodeLabels;
use crate::state::layers::reverts::RevertChange;
use crate::state::layers::{CloneBase, LayerChange};
use crate::state::level::LevelRecord;
use crate::state::limit::RemirrorLimit;
use crate::state::modify::VolumeChange;
use crate::state::modify::keys::KeyChange;
use crate::state::mutes::MuteRecord;
use crate::state::network_turn::TurnRecord;
use crate::state::operation::OperationChange;
use crate::state::publication::PublicationChange;
use crate::state::recycle_bin::RecycleBinRecord;
use crate::state::repository::RepositoryRecord;
use crate::state::rescue::SettledChunk;
use crate::state::rescue::adopt::{AdoptionEndRecord, FoundVolume};
use crate::state::rescue::descriptor::VolumeDescriptor;
use crate::state::restore::{RestoreChange, RestoreRecord};
use crate::state::schedule::ScheduleRecord;
use crate::state::schedule::local::LocalRunChange;
use crate::state::settings::SettingChange;
use crate::state::throttle::ThrottleRecord;
use crate::state::trust::TrustChange;
use crate::state::wire::wire_enum;
use crate::state::{Key, ZoneState};
use Reserved::{Growth, Learners, Nothing, Volume};
use TokenRule::{Normal, Untracked, Urgent};
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::level::FeatureLevel;
use ashlar_types::{
    ChunkConfig, ChunkId, ChunkIndex, Generation, Geometry, NodeId, ReplicaId, StartNumber,
    VolumeId,
};

/// How a command's client token is treated.
pub(crate) enum TokenRule<T> {
    /// It has none, or must be applied whatever the token table holds.
    Untracked,
    /// It is applied once per token, and refused while the table is full.
    Normal(T),
    /// A client may be without its data until it is applied, so it goes without its token while the table is full.
    Urgent(T),
}

/// The space that a command takes, which placement counts from its proposal on.
pub(crate) enum Reserved<'a> {
    Nothing,
    /// The replicas of a new volume.
    Volume(Geometry, &'a Placement),
    /// Those of a volume that grows to this size.
    Growth(VolumeId, u64, &'a Placement),
    /// Those that these changes add.
    Learners(&'a [ChunkChange]),
}

/// What a rescue does with a command that may or may not have been committed.
enum InRescue {
    /// It only creates something, and may have been acknowledged.
    Kept,
    /// It modifies something: the lost members may have decided otherwise.
    Dropped,
}

const FREE: Result<(), CommandRefusal> = Ok(());
const DONE: Result<CommandResult, CommandRefusal> = Ok(CommandResult::Done {});

macro_rules! commands {
    (|$action:ident, $state:ident, $changed:ident, $outcomes:ident, $note:ident| $(
        $(#[$doc:meta])* $tag:literal => $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)* }
        version: $version:literal, level: $level:literal, token: $token:expr, reserves: $reserves:expr,
        in_rescue: $in_rescue:ident, quota: $quota:expr, apply: $apply:expr;
    )*) => {
        /// What a command does.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum ZoneAction { $($(#[$doc])* $name { $($(#[$field_doc])* $field: $type,)* },)* }

        wire_enum! { ZoneAction { $($tag => $name { $($field),* }),* } }

        /// The newest command version that this build reads.
        pub const COMMAND_VERSION: u16 = {
            let mut newest = 0;
            $(if $version > newest { newest = $version; })*
            newest
        };

        #[allow(unused_variables, reason = "every column sees all fields of its row")]
        impl ZoneAction {
            /// The hash of the request that it carries out, if that has a client token.
            #[must_use]
            pub fn request_hash(&self) -> Option<u128> {
                let (Normal(token) | Urgent(token)) = self.token() else { return None };
                Some(token.as_ref()?.request_hash)
            }

            /// Its name.
            #[must_use]
            pub const fn name(&self) -> &'static str {
                match self { $(Self::$name { .. } => stringify!($name),)* }
            }

            /// The command version that it is written with.
            #[must_use]
            pub const fn version(&self) -> u16 {
                match self { $(Self::$name { .. } => $version,)* }
            }

            /// The feature level from which every member reads it.
            #[must_use]
            pub const fn level(&self) -> FeatureLevel {
                match self { $(Self::$name { .. } => FeatureLevel($level),)* }
            }

            /// Whether a rescue applies it although it may not have been committed.
            #[must_use]
            pub const fn is_kept_in_rescue(&self) -> bool {
                matches!(match self { $(Self::$name { .. } => InRescue::$in_rescue,)* }, InRescue::Kept)
            }

            pub(crate) fn token(&self) -> TokenRule<&Option<TokenUse>> {
                match self { $(Self::$name { $($field),* } => $token,)* }
            }

            pub(crate) fn token_mut(&mut self) -> TokenRule<&mut Option<TokenUse>> {
                match self { $(Self::$name { $($field),* } => $token,)* }
            }

            pub(crate) fn reserves(&self) -> Reserved<'_> {
                match self { $(Self::$name { $($field),* } => $reserves,)* }
            }

            pub(crate) fn check_quota(&self, $state: &ZoneState) -> Result<(), CommandRefusal> {
                match self { $(Self::$name { $($field),* } => $quota,)* }
            }

            pub(crate) fn apply(
                &self,
                $state: &mut ZoneState,
                $changed: &mut BTreeSet<Key>,
                $outcomes: &mut Vec<ChangeOutcome>,
                $note: fn(Option<VolumeId>, &'static str),
            ) -> Result<CommandResult, CommandRefusal> {
                let $action = self;
                match self { $(Self::$name { $($field),* } => $apply,)* }
            }
        }
    };
}

commands! { |action, state, changed, outcomes, note|
    /// A node registered, or its process or addresses changed.
    0 => RegisterNode {
        /// The node's new record.
        node: NodeRecord,
    }
    version: 10, level: 1, token: Untracked, reserves: Nothing, in_rescue: Kept, quota: FREE,
    apply: state.register(node, changed);

    /// Make a volume with its chunks.
    1 => CreateVolume {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// Id generated by the leader.
        volume: VolumeId,
        /// Name, unique; may be empty.
        name: String,
        /// Sizes.
        geometry: Geometry,
        /// In-sync replicas aimed for.
        copies_wanted: u8,
        /// In-sync replicas below which writes wait.
        copies_min: u8,
        /// For each chunk where it is held, primary first.
        placement: Placement,
        /// Its request timeout.
        error_after: ErrorAfter,
    }
    version: 10, level: 1, token: Normal(token), reserves: Volume(*geometry, placement), in_rescue: Kept,
    quota: state.check_quota(name, 1, geometry.size_bytes()),
    apply: state.create(action, changed);

    /// Delete a volume; its replicas become erasures.
    2 => DeleteVolume {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The volume.
        volume: VolumeId,
        /// Even while attached.
        force: bool,
    }
    version: 10, level: 1, token: Normal(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.settled(*volume)?.delete(*volume, *force, changed);

    /// Give the right to write to a client, under a new generation.
    3 => Attach {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The volume.
        volume: VolumeId,
        /// The client's self-chosen name.
        client_name: String,
        /// Even while attached.
        force: bool,
    }
    version: 10, level: 1, token: if *force { Urgent(token) } else { Normal(token) }, reserves: Nothing,
    in_rescue: Dropped, quota: FREE,
    apply: state.settled(*volume)?.attach(*volume, client_name, *force, changed);

    /// End an attachment, under a new generation.
    4 => Detach {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The volume.
        volume: VolumeId,
        /// The attachment to end; 0 for the current one.
        generation: Generation,
        /// Not the caller's own attachment.
        force: bool,
    }
    version: 10, level: 1, token: Urgent(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.settled(*volume)?.detach(*volume, *generation, *force, changed);

    /// Every primary of a new volume serves.
    5 => MarkReady {
        /// The volumes.
        volumes: Vec<VolumeId>,
    }
    version: 10, level: 1, token: Untracked, reserves: Nothing, in_rescue: Kept, quota: FREE,
    apply: {
        volumes.iter().for_each(|id| state.mark_ready(*id, changed));
        DONE
    };

    /// Change configurations, each by its own compare-and-set.
    6 => Change {
        /// At most [`crate::state::command::CHANGES_PER_COMMAND_MAX`].
        changes: Vec<ChunkChange>,
    }
    version: 10, level: 1, token: Untracked, reserves: Learners(changes), in_rescue: Dropped, quota: FREE,
    apply: {
        for change in changes {
            note(Some(change.chunk.volume), "change");
            outcomes.push(state.change(change, changed));
        }
        note(None, "");
        DONE
    };

    /// The key by which tokens of attachments are signed. Only the first one counts.
    20 => SetZoneKey {
        /// Private half of an Ed25519 key, generated by a leader.
        secret: [u8; 32],
    }
    version: 10, level: 1, token: Untracked, reserves: Nothing, in_rescue: Kept, quota: FREE,
    apply: Ok(state.set_zone_key(secret, changed));

    /// Holders confirmed that they erased these.
    7 => Forget {
        /// At most [`crate::state::command::CHANGES_PER_COMMAND_MAX`].
        replicas: Vec<(ChunkId, ReplicaId)>,
    }
    version: 10, level: 1, token: Untracked, reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: Ok(state.forget_erasures(replicas, changed));

    /// Adds a member: applied together with Raft's change of membership, so it is never refused.
    8 => AddMember {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// Its number.
        member: u64,
        /// `ip:port` of its services.
        address: String,
        /// The previous members, used if none are committed yet.
        before: Vec<(u64, String)>,
    }
    version: 10, level: 1, token: Untracked, reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.change_members(action, changed);

    /// Removes a member: applied together with Raft's change of membership, so it is never refused.
    9 => RemoveMember {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// Its number.
        member: u64,
        /// As in [`ZoneAction::AddMember`].
        before: Vec<(u64, String)>,
    }
    version: 10, level: 1, token: Untracked, reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.change_members(action, changed);

    /// An added member starts for the first time.
    10 => StartMember {
        /// Its number.
        member: u64,
        /// Random id of its store. A member with another store would have forgotten its votes.
        store: u128,
    }
    version: 10, level: 1, token: Untracked, reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.change_members(action, changed);

    /// An operator lets stale replicas take over: see [`crate::state::salvage`].
    12 => Salvage {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The volume. It needs a new attach afterwards.
        volume: VolumeId,
        /// Its chunks that are salvaged: all of them, or none.
        chunks: Vec<ChunkSalvage>,
        /// Stores that the operator states to be fenced. They are revoked for ever.
        fenced: Vec<StoreLocation>,
        /// The operator who makes the statement.
        by: String,
    }
    version: 10, level: 1, token: Urgent(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.salvageable(*volume)?.salvage(action, changed);

    /// An operator acknowledges what a salvage may have lost.
    13 => AcknowledgeSalvage {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The volume.
        volume: VolumeId,
    }
    version: 10, level: 1, token: Normal(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.acknowledge_salvage(*volume, changed);

    /// An operator states that no client of an earlier attachment writes to the volume again.
    14 => StateFenced {
        /// The volume.
        volume: VolumeId,
        /// Must be the current attachment.
        generation: Generation,
        /// The operator who makes the statement.
        by: String,
    }
    version: 10, level: 1, token: Untracked, reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.declare_fenced(*volume, *generation, by, changed);

    /// Begins or cancels the drain of a node: see [`crate::plan::drain`].
    15 => Drain {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The node.
        node: NodeId,
        /// Cancels the drain.
        cancel: bool,
    }
    version: 10, level: 1, token: Urgent(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.drain(*node, *cancel, changed);

    /// Chunks for a larger volume: see [`crate::state::grow`].
    16 => GrowVolume {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The volume.
        volume: VolumeId,
        /// Its size once they serve.
        size_bytes: u64,
        /// For each new chunk where it is held, primary first.
        placement: Placement,
    }
    version: 10, level: 1, token: Normal(token), reserves: Growth(*volume, *size_bytes, placement),
    in_rescue: Dropped,
    quota: state.check_quota_of_growth(*volume, *size_bytes),
    apply: state.settled(*volume)?.grow(*volume, *size_bytes, (placement, &[]), changed);

    /// [`ZoneAction::GrowVolume`] while hosts are down: see [`crate::state::degraded`].
    64 => GrowDegraded {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The volume.
        volume: VolumeId,
        /// Its size once the new chunks serve.
        size_bytes: u64,
        /// The nodes of the placement that are down.
        absent: Vec<NodeId>,
        /// For each new chunk where it is held, primary first.
        placement: Placement,
    }
    version: 32, level: 5, token: Normal(token), reserves: Growth(*volume, *size_bytes, placement),
    in_rescue: Dropped,
    quota: state.check_quota_of_growth(*volume, *size_bytes),
    apply: state.settled(*volume)?.grow(*volume, *size_bytes, (placement, absent), changed);

    /// Records what stores have reported, for later leaders: see [`crate::state::degraded`].
    65 => RecordCapacities {
        /// The capacity of each store in bytes.
        stores: Vec<(StoreLocation, u64)>,
    }
    version: 32, level: 5, token: Untracked, reserves: Nothing, in_rescue: Kept, quota: FREE,
    apply: { state.record_capacities(stores, changed); DONE };

    /// Marks a member as a witness, or as an ordinary one again: see `state/witness.rs`.
    66 => SetWitness {
        /// The number of the member.
        member: u64,
        /// Whether it is a witness from now on.
        is_witness: bool,
    }
    version: 32, level: 5, token: Untracked, reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: { state.set_witness(*member, *is_witness, changed); DONE };

    /// Records what a host says about itself: see [`crate::state::host_reports`].
    67 => RecordHost {
        /// It replaces the record with its id.
        host: HostRecord,
        /// The ids of the records of hosts that have left.
        forgotten: Vec<String>,
    }
    version: 32, level: 5, token: Untracked, reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: { state.record_host(host, forgotten, changed); DONE };

    /// Gives a detached volume another name in its project: see [`crate::state::rename`].
    68 => RenameVolume {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The volume.
        volume: VolumeId,
        /// The new name of the volume.
        name: String,
    }
    version: 33, level: 5, token: Normal(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.rename(*volume, name, changed);

    /// Every primary of the new chunks serves: clients learn the new size.
    17 => FinishGrowth {
        /// The volumes, each with the size that was judged.
        grown: Vec<(VolumeId, u64)>,
    }
    version: 10, level: 1, token: Untracked, reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: {
        grown.iter().for_each(|(id, size)| state.finish_growth(*id, *size, changed));
        DONE
    };

    /// What replicas have reported of chunks since a rescue: see [`crate::state::rescue`].
    18 => Settle {
        /// Chunks for which all needed reports have arrived.
        chunks: Vec<SettledChunk>,
        /// Newer configurations of other chunks.
        found: Vec<ChunkConfig>,
    }
    version: 11, level: 1, token: Untracked, reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: {
        state.adopt_found_configs(found, changed);
        state.adopt_missed_chunks(found, changed);
        state.settle(chunks, changed);
        DONE
    };

    /// Removes a node that is permanently off: see [`crate::state::removal`].
    19 => RemoveNode {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The node.
        node: NodeId,
        /// Start number of the process that the leader found dead. If the node has restarted since, it is not removed.
        start: StartNumber,
    }
    version: 12, level: 2, token: Normal(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.remove_node(*node, *start, changed);

    /// Gives up stores that were replaced: see [`crate::state::replaced`].
    21 => GiveUpStores {
        /// The stores, each with the node that had it.
        stores: Vec<StoreLocation>,
    }
    version: 13, level: 2, token: Untracked, reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: {
        state.abandon_stores(stores, changed);
        DONE
    };

    /// Replaces the operator's re-mirroring limit: see [`crate::state::limit`].
    22 => LimitRemirrors {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The new limit.
        limit: RemirrorLimit,
    }
    version: 14, level: 2, token: Urgent(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.limit_remirrors(limit, changed);

    /// Clears throttles, then sets one: see [`crate::state::throttle`].
    24 => Throttle {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// Their ids.
        clear: Vec<String>,
        /// It replaces the one with the same id.
        set: Option<ThrottleRecord>,
    }
    version: 16, level: 3, token: Urgent(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: {
        state.clear_throttles(|throttle| clear.contains(&throttle.id()), changed);
        set.iter().try_for_each(|throttle| state.set_throttle(throttle, changed)).and(DONE)
    };

    /// Raises the zone's feature level.
    23 => RaiseLevel {
        /// The new level. A lower one than the present changes nothing.
        to: LevelRecord,
    }
    version: 15, level: 1, token: Untracked, reserves: Nothing, in_rescue: Kept, quota: FREE,
    apply: Ok(state.raise_level(*to, changed));

    /// Changes the limits or the replicas of a volume.
    25 => ModifyVolume {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The volume.
        volume: VolumeId,
        /// The change.
        change: VolumeChange,
    }
    version: 17, level: 3, token: Normal(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: {
        change.copies.map(|copies| state.check_linked_copies(*volume, copies)).transpose()?;
        state.modify(*volume, change, changed)
    };

    /// [`ZoneAction::CreateVolume`] with limits or a key, or from a snapshot.
    26 => CreateLimitedVolume {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// Id generated by the leader.
        volume: VolumeId,
        /// Name, unique; may be empty.
        name: String,
        /// Sizes.
        geometry: Geometry,
        /// In-sync replicas aimed for.
        copies_wanted: u8,
        /// In-sync replicas below which writes wait.
        copies_min: u8,
        /// For each chunk where it is held, primary first.
        placement: Placement,
        /// Its request timeout.
        error_after: ErrorAfter,
        /// Its limits and its key.
        change: Option<VolumeChange>,
        /// Its restore. `geometry` then includes the bitmap.
        restore: Option<RestoreRecord>,
    }
    version: 18, level: 3, token: Normal(token), reserves: Volume(*geometry, placement), in_rescue: Kept,
    quota: state.check_quota(name, 1, restore.as_ref().map_or(geometry.size_bytes(), |whole| whole.size_bytes)),
    apply: {
        let base = change.as_ref().and_then(|change| change.base.as_ref());
        base.map(|base| state.check_base(base, name)).transpose()?;
        let absent = Vec::from_iter(change.iter().flat_map(|change| &change.absent_nodes).copied().map(NodeId));
        ZoneState::check_absent(placement, &absent, *copies_min)?;
        let created = state.create(action, changed)?;
        state.begin_degraded(*volume, ChunkIndex(0), &absent);
        base.into_iter().for_each(|base| state.link(*volume, base, changed));
        restore.iter().for_each(|restore| state.put_restore(*volume, restore.clone(), changed));
        change.as_ref().map_or(Ok(created), |change| state.modify(*volume, change, changed))
    };

    /// Starts or advances an operation: see [`crate::state::operation`].
    27 => Operate {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// What happens.
        change: OperationChange,
    }
    version: 18, level: 3, token: Normal(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.operate(change, changed);

    /// Gives a worker the right to fill a detached volume, under a new generation: see [`crate::state::restore`].
    28 => AttachFiller {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The volume.
        volume: VolumeId,
    }
    version: 18, level: 3, token: Normal(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.settled(*volume)?.attach_filler(*volume, changed);

    /// A restore is prepared or finished.
    29 => AdvanceRestore {
        /// The volume.
        volume: VolumeId,
        /// What its attachment has reported.
        change: RestoreChange,
    }
    version: 18, level: 3, token: Untracked, reserves: Nothing, in_rescue: Kept, quota: FREE,
    apply: state.advance_restore(*volume, *change, changed);

    /// Sets or deletes a snapshot schedule: see [`crate::state::schedule`].
    30 => Schedule {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// Its name.
        name: String,
        /// Absent: it is deleted.
        set: Option<ScheduleRecord>,
    }
    version: 18, level: 3, token: Normal(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.set_schedule(name, set.as_ref(), changed);

    /// Starts the operations of the schedules that are due.
    31 => RunSchedules {}
    version: 18, level: 3, token: Untracked, reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.run_schedules(changed);

    /// Sets how long deleted volumes are kept: see [`crate::state::recycle_bin`].
    32 => SetRecycleBin {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The setting.
        bin: RecycleBinRecord,
    }
    version: 18, level: 3, token: Normal(token), reserves: Nothing, in_rescue: Kept, quota: FREE,
    apply: {
        state.put_record(&[], *bin, changed);
        DONE
    };

    /// Moves a volume to the recycle bin.
    33 => RecycleVolume {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The volume.
        volume: VolumeId,
        /// Even while attached.
        force: bool,
    }
    version: 18, level: 3, token: Normal(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.settled(*volume)?.recycle(*volume, *force, changed);

    /// Takes a volume out of the recycle bin.
    34 => UndeleteVolume {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The volume.
        volume: VolumeId,
        /// Its name from now on; may be empty.
        name: String,
    }
    version: 18, level: 3, token: Normal(token), reserves: Nothing, in_rescue: Kept,
    quota: state.check_quota_of_undelete(*volume, name),
    apply: state.undelete(*volume, name, changed);

    /// Deletes a volume if it is still in the recycle bin.
    35 => PurgeVolume {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The volume.
        volume: VolumeId,
    }
    version: 18, level: 3, token: Normal(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.purge(*volume, changed);

    /// Carries what the leader has observed. Members record it with the entry's index: see [`crate::state::events`].
    36 => Observe {
        /// In order.
        events: Vec<EventRecord>,
    }
    version: 19, level: 3, token: Untracked, reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: DONE;

    /// Mutes a health check, or ends that.
    37 => Mute {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// It replaces the one with the same code.
        mute: MuteRecord,
    }
    version: 19, level: 3, token: Urgent(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: Ok(state.mute(mute, changed));

    /// Changes a setting of the zone: see [`crate::state::settings`].
    38 => Configure {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The change.
        change: SettingChange,
    }
    version: 20, level: 3, token: Urgent(token), reserves: Nothing, in_rescue: Kept, quota: FREE,
    apply: Ok(state.configure(change, changed));

    /// Records the zone's snapshot repository: see [`crate::state::repository`].
    39 => SetRepository {
        /// It replaces the present one.
        repository: RepositoryRecord,
        /// Nothing changes unless this is the present id; empty: none.
        instead_of: String,
    }
    version: 21, level: 4, token: Untracked, reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: {
        if state.repository() == instead_of {
            state.put_record(&[], repository.clone(), changed);
        }
        DONE
    };

    /// The records of volumes follow what nodes have kept: see [`crate::state::rescue::descriptor`].
    40 => FollowNodes {
        /// The newest descriptor of each.
        found: Vec<(VolumeId, VolumeDescriptor)>,
    }
    version: 22, level: 4, token: Untracked, reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: {
        found.iter().for_each(|(id, descriptor)| state.follow(*id, descriptor, changed));
        DONE
    };

    /// Takes in volumes that only nodes knew: see [`crate::state::rescue::adopt`]. They exist, so no quota stops them.
    41 => AdoptVolumes {
        /// In order, up to the first that is refused.
        found: Vec<FoundVolume>,
    }
    version: 22, level: 4, token: Untracked, reserves: Nothing, in_rescue: Kept, quota: FREE,
    apply: found.iter().try_for_each(|one| state.adopt(one, changed)).and(DONE);

    /// Rewraps a volume's key, or claims a project's first master key: see [`crate::state::modify::keys`].
    42 => ChangeKey {
        /// Absent for a claim.
        volume: Option<VolumeId>,
        /// The change.
        change: KeyChange,
    }
    version: 23, level: 4, token: Untracked, reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: {
        match volume {
            Some(id) => state.check_settled(*id).map(|()| state.rewrap(*id, change, changed))?,
            None => state.claim_master_key(change, changed),
        }
        DONE
    };

    /// Changes a setting for all hosts: see [`crate::state::config`].
    43 => SetConfig {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The change.
        change: ConfigRecord,
    }
    version: 24, level: 4, token: Urgent(token), reserves: Nothing, in_rescue: Kept, quota: FREE,
    apply: {
        state.set_config(change, changed);
        DONE
    };

    /// Records certificates, authorities and missed revocations: see [`crate::state::trust`].
    44 => ChangeTrust {
        /// The change.
        change: TrustChange,
    }
    version: 24, level: 4, token: Untracked, reserves: Nothing, in_rescue: Kept, quota: FREE,
    apply: {
        state.change_trust(change, changed);
        DONE
    };

    /// Gives a volume to a client, or withdraws it: see [`crate::state::publication`].
    45 => Publish {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The volume.
        volume: VolumeId,
        /// The change.
        change: PublicationChange,
    }
    version: 25, level: 4, token: Urgent(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.settled(*volume)?.publish(*volume, change, changed);

    /// Records trouble, or a notice: see [`crate::state::incident`].
    46 => RecordIncident {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The change.
        change: IncidentChange,
    }
    version: 26, level: 4, token: Urgent(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: Ok(state.change_incident(change, changed));

    /// Sets or deletes a group: see [`crate::state::group`].
    47 => SetGroup {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The change.
        group: GroupRecord,
    }
    version: 26, level: 4, token: Normal(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.set_group(group, changed);

    /// Gives or ends a turn: see [`crate::state::network_turn`].
    48 => StageNetworkChange {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The change.
        next: TurnRecord,
    }
    version: 26, level: 4, token: Urgent(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: {
        state.stage_network_change(next, changed);
        DONE
    };

    /// Orders, ends or claims a fault: see [`crate::state::drill`].
    49 => ChangeFault {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The change.
        fault: FaultRecord,
    }
    version: 26, level: 4, token: Urgent(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: {
        state.change_fault(fault, changed);
        DONE
    };

    /// Records crashes, or releases their culprit: see [`crate::state::crashes`].
    50 => RecordCrashes {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The crashes.
        crashes: Vec<CrashRecord>,
    }
    version: 27, level: 4, token: Urgent(token), reserves: Nothing, in_rescue: Kept, quota: FREE,
    apply: { state.record_crashes(crashes, changed); DONE };

    /// Adds to the directory: see [`crate::state::cells`].
    51 => ChangeCells {
        /// The change.
        change: CellChange,
    }
    version: 27, level: 4, token: Untracked, reserves: Nothing, in_rescue: Kept, quota: FREE,
    apply: state.change_cells(change, changed).and(DONE);

    /// Sets the host and the class of a node, which may be about to register: see [`crate::state::labels`].
    52 => LabelNode {
        /// The node.
        node: NodeId,
        /// They replace those before.
        labels: NodeLabels,
    }
    version: 28, level: 4, token: Untracked, reserves: Nothing, in_rescue: Kept, quota: FREE,
    apply: { state.label_node(*node, labels, changed); DONE };

    /// Takes or deletes local snapshots, reverts or flattens: see [`crate::state::layers`].
    55 => ChangeLayers {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The volumes.
        volumes: Vec<VolumeId>,
        /// The change.
        change: LayerChange,
    }
    version: 29, level: 4, token: Normal(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.change_layers(volumes, change, changed);

    /// Records that a rescued zone knows all volumes again, so that no later leader waits for a node to learn that.
    56 => EndAdoption {
        /// Of which rescue.
        end: AdoptionEndRecord,
    }
    version: 30, level: 4, token: Untracked, reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: { state.put_record(&[], *end, changed); DONE };

    /// A step of a revert from the repository: see [`crate::state::layers::reverts`].
    57 => ChangeRevert {
        /// Protection against repetition.
        token: Option<TokenUse>,
        /// The volume that is reverted.
        volume: VolumeId,
        /// The step.
        change: RevertChange,
    }
    version: 31, level: 5, token: Urgent(token), reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.change_revert(*volume, change, changed);

    /// Begins or ends a run of a schedule of local snapshots: see [`crate::state::schedule::local`].
    63 => AdvanceLocalSchedule {
        /// The schedule, and which of the two.
        change: LocalRunChange,
    }
    version: 31, level: 5, token: Untracked, reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: { state.advance_local_schedule(change, changed); DONE };

    /// Links an adopted clone to the parent that its chunks name: see `state/layers/relink.rs`.
    60 => Relink {
        /// The clone.
        volume: VolumeId,
        /// The snapshot that the clone reads from.
        base: CloneBase,
    }
    version: 31, level: 5, token: Untracked, reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: { state.relink(*volume, base, changed); DONE };

    /// Records that a member cannot participate because its store is damaged or empty, or that it participates again.
    11 => NoteLost {
        /// Its number.
        member: u64,
        /// The cause; empty if it participates.
        cause: String,
        /// As in [`ZoneAction::AddMember`].
        before: Vec<(u64, String)>,
    }
    version: 10, level: 1, token: Untracked, reserves: Nothing, in_rescue: Dropped, quota: FREE,
    apply: state.change_members(action, changed);
}

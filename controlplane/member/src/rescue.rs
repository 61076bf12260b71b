//! Recovers a control plane from permanent loss of quorum, using one surviving member (decisions/0011).
//!
//! First, offline: all entries known to be committed are applied, the other members are removed, and a new log starts
//! from that state with this member alone ([`rescue`]). Then, as the leader, it asks the nodes what they hold and
//! commits that chunk by chunk (`controlplane/core/src/state/rescue.rs`).

pub(crate) mod backup;
pub(crate) mod calls;
pub(crate) mod settling;

use crate::fatal::MemberError;
use crate::options::MemberOptions;
use crate::poison::entries::HeldEntries;
use crate::raft::storage::{MemberDisks, RecoveredMember, open_state, replace_all};
use ashlar_controlplane_core::state::ZoneState;
use ashlar_controlplane_core::state::command::{StoreLocation, ZoneCommand};
use ashlar_controlplane_core::state::rescue::RescueDeclaration;
use ashlar_env::crash::{CrashNote, CurrentWork, EntryMark, test_poison};
use ashlar_env::meta::MetaStore;
use ashlar_types::{NodeId, StoreId, ZoneId};
use ashlar_zone_raft::{PersistentState, RaftOptions, StartMode};
use std::collections::{BTreeMap, BTreeSet};
use thiserror::Error;

/// What an operator states.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RescueRequest {
    /// Members that will never run again. Must list all other members.
    pub lost: BTreeSet<u64>,
    /// Nodes that never run again with their present stores.
    pub fenced_nodes: BTreeSet<NodeId>,
    /// Individual stores that will never be used again.
    pub fenced_stores: BTreeSet<StoreId>,
    /// The member was restored from a backup. A sole member needs a rescue only then.
    pub rolled_back: bool,
    /// Operator name.
    pub by: String,
    /// When, milliseconds since 1970.
    pub at_millis: u64,
}

/// What was done, or would be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RescueResult {
    /// The zone.
    pub zone: ZoneId,
    /// The member that is left.
    pub member: u64,
    /// Former members.
    pub removed: BTreeMap<u64, String>,
    /// Time of the last change that is known to be committed, milliseconds since 1970.
    pub known_to_millis: u64,
    /// Later log entries that are dropped: whether they were committed is unknown.
    pub dropped_entries: usize,
    /// Volumes that it knows.
    pub volumes: usize,
    /// Their chunks.
    pub chunks: usize,
    /// Nodes that have to report what they hold.
    pub nodes: usize,
    /// Stores that are revoked for ever.
    pub revoked: BTreeSet<StoreLocation>,
}

/// Why a rescue failed.
#[derive(Debug, Error)]
pub enum RescueError {
    /// The surviving member's data is unreadable.
    #[error(transparent)]
    Member(#[from] MemberError),
    /// The member's process is running.
    #[error("member {0} is running: stop it first")]
    Runs(u64),
    /// A member named as lost is reachable.
    #[error(
        "member {0} is not lost: {1} accepts connections. A rescue would cause a split brain; stop \
         it permanently, or restart it with its existing data"
    )]
    Lives(u64, String),
    /// The member is not a voter.
    #[error("member {0} is not a voter and may lack entries committed long ago; rescue a voter")]
    NoVoter(u64),
    /// Some members were not named as lost.
    #[error(
        "members {} were not declared lost: if one of them is intact, start it instead; otherwise \
         pass `--lost` for each", list(.0)
    )]
    NotStated(Vec<u64>),
    /// A number that no other member has.
    #[error("member {0} is not another member of this control plane; omit it")]
    UnknownMember(u64),
    /// Nothing would change.
    #[error("the control plane has no other members: it needs no rescue")]
    NothingLost,
    /// The zone never served.
    #[error("this member has no state of its zone yet: there is nothing to rescue")]
    Blank,
    /// No such node.
    #[error("{0} is not known to this member; omit it")]
    UnknownNode(NodeId),
    /// No such store.
    #[error("store {0} is not known to this member; omit it")]
    UnknownStore(StoreId),
}

fn list(members: &[u64]) -> String {
    members.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Makes this member the zone's only one. Its process must be down. With `dry_run`, nothing changes.
///
/// # Errors
/// See [`RescueError`]. Nothing has changed, unless a disk failed.
pub fn rescue(
    options: &MemberOptions,
    disks: MemberDisks,
    request: &RescueRequest,
    dry_run: bool,
) -> Result<RescueResult, RescueError> {
    rescue_as_of(options, disks, (request, None, &[]), dry_run)
}

/// The same with the revision of an unpacked backup, whose log begins far beyond that, and without the entries
/// that the member has crashed on.
///
/// # Errors
/// See [`RescueError`].
pub fn rescue_as_of(
    options: &MemberOptions,
    disks: MemberDisks,
    (request, backed_up, crashes): (&RescueRequest, Option<u64>, &[CrashNote]),
    dry_run: bool,
) -> Result<RescueResult, RescueError> {
    let id = options.raft.id;
    // An empty log means data loss here, even if the configuration has `bootstrap` or `join`.
    let raft = RaftOptions { start: StartMode::Again, ..options.raft.clone() };
    let open = PersistentState::open(&raft, disks.log, disks.snapshots);
    let mut persistent = open.map_err(MemberError::from)?;
    let (mut state, revision, unsure) =
        known(options.zone, &persistent, disks.meta.as_ref(), crashes)?;
    if state.zone_key().is_none() {
        return Err(RescueError::Blank);
    }
    if !persistent.voters().contains(&id) {
        return Err(RescueError::NoVoter(id));
    }
    let (lost, left) = check_lost(options, &state, request)?;
    let fenced = fenced(&state, request)?;
    if lost.is_empty() && fenced.is_empty() && !request.rolled_back {
        return Err(RescueError::NothingLost);
    }
    let rescued = RescueResult {
        zone: options.zone,
        member: id,
        removed: lost.clone(),
        known_to_millis: state.clock_millis(),
        dropped_entries: unsure,
        volumes: state.volumes().count(),
        chunks: state.configs().count(),
        nodes: state.nodes().count(),
        revoked: fenced.clone(),
    };
    if !dry_run {
        let (at_millis, by) = (request.at_millis, request.by.clone());
        let (lost, revision) = (lost.into_iter().collect(), backed_up.unwrap_or(revision));
        state.rescue(&RescueDeclaration {
            lost,
            left: (id, left),
            fenced,
            at_millis,
            by,
            revision,
        });
        let index =
            persistent.force_new_cluster(id, state.to_snapshot()).map_err(MemberError::from)?;
        // After a crash here, the next start finds that the snapshot is newer than this store.
        replace_all(&state, index, disks.meta.as_ref()).map_err(MemberError::from)?;
    }
    Ok(rescued)
}

/// The state after all entries known to be committed, the index of the last, and the number of later entries that are dropped.
///
/// Of the possibly uncommitted entries, those that create something are applied, since the last call before the loss
/// may have been acknowledged. Those that modify something are not: the lost members may have decided otherwise, and
/// the nodes know the actual state.
fn known(
    zone: ZoneId,
    persistent: &PersistentState,
    meta: &dyn MetaStore,
    crashes: &[CrashNote],
) -> Result<(ZoneState, u64, usize), MemberError> {
    let RecoveredMember { mut state, applied, .. } = open_state(zone, persistent, meta)?;
    let (committed, unsure) = persistent.entries_after(applied);
    let (mut left_out, revision) = (0, committed.last().map_or(applied, |entry| entry.index));
    let entries = [committed, unsure].concat();
    let (mut level, mut poison) = (None, Vec::new());
    for (at, entry) in entries.iter().enumerate() {
        if level.replace(state.level()) != Some(state.level()) {
            poison = HeldEntries::poison_among(
                entries.iter().skip(at).cloned().collect(),
                crashes,
                state.level(),
            );
        }
        if entry.data.is_empty() {
            continue;
        }
        let index = entry.index;
        let command = ZoneCommand::decode(&entry.data)
            .map_err(|cause| MemberError::Command { index, cause })?;
        if !poison.contains(&index) && (index <= revision || command.action.is_kept_in_rescue()) {
            // If this crashes, the next rescue leaves the entry out.
            let entry = Some(EntryMark { index, command: command.action.name(), is_new: false });
            CurrentWork { call: None, entry }.run(|| {
                test_poison("command", &command.action);
                state.apply(&command)
            });
        } else {
            left_out += 1;
        }
    }
    Ok((state, revision, left_out))
}

/// The other members, all of which must be named as lost, and the address of this one.
fn check_lost(
    options: &MemberOptions,
    state: &ZoneState,
    request: &RescueRequest,
) -> Result<(BTreeMap<u64, String>, String), RescueError> {
    let committed = state.members().filter(|record| !record.removed);
    let mut members: BTreeMap<u64, String> =
        committed.map(|record| (record.member, record.address.clone())).collect();
    if members.is_empty() {
        members.clone_from(&options.addresses);
    }
    let left = members.remove(&options.raft.id).unwrap_or_default();
    let others = members.keys().copied().filter(|member| !request.lost.contains(member));
    let others: Vec<u64> = others.collect();
    match request.lost.iter().find(|member| !members.contains_key(member)) {
        _ if !others.is_empty() => Err(RescueError::NotStated(others)),
        Some(unknown) => Err(RescueError::UnknownMember(*unknown)),
        None => Ok((members, left)),
    }
}

fn fenced(
    state: &ZoneState,
    request: &RescueRequest,
) -> Result<BTreeSet<StoreLocation>, RescueError> {
    let mut fenced = BTreeSet::new();
    for node in &request.fenced_nodes {
        let places = state.places_of(*node);
        if places.is_empty() {
            return Err(RescueError::UnknownNode(*node));
        }
        fenced.extend(places);
    }
    for store in &request.fenced_stores {
        fenced.insert(state.place_of_store(*store).ok_or(RescueError::UnknownStore(*store))?);
    }
    Ok(fenced)
}

//! The leader's check before it proposes a salvage: what it would do, chunk by chunk.
//!
//! [`crate::state::salvage`] holds the rules that every member applies to the committed state. The rules here use the leader's
//! observations, and are stricter:
//! - a node stated to be fenced must be declared dead: a live one would keep serving, whatever the operator believes;
//! - a chunk is left alone if an in-sync replica's node is not declared dead, as that replica serves or will be
//!   elected, unless it reports itself unusable at this epoch;
//! - the replica that takes over must be on a node that can serve now, with that store. Otherwise the chunk would wait
//!   for a node again, and the in-sync replicas would have been dropped for nothing;
//! - of several candidates, the one that lost least takes over, unless the operator names a node. One that is
//!   empty, or that its node has not reported, needs the operator's consent while another replica may hold data;
//! - a replica that may never have got the bitmap of an unfinished restore does not take over that chunk;
//! - only stores that a chunk needs revoked are revoked.
//!
//! Pure: state and observations in, plan out. The state may change before the command is applied, so the command is a
//! compare-and-set on every epoch.

use crate::liveness::observe::Observations;
use crate::liveness::{Verdict, Verdicts};
use crate::state::command::{ChunkSalvage, StoreLocation};
use crate::state::degraded::NEVER_IN_SYNC;
use crate::state::salvage::{Candidate, SalvageRefusal};
use crate::state::{VolumeRecord, ZoneState};
use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use ashlar_types::message::cluster::ReplicaState;
use ashlar_types::{ChunkConfig, ChunkId, ChunkIndex, Epoch, NodeId, ReplicaId, StoreId};
use thiserror::Error;

/// What an operator asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SalvageRequest {
    /// The chunks; none: all that need it.
    pub chunks: BTreeSet<ChunkIndex>,
    /// Nodes that never run again with their present stores.
    pub fenced_nodes: BTreeSet<NodeId>,
    /// The same for individual stores.
    pub fenced_stores: BTreeSet<StoreId>,
    /// The node whose stale replicas take over; none: in each chunk the one that lost least.
    pub from: Option<NodeId>,
    /// An empty replica may take over where none with data can, and one that its node has not reported counts as empty.
    pub accept_empty: bool,
}

/// What is wrong with the request.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SalvageRequestError {
    /// The volume has no such chunk.
    #[error("chunk {chunk} is not one of the volume's {count}", chunk = .chunk.0)]
    UnknownChunk {
        /// Its position.
        chunk: ChunkIndex,
        /// How many there are.
        count: u32,
    },
    /// A node that is stated to be fenced is not declared dead.
    #[error("{node} is not fenced: {cause}")]
    NodeLives {
        /// The node.
        node: NodeId,
        /// Its current state, in words.
        cause: String,
    },
    /// A node holds nothing in sync of these chunks.
    #[error("{node} holds no in-sync replica of a chunk to salvage; omit it")]
    NodeForNothing {
        /// The node.
        node: NodeId,
    },
    /// A store holds nothing in sync of these chunks.
    #[error("store {store} holds no in-sync replica of a chunk to salvage; omit it")]
    StoreForNothing {
        /// The store.
        store: StoreId,
    },
}

/// What would be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SalvagePlan {
    /// All chunks that were looked at, in order.
    pub chunks: Vec<ChunkPlan>,
    /// Stores that are revoked by it: those stated to be fenced, and those that are gone.
    pub revoked: BTreeSet<StoreLocation>,
}

/// What would be done with a chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkPlan {
    /// The chunk.
    pub chunk: ChunkId,
    /// Its epoch.
    pub epoch: Epoch,
    /// What.
    pub step: SalvageStep,
    /// The nodes of replicas that have lost less than the one that takes over, but are away or not reported.
    pub passed_over: Vec<NodeId>,
    /// The nodes of replicas that were in sync longer than the one on the node that the operator has named.
    pub not_named: Vec<NodeId>,
    /// The replica that takes over is not reported by its node, so it may be empty whatever the records say.
    pub is_unreported: bool,
}

/// What a salvage does with a chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SalvageStep {
    /// A stale replica takes over.
    TakesOver {
        /// The replica.
        primary: ReplicaId,
        /// The last epoch of which it has every acknowledged write.
        complete_to: Epoch,
        /// In-sync replicas that reported themselves unusable at this epoch.
        confirmed: Vec<ReplicaId>,
    },
    /// No salvage is needed: this in-sync replica is alive.
    LeftAlone {
        /// The replica.
        lives: ReplicaId,
    },
    /// These replicas in sync are away and may come back.
    NotFenced {
        /// At least one.
        away: Vec<ReplicaId>,
    },
    /// No stale replica can take over.
    NoCandidate {
        /// Each of them, and why it cannot.
        unusable: Vec<(ReplicaId, UnusableReason)>,
    },
}

/// Why a stale replica cannot take over now.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum UnusableReason {
    /// By the rules.
    #[error("{0}")]
    Refused(SalvageRefusal),
    /// Another node was named.
    #[error("another node was specified as the source")]
    NotNamed,
    /// It was erased.
    #[error("it is erased")]
    Erased,
    /// Its node does not serve now.
    #[error("its node is not up: {0}")]
    NodeDown(String),
    /// Its node is up, but has not reported the store.
    #[error("its node is up, and has not reported the store yet")]
    StoreUnheard,
    /// Its chunk has to say which parts of a restore are absent, and it may have left before that was written.
    #[error(
        "it may lack the record of which parts of the volume's unfinished restore are done, as it left before \
         that was written or its node has not reported it; bring another replica back, or delete the volume and restore it again"
    )]
    NoBitmap,
    /// It was never in sync, and another replica was.
    #[error(
        "it is empty, while {holder} or its drive may still have data of the chunk; bring that back and \
         use no `--from`, or give the data up with `--accept-empty`, after a `--dry-run`"
    )]
    Empty {
        /// The node of the other replica.
        holder: NodeId,
    },
    /// Its node has not reported it, and another replica may have data.
    #[error(
        "its node has not reported this replica, while {holder} may have data of the chunk; repeat this in \
         a minute. If its drive was put back to an earlier state, count it as empty with `--accept-empty` \
         and no `--from`, after a `--dry-run`"
    )]
    Unreported {
        /// The node of the other replica.
        holder: NodeId,
    },
}

impl SalvagePlan {
    /// The chunks of the command.
    #[must_use]
    pub fn salvages(&self) -> Vec<ChunkSalvage> {
        let salvage = |one: &ChunkPlan| match &one.step {
            SalvageStep::TakesOver { primary, confirmed, .. } => Some(ChunkSalvage {
                chunk: one.chunk,
                epoch: one.epoch,
                primary: *primary,
                confirmed: confirmed.clone(),
            }),
            SalvageStep::LeftAlone { .. }
            | SalvageStep::NotFenced { .. }
            | SalvageStep::NoCandidate { .. } => None,
        };
        self.chunks.iter().filter_map(salvage).collect()
    }

    /// The first chunk that needs a salvage and cannot have it.
    #[must_use]
    pub fn blocked(&self) -> Option<&ChunkPlan> {
        let blocked = |one: &&ChunkPlan| match one.step {
            SalvageStep::NotFenced { .. } | SalvageStep::NoCandidate { .. } => true,
            SalvageStep::TakesOver { .. } | SalvageStep::LeftAlone { .. } => false,
        };
        self.chunks.iter().find(blocked)
    }
}

/// Plans a salvage.
///
/// # Errors
/// What is wrong with the request. The plan says whether each chunk can be salvaged.
pub fn plan_salvage(
    volume: &VolumeRecord,
    request: &SalvageRequest,
    state: &ZoneState,
    seen: &Observations,
    verdicts: &Verdicts,
) -> Result<SalvagePlan, SalvageRequestError> {
    let count = volume.geometry.chunk_count();
    if let Some(chunk) = request.chunks.iter().copied().find(|chunk| chunk.0 >= count) {
        return Err(SalvageRequestError::UnknownChunk { chunk, count });
    }
    let check = SalvagePlanner { request, state, seen, verdicts };
    check.check_fenced()?;
    let is_meant = |config: &&ChunkConfig| {
        request.chunks.is_empty() || request.chunks.contains(&config.chunk.index)
    };
    let mut plan = SalvagePlan { chunks: Vec::new(), revoked: BTreeSet::new() };
    let mut needed = BTreeSet::new();
    for config in state.volume_configs(volume.id).filter(is_meant) {
        let step = check.step(config);
        if !matches!(step, SalvageStep::LeftAlone { .. }) {
            needed.extend(config.in_sync.iter().map(|replica| StoreLocation::of(*replica)));
        }
        if matches!(step, SalvageStep::TakesOver { .. }) {
            let never_back = |r: &&ReplicaId| check.is_fenced(**r) || state.is_store_gone(**r);
            let never_back = config.in_sync.iter().filter(never_back);
            plan.revoked.extend(never_back.map(|replica| StoreLocation::of(*replica)));
        }
        plan.chunks.push(check.describe(config, step));
    }
    if needed.is_empty() {
        return Ok(plan);
    }
    // Fencing a store needlessly would lose it for nothing: revocation is permanent.
    let holds = |node: &&NodeId| needed.iter().any(|place| place.node == **node);
    if let Some(node) = request.fenced_nodes.iter().find(|node| !holds(node)) {
        return Err(SalvageRequestError::NodeForNothing { node: *node });
    }
    let is_held = |store: &&StoreId| needed.iter().any(|place| place.store == **store);
    if let Some(store) = request.fenced_stores.iter().find(|store| !is_held(store)) {
        return Err(SalvageRequestError::StoreForNothing { store: *store });
    }
    Ok(plan)
}

/// A stale replica and the last epoch of which it has every acknowledged write, or why each one cannot take over.
type Choice = Result<(ReplicaId, Epoch), Vec<(ReplicaId, UnusableReason)>>;

struct SalvagePlanner<'a> {
    request: &'a SalvageRequest,
    state: &'a ZoneState,
    seen: &'a Observations,
    verdicts: &'a Verdicts,
}

impl SalvagePlanner<'_> {
    /// A node that is stated to be fenced must be declared dead.
    fn check_fenced(&self) -> Result<(), SalvageRequestError> {
        let fenced = &self.request.fenced_stores;
        let has_one = |stores: &[StoreId]| stores.iter().any(|store| fenced.contains(store));
        let holders = self.state.nodes().filter(|record| has_one(&record.stores));
        let named = self.request.fenced_nodes.iter().copied();
        for node in named.chain(holders.map(|record| record.node)) {
            if self.state.node(node).is_none() || self.is_dead(node) {
                continue;
            }
            let cause = match self.verdicts.get(&node).map_or("", Verdict::cause) {
                "" => "it is up".to_string(),
                cause => cause.to_string(),
            };
            return Err(SalvageRequestError::NodeLives { node, cause });
        }
        Ok(())
    }

    fn is_dead(&self, node: NodeId) -> bool {
        self.verdicts.get(&node).is_some_and(Verdict::is_dead)
    }

    fn is_fenced(&self, replica: ReplicaId) -> bool {
        self.request.fenced_nodes.contains(&replica.node)
            || self.request.fenced_stores.contains(&replica.store)
    }

    fn step(&self, config: &ChunkConfig) -> SalvageStep {
        let reports_unusable =
            |r: &&ReplicaId| self.seen.reports_unusable(config.chunk, **r, config.epoch);
        let may_serve = |replica: &&ReplicaId| {
            !(self.is_fenced(**replica)
                || self.state.is_store_gone(**replica)
                || reports_unusable(replica))
        };
        let left: Vec<ReplicaId> = config.in_sync.iter().filter(may_serve).copied().collect();
        let not_dead = left.iter().filter(|replica| !self.is_dead(replica.node));
        // Name a replica that is only possibly alive if none is known to be up.
        let is_up = |node: NodeId| self.verdicts.get(&node).is_some_and(Verdict::is_usable);
        if let Some(lives) = not_dead.min_by_key(|replica| !is_up(replica.node)) {
            return SalvageStep::LeftAlone { lives: *lives };
        }
        if !left.is_empty() {
            return SalvageStep::NotFenced { away: left };
        }
        let confirmed = config.in_sync.iter().filter(reports_unusable).copied().collect();
        match self.choose(config) {
            Ok((primary, complete_to)) => {
                SalvageStep::TakesOver { primary, complete_to, confirmed }
            }
            Err(unusable) => SalvageStep::NoCandidate { unusable },
        }
    }

    /// The stale replica that takes over. One that may be empty does so unasked only if no other may have data, because
    /// the salvage overwrites or erases the others.
    fn choose(&self, config: &ChunkConfig) -> Choice {
        let (mut usable, mut unusable) = (Vec::new(), Vec::new());
        for Candidate { replica, complete_to, unusable: by_rule } in
            self.state.salvage_candidates(config)
        {
            let is_held = self.is_held(config, replica);
            let lacks_bitmap = || {
                let complete_to = if is_held { complete_to } else { NEVER_IN_SYNC };
                let may_lack = self.state.may_lack_bitmap(config.chunk, replica, complete_to);
                may_lack.then_some(UnusableReason::NoBitmap)
            };
            let why = by_rule.map(UnusableReason::Refused);
            let why = why.or_else(|| self.unusable_reason(config.chunk, replica));
            match why.or_else(lacks_bitmap) {
                Some(why) => unusable.push((replica, why)),
                None => {
                    usable.push((replica, complete_to, is_held && complete_to != NEVER_IN_SYNC))
                }
            }
        }
        let Some(&(best, complete_to, has_data)) = usable.first() else { return Err(unusable) };
        let with_data = usable.iter().find(|(.., has_data)| *has_data);
        let with_data = with_data.map(|(replica, complete_to, _)| (*replica, *complete_to));
        if has_data || self.request.accept_empty {
            return Ok(with_data.unwrap_or((best, complete_to)));
        }
        let is_elsewhere = |holder: &ReplicaId| usable.iter().all(|(one, ..)| one != holder);
        let holder = with_data.map(|(replica, _)| replica);
        let Some(holder) = holder.or_else(|| self.former_holders(config).find(is_elsewhere)) else {
            return Ok((best, complete_to));
        };
        let why = match complete_to {
            NEVER_IN_SYNC => UnusableReason::Empty { holder: holder.node },
            _once_in_sync => UnusableReason::Unreported { holder: holder.node },
        };
        unusable.push((best, why));
        Err(unusable)
    }

    /// A node reports every replica that it has, and a drive that was put back may lack one that was in sync. But reports
    /// about a chunk that a rescue has lost were dropped, and come again only when the chunk is settled.
    fn is_held(&self, config: &ChunkConfig, replica: ReplicaId) -> bool {
        self.seen.report(config.chunk, replica).is_some() || !self.state.is_settled(config)
    }

    /// Adds what the operator has to know about the choice.
    fn describe(&self, config: &ChunkConfig, step: SalvageStep) -> ChunkPlan {
        let (mut passed_over, mut not_named, mut is_unreported) = (Vec::new(), Vec::new(), false);
        if let SalvageStep::TakesOver { primary, complete_to, .. } = step {
            is_unreported = complete_to != NEVER_IN_SYNC && !self.is_held(config, primary);
            let is_better =
                |one: &Candidate| one.unusable.is_none() && one.complete_to > complete_to;
            let may_come = |replica: &ReplicaId| match self.unusable_reason(config.chunk, *replica)
            {
                Some(why) => {
                    matches!(why, UnusableReason::NodeDown(_) | UnusableReason::StoreUnheard)
                }
                None => true,
            };
            let better = self.state.salvage_candidates(config).into_iter().filter(is_better);
            let better = better.map(|one| one.replica).filter(|one| !self.is_fenced(*one));
            if self.request.from.is_some() {
                not_named.extend(better.clone().map(|replica| replica.node));
            }
            passed_over.extend(better.filter(may_come).map(|replica| replica.node));
        }
        ChunkPlan {
            chunk: config.chunk,
            epoch: config.epoch,
            step,
            passed_over,
            not_named,
            is_unreported,
        }
    }

    /// The replicas that were once in sync and are not given up, even if they cannot take over now.
    fn former_holders<'a>(&'a self, config: &'a ChunkConfig) -> impl Iterator<Item = ReplicaId> {
        let readopting = self.state.chunks.get(&config.chunk).map(|chunk| &chunk.readopting);
        let former = config.stale.iter().chain(readopting.into_iter().flatten());
        let former = former.filter(|(replica, info)| {
            info.last_in_sync != NEVER_IN_SYNC
                && !self.is_fenced(*replica)
                && !self.state.is_revoked(replica.node, replica.store)
        });
        former.map(|(replica, _)| *replica)
    }

    /// Why a stale replica that the rules allow cannot take over now.
    fn unusable_reason(&self, chunk: ChunkId, replica: ReplicaId) -> Option<UnusableReason> {
        let node = replica.node;
        if self.request.from.is_some_and(|from| from != node) {
            return Some(UnusableReason::NotNamed);
        }
        let report = self.seen.report(chunk, replica);
        match report.map(|report| report.state) {
            Some(ReplicaState::Gone) => return Some(UnusableReason::Erased),
            // Damaged since it left the in-sync set, which the committed state does not show.
            Some(ReplicaState::Suspect) => {
                return Some(UnusableReason::Refused(SalvageRefusal::Suspect { node }));
            }
            _whole_or_unheard => {}
        }
        match self.verdicts.get(&node) {
            Some(verdict) if verdict.is_usable() => {}
            verdict => {
                let cause = verdict.map_or("it never registered", Verdict::cause);
                return Some(UnusableReason::NodeDown(cause.to_string()));
            }
        }
        let told = self.seen.node(node).is_some_and(|view| view.store(replica.store).is_some());
        (!told).then_some(UnusableReason::StoreUnheard)
    }
}

//! The replicas of a simulated node, and its reports about them.
//!
//! The node stores no content, so adopting a configuration, opening a term and filling a learner are instant. As a
//! primary it proposes the same changes as a real node when a peer leaves or returns
//! (`node/core/src/primary/propose.rs`), and about as often. It never searches for new replicas or hands over, which
//! the test does not need.
//!
//! Small, because there are millions of them: a replica takes some 60 bytes, and 200 at the primary.

use crate::nodes::{Running, store_of};
use ashlar_proto::v1;
use ashlar_proto::v1::node_up::Message;
use ashlar_proto::v1::proposal::Change;
use ashlar_proto::v1::remove_secondary::Reason;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Reports or proposals per message, as in a real node.
const ITEMS_PER_MESSAGE_MAX: usize = 1_024;
/// Idle chunks per scan for which a node proposes to remove or readopt a secondary (`IDLE_CHANGES_PER_SECOND` of
/// `node/core/src/machine.rs`).
const QUIET_PER_LOOK: usize = 500;

/// The number of a volume in [`Replicas::volumes`], and the index of the chunk.
type Chunk = (u32, u32);

/// A replica of this node.
#[derive(Debug)]
struct Held {
    epoch: u64,
    generation: u64,
    incarnation: u64,
    state: v1::ReplicaState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    InSync,
    Learner,
    Stale,
}

/// A replica on another node.
#[derive(Debug)]
struct Other {
    node: u32,
    incarnation: u64,
    role: Role,
}

/// A chunk of which this node is the primary.
#[derive(Debug)]
struct Led {
    elected: u64,
    copies_wanted: usize,
    /// The volume was attached, so its writes wait for missing replicas.
    in_use: bool,
    others: Vec<Other>,
}

impl Led {
    /// The change that its primary wants now.
    fn change(&self, running: &Running) -> Option<Change> {
        let find = |role: Role, runs: bool| {
            let is_it = |other: &&Other| other.role == role && running.has(other.node) == runs;
            let found = self.others.iter().find(is_it);
            found.map(|other| replica_id(other.node, other.incarnation))
        };
        if let Some(silent) = find(Role::InSync, false) {
            let reason = Some(Reason::Refused(v1::path_state::Refused {}));
            let change = v1::RemoveSecondary { replica: Some(silent), reason };
            return Some(Change::RemoveSecondary(change));
        }
        if let Some(learner) = find(Role::Learner, true) {
            let durable = Some(v1::Lsn { elected: self.elected, start: 1, counter: 0 });
            let change = v1::PromoteLearner { replica: Some(learner), durable };
            return Some(Change::PromoteLearner(change));
        }
        let missing = self.others.iter().filter(|other| other.role == Role::Stale).count();
        if 1 + self.others.len() - missing >= self.copies_wanted {
            return None;
        }
        let back = find(Role::Stale, true)?;
        Some(Change::ReadoptStale(v1::ReadoptStale { replica: Some(back) }))
    }

    /// Whether no client waits for the change, so that it is rate-limited.
    const fn is_quiet(&self, change: &Change) -> bool {
        !self.in_use && matches!(change, Change::RemoveSecondary(_) | Change::ReadoptStale(_))
    }
}

/// All replicas of one simulated node.
#[derive(Debug)]
pub(crate) struct Replicas {
    me: u32,
    running: Running,
    volumes: Vec<Arc<str>>,
    numbers: BTreeMap<Arc<str>, u32>,
    held: BTreeMap<Chunk, Held>,
    led: BTreeMap<Chunk, Led>,
    /// Replicas that are to be reported.
    unreported: BTreeSet<Chunk>,
    /// Chunks that need a change.
    wanting: BTreeSet<Chunk>,
    /// Those whose change is due to be proposed, or proposed again.
    unproposed: BTreeSet<Chunk>,
    /// Whether the next message carries reports instead of proposals.
    reports_next: bool,
    /// Whether all nodes were running at the last scan.
    all_ran: bool,
}

impl Replicas {
    /// A node that has just started, and learns from the control plane what it holds.
    pub(crate) const fn new(me: u32, running: Running) -> Self {
        Self {
            me,
            running,
            volumes: Vec::new(),
            numbers: BTreeMap::new(),
            held: BTreeMap::new(),
            led: BTreeMap::new(),
            unreported: BTreeSet::new(),
            wanting: BTreeSet::new(),
            unproposed: BTreeSet::new(),
            reports_next: true,
            all_ran: true,
        }
    }

    /// A new leader needs a report of everything.
    pub(crate) fn tell_all(&mut self) {
        self.unreported = self.held.keys().copied().collect();
        self.unproposed.clone_from(&self.wanting);
    }

    /// Proposals may be lost, so they are repeated once all have been sent.
    pub(crate) fn propose_again(&mut self) {
        if self.unproposed.is_empty() {
            self.unproposed.clone_from(&self.wanting);
        }
    }

    /// Adopts a configuration, unless it is known.
    pub(crate) fn adopt(&mut self, config: &v1::ChunkConfig) {
        let Some(id) = &config.chunk else { return };
        let chunk = (self.number(&id.volume), id.index);
        if self.held.get(&chunk).is_some_and(|held| held.epoch >= config.epoch) {
            return;
        }
        let mine = replicas(config).find(|(_, replica)| replica.node == self.me);
        let Some((role, mine)) = mine else { return };
        let state = match role {
            Role::InSync if config.primary.as_ref() == Some(mine) => v1::ReplicaState::Serving,
            Role::InSync => v1::ReplicaState::Following,
            Role::Learner => v1::ReplicaState::Filling,
            Role::Stale => v1::ReplicaState::Stale,
        };
        let (epoch, generation, incarnation) = (config.epoch, config.generation, mine.incarnation);
        self.held.insert(chunk, Held { epoch, generation, incarnation, state });
        self.unreported.insert(chunk);
        self.wanting.remove(&chunk);
        self.unproposed.remove(&chunk);
        if state == v1::ReplicaState::Serving {
            self.lead(chunk, config);
        } else {
            self.led.remove(&chunk);
        }
    }

    /// Records a chunk of which this node is the primary, and immediately proposes any change that it needs.
    fn lead(&mut self, chunk: Chunk, config: &v1::ChunkConfig) {
        let others = replicas(config).filter(|(_, replica)| replica.node != self.me);
        let other = |(role, replica): (Role, &v1::ReplicaId)| Other {
            node: replica.node,
            incarnation: replica.incarnation,
            role,
        };
        let led = Led {
            elected: config.elected,
            copies_wanted: config.copies_wanted as usize,
            in_use: config.generation > 0,
            others: others.map(other).collect(),
        };
        if led.change(&self.running).is_some_and(|change| !led.is_quiet(&change)) {
            self.wanting.insert(chunk);
            self.unproposed.insert(chunk);
        }
        self.led.insert(chunk, led);
    }

    /// Erases a replica of a deleted volume and reports it, even if it was already erased.
    pub(crate) fn erase(&mut self, order: &v1::EraseReplica) {
        let (Some(id), Some(replica)) = (&order.chunk, &order.replica) else { return };
        let chunk = (self.number(&id.volume), id.index);
        let (incarnation, state) = (replica.incarnation, v1::ReplicaState::Gone);
        self.held.insert(chunk, Held { epoch: 0, generation: 0, incarnation, state });
        self.unreported.insert(chunk);
        self.led.remove(&chunk);
    }

    /// Scans for chunks with a replica whose node has left or returned. Call once a second.
    pub(crate) fn look_around(&mut self) {
        let all_ran = std::mem::replace(&mut self.all_ran, self.running.has_all());
        if all_ran && self.all_ran {
            return;
        }
        let mut quiet = 0;
        for (chunk, led) in &self.led {
            if self.wanting.contains(chunk) {
                continue;
            }
            let Some(change) = led.change(&self.running) else { continue };
            if led.is_quiet(&change) {
                if quiet == QUIET_PER_LOOK {
                    // The rest is handled in the next scan, even if all nodes are running again.
                    self.all_ran = false;
                    continue;
                }
                quiet += 1;
            }
            self.wanting.insert(*chunk);
            self.unproposed.insert(*chunk);
        }
    }

    /// Whether there is anything to send.
    pub(crate) fn has_news(&self) -> bool {
        !self.unreported.is_empty() || !self.unproposed.is_empty()
    }

    /// The next message. Reports and proposals alternate, because a client may wait for either.
    pub(crate) fn say(&mut self) -> Option<Message> {
        self.reports_next = !self.reports_next;
        if self.reports_next {
            self.report().or_else(|| self.propose())
        } else {
            self.propose().or_else(|| self.report())
        }
    }

    fn report(&mut self) -> Option<Message> {
        let mut reports = Vec::new();
        while reports.len() < ITEMS_PER_MESSAGE_MAX
            && let Some(chunk) = self.unreported.pop_first()
        {
            reports.extend(self.report_of(chunk));
        }
        (!reports.is_empty())
            .then_some(Message::Replicas(v1::ReplicaReports { reports, ..Default::default() }))
    }

    fn report_of(&self, chunk: Chunk) -> Option<v1::ReplicaReport> {
        let held = self.held.get(&chunk)?;
        Some(v1::ReplicaReport {
            chunk: Some(self.chunk_id(chunk)),
            replica: Some(replica_id(self.me, held.incarnation)),
            adopted: held.epoch,
            generation: held.generation,
            state: held.state.into(),
            blocks_done: 0,
        })
    }

    fn propose(&mut self) -> Option<Message> {
        let mut proposals = Vec::new();
        while proposals.len() < ITEMS_PER_MESSAGE_MAX
            && let Some(chunk) = self.unproposed.pop_first()
        {
            match self.proposal_of(chunk) {
                Some(proposal) => proposals.push(proposal),
                // The node that was silent is back, or the other way round.
                None => {
                    self.wanting.remove(&chunk);
                }
            }
        }
        (!proposals.is_empty()).then_some(Message::Propose(v1::Proposals { proposals }))
    }

    fn proposal_of(&self, chunk: Chunk) -> Option<v1::Proposal> {
        let (held, led) = (self.held.get(&chunk)?, self.led.get(&chunk)?);
        let change = led.change(&self.running)?;
        Some(v1::Proposal {
            chunk: Some(self.chunk_id(chunk)),
            epoch: held.epoch,
            proposer: Some(replica_id(self.me, held.incarnation)),
            change: Some(change),
        })
    }

    fn chunk_id(&self, (volume, index): Chunk) -> v1::ChunkId {
        v1::ChunkId { volume: self.volumes[volume as usize].to_string(), index }
    }

    /// The number of a volume; assigns one if necessary.
    fn number(&mut self, volume: &str) -> u32 {
        if let Some(number) = self.numbers.get(volume) {
            return *number;
        }
        let number = u32::try_from(self.volumes.len()).unwrap();
        let volume: Arc<str> = volume.into();
        self.volumes.push(Arc::clone(&volume));
        self.numbers.insert(volume, number);
        number
    }
}

/// All replicas that a configuration names.
fn replicas(config: &v1::ChunkConfig) -> impl Iterator<Item = (Role, &v1::ReplicaId)> {
    let in_sync = config.in_sync.iter().map(|replica| (Role::InSync, replica));
    let learners = config.learners.iter().map(|replica| (Role::Learner, replica));
    let stale = config.stale.iter().filter_map(|stale| stale.replica.as_ref());
    in_sync.chain(learners).chain(stale.map(|replica| (Role::Stale, replica)))
}

fn replica_id(node: u32, incarnation: u64) -> v1::ReplicaId {
    v1::ReplicaId { node, store: store_of(node), incarnation }
}

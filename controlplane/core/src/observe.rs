//! The leader's observations: heartbeats, evidence about peers, port probes, reports, proposals.
//!
//! Volatile and local: a new leader starts without observations and collects them again. They are
//! committed only as evidence inside a command. Their size is bounded by the state: nodes, replicas
//! and chunks that it does not have are not kept. `observe/node.rs` has what is seen of one node.

use crate::adoption::Adoption;
use crate::balance::BALANCE_REST;
use crate::inquiry::Inquiry;
use crate::place::PendingPlacements;
use crate::proposals::PendingProposals;
use crate::remirror::RemirrorProgress;
pub use crate::reports::ReportBody;
use crate::reports::Reports;
use crate::state::ZoneState;
use crate::verdict::has_vote;
use crate::votes::VoteTally;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use ashlar_types::message::cluster::{
    Change, Heartbeat, Proposal, ReplicaReport, ReplicaState, SearchBudget,
};
use ashlar_types::message::data::Network;
use ashlar_types::pace::Pace;
use ashlar_types::{
    ChunkConfig, ChunkId, ChunkIndex, Epoch, Generation, NodeId, ReplicaId, Time, VolumeId,
};
use core::ops::RangeBounds;
use core::time::Duration;

mod node;

pub use node::{ObservedNode, ProbeResult, is_down};

/// How long a node that was slow counts against the zone's budget of slow nodes (design.md 4.7).
pub const SLOW_WINDOW: Duration = Duration::from_secs(300);
/// Most replicas of one node that may be taken out for slowness within that time: each is filled again
/// as a whole, which makes nobody faster meanwhile.
pub const SLOW_REPLICAS_MAX: u32 = 64;
/// Heartbeats that stop for this long make a node suspected (design.md section 6).
pub const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// A new leader, and one that did not run for [`TICK_GAP_MAX`], listens this long before it
/// judges: two heartbeats.
pub const LISTEN_FIRST: Duration = Duration::from_millis(600);
/// A gap between ticks above this means that this process stood still, not the others.
pub const TICK_GAP_MAX: Duration = Duration::from_millis(300);
/// How fast chunks that nobody uses get other primaries. A node that is only restarted keeps the rest, and each election
/// costs all members and the chunk's nodes some 100 µs.
const QUIET_ELECTIONS_PER_SECOND: u32 = 1_000;
pub(crate) const QUIET_ELECTIONS_AT_ONCE: u32 = 1_024;
/// A volume that nobody has asked for since is not in use, unless it is attached.
const ASKED_LATELY: Duration = Duration::from_secs(60);
/// A peer that did not answer for this long counts as unreachable when votes about its fate are
/// taken, as long as a primary waits before it proposes a removal. Half of it would take primaries
/// from nodes whose host only stalls for a moment.
pub const SILENT_VOTE_MILLIS: u32 = 1_000;
/// The same when votes are taken only on whom to believe. Shorter, because the one that is cut off
/// may have noticed first: three beats, so that one lost beat accuses nobody.
pub const SILENT_DOUBT_MILLIS: u32 = 500;
/// How long a node may count as used what it has erased. A checkpoint frees that, half a second later unless the disk is
/// busy, and then a heartbeat says so.
const GIVEN_BACK_WITHIN: Duration = Duration::from_secs(10);
/// How long a node whose primary network has come back is elected only if no other one can be.
pub const HIDDEN_REST: Duration = Duration::from_secs(5);
/// How often the ports of a node without a stream are tried.
pub const PROBE_EVERY: Duration = Duration::from_millis(250);
/// A proposed change that is neither committed nor refused after this is proposed again.
pub const PROPOSAL_PATIENCE: Duration = Duration::from_secs(2);

/// Everything that this leader sees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observations {
    /// Since when it leads.
    leads_since: Time,
    /// Since when it listens without interruption.
    pub listening_since: Time,
    last_tick: Time,
    nodes: BTreeMap<NodeId, ObservedNode>,
    /// What they say of each other.
    tally: VoteTally,
    /// What each node says of its replicas.
    reports: Reports,
    /// Which chunks have adopted the generation of their volume, by these reports.
    adoption: Adoption,
    /// Replicas that nodes have erased on order.
    erased: BTreeSet<(ChunkId, ReplicaId)>,
    /// Chunks whose primary says that it is unfit or still takes over, with that primary and what it says.
    in_doubt: BTreeMap<ChunkId, (ReplicaId, ReplicaState)>,
    proposals: PendingProposals,
    proposed: BTreeMap<ChunkId, (Epoch, Time)>,
    /// Elections, kept apart: they wait for no other change.
    electing: BTreeMap<ChunkId, (Epoch, Time)>,
    stuck_since: BTreeMap<ChunkId, Time>,
    /// How far chunks are that lack replicas or are being filled.
    pub remirrors: RemirrorProgress,
    /// Primaries that agreed to follow, at which epoch.
    agreed: BTreeMap<ChunkId, (Epoch, ReplicaId)>,
    /// Primaries that were asked to: at which epoch, since when, and when last.
    asked: BTreeMap<ChunkId, (Epoch, Time, Time)>,
    /// Nodes that lost replicas because all others waited for them, when that began, and how many.
    slow: BTreeMap<NodeId, (Time, u32)>,
    /// Nodes that were hidden from clients, and when they were seen so last.
    hidden: BTreeMap<NodeId, Time>,
    /// When the next move of a replica may begin.
    move_at: Time,
    /// When replicas may be looked for again that would stand better elsewhere.
    balance_at: Time,
    /// Elections of chunks that nobody uses.
    quiet_elections: Pace,
    /// How many such looks found none.
    balance_turn: usize,
    /// How many plans were made.
    turn: usize,
    /// What commands that were handed to Raft place, by their index in the log.
    placing: BTreeMap<u64, Vec<PendingPlacements>>,
    /// Clients that have a volume attached: under which generation, and when each called last.
    clients: BTreeMap<VolumeId, (Generation, Time)>,
    /// When somebody asked last where the chunks of a volume are, as readers do that have no attachment.
    asked_for: BTreeMap<VolumeId, Time>,
    /// What nodes are asked after a rescue.
    pub inquiry: Inquiry,
    /// Where the next plan begins to look at new volumes and growths.
    pub unserved: BTreeMap<VolumeId, ChunkIndex>,
}

impl Observations {
    /// A leader that has just been elected.
    #[must_use]
    pub const fn new(now: Time) -> Self {
        Self {
            leads_since: now,
            listening_since: now,
            last_tick: now,
            nodes: BTreeMap::new(),
            tally: VoteTally::new(),
            reports: Reports::new(),
            adoption: Adoption::new(),
            erased: BTreeSet::new(),
            in_doubt: BTreeMap::new(),
            proposals: PendingProposals::new(),
            proposed: BTreeMap::new(),
            electing: BTreeMap::new(),
            stuck_since: BTreeMap::new(),
            remirrors: RemirrorProgress::new(),
            agreed: BTreeMap::new(),
            asked: BTreeMap::new(),
            slow: BTreeMap::new(),
            hidden: BTreeMap::new(),
            move_at: now,
            balance_at: now,
            quiet_elections: Pace::new(QUIET_ELECTIONS_PER_SECOND, QUIET_ELECTIONS_AT_ONCE),
            balance_turn: 0,
            turn: 0,
            placing: BTreeMap::new(),
            clients: BTreeMap::new(),
            asked_for: BTreeMap::new(),
            inquiry: Inquiry::new(),
            unserved: BTreeMap::new(),
        }
    }

    /// Since when this leader leads, and so hears anybody.
    #[must_use]
    pub const fn leads_since(&self) -> Time {
        self.leads_since
    }

    /// The client that has a volume attached under this generation has called.
    pub fn on_client(&mut self, now: Time, volume: VolumeId, generation: Generation) {
        self.clients.insert(volume, (generation, now));
    }

    /// When the client with this attachment called last.
    #[must_use]
    pub fn client_heard(&self, volume: VolumeId, generation: Generation) -> Option<Time> {
        let (heard, at) = self.clients.get(&volume)?;
        (*heard == generation).then_some(*at)
    }

    /// A volume was deleted.
    pub fn forget_volume(&mut self, volume: VolumeId) {
        self.adoption.forget(volume);
        self.clients.remove(&volume);
        self.asked_for.remove(&volume);
    }

    /// The volume of everything that is kept about volumes or their chunks, for the simulator's checks.
    pub fn volumes(&self) -> impl Iterator<Item = VolumeId> {
        let timed = self.proposed.keys().chain(self.electing.keys()).chain(self.asked.keys());
        let chunks = self.in_doubt.keys().chain(self.stuck_since.keys()).chain(self.agreed.keys());
        let chunks = chunks.chain(timed).copied().chain(self.reports.chunks());
        let chunks = chunks.chain(self.erased().map(|(chunk, _)| chunk));
        let chunks = chunks.chain(self.proposals(usize::MAX, |_| true).map(|one| one.chunk));
        let volumes = self.clients.keys().chain(self.asked_for.keys()).chain(self.unserved.keys());
        chunks.map(|chunk| chunk.volume).chain(volumes.copied()).chain(self.adoption.volumes())
    }

    /// A command that places replicas was handed to Raft as this entry: what it takes is taken, though
    /// nothing committed says so yet.
    pub fn on_placing(&mut self, index: u64, placing: Vec<PendingPlacements>) {
        if !placing.is_empty() {
            self.placing.insert(index, placing);
        }
    }

    /// An entry is applied: the state says what is placed.
    pub fn on_entry_applied(&mut self, index: u64) {
        self.placing.remove(&index);
    }

    /// What is on its way to be placed.
    pub fn placing(&self) -> impl Iterator<Item = &PendingPlacements> {
        self.placing.values().flatten()
    }

    /// How many moves of replicas may begin now: at most a tenth of a second's worth at once, and none
    /// while only urgent searches may.
    #[must_use]
    pub fn moves_allowed(&self, now: Time, budget: SearchBudget) -> usize {
        if budget.only_urgent || now < self.move_at || !self.may_judge(now) {
            return 0;
        }
        usize::try_from(budget.per_second.div_ceil(10)).unwrap_or(1)
    }

    /// Moves begin.
    pub fn note_moves(&mut self, now: Time, begun: usize, budget: SearchBudget) {
        let each = Duration::from_secs(1) / budget.per_second.max(1);
        self.move_at = now + each.saturating_mul(u32::try_from(begun).unwrap_or(u32::MAX));
    }

    /// Somebody asks where the chunks of a volume are.
    pub fn on_asked_for(&mut self, now: Time, volume: VolumeId) {
        self.asked_for.insert(volume, now);
    }

    /// Whether somebody has asked for it lately: a client that finds no primary does so again and again.
    #[must_use]
    pub fn is_asked_for(&self, now: Time, volume: VolumeId) -> bool {
        self.asked_for.get(&volume).is_some_and(|at| now.since(*at) <= ASKED_LATELY)
    }

    /// How many primaries may be elected now for chunks of volumes that are not attached.
    #[must_use]
    pub fn quiet_elections_left(&self, now: Time) -> usize {
        self.quiet_elections.left(now)
    }

    /// So many are.
    pub fn note_quiet_elections(&mut self, now: Time, elected: usize) {
        self.quiet_elections.take(now, elected);
    }

    /// Number of the next plan: where there is very much to look at, each looks at another part.
    #[must_use]
    pub const fn turn(&self) -> usize {
        self.turn
    }

    /// A plan was made.
    pub const fn next_turn(&mut self) {
        self.turn = self.turn.wrapping_add(1);
    }

    /// Whether replicas may be looked for now that would stand better elsewhere.
    #[must_use]
    pub fn may_balance(&self, now: Time) -> bool {
        now >= self.balance_at && self.may_judge(now)
    }

    /// How many such looks found nothing: the next one looks further on.
    #[must_use]
    pub const fn balance_turn(&self) -> usize {
        self.balance_turn
    }

    /// Replicas were looked for, or not; how long nobody needs to do so again.
    pub fn note_balance(&mut self, now: Time, rest: Option<Duration>) {
        let Some(rest) = rest else { return };
        self.balance_at = now + rest;
        self.balance_turn = self.balance_turn.wrapping_add(usize::from(rest == BALANCE_REST));
    }

    /// Nodes that were taken for slow lately.
    pub fn slow_nodes(&self, now: Time) -> impl Iterator<Item = NodeId> {
        let recent =
            move |(_, (since, _)): &(&NodeId, &(Time, u32))| now.since(*since) < SLOW_WINDOW;
        self.slow.iter().filter(recent).map(|(node, _)| *node)
    }

    /// Replicas that a node lost lately because all others waited for them.
    #[must_use]
    pub fn slow_replicas(&self, now: Time, node: NodeId) -> u32 {
        let lately = self.slow.get(&node).filter(|(since, _)| now.since(*since) < SLOW_WINDOW);
        lately.map_or(0, |(_, replicas)| *replicas)
    }

    /// Replicas are taken from nodes because they are slow: one for each time that a node is named.
    pub fn note_slow(&mut self, now: Time, nodes: &[NodeId]) {
        self.slow.retain(|_, (since, _)| now.since(*since) < SLOW_WINDOW);
        for node in nodes {
            self.slow.entry(*node).or_insert((now, 0)).1 += 1;
        }
    }

    /// Nodes are hidden from clients now.
    pub fn note_hidden(&mut self, now: Time, nodes: impl Iterator<Item = NodeId>) {
        self.hidden.retain(|_, seen| now.since(*seen) < HIDDEN_REST);
        self.hidden.extend(nodes.map(|node| (node, now)));
    }

    /// Whether a node was hidden from clients a moment ago.
    #[must_use]
    pub fn was_hidden(&self, now: Time, node: NodeId) -> bool {
        self.hidden.get(&node).is_some_and(|seen| now.since(*seen) < HIDDEN_REST)
    }

    /// Advances the time. Call at least every 100 ms, after waiting inputs were handled: after a
    /// gap of more than [`TICK_GAP_MAX`] silence proves nothing, and listening starts again.
    pub fn on_tick(&mut self, now: Time) {
        if now.since(self.last_tick) > TICK_GAP_MAX {
            self.listening_since = now;
        }
        self.last_tick = now;
        self.proposed.retain(|_, (_, at)| now.since(*at) < PROPOSAL_PATIENCE);
        self.electing.retain(|_, (_, at)| now.since(*at) < PROPOSAL_PATIENCE);
        let silent: Vec<NodeId> =
            self.tally.counted().filter(|node| !has_vote(now, *node, self)).collect();
        silent.into_iter().for_each(|node| self.forget_vote(node));
    }

    fn forget_vote(&mut self, node: NodeId) {
        let said = self.nodes.get(&node).map(|view| view.evidence.as_slice());
        self.tally.forget(node, said.unwrap_or_default());
    }

    /// What nodes say of each other, added up.
    pub(crate) const fn tally(&self) -> &VoteTally {
        &self.tally
    }

    /// Whether it has listened for long enough to judge silence.
    #[must_use]
    pub fn may_judge(&self, now: Time) -> bool {
        now.since(self.listening_since) >= LISTEN_FIRST
    }

    /// Whether a node has never come to this leader, and may still: it finds a new leader by trying
    /// one member after the other. Once that has taken as long as silence that is suspected, it counts
    /// as silent.
    #[must_use]
    pub fn is_awaited(&self, now: Time, node: NodeId) -> bool {
        let came = self.nodes.get(&node).is_some_and(|view| view.last_contact.is_some());
        !came && now.since(self.leads_since) < HEARTBEAT_TIMEOUT
    }

    /// What is seen of a node.
    #[must_use]
    pub fn node(&self, node: NodeId) -> Option<&ObservedNode> {
        self.nodes.get(&node)
    }

    /// A node's stream opened.
    pub fn on_connected(&mut self, now: Time, node: NodeId) {
        self.forget_vote(node);
        let view = self.nodes.entry(node).or_default();
        view.on_connection(now, true);
        view.last_contact = Some(now);
        view.heard_since = now;
        view.relayed = None;
        // The observations of an earlier process no longer count.
        view.evidence.clear();
        self.inquiry.on_connected(node);
        self.reports.forget_node(node);
        self.erased.retain(|(_, replica)| replica.node != node);
        self.in_doubt.retain(|_, (primary, _)| primary.node != node);
        self.proposals.retain(|proposal| proposal.proposer.node != node);
        self.agreed.retain(|_, (_, primary)| primary.node != node);
    }

    /// A node was removed.
    pub fn forget_node(&mut self, node: NodeId) {
        self.forget_vote(node);
        self.nodes.remove(&node);
        self.slow.remove(&node);
        self.hidden.remove(&node);
    }

    /// A node's stream ended.
    pub fn on_disconnected(&mut self, now: Time, node: NodeId) {
        let view = self.nodes.entry(node).or_default();
        view.on_connection(now, false);
        view.probe_asked = None;
    }

    /// A node said something over its own stream: it lives, although its next heartbeat may wait behind thousands of
    /// reports.
    pub fn on_word(&mut self, now: Time, node: NodeId) {
        let view = self.nodes.entry(node).or_default();
        let noticed = Duration::from_millis(SILENT_VOTE_MILLIS.into());
        if view.last_contact.is_none_or(|at| now.since(at) >= noticed) {
            view.heard_since = now;
        }
        view.last_word = Some(now);
        view.last_contact = Some(now);
    }

    /// A sign of life, and what the node sees of its peers.
    pub fn on_heartbeat(&mut self, now: Time, node: NodeId, beat: Heartbeat) {
        self.on_word(now, node);
        let view = self.nodes.entry(node).or_default();
        view.last_beat = Some(now);
        view.stores = beat.stores;
        (view.readopt_window, view.search_times) = (beat.readopt_window, beat.search_times);
        (view.searches, view.copied_bytes) = (beat.searches, beat.copied_bytes);
        view.network_use = [beat.primary_use, beat.replication_use];
        let mut said = beat.peers;
        said.sort_by_key(|one| one.node);
        said.dedup_by_key(|one| one.node);
        let before = core::mem::replace(&mut view.evidence, said);
        self.tally.count(node, &before, &view.evidence);
    }

    /// A heartbeat that a peer relayed. It shows that the node lives, and nothing about its
    /// connection to the control plane: neither its vote nor its free space counts.
    pub fn on_relayed(&mut self, now: Time, node: NodeId, by: NodeId) {
        self.nodes.entry(node).or_default().relayed = Some((by, now));
    }

    /// A try to connect has ended.
    pub fn on_probe(&mut self, now: Time, node: NodeId, network: Network, result: ProbeResult) {
        let [primary, replication] = &mut self.nodes.entry(node).or_default().probes;
        let slot = match network {
            Network::Primary => primary,
            Network::Replication => replication,
        };
        *slot = Some((now, result));
    }

    /// Tries to connect were asked for.
    pub fn on_probe_asked(&mut self, now: Time, node: NodeId) {
        self.nodes.entry(node).or_default().probe_asked = Some(now);
    }

    /// A node reports its replicas. Reports about unknown chunks are dropped. True if a replica is
    /// stale or gone, which needs a plan at once. Everything else has time until the next tick, as
    /// a node reports thousands of replicas.
    #[must_use]
    pub fn on_reports(
        &mut self,
        state: &ZoneState,
        node: NodeId,
        reports: Vec<ReplicaReport>,
    ) -> bool {
        let is_urgent = reports.iter().any(|report| report.state.is_unfit());
        let is_rescued = state.unsettled().len() > 0;
        for report in reports {
            if is_rescued {
                self.inquiry.on_report(state, node, &report);
            }
            let (chunk, replica) = (report.chunk, report.replica);
            if replica.node != node {
                continue;
            }
            let config = state.config(chunk);
            let Some(config) = config.filter(|config| config.replicas().any(|r| r == replica))
            else {
                if report.state == ReplicaState::Gone && state.is_erasure(chunk, replica) {
                    self.erased.insert((chunk, replica));
                    if let Some(view) = self.nodes.get_mut(&node) {
                        view.erased_at = Some(self.last_tick);
                    }
                }
                continue;
            };
            self.reports.put(&report);
            if config.is_in_sync(replica) {
                self.adoption.on_report(config, report.generation);
            } else {
                self.remirrors.on_report(self.last_tick, &report);
            }
            if config.primary == replica {
                self.note_primary(config, Some(report.state));
            }
        }
        is_urgent
    }

    /// Notes whether the primary of a chunk is in doubt by what it says of itself.
    fn note_primary(&mut self, config: &ChunkConfig, says: Option<ReplicaState>) {
        match says.filter(|state| state.is_unfit() || *state == ReplicaState::Opening) {
            Some(state) => {
                self.in_doubt.insert(config.chunk, (config.primary, state));
            }
            None => {
                self.in_doubt.remove(&config.chunk);
            }
        }
    }

    /// A primary proposes changes; the newest proposal for a chunk counts.
    pub fn on_proposals(&mut self, state: &ZoneState, node: NodeId, proposals: Vec<Proposal>) {
        for proposal in proposals {
            let config = state.config(proposal.chunk).filter(|_| proposal.proposer.node == node);
            let Some(config) = config else { continue };
            if proposal.change == Change::Follow {
                self.agreed.insert(proposal.chunk, (proposal.epoch, proposal.proposer));
            } else {
                self.proposals.put(proposal, config);
            }
        }
    }

    /// At most so many of the waiting proposals that are due: those first of chunks whose writes wait, or that have a
    /// single replica.
    pub(crate) fn proposals(
        &self,
        most: usize,
        is_due: impl Fn(&Proposal) -> bool + Copy,
    ) -> impl Iterator<Item = &Proposal> {
        self.proposals.next_due(most, is_due)
    }

    /// Waiting proposals were judged, in this order.
    pub fn forget_proposals(&mut self, chunks: &[ChunkId]) {
        for chunk in chunks {
            self.proposals.on_judged(*chunk);
        }
    }

    /// A change was handed to Raft.
    pub fn on_proposed(&mut self, now: Time, chunk: ChunkId, epoch: Epoch) {
        self.proposed.insert(chunk, (epoch, now));
    }

    /// A primary is asked to follow another.
    pub fn on_asked(&mut self, now: Time, chunk: ChunkId, epoch: Epoch) {
        match self.asked.get_mut(&chunk) {
            Some((asked, _, last)) if *asked == epoch => *last = now,
            _ => {
                self.asked.insert(chunk, (epoch, now, now));
            }
        }
    }

    /// Since when a primary has been asked to follow another, and when last.
    #[must_use]
    pub fn asked(&self, chunk: ChunkId, epoch: Epoch) -> Option<(Time, Time)> {
        let (asked, first, last) = self.asked.get(&chunk)?;
        (*asked == epoch).then_some((*first, *last))
    }

    /// Whether the primary of a configuration has agreed to follow another at this very epoch.
    #[must_use]
    pub fn has_agreed(&self, config: &ChunkConfig) -> bool {
        self.agreed.get(&config.chunk) == Some(&(config.epoch, config.primary))
    }

    /// An election was handed to Raft.
    pub fn on_electing(&mut self, now: Time, chunk: ChunkId, epoch: Epoch) {
        self.electing.insert(chunk, (epoch, now));
    }

    /// Whether a change of this epoch is on its way.
    #[must_use]
    pub fn is_proposed(&self, chunk: ChunkId, epoch: Epoch) -> bool {
        self.proposed.get(&chunk).is_some_and(|(proposed, _)| *proposed == epoch)
            || self.is_electing(chunk, epoch)
    }

    /// Whether an election of this epoch is on its way. Another change of it is no reason to wait:
    /// whichever is committed first counts, and an election that came too late is made again.
    #[must_use]
    pub fn is_electing(&self, chunk: ChunkId, epoch: Epoch) -> bool {
        self.electing.get(&chunk).is_some_and(|(electing, _)| *electing == epoch)
    }

    /// The state changed: forgets what refers to what is gone.
    pub fn on_applied(&mut self, state: &ZoneState, chunks: &BTreeSet<ChunkId>) {
        for chunk in chunks {
            self.proposed.remove(chunk);
            self.electing.remove(chunk);
            self.agreed.remove(chunk);
            self.asked.remove(chunk);
            match state.config(*chunk) {
                None => {
                    self.proposals.take(*chunk);
                    self.stuck_since.remove(chunk);
                    self.remirrors.forget(*chunk);
                    self.in_doubt.remove(chunk);
                }
                Some(config) => {
                    let says = self.report(*chunk, config.primary).map(|said| said.state);
                    self.note_primary(config, says);
                    let says = |replica: &ReplicaId| self.reports.get(*chunk, *replica);
                    self.adoption.on_config(config, |generation| {
                        let mut said = config.in_sync.iter().filter_map(says);
                        said.any(|said| said.generation >= generation)
                    });
                    self.remirrors.on_config(self.last_tick, config);
                    let proposal = self.proposals.take(*chunk);
                    if let Some(proposal) = proposal.filter(|p| p.epoch >= config.epoch) {
                        self.proposals.put(proposal, config);
                    }
                }
            }
        }
    }

    /// An erasure is confirmed and forgotten.
    pub fn forget_report(&mut self, chunk: ChunkId, replica: ReplicaId) {
        self.reports.forget(chunk, replica);
        self.erased.remove(&(chunk, replica));
    }

    /// Replicas that nodes have erased on order, as they report.
    pub(crate) fn erased(&self) -> impl Iterator<Item = (ChunkId, ReplicaId)> {
        self.erased.iter().copied()
    }

    /// Whether a node may still have to give back what erased replicas took.
    pub(crate) fn has_erased_lately(&self, node: NodeId) -> bool {
        let erased_at = self.nodes.get(&node).and_then(|view| view.erased_at);
        erased_at.is_some_and(|at| self.last_tick.since(at) < GIVEN_BACK_WITHIN)
    }

    /// Chunks whose primary reports, perhaps under an earlier epoch, that it is stale or gone, or that it does
    /// not serve yet; with what it says.
    pub(crate) fn primaries_in_doubt(
        &self,
        within: impl RangeBounds<ChunkId>,
    ) -> impl Iterator<Item = (ChunkId, ReplicaState)> {
        self.in_doubt.range(within).map(|(chunk, (_, says))| (*chunk, *says))
    }

    /// The last report about a replica in the present connection of its node.
    #[must_use]
    pub fn report(&self, chunk: ChunkId, replica: ReplicaId) -> Option<&ReportBody> {
        self.reports.get(chunk, replica)
    }

    /// Whether a replica reports, at the chunk's current epoch, that it is stale or gone.
    #[must_use]
    pub fn says_unfit(&self, chunk: ChunkId, replica: ReplicaId, epoch: Epoch) -> bool {
        self.report(chunk, replica).is_some_and(|report| match report.state {
            // Whatever epoch it believes in: only another incarnation takes its place.
            ReplicaState::Gone | ReplicaState::Suspect => true,
            ReplicaState::Stale => report.adopted >= epoch,
            ReplicaState::Serving
            | ReplicaState::Opening
            | ReplicaState::Following
            | ReplicaState::Filling { .. } => false,
        })
    }

    /// Whether a node has said, in its present connection, that its replicas of a chunk have durably adopted this
    /// configuration or a later one.
    #[must_use]
    pub fn says_adopted(&self, node: NodeId, config: &ChunkConfig) -> bool {
        let mut held = config.replicas().filter(|replica| replica.node == node);
        held.all(|replica| {
            let said = self.report(config.chunk, replica);
            said.is_some_and(|said| said.adopted >= config.epoch)
        })
    }

    /// Whether a replica has durably adopted a generation.
    #[must_use]
    pub fn has_adopted(&self, chunk: ChunkId, replica: ReplicaId, generation: Generation) -> bool {
        self.report(chunk, replica).is_some_and(|report| report.generation >= generation)
    }

    /// Chunks of a volume of which no in-sync replica has said that it durably adopted a generation.
    pub(crate) fn without_adoption(
        &self,
        state: &ZoneState,
        volume: VolumeId,
        generation: Generation,
    ) -> impl Iterator<Item = ChunkId> {
        self.adoption.missing(volume, generation, state.chunk_count(volume))
    }

    /// Remembers since when chunks are stuck. Both lists are in order: none is looked up in the other.
    pub fn note_stuck(&mut self, now: Time, stuck: &BTreeSet<ChunkId>) {
        let mut before = core::mem::take(&mut self.stuck_since).into_iter().peekable();
        let since = |chunk: &ChunkId| {
            while before.next_if(|(other, _)| other < chunk).is_some() {}
            let known = before.next_if(|(same, _)| same == chunk);
            (*chunk, known.map_or(now, |(_, since)| since))
        };
        self.stuck_since = stuck.iter().map(since).collect();
    }

    /// Since when a chunk lacks replicas or is being filled, as far as this leader knows.
    #[must_use]
    pub fn unrestored_since(&self, chunk: ChunkId) -> Time {
        self.remirrors.since(chunk).unwrap_or(self.leads_since)
    }

    /// Chunks that were stuck at the last look, and since when, in order.
    pub(crate) fn stuck(&self) -> impl Iterator<Item = (ChunkId, Time)> {
        self.stuck_since.iter().map(|(chunk, since)| (*chunk, *since))
    }

    /// Since when a chunk is stuck.
    #[must_use]
    pub fn stuck_since(&self, chunk: ChunkId) -> Option<Time> {
        self.stuck_since.get(&chunk).copied()
    }
}

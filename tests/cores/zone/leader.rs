//! The real core of a zone's leader. The test plays the nodes, and commits commands without Raft.

use super::{chunk, volume_id, zone_id};
use ashlar_controlplane_core::describe::{
    ChunkHealth, HealthCounts, health, stuck_chunks, volume_counts, volume_counts_by,
};
use ashlar_controlplane_core::liveness::evaluate_nodes;
use ashlar_controlplane_core::liveness::observe::{Observations, ProbeResult, SILENT_VOTE_MILLIS};
use ashlar_controlplane_core::liveness::votes::{Ballot, votes};
use ashlar_controlplane_core::plan::elect::{Elections, Primaries, elections};
use ashlar_controlplane_core::plan::{LeaderPlan, plan};
use ashlar_controlplane_core::state::apply::{CommandEffects, CommandRefusal, CommandResult};
use ashlar_controlplane_core::state::command::{
    ChangeKind, ChunkChange, ErrorAfter, NodeRecord, TokenUse, ZoneAction, ZoneCommand,
};
use ashlar_controlplane_core::state::{Key, VolumeRecord, ZoneState};
use ashlar_types::message::cluster::{
    Change, Heartbeat, PathState, PeerEvidence, Proposal, ReplicaReport, ReplicaState, ScrubState,
    SearchBudget, StoreState,
};
use ashlar_types::message::data::Network;
use ashlar_types::{
    ChunkConfig, Epoch, Generation, Geometry, Lsn, NodeId, ReplicaId, StartNumber, StoreId, Term,
    Time, VolumeId,
};
use std::collections::BTreeSet;

pub(crate) const MIB: u64 = 1 << 20;

/// The LSN of a learner filled under the first election.
pub(crate) const FILLED: Lsn =
    Lsn { term: Term { elected: Epoch(1), start: StartNumber(1) }, counter: 7 };

pub(crate) struct Zone {
    pub(crate) now: Time,
    pub(crate) state: ZoneState,
    pub(crate) seen: Observations,
    /// The paths that live nodes report as down; all others are up.
    pub(crate) down: Vec<(u32, u32, PathState)>,
    /// The same for the primary network alone.
    pub(crate) off: Vec<(u32, u32, PathState)>,
    pub(crate) beating: BTreeSet<u32>,
    pub(crate) search: SearchBudget,
}

pub(crate) fn record(node: u32) -> NodeRecord {
    NodeRecord {
        node: NodeId(node),
        stores: vec![StoreId(u128::from(node))],
        start: StartNumber(1),
        primary_address: format!("127.1.1.{node}:1"),
        replication_address: format!("127.2.1.{node}:1"),
        rack: String::new(),
    }
}

/// A store of 1 GiB.
pub(crate) fn store_state(store: StoreId, used_bytes: u64) -> StoreState {
    StoreState { store, capacity_bytes: 1 << 30, used_bytes, scrub: ScrubState::default() }
}

/// A node's evidence about a peer whose networks are neither slow nor lossy.
pub(crate) const fn evidence(
    node: NodeId,
    primary_net: PathState,
    replication_net: PathState,
) -> PeerEvidence {
    let (primary_poor, replication_poor) = (None, None);
    PeerEvidence { node, primary_net, replication_net, primary_poor, replication_poor }
}

/// A heartbeat of a node with one store.
pub(crate) fn beat_of(node: u32, used_bytes: u64) -> Heartbeat {
    let stores = vec![store_state(StoreId(u128::from(node)), used_bytes)];
    Heartbeat { stores, ..Default::default() }
}

impl Zone {
    /// Four empty nodes that have sent heartbeats for long enough.
    pub(crate) fn new() -> Self {
        Self::of((1..=4).map(record))
    }

    /// The same with these nodes.
    pub(crate) fn of(nodes: impl IntoIterator<Item = NodeRecord>) -> Self {
        let mut zone = Self {
            now: Time::from_millis(10_000),
            state: ZoneState::new(zone_id()),
            seen: Observations::new(Time::from_millis(10_000)),
            down: Vec::new(),
            off: Vec::new(),
            beating: BTreeSet::new(),
            search: SearchBudget::FULL,
        };
        for record in nodes {
            let node = record.node;
            zone.apply(ZoneAction::RegisterNode { node: record }).answer.unwrap();
            zone.seen.on_connected(zone.now, node);
            zone.beating.insert(node.0);
        }
        zone.run(900);
        zone
    }

    /// The same with volume 1: four chunks of 64 MiB, three replicas, two needed.
    pub(crate) fn with_volume() -> Self {
        let mut zone = Self::new();
        zone.create(None, "v").unwrap();
        zone
    }

    pub(crate) fn apply(&mut self, action: ZoneAction) -> CommandEffects {
        let at_millis = self.now.as_nanos() / 1_000_000;
        let command = ZoneCommand { at_millis, action };
        assert_eq!(ZoneCommand::decode(&command.encode()).as_ref(), Ok(&command));
        let before = self.state.clone();
        let applied = self.state.apply(&command);
        // The keys reported as changed are exactly those that differ.
        let differing: BTreeSet<Vec<u8>> = {
            let old: BTreeSet<_> = before.entries().collect();
            let new: BTreeSet<_> = self.state.entries().collect();
            old.symmetric_difference(&new).map(|(key, _)| key.clone()).collect()
        };
        let reported: BTreeSet<_> = applied.changed.iter().map(Key::encode).collect();
        assert!(differing.is_subset(&reported), "{:?}", applied.changed);
        // The snapshot decodes to the same state.
        let bytes = self.state.to_snapshot();
        assert_eq!(ZoneState::from_snapshot(zone_id(), &bytes).as_ref(), Ok(&self.state));
        let of_chunk = |key: &Key| if let Key::Chunk(chunk) = key { Some(*chunk) } else { None };
        self.seen.on_applied(&self.state, &applied.changed.iter().filter_map(of_chunk).collect());
        applied
    }

    pub(crate) fn create(
        &mut self,
        token: Option<&str>,
        name: &str,
    ) -> Result<CommandResult, CommandRefusal> {
        let mut action = self.creation(name);
        if let ZoneAction::CreateVolume { token: used, .. } = &mut action {
            *used = token.map(|token| token_use(token, name));
        }
        self.apply(action).answer
    }

    /// A command that creates a placed volume of four chunks.
    pub(crate) fn creation(&self, name: &str) -> ZoneAction {
        let geometry = Geometry::new(256 * MIB, 64 * MIB).unwrap();
        let verdicts = evaluate_nodes(self.now, &self.state, &self.seen);
        let space =
            ashlar_controlplane_core::place::ZoneSpace::of(&self.state, &self.seen, &verdicts);
        let placement = ashlar_controlplane_core::place::place_volume(geometry, 3, space).unwrap();
        self.creation_at(name, geometry, placement)
    }

    /// A command that creates a volume with as many replicas as each chunk has locations.
    pub(crate) fn creation_at(
        &self,
        name: &str,
        geometry: Geometry,
        placement: ashlar_controlplane_core::state::command::Placement,
    ) -> ZoneAction {
        let copies_wanted = u8::try_from(placement.0[0].len()).unwrap();
        ZoneAction::CreateVolume {
            token: None,
            volume: volume_id(self.state.volumes().count() as u128 + 1),
            name: name.into(),
            geometry,
            copies_wanted,
            copies_min: copies_wanted.min(2),
            placement,
            error_after: ErrorAfter::default(),
        }
    }

    /// Creates such a volume.
    pub(crate) fn create_at(
        &mut self,
        geometry: Geometry,
        placement: ashlar_controlplane_core::state::command::Placement,
    ) -> VolumeId {
        let number = self.state.volumes().count() as u128 + 1;
        let action = self.creation_at(&format!("v{number}"), geometry, placement);
        self.apply(action).answer.unwrap();
        volume_id(number)
    }

    /// The first volume gets a client on the host of a node.
    pub(crate) fn attach_beside(&mut self, node: u32, wants_replicas: bool) {
        let volume = self.attach("beside", true).unwrap().id;
        self.seen.hosts.on_report(self.now, &self.state, volume, &[node, 999], wants_replicas);
    }

    pub(crate) fn attach(
        &mut self,
        client: &str,
        force: bool,
    ) -> Result<VolumeRecord, CommandRefusal> {
        let (volume, client_name) = (volume_id(1), String::from(client));
        let action = ZoneAction::Attach { token: None, volume, client_name, force };
        match self.apply(action).answer? {
            CommandResult::Volume { volume } => Ok(volume),
            other @ (CommandResult::Done { .. }
            | CommandResult::Deleted { .. }
            | CommandResult::Operation { .. }
            | CommandResult::Member { .. }) => {
                panic!("{other:?}")
            }
        }
    }

    pub(crate) fn change(&mut self, index: u32, kind: ChangeKind) -> Result<Epoch, String> {
        let epoch = self.config(index).epoch;
        let change = ChunkChange { chunk: chunk(index), epoch, kind };
        let applied = self.apply(ZoneAction::Change { changes: [change].into() });
        applied.outcomes[0].result.map_err(|refusal| format!("{refusal}"))
    }

    pub(crate) fn config(&self, index: u32) -> ChunkConfig {
        self.state.config(chunk(index)).unwrap().clone()
    }

    /// Advances time in ticks of 100 ms; running nodes send heartbeats.
    pub(crate) fn run(&mut self, millis: u64) {
        for _ in 0..millis / 100 {
            self.now = self.now + std::time::Duration::from_millis(100);
            self.seen.on_tick(self.now);
            if (self.now.as_nanos() / 1_000_000 / 100 * 100).is_multiple_of(300) {
                self.beat();
            }
        }
    }

    pub(crate) fn beat(&mut self) {
        for node in self.beating.clone() {
            // As many peers as any test configures; in a large zone, all are reported healthy.
            let peers = (1..=6)
                .filter(|peer| *peer != node && self.state.node(NodeId(*peer)).is_some())
                .map(|peer| {
                    let said = |list: &[(u32, u32, PathState)]| {
                        let said = list.iter().find(|(by, of, _)| (*by, *of) == (node, peer));
                        said.map(|(_, _, state)| *state)
                    };
                    let replication_net = said(&self.down).unwrap_or(PathState::Up);
                    let primary_net = said(&self.off).unwrap_or(replication_net);
                    evidence(NodeId(peer), primary_net, replication_net)
                })
                .collect();
            let known = self.state.node(NodeId(node)).cloned();
            let stores = known.map(|record| record.stores).unwrap_or_default();
            let stores = stores.into_iter().map(|id| store_state(id, 0)).collect();
            let beat = Heartbeat { stores, peers, ..Default::default() };
            self.seen.on_heartbeat(self.now, NodeId(node), beat);
        }
    }

    pub(crate) fn stop(&mut self, node: u32) {
        self.beating.remove(&node);
        self.seen.on_disconnected(self.now, NodeId(node));
        self.now = self.now + std::time::Duration::from_millis(1);
    }

    pub(crate) fn probe(&mut self, node: u32, results: [ProbeResult; 2]) {
        let [primary, replication] = results;
        self.seen.on_probe(self.now, NodeId(node), Network::Primary, primary);
        self.seen.on_probe(self.now, NodeId(node), Network::Replication, replication);
    }

    pub(crate) fn elections(&self) -> Vec<ChunkChange> {
        self.elections_and_asks().changes
    }

    pub(crate) fn elections_and_asks(&self) -> Elections {
        let verdicts = evaluate_nodes(self.now, &self.state, &self.seen);
        // Chunks that the plan skips need no action.
        let (state, seen) = (&self.state, &self.seen);
        // The tally matches the individual votes.
        let ballot = Ballot::new(self.now, state, seen);
        for node in state.nodes().map(|record| record.node) {
            let counted = votes(self.now, node, None, SILENT_VOTE_MILLIS, state, seen);
            assert_eq!(ballot.about(node), counted, "{node}");
        }
        let primaries = Primaries::new(self.now, state, seen, &verdicts);
        let election_candidates = primaries.election_candidates();
        for config in
            state.configs().filter(|config| !election_candidates.contains_key(&config.chunk))
        {
            assert!(primaries.step(config).is_none(), "{config:?}");
        }
        // The same for stuck chunks.
        let stuck = stuck_chunks(state, seen, &verdicts);
        for volume in state.volumes().map(|volume| volume.id) {
            let counted = self.looked_at(volume);
            assert_eq!(volume_counts_by(volume, state, &stuck), counted, "{volume}");
            assert_eq!(volume_counts(volume, state, seen, &verdicts), counted, "{volume}");
        }
        elections(self.now, state, seen, &verdicts)
    }

    /// A volume's health counts, by examining each chunk.
    fn looked_at(&self, volume: VolumeId) -> HealthCounts {
        let verdicts = evaluate_nodes(self.now, &self.state, &self.seen);
        let mut counts = HealthCounts::default();
        for config in self.state.volume_configs(volume) {
            counts.total += 1;
            match health(config, &self.state, &self.seen, &verdicts) {
                ChunkHealth::Whole => counts.whole += 1,
                ChunkHealth::Degraded => counts.degraded += 1,
                ChunkHealth::Stuck(_) => counts.stuck += 1,
            }
        }
        counts
    }

    /// Sends the due requests to follow; returns their number.
    pub(crate) fn ask(&mut self) -> usize {
        let asks = self.elections_and_asks().asks;
        for (_, chunk, epoch) in &asks {
            self.seen.on_handover_requested(self.now, *chunk, *epoch);
        }
        asks.len()
    }

    /// The plan, elections first.
    pub(crate) fn plan(&self) -> LeaderPlan {
        let mut elections = self.elections();
        let mut seen = self.seen.clone();
        for election in &elections {
            seen.on_election_proposed(self.now, election.chunk, election.epoch);
        }
        let verdicts = evaluate_nodes(self.now, &self.state, &self.seen);
        let peers_max = ashlar_controlplane_core::state::sharing::PEERS_PER_NODE_MAX;
        let mut plan = plan(self.now, &self.state, &seen, &verdicts, self.search, peers_max);
        elections.append(&mut plan.changes);
        plan.changes = elections;
        plan
    }

    /// Commits the plan.
    pub(crate) fn execute(&mut self) -> LeaderPlan {
        let plan = self.plan();
        for outcome in self.apply(ZoneAction::Change { changes: plan.changes.clone() }).outcomes {
            outcome.result.unwrap();
        }
        self.seen.forget_proposals(&plan.evaluated);
        self.seen.note_slow(self.now, &plan.slow);
        self.seen.note_balance(self.now, plan.balance);
        self.seen.hosts.note_scan(&plan);
        self.seen.note_group_scan(&plan);
        self.seen.unserved.clone_from(&plan.unserved);
        plan
    }

    pub(crate) fn propose(&mut self, index: u32, change: Change) {
        let config = self.config(index);
        let proposal =
            Proposal { chunk: chunk(index), epoch: config.epoch, proposer: config.primary, change };
        self.seen.on_proposals(&self.state, config.primary.node, [proposal].into());
    }

    pub(crate) fn report(&mut self, index: u32, replica: ReplicaId, state: ReplicaState) {
        let (adopted, generation) = self
            .state
            .config(chunk(index))
            .map_or((Epoch(0), Generation(0)), |config| (config.epoch, config.generation));
        let report = ReplicaReport { chunk: chunk(index), replica, adopted, generation, state };
        let is_urgent = self.seen.on_reports(&self.state, replica.node, [report].into());
        assert_eq!(is_urgent, state.is_unusable(), "{state:?}");
    }

    /// An in-sync replica reports that it works in its role.
    pub(crate) fn report_working(&mut self, index: u32, replica: ReplicaId) {
        let leads = self.config(index).primary == replica;
        self.report(
            index,
            replica,
            if leads { ReplicaState::Serving } else { ReplicaState::Following },
        );
    }
}

pub(crate) fn token_use(token: &str, parameters: &str) -> TokenUse {
    let request_hash =
        ashlar_controlplane_core::state::command::request_hash(1, &[parameters.as_bytes()]);
    TokenUse { token: token.into(), request_hash }
}

//! Carries out the steps of the model on real cores, lets the zone recover, and judges what is left.

use super::cluster::Cluster;
use super::host::{Host, Snapshot};
use super::names::{block, host_of, node_id};
use ashlar_controlplane_core::state::change::with_generation;
use ashlar_controlplane_core::state::command::{ChangeKind, RemovalEvidence};
use ashlar_model::restore::{Action, RestoreScene};
use ashlar_node_core::{Alarm, ConnectionId, Endpoint, NodeInput};
use ashlar_types::level::{Feature, FeatureLevel};
use ashlar_types::message::cluster::{Change, Proposal, RemovalReason, ReplicaState};
use ashlar_types::message::data::{DataMessage, RequestFence};
use ashlar_types::{ChunkConfig, RequestId, SessionId};
use std::collections::BTreeSet;

/// Longer than every wait of a node, including the pause before it gives up a silent secondary.
const STEP_MILLIS: u64 = 4_000;
/// The time between two decisions of the control plane while the zone recovers.
const ROUND_MILLIS: u64 = 200;
const SETTLED_ROUNDS: u32 = 20;
/// Long enough for a primary to give up a learner that ignores its fill.
const ROUNDS_MAX: u32 = 600;

/// What has become of the acknowledged writes, once all nodes are back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    /// The chunk serves, and every in-sync replica has all of them.
    Kept,
    /// The chunk has stopped with a named cause, and each write is still on some disk.
    Stopped,
    /// A write is lost, and `health` warns.
    Warned,
    /// A write is lost, and at most a node's log mentions a restore.
    Silent,
}

pub(super) struct Replay {
    cluster: Cluster,
    snapshots: Vec<Snapshot>,
    writes: u32,
}

impl Replay {
    /// Leads a new chunk to the moment of the scene's snapshots.
    pub(super) fn of(scene: &RestoreScene, level: FeatureLevel) -> Self {
        let copies = (scene.copies.try_into().unwrap(), scene.copies_min().try_into().unwrap());
        let cluster = Cluster::new(scene.nodes, copies, level);
        let mut replay = Self { cluster, snapshots: vec![], writes: 0 };
        (0..scene.copies).for_each(|host| replay.cluster.sync(host));
        let past = scene.steps_to_past();
        assert_eq!(replay.follow(&past), past.len(), "{}: the past cannot be replayed", scene.name);
        replay.snapshots = replay.cluster.hosts.iter().map(Host::snapshot).collect();
        replay
    }

    /// Takes steps until the cores refuse one. Returns how many they have taken.
    pub(super) fn follow(&mut self, trace: &[Action]) -> usize {
        trace.iter().take_while(|action| self.take(**action).is_some()).count()
    }

    fn take(&mut self, action: Action) -> Option<()> {
        let cluster = &mut self.cluster;
        cluster.passes = |_| true;
        cluster.wake(&[]);
        match action {
            Action::Write(primary) => self.write(primary, true)?,
            Action::UnrecordedWrite(primary) => self.write(primary, false)?,
            Action::TornWrite(..) => unreachable!("only scenes without restores tear writes"),
            // The outcome is judged by all in-sync replicas, so it does not depend on the scrub.
            Action::Scrub(_) => {}
            Action::Crash(host) => cluster.hosts[host].crash(),
            Action::PowerCut => cluster.hosts.iter_mut().for_each(Host::crash),
            Action::Start(host) => self.start(host, true),
            Action::StartUnheard(host) => self.start(host, false),
            Action::Snapshot(host) => self.snapshots[host] = cluster.hosts[host].snapshot(),
            Action::Restore(host) => {
                cluster.hosts[host].restore(self.snapshots[host].clone(), false)
            }
            Action::Resume(host) => {
                cluster.hosts[host].restore(self.snapshots[host].clone(), true);
                cluster.resume_links(host);
            }
            Action::Damage(host) => {
                cluster.hosts[host].damage();
                cluster.start(host);
            }
            Action::Attach => {
                cluster.chunk = with_generation(&cluster.chunk, cluster.config().generation.next());
            }
            Action::Sync(host) => cluster.sync(host),
            Action::Meet(primary, other) => {
                cluster.wake(&[primary, other]);
                cluster.run(600, |_| false);
            }
            Action::Open(primary) => self.open(primary, true),
            Action::OpenUnheard(primary) => self.open(primary, false),
            Action::Remove(primary, secondary) => self.remove(primary, secondary)?,
            Action::Elect(host) => self.elect(host)?,
            Action::HandOver(host) => {
                let evidence = RemovalEvidence::Agreed { by: cluster.config().primary };
                cluster
                    .commit(ChangeKind::Elect { primary: cluster.replica_on(host)?, evidence })?;
            }
            Action::Fill(primary, learner) => self.fill(primary, learner)?,
            Action::Promote(primary, learner) => self.promote(primary, learner)?,
            Action::Retire(host) => {
                (self.state_of_primary() == Some(ReplicaState::Serving)).then_some(())?;
                self.cluster
                    .commit(ChangeKind::Retire { replica: self.cluster.replica_on(host)? })?;
                self.cluster.hosts[host].disk.blocks.clear();
            }
        }
        Some(())
    }

    fn state_of_primary(&self) -> Option<ReplicaState> {
        self.cluster.hosts[host_of(self.cluster.config().primary)].state()
    }

    fn held_config(&self, host: usize) -> Option<ChunkConfig> {
        Some(self.cluster.hosts[host].disk.replica()?.config.clone())
    }

    /// The hosts that are in sync in the configuration of this one.
    fn in_sync_with(&self, host: usize) -> Vec<usize> {
        self.held_config(host).into_iter().flat_map(|config| config.in_sync).map(host_of).collect()
    }

    /// The node hears the marks of its peers, or waits for them in vain. Nothing is said about the chunk yet.
    fn start(&mut self, host: usize, is_heard: bool) {
        let cluster = &mut self.cluster;
        cluster.start(host);
        cluster.passes = |message| message.peer_chunk().is_none();
        cluster.wake(&if is_heard { cluster.running() } else { vec![host] });
        cluster.run(if is_heard { 400 } else { 1_100 }, |_| false);
    }

    fn open(&mut self, primary: usize, is_heard: bool) {
        let mut hosts = self.in_sync_with(primary);
        if hosts.len() == 1 && is_heard {
            let stale = self.held_config(primary).into_iter().flat_map(|config| config.stale);
            hosts.extend(stale.map(|(replica, _)| host_of(replica)));
        }
        self.cluster.wake(&hosts);
        self.cluster.run(STEP_MILLIS, |cluster| {
            cluster.hosts[primary].state() != Some(ReplicaState::Opening)
        });
        self.cluster.run(300, |_| false);
    }

    fn write(&mut self, primary: usize, is_recorded: bool) -> Option<()> {
        let (config, at) = (self.held_config(primary)?, self.writes);
        self.writes += 1;
        let ChunkConfig { chunk, epoch, generation, .. } = config;
        let stamp = RequestFence { chunk, epoch, generation, session: SessionId(1) };
        let message = DataMessage::Write { id: RequestId(at.into()), stamp, data: block(at) };
        let hosts = self.in_sync_with(primary);
        let cluster = &mut self.cluster;
        if !is_recorded {
            cluster.passes = |message| !matches!(message, DataMessage::Committed { .. });
        }
        // The write gets its position before any connection shows the primary something.
        cluster
            .feed(primary, NodeInput::Frame { from: Endpoint::Client(ConnectionId(1)), message });
        cluster.wake(&hosts);
        cluster.run(STEP_MILLIS, |cluster| cluster.acknowledged.contains(&at)).then_some(())?;
        cluster.run(if is_recorded { 300 } else { 0 }, |_| false);
        Some(())
    }

    /// Runs these hosts until the primary proposes a change that `is_wanted` selects.
    fn await_proposal(
        &mut self,
        hosts: &[usize],
        is_wanted: impl Fn(&Change) -> bool,
    ) -> Option<Change> {
        self.cluster.proposals.clear();
        self.cluster.wake(hosts);
        self.cluster.run(STEP_MILLIS, |cluster| cluster.proposed(&is_wanted).is_some());
        self.cluster.proposed(&is_wanted)
    }

    fn is_unusable(&self, host: usize) -> bool {
        matches!(
            self.cluster.hosts[host].state(),
            Some(ReplicaState::Suspect | ReplicaState::Stale)
        )
    }

    fn remove(&mut self, primary: usize, secondary: usize) -> Option<()> {
        self.cluster.sync(primary);
        let (proposer, replica) =
            (self.cluster.config().primary, self.cluster.replica_on(secondary)?);
        // A primary that has given up removes nobody.
        (host_of(proposer) == primary && !self.is_unusable(primary)).then_some(())?;
        let evidence = self.evidence_against(secondary);
        self.cluster.commit(ChangeKind::RemoveSecondary { proposer, replica, evidence })
    }

    fn evidence_against(&self, host: usize) -> RemovalEvidence {
        let is_current = self
            .held_config(host)
            .is_some_and(|held| held.is_in_sync(self.cluster.replica_on(host).unwrap()));
        if is_current && self.is_unusable(host) {
            RemovalEvidence::ReportedGone {}
        } else {
            RemovalEvidence::NodeDead {}
        }
    }

    fn elect(&mut self, host: usize) -> Option<()> {
        (self.cluster.hosts[host].state() != Some(ReplicaState::Suspect)).then_some(())?;
        let evidence = self.evidence_against(host_of(self.cluster.config().primary));
        self.cluster.commit(ChangeKind::Elect { primary: self.cluster.replica_on(host)?, evidence })
    }

    /// The learner takes the opening of its fill, but no copy yet.
    fn fill(&mut self, primary: usize, learner: usize) -> Option<()> {
        let hosts = [self.in_sync_with(primary), vec![learner]].concat();
        self.cluster.passes = |message| !matches!(message, DataMessage::Copy { .. });
        let proposer = self.cluster.config().primary;
        if let Some(replica) = self.cluster.replica_on(learner) {
            self.cluster.sync(learner);
            self.await_proposal(&hosts, |change| *change == Change::ReadoptStale { replica })?;
            self.cluster.commit(ChangeKind::ReadoptStale { proposer, replica })?;
        } else {
            self.cluster.wake(&hosts);
            self.cluster.commit(ChangeKind::AddLearner { proposer, node: node_id(learner) })?;
        }
        self.cluster.sync(learner);
        self.cluster.run(300, |_| false);
        Some(())
    }

    fn promote(&mut self, primary: usize, learner: usize) -> Option<()> {
        let hosts = [self.in_sync_with(primary), vec![learner]].concat();
        let replica = self.cluster.replica_on(learner)?;
        let is_wanted = |change: &Change| matches!(change, Change::PromoteLearner { replica: of, .. } if *of == replica);
        let change = self.await_proposal(&hosts, is_wanted)?;
        self.accept(change)?;
        self.cluster.run(300, |_| false);
        Some(())
    }

    /// Commits a proposal of the primary.
    fn accept(&mut self, change: Change) -> Option<()> {
        let proposer = self.cluster.config().primary;
        self.cluster.commit(match change {
            Change::RemoveSecondary { replica, reason: RemovalReason::ReportedGone } => {
                let evidence = RemovalEvidence::ReportedGone {};
                ChangeKind::RemoveSecondary { proposer, replica, evidence }
            }
            Change::ReadoptStale { replica } => ChangeKind::ReadoptStale { proposer, replica },
            Change::RemoveLearner { replica } => ChangeKind::RemoveLearner { proposer, replica },
            Change::PromoteLearner { replica, durable } => {
                ChangeKind::PromoteLearner { proposer, replica, durable }
            }
            _not_needed_while_all_nodes_run => return None,
        })
    }

    /// What the leader of the control plane does while all nodes run.
    fn lead(&mut self) {
        self.cluster.running().into_iter().for_each(|host| self.cluster.sync(host));
        let config = self.cluster.config().clone();
        if self.is_unusable(host_of(config.primary)) {
            config.secondaries().find_map(|replica| self.elect(host_of(replica)));
        } else {
            let current = |proposal: &Proposal| proposal.epoch == config.epoch;
            let proposals = std::mem::take(&mut self.cluster.proposals);
            proposals.into_iter().filter(current).find_map(|proposal| self.accept(proposal.change));
        }
    }

    /// Starts all nodes, lets the zone do what it does by itself, and judges the result.
    pub(super) fn finish(mut self) -> Outcome {
        let all: Vec<usize> = (0..self.cluster.hosts.len()).collect();
        self.cluster.passes = |_| true;
        self.cluster.proposals.clear();
        for host in all.iter().copied() {
            if !self.cluster.hosts[host].is_running() {
                self.cluster.start(host);
            }
        }
        self.cluster.wake(&all);
        // A replica that is asked only once the chunk is whole can still stop it, so the state has to last.
        let mut settled_rounds = 0;
        for _ in 0..ROUNDS_MAX {
            self.lead();
            self.cluster.run(ROUND_MILLIS, |_| false);
            let config = self.cluster.config();
            let is_settled = self.is_unusable(host_of(config.primary)) || config.is_whole();
            settled_rounds = if is_settled { settled_rounds + 1 } else { 0 };
            if settled_rounds == SETTLED_ROUNDS {
                break;
            }
        }
        let Cluster { hosts, acknowledged, alarms, chunk, .. } = &self.cluster;
        let is_warned = alarms.iter().any(|alarm| {
            matches!(alarm, Alarm::TailDiscarded { .. } | Alarm::CommittedDiscarded { .. })
        });
        let lost = if is_warned { Outcome::Warned } else { Outcome::Silent };
        if self.is_unusable(host_of(chunk.config.primary)) {
            let left: BTreeSet<u32> =
                hosts.iter().flat_map(|host| &host.disk.blocks).copied().collect();
            return if acknowledged.is_subset(&left) { Outcome::Stopped } else { lost };
        }
        // Without tables, a learner can take the fill of a repeated term for a duplicate, and never finish it.
        let has_to_be_whole = self.cluster.level.allows(Feature::HistoryTables);
        assert!(chunk.config.is_whole() || !has_to_be_whole, "not recovered: {:?}", chunk.config);
        let mut in_sync = chunk.config.in_sync.iter().map(|replica| &hosts[host_of(*replica)].disk);
        if in_sync.all(|disk| acknowledged.is_subset(&disk.blocks)) { Outcome::Kept } else { lost }
    }
}

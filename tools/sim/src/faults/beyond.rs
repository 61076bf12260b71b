//! Permanent losses beyond what Ashlar guarantees to survive.
//!
//! Recovery is not required after them. These rules hold instead:
//! - No read returns wrong bytes, or content older than what was acknowledged: the rules of `crate::checker` hold,
//!   except for lease reads if clock drift exceeds the supported bound.
//! - `not refused`: each chunk is served, or the zone's status lists it as stuck, with the cause, the nodes that would
//!   have to come back, and the next action. Requests wait only for chunks that are not served. Without a control plane
//!   there is no status; then every chunk with enough replicas is served if all its replicas are up.
//!
//! Scenarios define what is lost. In a swarm (`ashlar sim sweep --beyond`), each seed draws one [`FatalLoss`] and its
//! time in addition to the usual faults, and whether an operator salvages a stale replica afterwards.

use crate::faults::SimFault;
use crate::faults::kinds::{FaultKind, Kinds};
use crate::node::{ProcessExit, SimNode};
use crate::run::InjectedBug;
use crate::world::{SimEvent, World};
use ashlar_controlplane::member::{Reply, Request};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_proto::v1;
use ashlar_types::NodeId;
use ashlar_types::{ChunkConfig, ChunkId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A permanent outage: longer than any run.
pub(crate) const FOR_EVER: Duration = Duration::from_secs(3_600);
/// Longest downtime of a node whose disk is replaced or has lost records.
const AWAY_MAX: Duration = Duration::from_secs(2);
/// Longest time until an operator acts.
const OPERATOR_MAX: Duration = Duration::from_secs(3);
/// Time after which a dead node is usually out of sync.
const REMOVED_WITHIN: Duration = Duration::from_millis(1_500);
/// Maximum clock drift, in thousandths.
const CLOCKS_MAX: u64 = 400;
/// Blocks that are corrupted together.
const BLOCKS: u32 = 12;

/// A loss that Ashlar does not guarantee to survive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FatalLoss {
    /// All nodes with an in-sync replica of the first chunk come back with empty disks.
    Disks,
    /// These nodes never come back.
    Holders,
    /// These nodes come back, and have lost some synced records.
    Records,
    /// Blocks of the first chunk are corrupted in every in-sync replica.
    Blocks,
    /// Two of three members never come back.
    Majority,
    /// No member ever comes back.
    Members,
}

impl FatalLoss {
    pub(crate) const ALL: [Self; 6] =
        [Self::Disks, Self::Holders, Self::Records, Self::Blocks, Self::Majority, Self::Members];

    /// Its name in the tally of a run.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Disks => "all disks of a chunk lost",
            Self::Holders => "all nodes of a chunk lost",
            Self::Records => "records lost in all copies",
            Self::Blocks => "blocks rotten everywhere",
            Self::Majority => "majority of members lost",
            Self::Members => "all members lost",
        }
    }

    /// Warnings and errors that it causes.
    const fn lines(self) -> &'static [&'static str] {
        match self {
            Self::Disks => &[
                "the node registered without one of its stores",
                "node registration rejected",
                "the control plane rejected this node",
            ],
            Self::Records => &["the store has lost part of this replica"],
            Self::Blocks => &[
                "checksum mismatch in stored blocks",
                "store read failed",
                "Unreadable",
                "Repaired",
                "no in-sync replica can read these blocks",
            ],
            Self::Majority | Self::Members => {
                &["stepped down to follower since quorum is not active"]
            }
            Self::Holders => &[],
        }
    }
}

/// Nodes and members that never come back.
#[derive(Debug, Default)]
pub(crate) struct LostHosts {
    pub(crate) nodes: BTreeSet<NodeId>,
    pub(crate) members: BTreeSet<u64>,
    /// The loss that the seed has drawn.
    drawn: Option<FatalLoss>,
}

impl LostHosts {
    /// Whether the seed includes a fatal loss.
    pub(crate) const fn is_drawn(&self) -> bool {
        self.drawn.is_some()
    }
}

impl World {
    /// Draws the loss, its time, and whether an operator acts.
    pub(crate) fn schedule_loss(&mut self, seed: u64, storm: Duration) {
        let mut rng = SeededRng::stream(seed, "loss");
        let drawn = usize::try_from(rng.below(FatalLoss::ALL.len() as u64)).unwrap_or(0);
        let Some(loss) = FatalLoss::ALL.get(drawn).copied() else { return };
        self.lost.drawn = Some(loss);
        let millis = u64::try_from(storm.as_millis()).unwrap_or(u64::MAX);
        let at = Duration::from_millis(300 + rng.below(millis.saturating_sub(300).max(1)));
        self.schedule_in(at, SimEvent::Fault(SimFault::Beyond { loss }));
        self.lines_allowed.extend(loss.lines().iter().map(|text| (*text).to_owned()));
        let acts = matches!(loss, FatalLoss::Disks | FatalLoss::Holders | FatalLoss::Records)
            && rng.chance(1, 2);
        if acts {
            let later = Duration::from_millis(500 + rng.below(2_000)).min(OPERATOR_MAX);
            self.schedule_in(at + later, SimEvent::Fault(SimFault::Salvage));
            self.expect_lines_of(Kinds::NONE.with(FaultKind::Salvage));
        }
        if rng.chance(1, 4) {
            self.inject_clock_drift(&mut rng);
        }
        if acts && rng.chance(2, 3) {
            self.schedule_absence(at, &mut rng);
        }
    }

    /// A salvage needs a stale replica. So a node dies early enough to be out of sync when the others are lost,
    /// and comes back with its data.
    fn schedule_absence(&mut self, loss: Duration, rng: &mut SeededRng) {
        let there = (self.nodes.len() - self.late.len()) as u64;
        let drawn = usize::try_from(rng.below(there)).unwrap_or(0);
        let Some(node) = self.nodes.keys().nth(drawn).copied() else { return };
        let before = REMOVED_WITHIN + Duration::from_millis(rng.below(1_500));
        let away = before + Duration::from_millis(100 + rng.below(2_000));
        let at = loss.saturating_sub(before);
        self.schedule_in(at, SimEvent::Fault(SimFault::Crash { node, away }));
    }

    /// Lets each clock drift at its own rate, by more than the supported bound.
    fn inject_clock_drift(&mut self, rng: &mut SeededRng) {
        self.lines_allowed.push("clock drift exceeds the lease tolerance".to_owned());
        let nodes: Vec<NodeId> = self.nodes.keys().copied().collect();
        for node in nodes {
            let drawn = i64::try_from(rng.below(2 * CLOCKS_MAX)).unwrap_or(0);
            let permille = drawn - CLOCKS_MAX.cast_signed();
            self.inject(SimFault::Drift { node, permille });
        }
        self.tally.note("clocks far apart");
    }

    /// Injects a loss.
    pub(crate) fn lose(&mut self, loss: FatalLoss) {
        let config = self.control.configs().next();
        let holders: Vec<NodeId> = config
            .map(|config| config.in_sync.iter().map(|replica| replica.node).collect())
            .unwrap_or_default();
        let members = self.control.ids();
        match loss {
            // It is counted where it happens, because only written blocks can be corrupted.
            FatalLoss::Blocks => {
                for _ in 0..BLOCKS {
                    self.inject(SimFault::RotEverywhere);
                }
                return;
            }
            FatalLoss::Disks | FatalLoss::Records => {
                for node in holders {
                    let away = self.draw_fault_time(AWAY_MAX);
                    self.inject(match loss {
                        FatalLoss::Disks => SimFault::NewDisk { node, away },
                        _records => SimFault::LoseRecords { node, away },
                    });
                }
            }
            FatalLoss::Holders => {
                for node in holders {
                    self.lost.nodes.insert(node);
                    self.end_node(node, ProcessExit::Killed);
                }
            }
            FatalLoss::Majority | FatalLoss::Members => {
                let most = members.len() / 2 + 1;
                let gone = if loss == FatalLoss::Majority { most } else { members.len() };
                for member in members.into_iter().take(gone) {
                    self.lost.members.insert(member);
                    self.crash_member(member);
                }
            }
        }
        self.tally.count_injection(loss.name());
    }

    /// Checks that the loss has happened.
    fn check_loss(&mut self) {
        let missed = self.lost.drawn.filter(|loss| self.tally.of(loss.name()) == 0);
        // It depends on the client whether any block is written in every replica.
        if let Some(loss) = missed.filter(|loss| *loss != FatalLoss::Blocks) {
            self.checker.violated(self.now, "fault did not strike", loss.name().to_owned());
        }
    }

    /// Ends all faults except the losses, and checks the zone after `calm`.
    pub(crate) fn end_beyond(&mut self, calm: Duration) {
        self.end_all_faults();
        self.check_loss();
        let until = self.now + calm;
        self.run_until(until, |_| false);
        if self.checker.violations.is_empty() {
            self.check_refusal();
            self.check_content();
        }
    }

    fn check_refusal(&mut self) {
        self.tally.measure("members lost", self.lost.members.len() as u64);
        let leads = self.control.leader().is_some();
        let stuck = if leads { self.named_stuck() } else { BTreeMap::new() };
        // All configurations that were ever committed, because there may be no member left to ask.
        let configs: Vec<ChunkConfig> = self.watch.configs().cloned().collect();
        let waits: BTreeSet<ChunkId> =
            self.clients.iter().flat_map(|known| known.client.waits_for()).collect();
        let up = |config: &ChunkConfig| {
            // With fewer replicas than writes need, the chunk needs a control plane.
            let enough = config.may_acknowledge();
            // A primary elected just before the last member was lost may never learn of its election.
            let primary = self.nodes.get(&config.primary.node).and_then(SimNode::core);
            let known = primary.and_then(|core| core.durable(config.chunk));
            // Writes wait for a learner that the primary has proposed to promote, until it learns the outcome.
            let proposed = known.and_then(|known| known.proposal).map(|proposal| proposal.learner);
            enough
                && known.is_some_and(|known| known.config.epoch >= config.epoch)
                && config.in_sync.iter().copied().chain(proposed).all(|replica| {
                    let node = self.nodes.get(&replica.node);
                    node.is_some_and(|node| node.is_up() && node.has_store_of(replica))
                })
        };
        // Replicas may still move: a primary learns of a committed change a moment later.
        let changes = |config: &ChunkConfig| {
            let primary = config.primary.node;
            let core = self.nodes.get(&primary).and_then(SimNode::core);
            let known = core.and_then(|core| core.durable(config.chunk));
            self.control.stream_to(primary).is_some()
                && known.is_some_and(|known| known.config.epoch.next() == config.epoch)
        };
        let mut broken = Vec::new();
        for config in &configs {
            // After a rescue, dead replicas are not removed before the chunk is settled, and writes wait for them.
            let is_settled = self.control.state().is_none_or(|state| state.is_settled(config));
            let served = self.is_served(config) && is_settled;
            let named = stuck.get(&config.chunk).filter(|chunk| {
                !chunk.cause.is_empty()
                    && !chunk.next_action.is_empty()
                    && !chunk.blocked_on.is_empty()
            });
            let is_awaited = waits.contains(&config.chunk);
            let what = match (served, named) {
                // Without a control plane, dead replicas are not removed, and writes wait for them.
                (true, _) if (leads || up(config)) && is_awaited => {
                    "it is served, but a request is blocked on it"
                }
                (true, _) => "",
                (false, Some(_)) => {
                    self.tally.note("chunks stuck and named");
                    ""
                }
                (false, None) if leads && changes(config) => "",
                (false, None) if leads => "it is not served, and the status gives no cause",
                (false, None) if up(config) => "all its replicas are up, but it is not served",
                (false, None) => "",
            };
            if what.is_empty() {
                continue;
            }
            broken.push(format!("{}: {what}; {config:?}", config.chunk));
        }
        for config in &configs {
            if self.is_served(config) {
                self.tally.note("chunks served");
            }
        }
        for detail in broken {
            self.checker.violated(self.now, "not refused", detail);
        }
    }

    /// The stuck chunks that the zone's status lists.
    pub(super) fn named_stuck(&mut self) -> BTreeMap<ChunkId, v1::StuckChunk> {
        let request = Request::GetStatus(v1::GetStatusRequest::default());
        let answer = self.ask_until_done(&request);
        let Ok(Reply::GetStatus(status)) = answer else {
            self.journal.remark(self.now, &format!("no status: {answer:?}"));
            return BTreeMap::new();
        };
        if self.bug == InjectedBug::HideStuck {
            return BTreeMap::new();
        }
        let named = status.stuck.into_iter().filter_map(|chunk| {
            let id = ChunkId::try_from(chunk.chunk.as_ref()?).ok()?;
            Some((id, chunk))
        });
        named.collect()
    }
}

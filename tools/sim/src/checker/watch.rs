//! Invariants checked after events: committed configurations, which nodes could acknowledge writes, and the rate of
//! placement requests (design.md section 12: invariants 1, 4 and 7).

use crate::node::SimNode;
use crate::run::InjectedBug;
use crate::scenario::ProtocolTrigger;
use crate::world::World;
use ashlar_controlplane_core::state::ZoneState;
use ashlar_types::message::cluster::{Change, ControlUp, ReplicaState};
use ashlar_types::{ChunkConfig, ChunkId, NodeId, Term, Time};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Events between two checks of who could acknowledge writes. A state with two such nodes would last for
/// milliseconds.
pub(crate) const CHECK_EVERY: u64 = 16;
/// Events between two checks of queue lengths: queues grow and shrink over hundreds of events.
const COUNT_EVERY: u64 = 64;
/// From this many chunks on, scans get rarer as the zone grows. Otherwise a flood of creates takes quadratic time.
const MANY_CHUNKS: u64 = 128;
/// Placement attempts of a chunk that are allowed in [`PLACEMENTS_WITHIN`] (I6).
const PLACEMENTS_MAX: usize = 12;
/// A minute of a clock that runs 10 % fast.
const PLACEMENTS_WITHIN: Duration = Duration::from_secs(54);

/// What a primary that serves may report.
const WORKING: [ReplicaState; 2] = [ReplicaState::Serving, ReplicaState::Following];

/// State of the checks.
#[derive(Debug, Default)]
pub(crate) struct InvariantMonitor {
    applied: u64,
    /// Checks that scan all chunks run 2^`rarer` times less often.
    rarer: u32,
    configs: BTreeMap<ChunkId, ChunkConfig>,
    /// Number of removals, promotions and elections of each chunk.
    role_changes: BTreeMap<ChunkId, u64>,
    /// Placement attempts of each chunk by each primary. A primary that is elected or restarted restarts the count.
    placements: BTreeMap<(ChunkId, NodeId, Term), Placements>,
}

impl InvariantMonitor {
    /// Suspends configuration checks while thousands of volumes are created, and scans all chunks less often from now
    /// on.
    pub(crate) const fn rest(&mut self, rarer: u32) {
        self.applied = u64::MAX;
        self.rarer = rarer;
    }

    /// Reduces the scan frequency to account for this many more chunks.
    pub(crate) fn reduce_scan_frequency(&mut self, chunks: u64) {
        self.rarer = self.rarer.max((chunks / 8).max(1).ilog2());
    }

    /// Resumes configuration checks, starting with all existing configurations.
    pub(crate) const fn resume(&mut self) {
        self.applied = 0;
    }

    /// The newest configuration of a chunk.
    pub(crate) fn config(&self, chunk: ChunkId) -> Option<&ChunkConfig> {
        self.configs.get(&chunk)
    }

    /// The newest configuration of every chunk that was ever committed, even if all members that knew it are lost.
    pub(crate) fn configs(&self) -> impl Iterator<Item = &ChunkConfig> {
        self.configs.values()
    }
}

impl World {
    /// Checks everything that the last event may have changed.
    pub(crate) fn watch(&mut self) {
        let ran = core::mem::take(&mut self.control.ran);
        let applied = if ran { self.control.applied() } else { 0 };
        if applied > self.watch.applied {
            self.watch.applied = applied;
            // Both are sorted, so no lookups are needed.
            let mut known = self.watch.configs.values().peekable();
            // After a rescue, the zone may know an older configuration than nodes do until it is settled.
            let state = self.control.state();
            let is_new = |config: &&ChunkConfig| {
                while known.next_if(|other| other.chunk < config.chunk).is_some() {}
                known.peek() != Some(config) && state.is_some_and(|state| state.is_settled(config))
            };
            let changed: Vec<_> = self.control.configs().filter(is_new).cloned().collect();
            for config in changed {
                self.watch_config(config);
            }
            self.watch_unsettled();
            self.forget_deleted();
            let chunks = self.watch.configs.len() as u64;
            if chunks >= MANY_CHUNKS {
                self.watch.reduce_scan_frequency(chunks / 8);
            }
        }
        if self.events.is_multiple_of(CHECK_EVERY << self.watch.rarer) {
            self.watch_primaries();
        }
        if self.events.is_multiple_of(COUNT_EVERY << self.watch.rarer) {
            self.watch_bounds();
        }
    }

    /// Until a chunk is settled after a rescue, the zone has for it only what the lost members had committed.
    fn watch_unsettled(&mut self) {
        let Some(state) = self.control.state() else { return };
        let is_new = |config: &&ChunkConfig| {
            let newest = self.watch.configs.get(&config.chunk);
            newest.is_some_and(|newest| config.epoch >= newest.epoch && *config != newest)
        };
        let new = state.unsettled().filter_map(|chunk| state.config(chunk)).find(is_new);
        if let Some(detail) = new.map(|config| format!("{config:?}")) {
            self.checker.violated(self.now, "changed before it was settled", detail);
        }
    }

    /// Chunks of deleted volumes are not checked.
    fn forget_deleted(&mut self) {
        if self.control.state().map_or(0, ZoneState::total_chunk_count) < self.watch.configs.len() {
            let named: BTreeSet<ChunkId> = self.control.configs().map(|c| c.chunk).collect();
            self.watch.configs.retain(|chunk, _| named.contains(chunk));
        }
    }

    /// A chunk that begins degraded must be able to acknowledge writes without its absent replicas.
    fn watch_new_config(&mut self, config: &ChunkConfig) {
        let is_born_degraded = config.epoch == config.elected.next()
            && !config.stale.is_empty()
            && config.stale.iter().all(|(_, info)| info.suspect);
        if !is_born_degraded {
            return;
        }
        let is_growth = self.volume() == Some(config.chunk.volume);
        self.tally.note(if is_growth {
            "chunks added degraded"
        } else {
            "chunks created degraded"
        });
        if !config.may_acknowledge() {
            self.checker.violated(self.now, "begun below the minimum", format!("{config:?}"));
        }
    }

    /// Checks a committed configuration that may have changed.
    fn watch_config(&mut self, config: ChunkConfig) {
        let Some(known) = self.watch.configs.get(&config.chunk) else {
            self.watch_new_config(&config);
            self.watch.configs.insert(config.chunk, config);
            return;
        };
        let elected = config.primary != known.primary;
        let by_word = config.primary != known.primary && self.is_salvaged(&config);
        if let Some(rule) = broken_by(known, &config).filter(|_| !by_word) {
            let detail = format!("{known:?} became {config:?}");
            self.checker.violated(self.now, rule, detail);
        }
        let removed = known.secondaries().filter(|r| !config.is_in_sync(*r)).count();
        let promoted = config.in_sync.iter().filter(|r| known.is_learner(**r)).count();
        for _ in 0..removed {
            self.tally.note("removals");
        }
        for _ in 0..promoted {
            self.tally.note("promotions");
        }
        if self.is_crowded(&config) {
            self.tally.note("two copies in a rack");
            if config.chunk.volume.zone == ashlar_types::ZoneId::REGIONAL
                && config.in_sync.len() <= 3
            {
                self.checker.violated(self.now, "two replicas in one zone", format!("{config:?}"));
            }
        }
        let known = known.clone();
        self.check_hosts(&config);
        // An operator who lowers the replicas starts the count again.
        if config.copies_wanted < known.copies_wanted {
            self.watch.placements.retain(|(chunk, ..), _| *chunk != config.chunk);
        }
        if !by_word {
            self.watch_given_up(&known, &config);
        }
        if self.is_settling(&known, &config) {
            self.tally.note("chunks settled after a rescue");
        }
        self.note_for_salvage(&known, &config);
        self.note_moved(&known, &config);
        self.note_learners(&known, &config);
        self.note_placed_under_limit(&known, &config);
        let config_keeps = config.is_in_sync(known.primary);
        let chunk = config.chunk;
        let changes = self.watch.role_changes.entry(chunk).or_default();
        *changes += (removed + promoted + usize::from(elected)) as u64;
        self.tally.measure("most role changes of a chunk", *changes);
        self.watch.configs.insert(chunk, config);
        if elected {
            self.tally.note("elections");
            if config_keeps {
                self.tally.note("former primaries in sync");
            }
            self.moment(chunk, ProtocolTrigger::Elected);
        }
    }

    /// Checks that at most one node could acknowledge writes of a chunk: it serves, and all other in-sync members
    /// would follow it.
    fn watch_primaries(&mut self) {
        let mut able: BTreeMap<ChunkId, NodeId> = BTreeMap::new();
        let mut both = None;
        for (id, node) in &self.nodes {
            let Some(core) = node.core() else { continue };
            for report in core.reports().filter(|r| WORKING.contains(&r.state)) {
                let Some(config) = core.config(report.chunk) else { continue };
                if config.primary == report.replica
                    && config.may_acknowledge()
                    && !core.may_be_outdated(report.chunk)
                    && !self.is_outdated_pair(config)
                    // A primary also waits for a learner whose promotion it has proposed.
&& let proposed = core.durable(report.chunk).and_then(|it| it.proposal).map(|it| it.learner)
&& config.secondaries().chain(proposed).all(|r| self.would_follow(r.node, config))
                    && let Some(other) = able.insert(report.chunk, *id)
                {
                    both = Some(format!("{id} and {other} could acknowledge in {}", report.chunk));
                }
            }
        }
        let first = self.watch.configs.keys().next();
        let possible = first.is_some_and(|chunk| able.contains_key(chunk));
        self.note_service(possible);
        if let Some(detail) = both {
            self.checker.violated(self.now, "two able to acknowledge", detail);
        }
    }

    /// Whether a secondary has adopted no later configuration, and does not withhold its confirmations.
    fn would_follow(&self, secondary: NodeId, config: &ChunkConfig) -> bool {
        let core = self.nodes.get(&secondary).and_then(SimNode::core);
        let core = core.filter(|core| !core.may_be_outdated(config.chunk));
        core.and_then(|core| core.config(config.chunk)).is_some_and(|known| {
            self.bug == InjectedBug::IgnoreEpochs
                || known.epoch < config.epoch
                || (known.epoch == config.epoch && known.primary == config.primary)
        })
    }

    /// Counts placement attempts in a node's proposals.
    pub(crate) fn note_proposals(&mut self, node: NodeId, message: &ControlUp) {
        let ControlUp::Propose(proposals) = message else { return };
        self.note_order_of_searches(node, proposals);
        for proposal in proposals {
            match &proposal.change {
                Change::SeekLearner => self.note_placement(node, proposal.chunk),
                Change::PromoteLearner { .. } => {
                    self.moment(proposal.chunk, ProtocolTrigger::Proposed)
                }
                _no_placement => {}
            }
        }
    }

    fn note_placement(&mut self, node: NodeId, chunk: ChunkId) {
        self.tally.note("placements asked for");
        self.note_search(node);
        let Some(sim) = self.nodes.get(&node) else { return };
        // One minute by its own clock.
        let now = sim.clock(self.now);
        let primary = (chunk, node, sim.end(chunk).term);
        let times = self.watch.placements.entry(primary).or_default();
        if times.asked(now) && self.april.protections.backoff {
            let detail = format!("{chunk} by {node}: more than {PLACEMENTS_MAX}");
            self.checker.violated(self.now, "storm of placements", detail);
        }
    }
}

/// The rule that a change of a committed configuration breaks, if any.
fn broken_by(known: &ChunkConfig, config: &ChunkConfig) -> Option<&'static str> {
    if config.epoch <= known.epoch || config.generation < known.generation {
        return Some("epoch went back");
    }
    // With several changes at once, the state before each is not known.
    let next = known.epoch.next() == config.epoch;
    let elected = config.primary != known.primary;
    (elected && next && !known.is_in_sync(config.primary)).then_some("a stale primary")
}

/// Times of the last placement attempts of one primary.
#[derive(Debug, Default)]
struct Placements(VecDeque<Time>);

impl Placements {
    /// Adds an attempt; true if there are too many.
    fn asked(&mut self, now: Time) -> bool {
        self.0.push_back(now);
        while self.0.front().is_some_and(|at| now.since(*at) > PLACEMENTS_WITHIN) {
            self.0.pop_front();
        }
        self.0.len() > PLACEMENTS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::{
        ChunkIndex, Epoch, Generation, Incarnation, ReplicaId, StoreId, VolumeId, ZoneId,
    };

    fn config(epoch: u64, primary: u32) -> ChunkConfig {
        let replica = |node| ReplicaId {
            node: NodeId(node),
            store: StoreId(u128::from(node)),
            incarnation: Incarnation(1),
        };
        let volume = VolumeId { zone: ZoneId::default(), uuid: 1 };
        ChunkConfig {
            chunk: ChunkId { volume, index: ChunkIndex(0) },
            blocks: 16,
            epoch: Epoch(epoch),
            elected: Epoch(epoch),
            generation: Generation(epoch),
            primary: replica(primary),
            in_sync: vec![replica(1), replica(2), replica(primary)],
            learners: Vec::new(),
            stale: Vec::new(),
            copies_wanted: 3,
            copies_min: 2,
        }
    }

    #[test]
    fn an_election_of_one_who_was_not_in_sync_and_a_step_back_are_found() {
        assert_eq!(broken_by(&config(4, 1), &config(5, 2)), None);
        assert_eq!(broken_by(&config(4, 1), &config(5, 3)), Some("a stale primary"));
        assert_eq!(broken_by(&config(4, 1), &config(6, 3)), None, "what lay between is not known");
        assert_eq!(broken_by(&config(4, 1), &config(4, 2)), Some("epoch went back"));
        let former = ChunkConfig { generation: Generation(3), ..config(5, 1) };
        assert_eq!(broken_by(&config(4, 1), &former), Some("epoch went back"));
    }

    #[test]
    fn a_storm_of_placements_is_found_and_twelve_a_minute_are_none() {
        let mut times = Placements::default();
        let every =
            |seconds: u64| (0_u64..40).map(move |at| Time::from_millis(at * seconds * 1_000));
        assert!(every(5).all(|at| !times.asked(at)));
        let mut times = Placements::default();
        assert!(every(4).any(|at| times.asked(at)));
    }
}

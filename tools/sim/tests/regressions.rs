//! Seeds that once failed, with the bug that each found. They are never removed: what a seed runs changes with the
//! simulator, but its description does not. `all` means the kinds of faults that existed then: `Kinds::COMMON`.

use crate::size::is_night;
use ashlar_sim::{FaultKind, Kinds, SimOptions, Topology, run};
use std::collections::BTreeSet;
use std::time::Duration;

/// Seed, kinds of faults, milliseconds of storm, what it found.
const SEEDS: &[(u64, &str, u64, &str)] = &[
    (1, "pause-node,pause-member,pause-client", 10_000, "a late word taken for a second writer"),
    (4, "all", 10_000, "searches for a new home without end"),
    (30, "all", 10_000, "an alarm about a configuration of before"),
    (59, "all", 10_000, "an alarm about a configuration of before"),
    (76, "all", 10_000, "a write of the former client acknowledged"),
    (106, "all", 10_000, "an alarm about a configuration of before"),
    (149, "all", 10_000, "a learner added and removed ten times a second"),
    (250, "all", 10_000, "a former client that sent answered writes again"),
    (419, "all", 10_000, "a former client that sent answered writes again"),
    (626, "all", 10_000, "a former client that sent answered writes again"),
    (787, "all", 10_000, "a former client that sent answered writes again"),
    (29824, "all", 10_000, "a former client that sent answered writes again"),
    (7653, "all", 10_000, "a session number of a former client used in the next attachment"),
    (
        2130,
        "crash-node,crash-member,crash-all,isolate,cut-member",
        10_000,
        "a false alarm after a crash between two records",
    ),
    (7483, "all", 10_000, "a false alarm after a crash between two records"),
    (12966, "all", 10_000, "an exchanged disk taken for a whole replica"),
    (17284, "all", 10_000, "an exchanged disk taken for a whole replica"),
    (10590, "all", 10_000, "a disk exchanged by the word of members that lagged"),
    (14059, "all", 10_000, "a disk exchanged while the other replicas were away"),
    (15546, "all", 10_000, "a session number of a former process of the client"),
    (16012, "all", 10_000, "a session number of a former process of the client"),
    (18105, "all", 10_000, "an alarm about a configuration that came too late to matter"),
    (628, "all", 10_000, "a block said to be lost that could be read a moment later"),
    (1154, "all", 10_000, "a block said to be lost that could be read a moment later"),
    (264, "all", 10_000, "an erased replica brought back by an old configuration"),
    (
        30663,
        "crash-node,crash-all,cut-nodes,isolate,cut-member,cut-members,pause-member,half-open,\
         power-off,stall-disk,short-of-space,fail-reads,fail-sync,new-disk,reattach",
        10_000,
        "an opening that read its own disk once only, with no other replica in sync",
    ),
    (
        51804,
        "all",
        10_000,
        "a swarm that took two processes behind a disk before anybody could know",
    ),
    (16, "crash-node,drain", 10_000, "the last home of what is drained, drained itself"),
    (
        145,
        "new-disk,drain",
        10_000,
        "two drains decided at once; what was on a lost disk, waited for",
    ),
    (
        208,
        "crash-node,crash-member,isolate,new-disk,drain,bad-disk",
        10_000,
        "members that started again had forgotten drains, statements, policies",
    ),
    (
        179,
        "crash-node,crash-member,cut-nodes,cut-member,cut-members,clog,power-off,slow,loss-burst,\
         fail-reads,fail-sync,reattach,drift,stall-core,drain,short-lived",
        10_000,
        "a replica that was erased came back, by a configuration that its node had never heard of",
    ),
    (
        254,
        "crash-all,isolate,cut-client,cut-members,pause-member,clog,loss-burst,stall-disk,fail-sync,\
         jump-clock,stall-core,short-lived",
        10_000,
        "a replica that was to be erased before it came, came",
    ),
    (
        3074,
        "cut-member,loss,pause-node,loss-burst,short-of-space,fail-reads,fail-sync,new-disk,\
         restart-client,jump-clock,stall-core,drain,short-lived",
        10_000,
        "the last home of a replica that was missing, drained",
    ),
    (
        1463,
        "crash-all,isolate,cut-client,cut-member,cut-members,loss,clog,slow,loss-burst,short-of-space,\
         fail-sync,jump-clock,drift,stall-core,bad-disk",
        2_500,
        "a swarm that spoiled a disk while the other replicas were away",
    ),
    (481, "all", 10_000, "reads that waited for TCP to give up, taken for ones without a client"),
    (1472, "all", 10_000, "requests refused in one election after the other, taken for a storm"),
    (61548, "all", 10_000, "a fill that waited for ever, opened by the answer of a former replica"),
    (21016, "all", 10_000, "a node that heard through others, and never of the members that came"),
    (
        22977,
        "all",
        10_000,
        "a replica that was lost with its disk, waited for as one that was slow",
    ),
    (
        112_386,
        "cut-client,cut-member,pause-node,pause-client,clog,power-off,slow,stall-disk,\
         short-of-space,fail-reads,fail-sync,reattach,restart-client,drift,stall-core,short-lived,\
         grow,partition,replace-member,add-node,name-again,salvage,years-wrong,planned-work",
        10_000,
        "an acknowledgement from before a salvage taken for a later one",
    ),
    (
        112_567,
        "crash-member,cut-client,cut-members,loss,pause-client,half-open,slow,fail-sync,\
         drift,stall-core,drain,bad-disk,grow,turn-away,partition,late-reads,\
         name-again,real-chunks,many-chunks,churn,clone-client,restore,snapshots,planned-work",
        10_000,
        "a primary that waits for its promoted learner taken for a second writer",
    ),
    (
        112_943,
        "crash-node,isolate,cut-client,pause-node,clog,half-open,slow,loss-burst,\
         stall-disk,short-of-space,fail-reads,new-disk,reattach,restart-client,jump-clock,stall-core,\
         bad-disk,short-lived,grow,turn-away,late-reads,replace-member,churn,years-wrong,\
         snapshots,planned-work",
        10_000,
        "searches after an operator's change taken for a storm",
    ),
];

/// Likewise for nodes with two stores, with the faults that the seed draws.
const TWO_STORES: &[(u64, &str)] = &[
    (83, "requests to a node that had lost their chunk, taken for a storm"),
    (143, "requests to a node that had lost their chunk, taken for a storm"),
    (207, "requests to a node that had lost their chunk, taken for a storm"),
];

/// Likewise with the rarely drawn kinds of faults.
const OF_RARE_KINDS: &[(u64, &str)] = &[
    (1048, "a client that polled for its new size, and knew of no member but a follower"),
    (39763, "reads that were confirmed before a slow disk had their content, and never answered"),
];

/// Likewise for the topology with 5 nodes.
const ZONE: &[(u64, &str, u64, &str)] = &[(
    16,
    "crash-node,crash-all,power-off,slow,loss-burst,short-of-space,fail-sync,reattach,drift,stall-core,\
     drain,grow",
    15_000,
    "a new chunk that served for a moment, taken for one that never had",
)];

/// Findings of the seeds run so far. Of several seeds with the same finding, only the first runs, except in nightly
/// runs.
#[derive(Default)]
pub(crate) struct Findings(BTreeSet<&'static str>);

impl Findings {
    /// Whether to run a seed with this finding.
    pub(crate) fn want(&mut self, found: &'static str) -> bool {
        self.0.insert(found) || is_night()
    }
}

fn passes(options: SimOptions, found: &str) {
    let outcome = run(options);
    let shown: Vec<String> = outcome.violations.iter().map(ToString::to_string).collect();
    assert!(shown.is_empty(), "{found}: {} --log\n{shown:#?}", options.replay_command());
}

#[test]
#[ignore = "slow"]
fn no_seed_that_failed_once_fails_again() {
    let mut findings = Findings::default();
    for (seed, kinds, storm, found) in SEEDS {
        if !findings.want(found) {
            continue;
        }
        let kinds = Kinds::COMMON.and(kinds.parse().unwrap());
        let storm = Duration::from_millis(*storm);
        passes(SimOptions { kinds, storm, ..SimOptions::of_many(*seed) }, found);
    }
    for (seed, kinds, storm, found) in ZONE {
        let kinds = Kinds::COMMON.and(kinds.parse().unwrap());
        let storm = Duration::from_millis(*storm);
        passes(SimOptions { kinds, storm, ..SimOptions::of_scene(Topology::Zone, *seed) }, found);
    }
    for (seed, found) in OF_RARE_KINDS {
        let kinds = FaultKind::OF_AGE
            .into_iter()
            .fold(Kinds::UP_TO_LAYERS, Kinds::without)
            .without(FaultKind::CloneClient)
            .without(FaultKind::LimitVolume)
            .without(FaultKind::PlannedWork)
            .without(FaultKind::Layers)
            .without(FaultKind::Snapshots)
            .without(FaultKind::Restore);
        passes(SimOptions { kinds, ..SimOptions::of_many(*seed) }, found);
    }
    for (seed, found) in TWO_STORES {
        if findings.want(found) {
            passes(
                SimOptions { stores: 2, kinds: Kinds::COMMON, ..SimOptions::of_many(*seed) },
                found,
            );
        }
    }
}

#[test]
fn a_restored_primary_of_a_deleted_volume_holds_no_requests() {
    for seed in [97_058, 97_209] {
        passes(without_planned_work(seed), "requests held for ever");
    }
}

#[test]
fn a_cut_is_not_proven_by_a_replica_that_was_removed_unawares() {
    passes(
        without_planned_work(101_362),
        "a shorter history taken for proven, and a stale map in the simulator",
    );
}

/// For seeds that were recorded before that kind and layers existed.
fn without_planned_work(seed: u64) -> SimOptions {
    SimOptions {
        kinds: Kinds::UP_TO_LAYERS.without(FaultKind::PlannedWork).without(FaultKind::Layers),
        ..SimOptions::of_many(seed)
    }
}

/// For seeds that were recorded before upgrades, restored pairs and restored members existed.
fn up_to_layers(options: SimOptions) -> SimOptions {
    SimOptions { kinds: Kinds::UP_TO_LAYERS, ..options }
}

#[test]
fn a_cut_is_not_proven_beside_a_silent_replica_that_served_reads_alone() {
    passes(up_to_layers(SimOptions::of_many(103_253)), "a cut without a write that had been read");
}

#[test]
fn a_chunk_with_a_suspect_replica_is_not_whole() {
    passes(
        up_to_layers(SimOptions::of_many(103_784)),
        "a run that ended before the replica was removed",
    );
}

#[test]
fn a_read_outlasts_a_disk_that_ignores_its_repairs_for_a_moment() {
    passes(up_to_layers(SimOptions::of_many(105_082)), "ten attempts within half a second");
}

#[test]
fn more_replicas_do_not_take_the_room_that_a_drain_needs() {
    passes(
        up_to_layers(SimOptions::of_many(105_282)),
        "four replicas on four nodes, one of them draining",
    );
}

#[test]
fn a_restored_follower_does_not_confirm_a_primary_that_was_deposed_long_ago() {
    passes(up_to_layers(SimOptions::of_many(107_001)), "two writers that both committed");
}

#[test]
fn replicas_reach_their_class_beside_local_snapshots() {
    passes(
        up_to_layers(SimOptions::of_scene(Topology::Hosts, 125_209)),
        "a run that ended before the moves",
    );
}

#[test]
fn a_drain_leaves_a_place_for_a_stale_replica_whose_host_has_another() {
    passes(
        up_to_layers(SimOptions::of_scene(Topology::Hosts, 20_822_000_163)),
        "a chunk that stayed degraded",
    );
}

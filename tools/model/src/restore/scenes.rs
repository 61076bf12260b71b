//! The scenes that the tests explore.
//!
//! A small scene follows a script up to the moment that it is about, and tries everything from there. A large scene has
//! no script, or a short one, and so can find what the author of a script has not thought of.

use super::action::Action::{
    Attach, Crash, Damage, Elect, Fill, Meet, Open, PowerCut, Promote, Remove, Restore, Resume,
    Start, UnrecordedWrite, Write,
};
use super::budget::{Budget, Faults};
use super::scene::{Past, RestoreScene};

/// Three replicas in sync on three nodes, of which the primary and one secondary may be restored.
const BASE: RestoreScene = RestoreScene {
    name: "",
    copies: 3,
    nodes: 3,
    past: Past::Whole,
    restorable: &[0, 1],
    other_chunk_shows_restore: false,
    script: &[],
    budget: Budget { writes: 0, changes: 0, faults: Faults::NONE },
};

/// The scenes with restores that every run of the tests explores.
pub const SMALL_SCENES: &[RestoreScene] = &[
    RestoreScene {
        name: "one replica",
        copies: 1,
        nodes: 1,
        restorable: &[0],
        budget: Budget { writes: 1, changes: 0, faults: Faults { restores: 1, ..Faults::NONE } },
        ..BASE
    },
    RestoreScene {
        name: "two replicas",
        copies: 2,
        nodes: 2,
        script: &[Write(0)],
        budget: Budget {
            writes: 1,
            changes: 2,
            faults: Faults { restores: 1, crashes: 1, partitions: 1, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "three replicas",
        script: &[Write(0), PowerCut],
        budget: Budget {
            writes: 1,
            changes: 2,
            faults: Faults { restores: 1, crashes: 1, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "unrecorded write",
        script: &[UnrecordedWrite(0), PowerCut],
        budget: Budget {
            writes: 1,
            changes: 2,
            faults: Faults { restores: 1, crashes: 1, unrecorded_writes: 1, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "unrecorded write, other chunk",
        other_chunk_shows_restore: true,
        script: &[UnrecordedWrite(0), PowerCut],
        budget: Budget {
            writes: 1,
            changes: 2,
            faults: Faults { restores: 1, crashes: 1, unrecorded_writes: 1, ..Faults::NONE },
        },
        ..BASE
    },
    // The secondary is elected while the only sound holder is stale, and the generation has changed.
    RestoreScene {
        name: "damage and attach",
        restorable: &[1],
        script: &[Write(0), Crash(2), Restore(1), Remove(0, 2), Attach, Damage(0)],
        budget: Budget {
            writes: 1,
            changes: 2,
            faults: Faults { restores: 1, crashes: 1, attaches: 1, damages: 1, ..Faults::NONE },
        },
        ..BASE
    },
    // The same, but the holder is being refilled already.
    RestoreScene {
        name: "damage and attach during a fill",
        restorable: &[1],
        script: &[
            Write(0),
            Crash(2),
            Restore(1),
            Remove(0, 2),
            Start(2),
            Fill(0, 2),
            Start(1),
            Damage(0),
            Attach,
        ],
        budget: Budget {
            writes: 1,
            changes: 2,
            faults: Faults { restores: 1, crashes: 1, attaches: 1, damages: 1, ..Faults::NONE },
        },
        ..BASE
    },
    // Without the attach, the elected node may restart and forget that it has seen a failover.
    RestoreScene {
        name: "damage and restart",
        restorable: &[1],
        script: &[Write(0), Crash(2), Remove(0, 2), Damage(0)],
        budget: Budget {
            writes: 1,
            changes: 2,
            faults: Faults { restores: 1, crashes: 2, damages: 1, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "memory",
        restorable: &[0],
        script: &[Write(0)],
        budget: Budget {
            writes: 2,
            changes: 1,
            faults: Faults { restores: 1, with_memory: 1, crashes: 1, ..Faults::NONE },
        },
        ..BASE
    },
    // The secondaries are so far ahead that their first acknowledgement shows it.
    RestoreScene {
        name: "memory, two writes behind",
        restorable: &[0],
        script: &[Write(0), Write(0)],
        budget: Budget {
            writes: 4,
            changes: 1,
            faults: Faults { restores: 1, with_memory: 1, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "memory, two replicas",
        copies: 2,
        nodes: 2,
        restorable: &[0],
        script: &[Write(0)],
        budget: Budget {
            writes: 2,
            changes: 1,
            faults: Faults { restores: 1, with_memory: 1, crashes: 1, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "memory, pair",
        past: Past::OneStale,
        script: &[Write(0), Fill(0, 2), Promote(0, 2), Resume(0), Resume(1)],
        budget: Budget {
            writes: 2,
            changes: 2,
            faults: Faults { restores: 2, with_memory: 2, ..Faults::NONE },
        },
        ..BASE
    },
    // The restored node offers a lower start number than the control plane has recorded.
    RestoreScene {
        name: "two restarts",
        restorable: &[0],
        script: &[Crash(0), Start(0), Crash(0), Start(0), Open(0), Write(0)],
        budget: Budget {
            writes: 1,
            changes: 2,
            faults: Faults { restores: 1, crashes: 3, ..Faults::NONE },
        },
        ..BASE
    },
    // Node 0 is cut off and still takes itself for the primary of nodes 0 and 1.
    RestoreScene {
        name: "deposed primary",
        past: Past::OneStale,
        restorable: &[1],
        script: &[Elect(1), Open(1), Fill(1, 2), Promote(1, 2), Write(1), Restore(1)],
        budget: Budget {
            writes: 2,
            changes: 2,
            faults: Faults { restores: 1, crashes: 1, partitions: 2, ..Faults::NONE },
        },
        ..BASE
    },
    // The learner goes back to the middle of its fill after its promotion.
    RestoreScene {
        name: "mid-fill",
        past: Past::MidFill,
        restorable: &[2],
        script: &[Promote(0, 2)],
        budget: Budget {
            writes: 0,
            changes: 2,
            faults: Faults { restores: 1, crashes: 1, ..Faults::NONE },
        },
        ..BASE
    },
    // The primary goes back to a time when it was the only replica in sync.
    RestoreScene {
        name: "once alone",
        past: Past::Alone,
        restorable: &[0],
        script: &[Fill(0, 1), Promote(0, 1), Write(0)],
        budget: Budget {
            writes: 1,
            changes: 1,
            faults: Faults { restores: 1, crashes: 1, ..Faults::NONE },
        },
        ..BASE
    },
    // In the scenes of a pair, nodes 0 and 1 are restored, and only node 2 keeps the write.
    RestoreScene {
        name: "pair",
        past: Past::OneStale,
        script: &[Fill(0, 2), Promote(0, 2), Write(0), Restore(0), Restore(1), Elect(2)],
        budget: Budget {
            writes: 2,
            changes: 2,
            faults: Faults { restores: 2, crashes: 1, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "pair, restarted",
        past: Past::OneStale,
        script: &[
            Fill(0, 2),
            Promote(0, 2),
            Write(0),
            Crash(2),
            Restore(0),
            Restore(1),
            Start(0),
            Start(1),
        ],
        budget: Budget {
            writes: 1,
            changes: 2,
            faults: Faults { restores: 2, crashes: 2, ..Faults::NONE },
        },
        ..BASE
    },
    // The primary has restarted since the snapshot, so its next start number repeats a term.
    RestoreScene {
        name: "pair, same term",
        past: Past::OneStale,
        script: &[
            Crash(0),
            Start(0),
            Open(0),
            Meet(0, 2),
            Fill(0, 2),
            Promote(0, 2),
            Write(0),
            Crash(2),
            Restore(0),
            Restore(1),
        ],
        budget: Budget {
            writes: 2,
            changes: 1,
            faults: Faults { restores: 2, crashes: 2, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "pair, write before restart",
        past: Past::OneStale,
        script: &[Write(0), Crash(0), Start(0), Open(0), Meet(0, 2), Restore(1)],
        budget: Budget {
            writes: 1,
            changes: 1,
            faults: Faults { restores: 2, crashes: 1, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "pair and handover",
        past: Past::OneStale,
        script: &[Write(0), Restore(1), Fill(0, 2), Promote(0, 2)],
        budget: Budget {
            writes: 1,
            changes: 2,
            faults: Faults { restores: 2, handovers: 1, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "pair and spare",
        nodes: 4,
        script: &[Write(0), Crash(2), Restore(0), Restore(1)],
        budget: Budget {
            writes: 1,
            changes: 1,
            faults: Faults { restores: 2, crashes: 1, ..Faults::NONE },
        },
        ..BASE
    },
    // A replica that was stale before the snapshot returns, and is refilled from the restored one.
    RestoreScene {
        name: "one stale and spare",
        nodes: 4,
        past: Past::OneStale,
        restorable: &[0],
        script: &[Write(0), Crash(1), Restore(0)],
        budget: Budget {
            writes: 1,
            changes: 2,
            faults: Faults { restores: 1, crashes: 1, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "pair, unrecorded write",
        script: &[UnrecordedWrite(0), PowerCut, Restore(0), Restore(1)],
        budget: Budget {
            writes: 1,
            changes: 1,
            faults: Faults { restores: 2, crashes: 1, unrecorded_writes: 1, ..Faults::NONE },
        },
        ..BASE
    },
];

/// The scenes with restores that nightly runs explore.
pub const LARGE_SCENES: &[RestoreScene] = &[
    RestoreScene {
        name: "any restore of one",
        budget: Budget {
            writes: 1,
            changes: 2,
            faults: Faults {
                restores: 1,
                crashes: 1,
                partitions: 1,
                unrecorded_writes: 1,
                ..Faults::NONE
            },
        },
        ..BASE
    },
    RestoreScene {
        name: "any restore of two",
        budget: Budget {
            writes: 2,
            changes: 1,
            faults: Faults { restores: 2, crashes: 1, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "any restore of two, one stale",
        past: Past::OneStale,
        budget: Budget {
            writes: 2,
            changes: 1,
            faults: Faults { restores: 2, crashes: 1, unrecorded_writes: 1, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "any restore during a fill",
        past: Past::MidFill,
        restorable: &[0, 1, 2],
        budget: Budget {
            writes: 1,
            changes: 2,
            faults: Faults { restores: 1, crashes: 1, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "any restore of a sole replica",
        past: Past::Alone,
        restorable: &[0, 1, 2],
        budget: Budget {
            writes: 1,
            changes: 1,
            faults: Faults { restores: 1, crashes: 1, partitions: 1, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "any restore with memory",
        budget: Budget {
            writes: 2,
            changes: 2,
            faults: Faults { restores: 1, with_memory: 1, crashes: 1, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "any restore of two with memory",
        past: Past::OneStale,
        budget: Budget {
            writes: 2,
            changes: 2,
            faults: Faults { restores: 2, with_memory: 2, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "any restore with a spare",
        nodes: 4,
        budget: Budget {
            writes: 1,
            changes: 1,
            faults: Faults { restores: 2, crashes: 1, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "any two snapshots",
        past: Past::OneStale,
        restorable: &[0, 1, 2],
        budget: Budget {
            writes: 1,
            changes: 1,
            faults: Faults { restores: 2, later_snapshots: 1, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "any handover",
        past: Past::OneStale,
        budget: Budget {
            writes: 1,
            changes: 2,
            faults: Faults { restores: 2, handovers: 1, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "any damage or attach",
        script: &[Write(0), Crash(2)],
        budget: Budget {
            writes: 1,
            changes: 2,
            faults: Faults { restores: 1, crashes: 1, attaches: 1, damages: 1, ..Faults::NONE },
        },
        ..BASE
    },
    RestoreScene {
        name: "any restore of two replicas",
        copies: 2,
        nodes: 2,
        budget: Budget {
            writes: 2,
            changes: 2,
            faults: Faults { restores: 2, crashes: 1, partitions: 1, ..Faults::NONE },
        },
        ..BASE
    },
];

/// A scene without restores. Every run of the tests cuts the power in each of its states.
pub const SMALL_POWER_CUT: RestoreScene = RestoreScene {
    name: "power cut",
    restorable: &[],
    budget: Budget {
        writes: 0,
        changes: 1,
        faults: Faults { crashes: 1, torn_writes: 1, ..Faults::NONE },
    },
    ..BASE
};

/// A larger scene without restores. Nightly runs cut the power in each of its states.
pub const LARGE_POWER_CUT: RestoreScene = RestoreScene {
    name: "power cut",
    restorable: &[],
    budget: Budget {
        writes: 1,
        changes: 2,
        faults: Faults { crashes: 1, unrecorded_writes: 1, torn_writes: 1, ..Faults::NONE },
    },
    ..BASE
};

//! Mutants of the rules for cuts, views, change marks, grades, recuts and retention.

use super::Mutant;
use super::check::MutantCheck;

const NODE: MutantCheck = MutantCheck::Cores { folder: "node/core", name: "node::" };
const SWARM: MutantCheck = MutantCheck::Swarm(&["--faults", "snapshots"]);
const JUDGE: &str = "client/core/src/cut.rs";
const DECISIONS: MutantCheck =
    MutantCheck::Cores { folder: "client/core", name: "client::snapshots::" };
const REPOSITORY: MutantCheck = MutantCheck::Unit { folder: "snapshot", name: "repository::" };
const RETENTION: &str = "client/core/src/cut/retention.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        rule: "a held replica confirms nothing beyond its view",
        changes: &[("node/core/src/snapshots.rs", "if «self.holds.is_empty()» {", "true")],
        noticed_by: &[NODE, SWARM],
    },
    Mutant {
        rule: "only a view with an intact hold is proven",
        changes: &[(JUDGE, "was_in_time && «view.is_intact»", "true")],
        noticed_by: &[NODE, SWARM],
    },
    Mutant {
        rule: "a view is proven only at the newest epoch",
        changes: &[(JUDGE, "self.is_newest(newest, mapped)", "true")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a view is read only when its overwritten blocks are saved",
        changes: &[("node/core/src/snapshots/reads.rs", "view.is_saving(data.range)", "false")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "the uncommitted ranges of the parent's view are candidates",
        changes: &[("client/core/src/cut/basis.rs", "self.uncommitted.clone()", "Vec::new()")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a snapshot across a salvage is partial",
        changes: &[("client/core/src/cut/grade.rs", "if «self.is_at_risk» ||", "false")],
        noticed_by: &[DECISIONS, REPOSITORY],
    },
    Mutant {
        rule: "the chunks at risk are read after the cut",
        changes: &[(
            "snapshot/src/take.rs",
            ".chain(«&after.chunks_at_risk»)",
            "&before.chunks_at_risk",
        )],
        noticed_by: &[REPOSITORY],
    },
    Mutant {
        rule: "a request that may not move is not cut again",
        changes: &[("client/core/src/cut/recut.rs", "Self(if «may_move» {", "true")],
        noticed_by: &[DECISIONS, SWARM],
    },
    Mutant {
        rule: "a new snapshot follows all earlier ones, whatever the clock",
        changes: &[(RETENTION, "unix_millis.max(highest.saturating_add(1))", "unix_millis")],
        noticed_by: &[DECISIONS, SWARM],
    },
    Mutant {
        rule: "only a good snapshot displaces a good one",
        changes: &[(RETENTION, "SnapshotWorth::Doubtful => «&mut doubtful»", "&mut good")],
        noticed_by: &[DECISIONS, SWARM],
    },
    Mutant {
        rule: "marks say nothing of a chunk that a checkpoint or a growth has changed",
        changes: &[("client/core/src/cut/basis.rs", "self.chunks.remove(&ChunkIndex(index))", "")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a snapshot is listed only if the packs that it inherits exist",
        changes: &[("snapshot/src/repository/attempt.rs", "!parent.packs.is_empty()", "false")],
        noticed_by: &[REPOSITORY],
    },
    Mutant {
        rule: "an ordered read starts after the earlier records that concern it",
        changes: &[("node/src/store_queue/ordered.rs", "data.range.overlaps(read.range)", "false")],
        noticed_by: &[MutantCheck::Unit { folder: "node", name: "store_queue::" }],
    },
    Mutant {
        rule: "an upload absorbs the packs that it leaves more than half dead",
        changes: &[(
            "snapshot/src/repository/upload.rs",
            "|| «live_in(pack, blocks)» * 2",
            "live_in(pack, &Vec::from_iter((0..SEGMENT_BLOCKS).map(|n| parent.place(n))))",
        )],
        noticed_by: &[MutantCheck::Unit { folder: "snapshot", name: "a_purge_frees" }],
    },
];

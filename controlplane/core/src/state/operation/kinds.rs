//! The kinds of operations that workers run: one row each, with its steps.

use ashlar_types::level::Feature;

/// How one step is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StepRule {
    /// Its name, which tells a worker what to do.
    pub name: &'static str,
    /// Failed attempts after which the operation is a dead letter.
    pub attempts: u32,
    /// The bound of the wait after the first failure.
    pub backoff_millis: u64,
    /// An attempt fails if its progress does not change for this long; 0: never.
    pub deadline_millis: u64,
    /// Most operations of the kind that run this step at once. Per step, so that long steps do not hold up short ones.
    pub running_max: usize,
    /// Only a worker that reaches the repository may claim it.
    pub needs_repository: bool,
}

/// A kind of operation.
#[derive(Debug, PartialEq, Eq)]
pub struct OperationKind {
    /// Its name.
    pub name: &'static str,
    /// Its steps, in order.
    pub steps: &'static [StepRule],
    /// Undoes whatever the steps have done, if the operation fails or is cancelled.
    pub compensation: Option<StepRule>,
    /// The setting with its maximum age in seconds, and the default; 0: none.
    pub age_max: (&'static str, u64),
    /// The feature from whose level on every member knows this kind.
    pub feature: Feature,
}

/// The kind that schedules start.
pub const SNAPSHOT_CREATE: &str = "snapshot-create";
/// The kind that brings their snapshots to a second site.
pub const SNAPSHOT_COPY: &str = "snapshot-copy";
/// The kind that reverts a volume to a snapshot in the repository.
pub const VOLUME_REVERT: &str = "volume-revert";
/// The kind that makes a linked clone independent of its parent.
pub const VOLUME_FLATTEN: &str = "volume-flatten";
/// A repository gives up an upload after as long.
const WEEK: u64 = 7 * 24 * 3_600;

/// A step that moves data.
const fn long(name: &'static str, running_max: usize) -> StepRule {
    StepRule {
        name,
        attempts: 5,
        backoff_millis: 2_000,
        deadline_millis: 600_000,
        running_max,
        needs_repository: true,
    }
}

/// A step of a few calls. Its attempts are cheap, so it has more.
const fn short(name: &'static str) -> StepRule {
    StepRule {
        name,
        attempts: 10,
        backoff_millis: 1_000,
        deadline_millis: 120_000,
        running_max: 16,
        needs_repository: true,
    }
}

/// While a client has the volume, this step only waits, however long that takes.
const FILL: StepRule = StepRule { deadline_millis: 0, ..short("fill") };

/// All kinds.
pub const KINDS: &[OperationKind] = &[
    OperationKind {
        name: SNAPSHOT_CREATE,
        age_max: ("operations.age_max_seconds.snapshot-create", WEEK),
        feature: Feature::Snapshots,
        steps: &[long("upload", 8)],
        compensation: Some(short("abort")),
    },
    OperationKind {
        name: SNAPSHOT_COPY,
        age_max: ("operations.age_max_seconds.snapshot-copy", WEEK),
        feature: Feature::Snapshots,
        steps: &[long("copy", 2)],
        compensation: Some(short("abort")),
    },
    OperationKind {
        name: "snapshot-verify",
        age_max: ("operations.age_max_seconds.snapshot-verify", WEEK),
        feature: Feature::Snapshots,
        steps: &[long("verify", 2)],
        compensation: None,
    },
    OperationKind {
        name: "volume-restore",
        age_max: ("operations.age_max_seconds.volume-restore", 0),
        feature: Feature::Snapshots,
        steps: &[short("pin"), short("create"), short("prepare"), FILL, short("unpin")],
        compensation: Some(short("undo")),
    },
    OperationKind {
        name: VOLUME_REVERT,
        age_max: ("operations.age_max_seconds.volume-revert", 0),
        feature: Feature::RevertOperations,
        // The volume is unusable meanwhile, and a new attempt fetches only what still differs.
        steps: &[long("check", 8), StepRule { attempts: 10, ..long("revert", 8) }, short("unpin")],
        // A repository that fails is the most likely reason to give up.
        compensation: Some(StepRule { needs_repository: false, ..short("roll-back") }),
    },
    OperationKind {
        name: VOLUME_FLATTEN,
        age_max: ("operations.age_max_seconds.volume-flatten", 0),
        feature: Feature::RevertOperations,
        steps: &[StepRule { attempts: 10, needs_repository: false, ..long("flatten", 4) }],
        compensation: None,
    },
];

impl OperationKind {
    /// The kind with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        KINDS.iter().find(|kind| kind.name == name)
    }
}

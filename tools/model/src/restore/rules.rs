//! The switches of the model: the product's ten rules, its principle, and further principles that were considered.

/// A rule of the product that detects a restored node. Paths are below `node/core/src/`, except the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// A node whose start number went back cannot register (`controlplane/core/src/state/apply.rs`).
    StartNumber,
    /// A node waits for the control plane if a peer remembers a later adoption (`restores/store_marks.rs`,
    /// `machine/restored.rs`).
    StoreMarks,
    /// The chunk stops if a stale replica has committed writes beyond a resume point (`restores/referees.rs`).
    RefereeAhead,
    /// Uncommitted writes beyond a resume point cause a warning, or stop the chunk if another chunk has shown the
    /// restore (`restores/referees.rs`).
    RefereeTail,
    /// An in-sync replica that lacks an announced committed position becomes suspect (`restores/evidence.rs`).
    MissingCommit,
    /// A primary that finds a promotion which it has not journalled becomes suspect (`restores/evidence.rs`).
    UnjournalledPromotion,
    /// A learner that was promoted although its fill has no end becomes suspect (`restores/evidence.rs`).
    UnfinishedFill,
    /// A history that skips a committed position between two terms counts as restored (`restores/left_terms.rs`).
    SkippedPosition,
    /// A primary gives up if a follower reports a later committed position at an opening (`primary/opening.rs`).
    AheadAtOpening,
    /// A primary gives up if a follower acknowledges a position that it has not assigned (`primary/write.rs`).
    AheadInAck,
}

impl Rule {
    /// All ten rules.
    pub const ALL: [Self; 10] = [
        Self::StartNumber,
        Self::StoreMarks,
        Self::RefereeAhead,
        Self::RefereeTail,
        Self::MissingCommit,
        Self::UnjournalledPromotion,
        Self::UnfinishedFill,
        Self::SkippedPosition,
        Self::AheadAtOpening,
        Self::AheadInAck,
    ];

    pub(super) const fn bit(self) -> u16 {
        1 << self as u16
    }
}

/// A way to replace several rules. The product implements only the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Principle {
    /// Every replica stores where each term of its history ended, and no two terms share a name. A primary compares
    /// histories before it counts on another replica or refills it (`restores/history_table.rs`).
    CompareHistories,
    /// A restarted replica is not elected, removes no secondary and does not serve as primary until it has heard the
    /// control plane and every sound replica, or until a serving primary has confirmed it.
    WaitForPeers,
    /// Any uncommitted write of a stale replica beyond a resume point stops the chunk.
    StopOnTail,
    /// The hypervisor tells a node of every restore, and the node's replica becomes suspect.
    GenerationId,
}

/// The rules and principles that are in force during one search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Switches {
    rules: u16,
    principles: u8,
}

impl Switches {
    /// The product below feature level 5: all rules, and no principle.
    pub const RULES_ALONE: Self = Self { rules: (1 << Rule::ALL.len()) - 1, principles: 0 };
    /// The product from feature level 5.
    pub const PRODUCT: Self = Self::RULES_ALONE.with(Principle::CompareHistories);

    /// Switches these rules off.
    #[must_use]
    pub fn without(self, rules: &[Rule]) -> Self {
        Self { rules: rules.iter().fold(self.rules, |on, rule| on & !rule.bit()), ..self }
    }

    /// Switches a principle on.
    #[must_use]
    pub const fn with(self, principle: Principle) -> Self {
        Self { principles: self.principles | 1 << principle as u8, ..self }
    }

    pub(super) const fn has(self, rule: Rule) -> bool {
        self.rules & rule.bit() != 0
    }

    pub(super) const fn follows(self, principle: Principle) -> bool {
        self.principles & 1 << principle as u8 != 0
    }
}

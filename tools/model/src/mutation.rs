//! Rules that can be removed from the model, to show that the checker notices.

/// A removed rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Mutation {
    /// The protocol as it is.
    #[default]
    None,
    /// A secondary accepts writes of lower epochs and terms.
    NoFence,
    /// The primary acknowledges a write as soon as it has it itself.
    AcknowledgeBeforeAll,
    /// Acknowledgements leave before the journal is synced.
    AcknowledgeBeforeStable,
    /// A primary goes on reading under an expired lease.
    LeaseKept,
    /// A node confirms the adoption of an election while a lease that it granted may be in use.
    AdoptionBeforeLeaseEnds,
    /// A former primary that steps down ends the wait for the leases of those before it, too.
    StepDownEndsEveryWait,
    /// A restarted node assumes that it never granted a lease.
    LeaseForgottenByRestart,
    /// A grant covers a chunk for which the granter has adopted another primary.
    GrantWithoutException,
    /// A lease counts although it is from another process of the granter than the one that acknowledged the term.
    LeaseOfAnotherProcess,
    /// A promotion is proposed as soon as the learner's stream is open.
    PromotionBeforeCatchUp,
    /// Writes and leases do not wait for a learner whose promotion is proposed.
    ProposedLearnerNotCounted,
    /// The proposal is not journalled: a restart forgets it.
    ProposalNotDurable,
    /// A copy overwrites blocks that a later write of the stream has written.
    CopyOverwritesLater,
    /// A copy shows writes that are not committed and that the learner has not journalled.
    CopyOfUnknownWrites,
    /// A learner accepts a copy that was read for an earlier fill of the same process.
    CopyOfFormerFill,
    /// A learner goes back to the base of an older stream opening that arrives late.
    OldOpeningRewinds,
    /// An acknowledgement counts for a fill although it does not come from the fill's stream.
    AckOutsideTheFill,
    /// Copies are numbered from 1 in every fill, so an old reply matches a new copy.
    CopyNumbersReused,
    /// A replica is retired although fewer than `copies_wanted` have recorded ownership.
    RetirementBeforeOwnership,
    /// A node that has erased a replica forgets which epochs it has to refuse.
    ErasureForgetsEpoch,
    /// The order to erase does not name the incarnation.
    EraseWithoutIncarnation,
    /// A stale replica is elected.
    StaleElected,
    /// A new primary serves without overwriting what is not known to be committed.
    NoOverwrite,
    /// A read returns uncommitted content.
    ReadUncommitted,
    /// Clocks drift by more than leases allow for.
    DriftBeyondBound,
}

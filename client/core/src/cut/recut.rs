//! Decides whether a snapshot that has failed is cut again, at a later moment.

/// Cuts after the first.
const RECUTS_MAX: u8 = 3;

/// Why a cut gave no snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CutFailure {
    /// No view of a chunk is left.
    ViewLost,
    /// It is not consistent, which its caller requires.
    Doubtful,
    /// What it builds on is damaged. The next cut builds on something else.
    Damaged,
    /// Anything that another cut would meet again, such as a repository that fails.
    Other,
}

/// The recuts that one run of a request has left.
#[derive(Clone, Copy, Debug)]
pub struct RecutBudget(u8);

impl RecutBudget {
    /// `may_move`: a later moment is as good. It is not for a caller that has thawed its file system.
    #[must_use]
    pub fn new(may_move: bool) -> Self {
        Self(if may_move { RECUTS_MAX } else { 0 })
    }

    /// Whether to cut again after this failure.
    pub fn allows(&mut self, failure: CutFailure) -> bool {
        let is_allowed = self.0 > 0 && failure != CutFailure::Other;
        self.0 -= u8::from(is_allowed);
        is_allowed
    }
}

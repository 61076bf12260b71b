//! Admission of calls when the zone's table of client tokens is nearly full.
//!
//! The token of each mutating call is kept for a day to make retries idempotent. From feature level 3 the table is so
//! large that `admission/token_budget.rs` keeps it from filling. Below that level the state machine rejects new calls
//! at [`TOKENS_MAX`], and a host may fail just then. So before it proposes a call, the leader:
//! - rejects calls that create or grow a volume at [`TOKENS_FOR_VOLUMES_MAX`], leaving the rest for other calls;
//! - commits forced attachments, detachments, drains, salvages and limits without their client token once that is used
//!   up too. They are executed but not remembered, so a retry counts as a new call.
//!
//! This is decided here, not where commands are applied, so that members of every release apply them identically.

use crate::state::action::{TokenRule, ZoneAction};
use crate::state::{TOKEN_LIFE_MILLIS, TOKENS_MAX, ZoneState};
use ashlar_types::level::Feature;

/// Number of stored tokens at which calls that create or grow a volume are rejected.
pub const TOKENS_FOR_VOLUMES_MAX: usize = TOKENS_MAX / 5 * 4;

/// The size of the table from feature level 3.
pub const MANY_TOKENS_MAX: usize = 1_400_000;

impl ZoneState {
    /// The size of the table.
    #[must_use]
    pub fn tokens_max(&self) -> usize {
        if self.level().allows(Feature::ManyClientTokens) { MANY_TOKENS_MAX } else { TOKENS_MAX }
    }

    /// The number of tokens at which calls that create or grow a volume are rejected.
    #[must_use]
    pub fn tokens_for_volumes_max(&self) -> usize {
        self.tokens_max() - (TOKENS_MAX - TOKENS_FOR_VOLUMES_MAX)
    }

    /// The number of stored tokens.
    #[must_use]
    pub fn token_count(&self) -> usize {
        self.tokens.len()
    }

    /// Milliseconds after `at_millis` until fewer than `most` tokens are stored; none if that is already so.
    #[must_use]
    pub fn throttled_millis(&self, most: usize, at_millis: u64) -> Option<u64> {
        let beyond = self.tokens.len().checked_sub(most)?;
        let (expires_millis, _) = self.token_expiry.iter().nth(beyond)?;
        expires_millis.checked_sub(at_millis).filter(|wait| *wait > 0)
    }

    /// The zone clock at each remembered call, in order.
    pub(crate) fn call_millis(&self) -> impl DoubleEndedIterator<Item = u64> {
        self.token_expiry.iter().map(|(expires, _)| expires.saturating_sub(TOKEN_LIFE_MILLIS))
    }
}

/// Admits a call at that time, counting those in flight, and returns the form to commit.
///
/// # Errors
/// The milliseconds until it can be admitted.
pub fn admit(
    mut action: ZoneAction,
    state: &ZoneState,
    at_millis: u64,
    under_way: usize,
) -> Result<ZoneAction, u64> {
    let wait = || state.throttled_millis(state.tokens_max().saturating_sub(under_way), at_millis);
    match action.token_mut() {
        TokenRule::Normal(Some(_)) => wait().map_or(Ok(()), Err)?,
        TokenRule::Urgent(token) => drop(token.take_if(|_| wait().is_some())),
        TokenRule::Normal(None) | TokenRule::Untracked => {}
    }
    Ok(action)
}

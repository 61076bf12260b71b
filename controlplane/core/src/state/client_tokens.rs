//! Admission of calls when the zone's table of client tokens is nearly full.
//!
//! The token of each mutating call is kept for a day to make retries idempotent, and the state machine rejects new
//! calls at [`TOKENS_MAX`]. A script that creates volumes in a loop gets there within minutes, and a host may fail just
//! then. So before it proposes a call, the leader:
//! - rejects calls that create or grow a volume at [`TOKENS_FOR_VOLUMES_MAX`], leaving the rest for other calls;
//! - commits forced attachments, detachments, drains, salvages and limits without their client token once that is used
//!   up too. They are executed but not remembered, so a retry counts as a new call.
//!
//! This is decided here, not where commands are applied, so that members of every release apply them identically.

use crate::state::action::{TokenRule, ZoneAction};
use crate::state::{TOKEN_LIFE_MILLIS, TOKENS_MAX, ZoneState};

/// Number of stored tokens at which calls that create or grow a volume are rejected.
pub const TOKENS_FOR_VOLUMES_MAX: usize = TOKENS_MAX / 5 * 4;

impl ZoneState {
    /// Milliseconds after `at_millis` until fewer than `most` tokens are stored; none if that is already so.
    #[must_use]
    pub fn throttled_millis(&self, most: usize, at_millis: u64) -> Option<u64> {
        let beyond = self.tokens.len().checked_sub(most)?;
        let (expires_millis, _) = self.token_expiry.iter().nth(beyond)?;
        expires_millis.checked_sub(at_millis).filter(|wait| *wait > 0)
    }

    /// The zone clock at the newest remembered call.
    pub(crate) fn last_call_millis(&self) -> Option<u64> {
        let (expires_millis, _) = self.token_expiry.last()?;
        Some(expires_millis.saturating_sub(TOKEN_LIFE_MILLIS))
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
    let wait = || state.throttled_millis(TOKENS_MAX.saturating_sub(under_way), at_millis);
    match action.token_mut() {
        TokenRule::Normal(Some(_)) => wait().map_or(Ok(()), Err)?,
        TokenRule::Urgent(token) => drop(token.take_if(|_| wait().is_some())),
        TokenRule::Normal(None) | TokenRule::Untracked => {}
    }
    Ok(action)
}

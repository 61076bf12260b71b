//! Which calls a zone takes when it remembers nearly as many as it can.
//!
//! Each change is remembered for a day, so that it can be repeated without harm, and the state machine refuses all others
//! from [`TOKENS_MAX`] on. A script that makes volumes in a loop gets there within minutes, and a host may be lost
//! then. So the leader, before it proposes a call:
//! - takes none that makes or grows a volume from [`TOKENS_FOR_VOLUMES_MAX`] on. The rest is for all others;
//! - has forced attachments, detachments, drains, salvages and limits committed without their client token when even
//!   that is used up. They are carried out and not remembered: repeating one is another call.
//!
//! That is decided here and not where commands are applied, so that members of every release apply them alike.

use crate::command::{TokenUse, ZoneAction};
use crate::state::{TOKEN_LIFE_MILLIS, TOKENS_MAX, ZoneState};

/// Remembered calls from which on none makes or grows a volume.
pub const TOKENS_FOR_VOLUMES_MAX: usize = TOKENS_MAX / 5 * 4;

impl ZoneState {
    /// How many milliseconds after `at_millis` fewer than `most` calls are remembered; none: they are already.
    #[must_use]
    pub fn throttled_millis(&self, most: usize, at_millis: u64) -> Option<u64> {
        let beyond = self.tokens.len().checked_sub(most)?;
        let (expires_millis, _) = self.token_expiry.iter().nth(beyond)?;
        expires_millis.checked_sub(at_millis).filter(|wait| *wait > 0)
    }

    /// What the zone's clock showed when the newest call was made that is remembered.
    pub(crate) fn last_call_millis(&self) -> Option<u64> {
        let (expires_millis, _) = self.token_expiry.last()?;
        Some(expires_millis.saturating_sub(TOKEN_LIFE_MILLIS))
    }
}

/// A call as it is committed at that time, while others are under way.
///
/// # Errors
/// After how many milliseconds there is room for it.
pub fn admit(
    mut action: ZoneAction,
    state: &ZoneState,
    at_millis: u64,
    under_way: usize,
) -> Result<ZoneAction, u64> {
    let is_urgent = is_urgent(&action);
    if let Some(token) = token_of(&mut action)
        && token.is_some()
        && let Some(wait_millis) =
            state.throttled_millis(TOKENS_MAX.saturating_sub(under_way), at_millis)
    {
        if !is_urgent {
            return Err(wait_millis);
        }
        *token = None;
    }
    Ok(action)
}

/// Whether somebody may be without their volume, or their data, until it is carried out.
const fn is_urgent(action: &ZoneAction) -> bool {
    match action {
        ZoneAction::Attach { force, .. } => *force,
        ZoneAction::Detach { .. }
        | ZoneAction::Drain { .. }
        | ZoneAction::Salvage { .. }
        | ZoneAction::LimitRemirrors { .. } => true,
        _can_wait => false,
    }
}

/// The client token of a call that the state machine may refuse for its number.
fn token_of(action: &mut ZoneAction) -> Option<&mut Option<TokenUse>> {
    match action {
        ZoneAction::CreateVolume { token, .. }
        | ZoneAction::DeleteVolume { token, .. }
        | ZoneAction::Attach { token, .. }
        | ZoneAction::Detach { token, .. }
        | ZoneAction::Salvage { token, .. }
        | ZoneAction::AcknowledgeSalvage { token, .. }
        | ZoneAction::Drain { token, .. }
        | ZoneAction::RemoveNode { token, .. }
        | ZoneAction::LimitRemirrors { token, .. }
        | ZoneAction::GrowVolume { token, .. } => Some(token),
        _never_refused => None,
    }
}

//! Decides which connection of an attachment is served: the one with the highest session number, and of two with the
//! same number the first (design.md 4.8). `attach_tokens.rs` saves the numbers, so a restart brings no earlier process back.

use ashlar_types::SessionId;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Numbers that differ only in these low bits need no save, so that a reconnect does not wait for the disk. Those of
/// two processes are further apart.
const UNSAVED_BITS: u32 = 10;

/// Tells a connection that it has been superseded.
#[derive(Clone, Debug, Default)]
pub(crate) struct SessionEnd(Arc<AtomicBool>);

impl SessionEnd {
    pub(crate) fn has_come(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// The newest session of one attachment.
#[derive(Clone, Debug, Default)]
pub(crate) struct NewestSession {
    pub(crate) number: Option<SessionId>,
    end: SessionEnd,
}

impl NewestSession {
    pub(crate) fn saved(number: SessionId) -> Self {
        Self { number: Some(number), end: SessionEnd::default() }
    }

    /// Begins a session, and ends the older of the two. Also returns whether the number must be saved.
    pub(crate) fn begin(&mut self, session: SessionId) -> (SessionEnd, bool) {
        if Some(session) <= self.number {
            return (SessionEnd(Arc::new(AtomicBool::new(true))), false);
        }
        std::mem::take(&mut self.end).0.store(true, Ordering::Release);
        let before = self.number.replace(session);
        (self.end.clone(), before.is_none_or(|before| (before.0 ^ session.0) >> UNSAVED_BITS != 0))
    }
}

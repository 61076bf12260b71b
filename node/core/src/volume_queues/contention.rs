//! Decides whether volumes compete for this node, or for a node that it mirrors to.

use alloc::collections::BTreeMap;
use ashlar_types::{NodeId, Time, VolumeId};
use core::time::Duration;

/// How long a volume counts as active after a request: longer than the 5 s between the commits of an idle file system.
const ACTIVE_FOR: Duration = Duration::from_secs(6);
/// Interval at which a contended node tells its primaries so.
const TELL_EVERY: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct Contention {
    /// The last request or mirrored write.
    last: Option<(VolumeId, Time)>,
    here_until: Time,
    at_peer_until: Time,
    /// When each primary is told again.
    tell_at: BTreeMap<NodeId, Time>,
}

impl Contention {
    pub(super) fn is_contended(&self, now: Time) -> bool {
        now < self.here_until.max(self.at_peer_until)
    }

    pub(super) fn on_request(&mut self, now: Time, volume: VolumeId) {
        if let Some((other, at)) = self.last.replace((volume, now))
            && other != volume
        {
            self.here_until = at + ACTIVE_FOR;
        }
    }

    /// Returns whether to tell the primary that this node is contended.
    pub(crate) fn on_mirror(&mut self, now: Time, primary: NodeId, volume: VolumeId) -> bool {
        self.on_request(now, volume);
        let is_due =
            now < self.here_until && self.tell_at.get(&primary).is_none_or(|at| now >= *at);
        if is_due {
            self.tell_at.insert(primary, now + TELL_EVERY);
        }
        is_due
    }

    pub(super) fn on_contended_peer(&mut self, now: Time) {
        self.at_peer_until = now + TELL_EVERY * 4;
    }
}

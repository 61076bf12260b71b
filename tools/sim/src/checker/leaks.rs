//! Checks for leaks: the state left at the end of a run must depend on what exists, not on history.

use crate::control::member::{COMPACT_AFTER, KEEP_ENTRIES, true_wall_millis};
use crate::world::World;
use ashlar_controlplane::member::Member;
use ashlar_types::VolumeId;
use std::time::Duration;

/// A node asks about a deleted volume again after 18 s.
const FORGOTTEN_WITHIN: Duration = Duration::from_secs(60);
/// A leader accepts a forward jump of its wall clock at once if it is less than a day.
const CLOCK_AHEAD_MAX_MILLIS: u64 = 24 * 3_600 * 1_000;

impl World {
    /// Checks that deleted volumes leave no state, that logs are compacted, and that the zone's clock has not followed
    /// a wrong wall clock, which would expire all remembered calls at once and then none for years.
    pub(crate) fn check_kept(&mut self) {
        if !self.checker.violations.is_empty() {
            return;
        }
        self.run_until(self.now + FORGOTTEN_WITHIN, |world| world.kept_too_long().is_none());
        if let Some(detail) = self.kept_too_long() {
            self.checker.violated(self.now, "kept for ever", detail);
        }
        let clock_millis = self.control.state().map_or(0, |state| state.clock_millis());
        let ahead = clock_millis.saturating_sub(true_wall_millis(self.now));
        if ahead > CLOCK_AHEAD_MAX_MILLIS {
            self.checker.violated(self.now, "the zone's clock is ahead", format!("by {ahead} ms"));
        }
    }

    fn kept_too_long(&self) -> Option<String> {
        let of_node = self.nodes.iter().find_map(|(id, node)| {
            let volume =
                node.core()?.volumes_with_erased_notes().find(|volume| self.has_ended(*volume))?;
            Some(format!("{id} has records of {volume}"))
        });
        let mut members = self.control.members().filter_map(|(_, member)| member.process());
        of_node.or_else(|| members.find_map(|member| self.kept_by(member)))
    }

    fn kept_by(&self, member: &Member) -> Option<String> {
        let (id, entries) = (member.id(), member.log_entries());
        let most = COMPACT_AFTER.max(member.state().entry_count() / 8) + usize::from(KEEP_ENTRIES);
        if entries > most {
            return Some(format!(
                "member {id} has {entries} entries in its log, at most {most} allowed"
            ));
        }
        let volume = member.observations()?.volumes().find(|volume| self.has_ended(*volume))?;
        Some(format!("member {id} has observations of {volume}"))
    }

    /// Whether a volume is deleted and none of its replicas can reappear, either from a swapped disk or because only
    /// the lost members of a rescued zone knew of it.
    fn has_ended(&self, volume: VolumeId) -> bool {
        self.passing.is_deleted(volume)
            && !self.snapshot.has_brought_back(volume)
            && self.control.state().is_some_and(|state| {
                state.rescued().is_none() && state.erasures_of_volume(volume).next().is_none()
            })
    }
}

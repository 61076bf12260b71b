//! What tests may see and change inside a core.

use crate::submit::ZeroStep;
use crate::{VolumeCore, VolumeSettings};
use core::time::Duration;

/// Interval of ticks while anything is in progress.
pub const TICK: Duration = crate::volume::TICK;
/// Parts in one step of a zeroing.
pub const ZERO_PARTS_MAX: usize = crate::submit::ZERO_PARTS_MAX;

impl VolumeCore {
    /// The settings, which otherwise change only with a volume's size.
    pub fn settings_mut(&mut self) -> &mut VolumeSettings {
        &mut self.settings
    }

    /// Makes short zeroings run in steps, like long ones.
    pub fn set_zero_step(&mut self, parts_max: usize, part_bytes: u64) {
        self.zero_step = ZeroStep { parts_max, part_bytes };
    }

    /// Whether a node has refused any part that is in progress.
    #[must_use]
    pub fn has_refused_parts(&self) -> bool {
        self.parts.iter().any(|(_, part)| part.refused_by.is_some())
    }

    /// Stops ordering overlapping writes, to prove that tests notice.
    pub fn break_overlap_order(&mut self) {
        self.chunks.iter_mut().for_each(|chunk| chunk.order.broken = true);
    }

    /// Stops holding requests back behind a zeroing, to prove that tests notice.
    pub fn break_zeroing_order(&mut self) {
        self.held.broken = true;
    }
}

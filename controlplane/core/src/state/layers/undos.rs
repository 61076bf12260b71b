//! Undos: the local snapshots in which reverts save what a volume held, and which of them a later revert deletes.
//!
//! Somebody who searches for the last good snapshot reverts several times in a row. Only the first undo of that series
//! has what they began with, so it is kept longer than those after it.

use super::{LOCAL_SNAPSHOTS_MAX, LayerChange, LayerRecord, LocalSnapshot, UNDOS_MAX, refuse};
use crate::state::apply::CommandRefusal;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::VolumeId;

/// How many undos a volume keeps. Each may take as much space as the volume.
pub const UNDOS_KEPT: usize = 3;
/// Reverts that are less than this far apart belong to one series.
const SERIES_GAP_MILLIS: u64 = 24 * 3_600_000;
const NAME_PREFIX: &str = "undo-";

impl LocalSnapshot {
    /// Whether it is an undo, or is named like those from below feature level 5. Nothing is deleted by this guess.
    #[must_use]
    pub fn looks_like_undo(&self) -> bool {
        self.is_undo || self.name.starts_with(NAME_PREFIX)
    }
}

impl LayerRecord {
    /// The name of the next undo.
    #[must_use]
    pub fn next_undo_name(&self) -> String {
        let mut names = (self.reverts + 1..u64::MAX).map(|nth| format!("{NAME_PREFIX}{nth}"));
        names.find(|name| self.labelled(name).is_none()).unwrap_or_default()
    }

    /// Whether a change lists the snapshot that it takes. A half reverted volume holds nothing that is worth an undo.
    #[must_use]
    pub fn lists_snapshot_of(&self, change: &LayerChange) -> bool {
        let replaced = self.repository_revert.as_ref().filter(|_| change.ends_revert.is_some());
        let is_whole = replaced.is_none_or(|revert| !revert.has_written && revert.undo.is_none());
        change.is_listed.unwrap_or(is_whole)
    }

    /// The undos that a change deletes to make room for its own, oldest first.
    #[must_use]
    pub fn undos_replaced_by(&self, change: &LayerChange) -> Vec<&LocalSnapshot> {
        self.undos_beyond(UNDOS_KEPT, change)
    }

    /// The undos that must go, so that only `kept` remain with that of the change.
    fn undos_beyond(&self, kept: usize, change: &LayerChange) -> Vec<&LocalSnapshot> {
        if !change.is_undo || !self.lists_snapshot_of(change) {
            return Vec::new();
        }
        let is_other = |one: &&LocalSnapshot| one.is_undo && one.number != change.number;
        let undos: Vec<_> = self.snapshots.iter().filter(is_other).collect();
        let first_of_series = undos.iter().rev().fold(change.number, |first, undo| {
            if first.saturating_sub(undo.number) < SERIES_GAP_MILLIS { undo.number } else { first }
        });
        let surplus = (undos.len() + 1).saturating_sub(kept);
        let may_go = |undo: &&LocalSnapshot| {
            undo.number != first_of_series && Some(undo.number) != change.revert_to
        };
        undos.into_iter().filter(may_go).take(surplus).collect()
    }

    fn delete_undos_beyond(&mut self, kept: usize, change: &LayerChange) {
        let replaced: Vec<u64> =
            self.undos_beyond(kept, change).iter().map(|undo| undo.number).collect();
        self.snapshots.retain(|snapshot| !replaced.contains(&snapshot.number));
    }

    /// Deletes what the undo of a revert from the repository replaces, once that revert may write.
    pub(super) fn delete_surplus_undos(&mut self) {
        if let Some(number) = self.repository_revert.as_ref().and_then(|revert| revert.undo) {
            let change = LayerChange { number, is_undo: true, ..LayerChange::default() };
            self.delete_undos_beyond(UNDOS_KEPT, &change);
        }
    }

    /// Records the snapshot that a change has taken.
    pub(super) fn record(&mut self, taken: LocalSnapshot, change: &LayerChange) {
        // A revert from the repository may yet be refused, and must then have changed nothing.
        self.delete_undos_beyond(UNDOS_KEPT + usize::from(change.starts_revert.is_some()), change);
        if self.lists_snapshot_of(change) {
            self.snapshots.push(taken);
        }
        if change.ends_revert.is_some() {
            self.repository_revert = None;
        }
    }

    /// Checks that the list has room for the snapshot of a change. The undos that the zone bounds do not count.
    pub(super) fn check_count(
        &self,
        id: VolumeId,
        change: &LayerChange,
    ) -> Result<(), CommandRefusal> {
        let counted = || self.snapshots.iter().filter(|snapshot| !snapshot.is_undo);
        let most = LOCAL_SNAPSHOTS_MAX + if change.is_for_revert() { UNDOS_MAX } else { 0 };
        if counted().count() < most || change.is_undo || !self.lists_snapshot_of(change) {
            return Ok(());
        }
        let limit = format!("a volume has at most {LOCAL_SNAPSHOTS_MAX} local snapshots");
        let list = format!("`ashlar snapshot list {id} --local`");
        refuse(match counted().filter(|snapshot| snapshot.looks_like_undo()).count() {
            0 => format!("{limit}; delete some of those in {list}"),
            undos => format!(
                "{limit}, and {undos} of this volume's are undos of earlier reverts; delete those that are named \
                 {NAME_PREFIX}N in {list}"
            ),
        })
    }
}

//! An operation that is too old becomes a dead letter, so that it no longer holds up those behind it.

use super::kinds::OperationKind;
use super::{OperationChange, OperationEvent, OperationRecord, OperationStage};
use crate::state::ZoneState;
use ashlar_types::level::Feature;

/// Most operations that expire at a time.
const EXPIRING_MAX: usize = 16;

impl OperationRecord {
    pub(super) fn on_expired(&mut self) {
        let setting = OperationKind::named(&self.kind).map_or("", |kind| kind.age_max.0);
        let error = alloc::format!("it is older than `{setting}` allows");
        if self.stage() == OperationStage::Running {
            self.end_attempt(&error);
        }
        self.error = error;
        self.set_stage(OperationStage::DeadLetter);
    }
}

impl ZoneState {
    /// A compensation always runs to its end.
    pub(super) fn is_too_old(&self, operation: &OperationRecord, at_millis: u64) -> bool {
        let age = at_millis.saturating_sub(operation.created_millis.max(operation.redriven_millis));
        let is_beyond = |&OperationKind { age_max: (setting, default), .. }| {
            (1..=age / 1_000).contains(&self.number_setting(setting).unwrap_or(default))
        };
        operation.is_active()
            && operation.ending.is_none()
            && self.level().allows(Feature::ManagedOperations)
            && OperationKind::named(&operation.kind).is_some_and(is_beyond)
    }

    pub(in crate::state) fn aged_operations(
        &self,
        at_millis: u64,
    ) -> impl Iterator<Item = OperationChange> {
        let aged = self.operations().filter(move |one| self.is_too_old(one, at_millis));
        aged.take(EXPIRING_MAX).map(|one| OperationChange::of(OperationEvent::Expire, one.number))
    }
}

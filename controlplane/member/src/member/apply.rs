//! Applies committed entries and snapshots, and tells every feature what has changed.

use crate::events::apply_with_events;
use crate::fatal::MemberError;
use crate::member::Member;
use crate::messages::MemberOutput;
use crate::text::CHANGES_LOGGED_MAX;
use crate::time::Now;
use ashlar_controlplane_core::state::apply::{ChangeOutcome, CommandEffects};
use ashlar_controlplane_core::state::cells::CellDirectory;
use ashlar_controlplane_core::state::command::{ZoneAction, ZoneCommand};
use ashlar_controlplane_core::state::crashes::CrashRecord;
use ashlar_controlplane_core::state::settings::SettingChange;
use ashlar_controlplane_core::state::{Key, ZoneState};
use ashlar_zone_raft::CommittedEntry;
use bytes::Bytes;
use std::collections::BTreeSet;

impl Member {
    /// Applies committed entries in order; their effects and the index reach the metadata store
    /// in one batch.
    pub(super) fn apply_all(
        &mut self,
        now: Now,
        committed: Vec<CommittedEntry>,
        out: &mut Vec<MemberOutput>,
    ) -> Result<(), MemberError> {
        if committed.is_empty() {
            return Ok(());
        }
        let mut changed = BTreeSet::new();
        self.crashes.on_committed(committed);
        while let Some(CommittedEntry { index, term, data }) =
            self.crashes.next_entry(&self.zone)?
        {
            assert_eq!(index, self.zone.applied.0 + 1, "Raft entries must be applied in order");
            // A new leader commits an empty entry.
            if data.is_empty() {
                self.note_applied((index, term));
                continue;
            }
            let command = ZoneCommand::decode(&data)
                .map_err(|cause| MemberError::Command { index, cause })?;
            let work = self.crashes.work_on_entry(&self.zone, index, &command.action);
            changed = union(changed, work.run(|| self.apply(now, (index, term), &command, out)));
        }
        let records = || changed.range(Key::Limit..);
        if records().any(CrashRecord::has_key) {
            self.crashes.invalidate_list();
        }
        if records().any(CellDirectory::has_key) {
            self.zone.follow_directory();
        }
        self.storage.store(&self.zone.state, self.zone.applied.0, &changed)
    }

    fn note_applied(&mut self, (index, term): (u64, u64)) {
        self.zone.applied = (index, term);
        self.term_clock.on_applied(term, self.zone.state.clock_millis());
    }

    /// Returns what the command has changed.
    fn apply(
        &mut self,
        now: Now,
        (index, term): (u64, u64),
        command: &ZoneCommand,
        out: &mut Vec<MemberOutput>,
    ) -> BTreeSet<Key> {
        ashlar_env::crash::test_poison("command", &command.action);
        let applied = apply_with_events(&mut self.zone, &mut self.watched, index, command);
        self.note_applied((index, term));
        self.storage.on_changed(&applied.changed);
        self.watched.note_changed(&self.zone, index, &applied.changed);
        self.catalogue.note_changed(&applied.changed);
        self.throttle_meters.note_changed(&mut self.zone, &applied.changed);
        let is_member = |key: &Key| {
            matches!(key, Key::Member(_) | Key::ZoneKey)
                || SettingChange::is_for_gateways(key)
                || self.zone.may_change_notices(key)
        };
        if applied.changed.iter().any(is_member) {
            self.zone.announce_soon();
        }
        if let (
            Some(lead),
            ZoneAction::ChangeLayers { .. }
            | ZoneAction::ChangeRevert { .. }
            | ZoneAction::Relink { .. }
            | ZoneAction::Salvage { .. }
            | ZoneAction::CreateLimitedVolume { .. },
        ) = (&mut self.zone.lead, &command.action)
        {
            lead.layers.on_changed();
        }
        self.on_applied(now, (index, term), applied, out)
    }

    /// Reports the outcome of an entry to the waiting call and to nodes. Returns what it changed.
    fn on_applied(
        &mut self,
        now: Now,
        position: (u64, u64),
        CommandEffects { answer, outcomes, changed }: CommandEffects,
        out: &mut Vec<MemberOutput>,
    ) -> BTreeSet<Key> {
        let Some(lead) = &mut self.zone.lead else { return changed };
        let chunks = changed
            .iter()
            .filter_map(|key| match key {
                Key::Chunk(chunk) => Some(*chunk),
                Key::Clock
                | Key::Volume(_)
                | Key::Node(_)
                | Key::Token(_)
                | Key::Erase(..)
                | Key::Member(_)
                | Key::Revoked(_)
                | Key::Salvaged(_)
                | Key::Fenced(_)
                | Key::Draining(_)
                | Key::ErrorAfter(_)
                | Key::Growth(_)
                | Key::Rescue
                | Key::Limit
                | Key::Record(..)
                | Key::ZoneKey => None,
            })
            .collect();
        lead.seen.on_entry_applied(position.0);
        lead.seen.on_applied(&self.zone.state, &chunks);
        lead.note_changed(&self.zone.state, &changed);
        self.leading.streams.note_changed(&self.zone.state, &changed);
        self.leading.planner.note_changed(&self.zone.state, &changed);
        log_changes(&outcomes);
        self.answer_applied(now, position, answer, out);
        changed
    }

    /// Replaces the state by a snapshot from the leader.
    pub(super) fn install(&mut self, index: u64, data: &Bytes) -> Result<(), MemberError> {
        self.zone.install(index, ZoneState::from_snapshot(self.zone.options.zone, data)?);
        self.crashes.on_snapshot();
        self.catalogue.discard();
        self.watched.begin_after(index);
        tracing::info!(index, "installed a snapshot from the leader");
        self.storage.replace(&self.zone.state, index)
    }
}

/// The union of two sets. One entry may have changed more than all others in a turn.
fn union<T: Ord>(one: BTreeSet<T>, other: BTreeSet<T>) -> BTreeSet<T> {
    let (mut more, fewer) = if one.len() < other.len() { (other, one) } else { (one, other) };
    more.extend(fewer);
    more
}

fn log_changes(outcomes: &[ChangeOutcome]) {
    if outcomes.len() > CHANGES_LOGGED_MAX {
        let changed = outcomes.iter().filter(|outcome| outcome.result.is_ok()).count();
        let refused = outcomes.len() - changed;
        return tracing::info!(changed, refused, "chunk configurations changed");
    }
    for ChangeOutcome { chunk, result, .. } in outcomes {
        match result {
            Ok(epoch) => tracing::info!(%chunk, %epoch, "chunk configuration changed"),
            Err(cause) => {
                tracing::info!(%chunk, %cause, "chunk configuration change rejected");
            }
        }
    }
}

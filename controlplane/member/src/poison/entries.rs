//! Log entries that crash members.
//!
//! A member that has crashed on an entry stops before it. It goes on with Raft, and looks ahead in the log for the verdict:
//! the first `RecordCrashes` that names the entry. So all members decide alike.
//!
//! A leader proposes to skip the entry only if every member has crashed on its first try. Then none has applied it, and
//! nobody has seen its effect. With any other verdict, each member tries it once more with each build.

use crate::fatal::MemberError;
use crate::poison::{KnownCrashes, member_name, record_of};
use crate::time::Now;
use crate::zone::Zone;
use crate::zone::poison::mark_of;
use ashlar_controlplane_core::state::command::{ZoneAction, ZoneCommand};
use ashlar_controlplane_core::state::crashes::CrashRecord;
use ashlar_env::crash::{CrashNote, CurrentWork, EntryMark};
use ashlar_proto::v1;
use ashlar_types::Time;
use ashlar_types::level::FeatureLevel;
use ashlar_zone_raft::CommittedEntry;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// How long a halted leader waits for the notes of others.
const PATIENCE: Duration = Duration::from_secs(3);
/// A halted member cannot compact its log, so it ends when the others are this far ahead.
const HELD_MAX: usize = 100_000;
/// Crashes of one build on one entry.
const TRIES_MAX: usize = 2;

#[derive(Debug, Default)]
pub(crate) struct HeldEntries {
    /// Committed, and not applied.
    entries: VecDeque<CommittedEntry>,
    /// By the entry that they are about.
    verdicts: BTreeMap<u64, EntryVerdict>,
    /// No earlier process of this member has applied an entry from here on.
    pub(super) first_new: u64,
    /// The term in which this member leads while halted, since when, and whether it has proposed a verdict.
    lead: Option<(u64, Time, bool)>,

    is_passive: bool,
}

#[derive(Debug)]
struct EntryVerdict {
    entry: CommittedEntry,
    skips: bool,
}

impl HeldEntries {
    /// After a snapshot, which is beyond them all.
    pub(crate) fn clear(&mut self) {
        *self = Self { first_new: self.first_new, is_passive: self.is_passive, ..Self::default() };
    }

    pub(crate) fn extend(&mut self, committed: Vec<CommittedEntry>) {
        for entry in committed {
            for crash in crashes_in(&entry) {
                if self.entries.front().is_some_and(|first| first.index <= crash.entry) {
                    self.verdicts.entry(crash.entry).or_insert_with(|| EntryVerdict {
                        entry: entry.clone(),
                        skips: crash.is_skipped,
                    });
                }
            }
            self.entries.push_back(entry);
        }
    }

    /// For a rescue: the entries that were skipped, or would halt a member with these notes at this level.
    pub(crate) fn poison_among(
        entries: Vec<CommittedEntry>,
        notes: &[CrashNote],
        level: FeatureLevel,
    ) -> Vec<u64> {
        let mut log = Self::default();
        log.extend(entries);
        // This member has never got beyond that one, and the same caller may have sent more.
        let is_open = |index: &u64| {
            !log.verdicts.contains_key(index)
                && notes.iter().any(|note| note.entry == *index && note.is_new)
        };
        let end = log.entries.iter().map(|entry| entry.index).find(is_open).unwrap_or(u64::MAX);
        let is_poison = |index: &u64| {
            let mut notes = notes.iter().filter(|note| note.entry == *index);
            match log.verdicts.get(index) {
                Some(verdict) => verdict.skips || tries(notes) >= TRIES_MAX,
                // The second try may have succeeded, and nothing in the log says so.
                None if !has_verdicts(level) => tries(notes) >= TRIES_MAX,
                None => *index > end || notes.next().is_some(),
            }
        };
        log.entries.iter().map(|entry| entry.index).filter(is_poison).collect()
    }
}

fn has_verdicts(level: FeatureLevel) -> bool {
    level >= ZoneAction::RecordCrashes { token: None, crashes: Vec::new() }.level()
}

fn crashes_in(entry: &CommittedEntry) -> Vec<CrashRecord> {
    let empty = ZoneAction::RecordCrashes { token: None, crashes: Vec::new() };
    // Most entries differ in their version, and need not be decoded twice.
    match entry
        .data
        .starts_with(&empty.version().to_le_bytes())
        .then(|| ZoneCommand::decode(&entry.data))
    {
        Some(Ok(ZoneCommand { action: ZoneAction::RecordCrashes { crashes, .. }, .. })) => crashes,
        _other => Vec::new(),
    }
}

/// How many of these crashes were of this build.
fn tries<'a>(notes: impl Iterator<Item = &'a CrashNote>) -> usize {
    notes.filter(|note| note.build == v1::Build::current().word()).count()
}

impl KnownCrashes {
    fn notes_on(&self, member: u64, entry: u64) -> impl Iterator<Item = &CrashNote> {
        self.notes
            .get(&member_name(member))
            .into_iter()
            .flatten()
            .filter(move |note| note.entry == entry)
    }

    fn awaits_verdict(&self, zone: &Zone, entry: u64) -> bool {
        has_verdicts(zone.state.level()) && !self.log.verdicts.contains_key(&entry)
    }

    /// The next entry to apply, unless this member is halted. A skipped one has its verdict as its command.
    pub(crate) fn next_entry(
        &mut self,
        zone: &Zone,
    ) -> Result<Option<CommittedEntry>, MemberError> {
        let Some(mut entry) = self.log.entries.front().cloned() else { return Ok(None) };
        let (index, own) =
            (entry.index, Vec::from_iter(self.notes_on(zone.member_id(), entry.index).cloned()));
        self.is_list_due |= !own.is_empty();
        if let Some(verdict) = self.log.verdicts.get(&index).filter(|verdict| verdict.skips) {
            entry.data = verdict.entry.data.clone();
            if verdict.entry.index >= self.log.first_new {
                self.log.first_new = index;
            }
        } else if !own.is_empty()
            && (self.awaits_verdict(zone, index) || tries(own.iter()) >= TRIES_MAX)
        {
            let is_far_behind = self.log.entries.len() > HELD_MAX;
            return if is_far_behind {
                Err(MemberError::Halted(self.why_halted(zone).unwrap_or_default()))
            } else {
                Ok(None)
            };
        } else if let Some(crash) = crashes_in(&entry)
            .iter()
            .find(|one| one.is_skipped && !one.is_released && !zone.state.has_crash(one))
        {
            return Err(MemberError::Diverged(crash.entry));
        }
        self.log.verdicts.remove(&index);
        self.log.entries.pop_front();
        Ok(Some(entry))
    }

    pub(crate) fn work_on_entry(
        &self,
        zone: &Zone,
        index: u64,
        action: &ZoneAction,
    ) -> CurrentWork {
        let call = zone.lead.as_ref().and_then(|lead| lead.pending.call_at(index));
        // Raft has changed its members already, so that entry cannot be skipped.
        let is_new = index >= self.log.first_new
            && !matches!(action, ZoneAction::AddMember { .. } | ZoneAction::RemoveMember { .. });
        CurrentWork {
            call: call.and_then(|call| self.work_of(call).call).or_else(|| mark_of(action)),
            entry: Some(EntryMark { index, command: action.name(), is_new }),
        }
    }

    pub(super) fn why_halted(&self, zone: &Zone) -> Option<String> {
        let index = self.log.entries.front()?.index;
        let CrashNote { culprit, is_new, .. } = self.notes_on(zone.member_id(), index).next()?;
        let missing =
            Vec::from_iter(self.without_note_on(zone, index).into_iter().map(member_name));
        let next = match &missing[..] {
            _ if !self.awaits_verdict(zone, index) || !is_new => {
                "it cannot be skipped, so run another release".to_owned()
            }
            [] => "it is about to be skipped".to_owned(),
            _ => format!("it can be skipped only with {}", missing.join(" and ")),
        };
        Some(format!(
            "member-{} has crashed on log entry {index} ({culprit}) and stops before it; {next}",
            zone.member_id()
        ))
    }

    /// The members that may have applied an entry. One that was removed after it may have, too.
    fn without_note_on(&self, zone: &Zone, index: u64) -> Vec<u64> {
        let status = zone.raft.status();
        let all = std::collections::BTreeSet::from_iter(
            zone.members().addresses.into_keys().chain(status.voters).chain(status.learners),
        );
        all.into_iter()
            .filter(|member| !self.notes_on(*member, index).any(|note| note.is_new))
            .collect()
    }

    /// What a halted member does instead of planning. True if it has proposed a verdict.
    pub(crate) fn seek_verdict(&mut self, zone: &mut Zone, now: Now) -> bool {
        let halted_at = self.log.entries.front().map(|entry| entry.index);
        let is_passive = halted_at.is_some_and(|index| !self.awaits_verdict(zone, index));
        if std::mem::replace(&mut self.log.is_passive, is_passive) != is_passive {
            zone.raft.set_passive(is_passive);
        }
        let (log, term) = (&self.log, zone.role.term);
        // Only with an entry of its own term has a leader seen every earlier verdict.
        let knows_all = zone.role.leads && log.entries.back().is_some_and(|last| last.term == term);
        let Some(index) = halted_at.filter(|index| knows_all && self.awaits_verdict(zone, *index))
        else {
            return false;
        };
        let (_, since, mut has_proposed) =
            log.lead.filter(|(known, ..)| *known == term).unwrap_or((term, now.time, false));
        if has_proposed {
            return false;
        }
        let notes = self
            .notes
            .iter()
            .flat_map(|(process, notes)| notes.iter().map(move |note| record_of(process, note)));
        let mut crashes = Vec::from_iter(notes.filter(|crash| crash.entry == index));
        let is_skipped = self.without_note_on(zone, index).is_empty();
        let is_late = now.time.since(since) >= PATIENCE;
        let may_succeed = crashes.len() == 1
            || tries(self.notes_on(zone.member_id(), index).filter(|note| note.is_new)) == 0;
        if is_skipped || (is_late && may_succeed) {
            // Only the leader of that time knew the call.
            let CrashRecord { culprit, caller, .. } = crashes
                .iter()
                .max_by_key(|one| (one.culprit.starts_with("call/"), !one.caller.is_empty()))
                .cloned()
                .unwrap_or_default();
            crashes.iter_mut().for_each(|one| {
                (one.culprit, one.caller, one.is_skipped) =
                    (culprit.clone(), caller.clone(), is_skipped)
            });
            has_proposed =
                zone.propose(now, ZoneAction::RecordCrashes { token: None, crashes }).is_ok();
        } else if is_late {
            // A member without a note may have applied the entry, and could serve.
            let mut others = zone
                .raft
                .status()
                .members
                .into_iter()
                .filter(|(_, (_, is_heard))| *is_heard)
                .map(|(id, _)| id);
            others
                .find(|id| self.notes_on(*id, index).next().is_none())
                .into_iter()
                .for_each(|id| zone.raft.transfer_to(id));
        }
        self.log.lead = Some((term, since, has_proposed));
        has_proposed
    }
}

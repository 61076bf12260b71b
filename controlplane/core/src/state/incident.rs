//! The zone's incidents of the last 30 days, and when each project had a stuck volume. No decision depends on them.
//!
//! `describe/incidents.rs` finds the changes. To stay bounded, old incidents lose their volumes first, and minor ones
//! are forgotten next. Neither changes a project's downtime, which is kept apart.

pub mod periods;
pub mod record;

use crate::state::apply::CommandResult;
use crate::state::events::EventRecord;
use crate::state::projects::project_of;
use crate::state::records::TaggedRecord;
use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use ashlar_types::{VolumeId, codec};
use periods::PeriodSet;
use record::{ImpactChange, ImpactRecord, IncidentChange, IncidentRecord, NoticeRecord};

/// How long an incident is kept after its end.
pub const KEPT_MILLIS: u64 = 30 * 24 * 3_600_000;
/// Most incidents.
pub const INCIDENTS_MAX: usize = 256;
/// Most volumes that incidents name in all, and most projects: twice the volumes of a zone.
pub const IMPACTS_MAX: usize = 20_000;
const PERIODS_OF_VOLUME: usize = 8;
const PERIODS_OF_PROJECT: usize = 64;
const TIMELINE_MAX: usize = 64;
const NOTICES_MAX: usize = 32;
/// What led to an incident may have happened this long before.
const LEAD_UP_MILLIS: u64 = 15_000;

impl IncidentRecord {
    /// Whether a changed key is of an incident.
    #[must_use]
    pub const fn has_key(key: &Key) -> bool {
        matches!(key, Key::Record(Self::KIND, _))
    }

    /// Whether it is recent enough to be kept.
    #[must_use]
    pub const fn is_kept(&self, at_millis: u64) -> bool {
        self.is_open || at_millis < self.troubled_millis + KEPT_MILLIS
    }

    /// The notices that a project sees, or all.
    pub fn notices_for(&self, project: Option<&str>) -> impl Iterator<Item = &NoticeRecord> {
        let is_affected = project.is_none_or(|project| self.projects.contains_key(project));
        self.notices.iter().filter(move |notice| is_affected || notice.is_for_all)
    }

    fn note_event(&mut self, event: &EventRecord) {
        let text = match event.host_name.as_str() {
            "" => event.text.clone(),
            host => alloc::format!("{host}: {}", event.text),
        };
        self.timeline.push(EventRecord { at_millis: event.at_millis, text, ..Default::default() });
        if self.timeline.len() > TIMELINE_MAX {
            self.timeline.remove(TIMELINE_MAX / 2);
            self.omitted_events = self.omitted_events.saturating_add(1);
        }
    }
}

impl ImpactRecord {
    /// Empty: none.
    #[must_use]
    pub fn project(&self) -> &str {
        project_of(&self.name).unwrap_or_default()
    }

    const fn was_stuck(&self) -> bool {
        self.stuck_since.is_some() || !self.stuck.periods.is_empty()
    }
}

/// Volumes have records of their own, and would crowd out the causes.
const fn is_for_timeline(event: &&EventRecord) -> bool {
    !event.is_routine && event.volume.is_empty()
}

fn impact_id(incident: u64, volume: VolumeId) -> Vec<u8> {
    [&incident.to_be_bytes()[..], &codec::encode(&volume)].concat()
}

impl ZoneState {
    /// Oldest first.
    pub fn incidents(&self) -> impl DoubleEndedIterator<Item = &IncidentRecord> {
        self.records.incidents.values()
    }

    /// The incident that has not ended.
    #[must_use]
    pub fn open_incident(&self) -> Option<&IncidentRecord> {
        self.incidents().next_back().filter(|last| last.is_open)
    }

    /// The volumes of an incident.
    pub fn impacts(&self, incident: u64) -> impl Iterator<Item = (VolumeId, &ImpactRecord)> {
        let [from, to] = [incident, incident + 1].map(|number| number.to_be_bytes().to_vec());
        let own = self.records.impacts.range(from..to);
        own.filter_map(|(id, impact)| Some((codec::decode(id.get(8..)?).ok()?, impact)))
    }

    /// When each project had a stuck volume, without what still lasts.
    pub fn downtimes(&self) -> impl Iterator<Item = (&str, &PeriodSet)> {
        let all = self.records.downtimes.iter();
        all.filter_map(|(project, stuck)| Some((core::str::from_utf8(project).ok()?, stuck)))
    }

    pub(super) fn extend_timeline(&mut self, events: &[EventRecord], changed: &mut BTreeSet<Key>) {
        let mut events = events.iter().filter(is_for_timeline).peekable();
        if let Some(mut open) = events.peek().and(self.open_incident()).cloned() {
            events.for_each(|event| open.note_event(event));
            self.put_record(&open.number.to_be_bytes(), open, changed);
        }
    }

    /// Answers with the number of the incident, if there is one.
    pub(super) fn change_incident(
        &mut self,
        change: &IncidentChange,
        changed: &mut BTreeSet<Key>,
    ) -> CommandResult {
        let found = match change.notice_to {
            Some(number) => self.incidents().find(|one| one.number == number).cloned(),
            None => self.open_incident().cloned(),
        };
        let Some(mut incident) = found.or_else(|| Some(self.new_incident(change.trouble?.from)))
        else {
            return CommandResult::Done {};
        };
        if let Some(trouble) = change.trouble {
            incident.began_millis = incident.began_millis.min(trouble.from);
            incident.troubled_millis = incident.troubled_millis.max(trouble.to);
        }
        if change.cause.weight > incident.cause.weight {
            incident.cause.clone_from(&change.cause);
        }
        match &change.notice {
            Some(notice) => incident.notices.push(notice.clone()),
            None => incident.looked_millis = self.clock_millis,
        }
        incident.notices.drain(..incident.notices.len().saturating_sub(NOTICES_MAX));
        for volume in &change.volumes {
            self.change_impact(&mut incident, volume, changed);
        }
        incident.is_open &= !change.closes;
        let number = incident.number;
        self.put_record(&number.to_be_bytes(), incident, changed);
        self.prune_incidents(changed);
        CommandResult::Operation { number }
    }

    fn new_incident(&self, began_millis: u64) -> IncidentRecord {
        let last = self.incidents().next_back().map_or(0, |last| last.number);
        let number = (self.clock_millis / 1_000).max(last + 1);
        let mut new = IncidentRecord { number, began_millis, is_open: true, ..Default::default() };
        let recent =
            self.events(false).filter(|one| one.at_millis + LEAD_UP_MILLIS >= began_millis);
        recent.filter(is_for_timeline).for_each(|event| new.note_event(event));
        new
    }

    fn change_impact(
        &mut self,
        incident: &mut IncidentRecord,
        change: &ImpactChange,
        changed: &mut BTreeSet<Key>,
    ) {
        let Ok(volume) = change.volume.parse() else { return };
        let id = impact_id(incident.number, volume);
        let old = self.records.impacts.get(&id).cloned();
        let (is_new, was_stuck) =
            (old.is_none(), old.as_ref().is_some_and(ImpactRecord::was_stuck));
        let new = || {
            Some(ImpactRecord {
                name: self.listed_volume(volume)?.name.clone(),
                ..Default::default()
            })
        };
        let Some(mut impact) = old.or_else(new) else { return };
        let follow = |since: &mut Option<u64>, now: Option<u64>| {
            let ended = since
                .take_if(|_| now.is_none())
                .map(|since| since..change.ended_millis.max(since + 1));
            *since = since.or(now);
            ended
        };
        if let Some(ended) = follow(&mut impact.degraded_since, change.degraded_since) {
            // Only a leader ends that, so it has lasted through any time without one.
            impact.degraded.add(ended.start..self.clock_millis, 1);
            incident.troubled_millis = self.clock_millis;
        }
        let stalls = change.stalls.iter().map(|stall| stall.from..stall.to);
        for ended in stalls.chain(follow(&mut impact.stuck_since, change.stuck_since)) {
            impact.stuck.add(ended.clone(), PERIODS_OF_VOLUME);
            let project = impact.project().as_bytes();
            let mut downtime = self.records.downtimes.remove(project).unwrap_or_default();
            downtime.periods.retain(|one| self.clock_millis < one.to + KEPT_MILLIS);
            downtime.add(ended, PERIODS_OF_PROJECT);
            self.put_record(project, downtime, changed);
        }
        for counts in
            [&mut incident.all, incident.projects.entry(impact.project().into()).or_default()]
        {
            counts.affected += u32::from(is_new);
            counts.stuck += u32::from(impact.was_stuck() && !was_stuck);
        }
        self.put_record(&id, impact, changed);
    }

    fn prune_incidents(&mut self, changed: &mut BTreeSet<Key>) {
        let now = self.clock_millis;
        loop {
            let projects: usize = self.incidents().map(|one| one.projects.len()).sum();
            let is_full = self.records.incidents.len() > INCIDENTS_MAX || projects > IMPACTS_MAX;
            let earlier = || self.incidents().rev().skip(1);
            let worth = |one: &&IncidentRecord| {
                (
                    one.is_kept(now),
                    !one.notices.is_empty(),
                    one.all.stuck.checked_ilog2(),
                    one.number,
                )
            };
            let least = earlier().min_by_key(worth).filter(|one| is_full || !one.is_kept(now));
            let has_volumes = |one: &&IncidentRecord| {
                self.records.impacts.len() > IMPACTS_MAX
                    && self.impacts(one.number).next().is_some()
            };
            let Some(&IncidentRecord { number, .. }) =
                least.or_else(|| earlier().filter(has_volumes).min_by_key(worth))
            else {
                break;
            };
            if least.is_some() {
                self.remove_record::<IncidentRecord>(&number.to_be_bytes(), changed);
            }
            for volume in self.impacts(number).map(|(volume, _)| volume).collect::<Vec<_>>() {
                self.remove_record::<ImpactRecord>(&impact_id(number, volume), changed);
            }
        }
        let last = |stuck: &PeriodSet| stuck.periods.last().map_or(0, |last| last.to);
        let mut ends: Vec<u64> = self.records.downtimes.values().map(last).collect();
        ends.sort_unstable();
        let until = now
            .saturating_sub(KEPT_MILLIS)
            .max(ends.into_iter().nth_back(IMPACTS_MAX).unwrap_or(0));
        let old = self.records.downtimes.extract_if(.., |_, stuck| last(stuck) <= until);
        changed.extend(old.map(|(project, _)| Key::Record(PeriodSet::KIND, project)));
    }
}

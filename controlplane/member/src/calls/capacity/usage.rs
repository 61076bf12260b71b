//! What nodes report about capacity, and the peaks of projects until they are committed.

use crate::health::capacity::loss_of;
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::liveness::Verdicts;
use ashlar_controlplane_core::liveness::observe::Observations;
use ashlar_controlplane_core::place::copies::ExpectedCopies;
use ashlar_controlplane_core::state::ZoneState;
use ashlar_controlplane_core::state::projects::{HOUR_MILLIS, UsageRecord, project_of};
use ashlar_controlplane_core::state::settings::SettingChange;
use ashlar_proto::v1;
use ashlar_types::level::Feature;
use ashlar_types::message::load::{UNIT_BYTES_PER_SECOND, UNIT_COPIES, UNIT_IOPS, units_for};
use ashlar_types::{NodeId, Time};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Of those with a reservation or a quota, and of those whose usage is recorded.
pub(super) const PROJECTS_MAX: usize = 256;

/// Nodes send a survey every second; those of earlier releases never do.
const SURVEYED_WITHIN: Duration = Duration::from_secs(2);
const MINUTE: Duration = Duration::from_secs(60);
const MINUTES_KEPT: usize = 24 * 60;
/// The share of what nodes deliver that can be reserved.
const RESERVABLE_PERCENT: u64 = 80;
/// A lower rate shows only how little there was to copy.
const REBUILD_BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// Of each list and text in a survey.
const ITEMS_MAX: usize = 32;

/// A number of bytes at each minute of the last day.
#[derive(Debug, Default)]
pub(super) struct GrowthTrend(VecDeque<(Time, u64)>);

impl GrowthTrend {
    fn note(&mut self, now: Time, bytes: u64) {
        self.0.push_back((now, bytes));
        self.0.drain(..self.0.len().saturating_sub(MINUTES_KEPT));
    }

    /// How long it takes to grow by so much.
    pub(super) fn millis_for(&self, bytes: u64) -> Option<u64> {
        // One volume in a minute is no trend.
        let ((then, before), (now, after)) =
            self.0.front().zip(self.0.back()).filter(|_| self.0.len() > 10)?;
        let millis = (u128::from(bytes) * now.since(*then).as_millis())
            .checked_div(after.saturating_sub(*before).into())?;
        u64::try_from(millis).ok()
    }
}

#[derive(Debug, Default)]
pub(crate) struct CapacityWatch {
    surveys: BTreeMap<NodeId, (Time, v1::NodeSurvey)>,
    /// By node and project, requests and bytes per second.
    rates: BTreeMap<NodeId, BTreeMap<String, (u64, u64)>>,
    peaks: BTreeMap<String, UsageRecord>,
    pub(super) allocated: GrowthTrend,
    pub(super) written: GrowthTrend,
    survival: Option<v1::SurvivalSummary>,
    repository_counts: RepositoryCounts,
    pub(super) copies: ExpectedCopies,
}

/// By project: how many snapshots the repository had, when a worker told so, and how old the count was then.
pub(crate) type RepositoryCounts = BTreeMap<String, (u64, Time, Duration)>;

impl CapacityWatch {
    pub(crate) fn forget_ended_copies(
        &mut self,
        now: Time,
        state: &ZoneState,
        seen: &Observations,
    ) {
        self.copies.forget_ended(now, state, seen);
    }

    pub(super) fn survey(&self, node: NodeId) -> Option<&v1::NodeSurvey> {
        self.surveys.get(&node).map(|(_, survey)| survey)
    }

    pub(super) fn conversions(&self) -> Vec<v1::StoreConversion> {
        self.surveys.values().flat_map(|(_, survey)| survey.conversions.clone()).collect()
    }

    pub(crate) fn lost_chunks(&self) -> Vec<String> {
        self.surveys.values().flat_map(|(_, survey)| survey.lost_chunks.clone()).collect()
    }

    /// False while a new leader awaits surveys: it would take every reservation for degraded.
    pub(super) fn has_heard_all(&self, now: Time, seen: &Observations, state: &ZoneState) -> bool {
        now.since(seen.leads_since()) > SURVEYED_WITHIN * 2
            || state.nodes().all(|record| self.surveys.contains_key(&record.node))
    }

    /// Over the nodes that work.
    pub(super) fn sum(&self, verdicts: &Verdicts, of: fn(&v1::NodeSurvey) -> u64) -> u64 {
        let working = verdicts.iter().filter(|(_, verdict)| verdict.can_follow());
        working.filter_map(|(node, _)| self.survey(*node)).map(of).fold(0, u64::saturating_add)
    }

    pub(super) fn throughput_units(&self, verdicts: &Verdicts) -> u64 {
        let units = |of, per_unit| {
            self.sum(verdicts, of).saturating_mul(RESERVABLE_PERCENT) / 100 / UNIT_COPIES / per_unit
        };
        if (verdicts.values().filter(|verdict| verdict.can_follow()).count() as u64) < UNIT_COPIES {
            return 0;
        }
        units(|survey| survey.deliverable_iops, UNIT_IOPS)
            .min(units(|survey| survey.deliverable_bytes_per_second, UNIT_BYTES_PER_SECOND))
    }

    pub(super) fn usage_of(&self, state: &ZoneState, project: &str) -> Vec<v1::ProjectUsage> {
        let mut hours = BTreeMap::<u64, UsageRecord>::new();
        let latest = self.peaks.get(project).map(|peak| UsageRecord {
            units: state.project(project).map_or(0, |one| one.provisioned),
            allocated_bytes: state
                .project_volumes()
                .get(project)
                .map_or(0, |volumes| volumes.allocated_bytes),
            ..peak.clone()
        });
        for record in state.usage().filter(|one| one.name == project).chain(&latest) {
            hours.entry(record.at_millis).or_default().merge(record);
        }
        let shown = |(
            at_unix_millis,
            UsageRecord { iops, bytes_per_second, allocated_bytes, units, .. },
        )| v1::ProjectUsage {
            at_unix_millis,
            peak_iops: iops,
            peak_bytes_per_second: bytes_per_second,
            allocated_bytes,
            reserved_units: units,
            used_units: units_for(allocated_bytes / UNIT_COPIES, iops, bytes_per_second),
        };
        hours.into_iter().map(shown).collect()
    }

    fn note_peak(&mut self, record: UsageRecord) {
        if self.peaks.len() < PROJECTS_MAX || self.peaks.contains_key(&record.name) {
            self.peaks
                .entry(record.name.clone())
                .and_modify(|peak| peak.merge(&record))
                .or_insert(record);
        }
    }

    pub(crate) fn on_survey(
        &mut self,
        zone: &Zone,
        now: Now,
        node: NodeId,
        mut survey: v1::NodeSurvey,
    ) {
        let mut rates = BTreeMap::<String, (u64, u64)>::new();
        for load in std::mem::take(&mut survey.volumes).into_iter().take(PROJECTS_MAX) {
            let volume = load.volume.parse().ok().and_then(|id| zone.state.volume(id));
            if let Some(project) = volume.and_then(|volume| project_of(&volume.name)) {
                let sum = rates.entry(project.to_owned()).or_default();
                *sum =
                    (sum.0.saturating_add(load.iops), sum.1.saturating_add(load.bytes_per_second));
            }
        }
        let tidy = |text: &mut String| {
            *text = text.chars().filter(|letter| !letter.is_control()).take(ITEMS_MAX).collect()
        };
        if survey.rebuild_bytes_per_second < REBUILD_BYTES_PER_SECOND_MIN {
            survey.rebuild_bytes_per_second = 0;
        }
        survey.limits.truncate(ITEMS_MAX);
        survey.limits.iter_mut().for_each(|limit| tidy(&mut limit.what));
        survey.lost_chunks.truncate(ITEMS_MAX);
        survey.lost_chunks.retain(|id| id.len() < 128 && !id.contains(char::is_control));
        survey.conversions.truncate(ITEMS_MAX);
        for conversion in &mut survey.conversions {
            conversion.node = node.0;
            tidy(&mut conversion.store);
        }
        survey.networks.truncate(2);
        for network in &mut survey.networks {
            network.routes.truncate(ITEMS_MAX);
            network.routes.iter_mut().chain([&mut network.interface]).for_each(tidy);
        }
        self.rates.insert(node, rates);
        self.surveys.insert(node, (now.time, survey));
    }

    /// Follows the peaks of projects. Once a minute, returns those that have risen.
    pub(crate) fn usage_step(&mut self, zone: &Zone, now: Now) -> Option<SettingChange> {
        let written = zone.observations().and_then(|seen| seen.written.total());
        let promised = promised_bytes(zone);
        let at_millis = zone.state.clock_millis().max(now.wall_millis) / HOUR_MILLIS * HOUR_MILLIS;
        self.surveys.retain(|node, _| zone.state.node(*node).is_some());
        self.rates.retain(|node, _| {
            self.surveys.get(node).is_some_and(|(at, _)| now.time.since(*at) < SURVEYED_WITHIN)
        });
        let mut sums = BTreeMap::<String, UsageRecord>::new();
        for (name, (iops, bytes_per_second)) in self.rates.values().flatten() {
            let sum = sums.entry(name.clone()).or_default();
            (sum.iops, sum.bytes_per_second) = (
                sum.iops.saturating_add(*iops),
                sum.bytes_per_second.saturating_add(*bytes_per_second),
            );
        }
        let is_due = self.allocated.0.back().is_none_or(|(at, _)| now.time.since(*at) >= MINUTE);
        if is_due {
            zone.state
                .projects()
                .filter(|one| one.provisioned > 0)
                .for_each(|one| sums.entry(one.name.clone()).or_default().units = one.provisioned);
        }
        sums.into_iter()
            .for_each(|(name, sum)| self.note_peak(UsageRecord { name, at_millis, ..sum }));
        if !is_due {
            return None;
        }
        self.allocated.note(now.time, promised);
        written.into_iter().for_each(|bytes| self.written.note(now.time, bytes));
        let volumes = (!self.peaks.is_empty()).then(|| zone.state.project_volumes())?;
        let allocated = |name: &str| volumes.get(name).map_or(0, |volumes| volumes.allocated_bytes);
        let peaks = std::mem::take(&mut self.peaks)
            .into_values()
            .map(|peak| UsageRecord { allocated_bytes: allocated(&peak.name), ..peak });
        let usage: Vec<_> = peaks.filter(|peak| zone.state.is_new_usage(peak)).collect();
        (!usage.is_empty() && zone.state.level().allows(Feature::LoadReports))
            .then(|| SettingChange { usage, ..Default::default() })
    }

    pub(crate) fn on_survival(&mut self, zone: &Zone, mut summary: v1::SurvivalSummary) {
        if zone.lead.is_some() {
            summary.lasts_millis = match summary.verdict() {
                v1::SurvivalVerdict::Yes => {
                    summary.spare_bytes.and_then(|spare| self.written.millis_for(spare))
                }
                _ => Some(0),
            };
            self.survival = Some(summary);
        }
    }

    pub(super) fn survival_summary(&self, zone: &Zone) -> Option<v1::SurvivalSummary> {
        let loss = Some(loss_of(zone.state.required_survival()?));
        Some(
            self.survival
                .clone()
                .filter(|known| known.loss == loss)
                .unwrap_or(v1::SurvivalSummary { loss, ..Default::default() }),
        )
    }

    pub(crate) fn note_repository_counts(
        &mut self,
        zone: &Zone,
        now: Now,
        counts: &[v1::ProjectSnapshotCount],
    ) {
        let (state, known) = (&zone.state, &mut self.repository_counts);
        let has_quota =
            |project: &str| state.project(project).is_some_and(|one| one.quota.snapshots.is_some());
        known.retain(|project, _| has_quota(project));
        for count in counts.iter().filter(|count| has_quota(&count.project)) {
            let age = Duration::from_millis(count.age_millis);
            let is_newer = |(_, told, age_then): &(u64, Time, Duration)| {
                age <= now.time.since(*told).saturating_add(*age_then)
            };
            if known.get(&count.project).is_none_or(is_newer) {
                known.insert(count.project.clone(), (count.snapshots, now.time, age));
            }
        }
    }

    /// 0 until a worker has counted: local snapshots must not depend on a repository that works.
    pub(super) fn repository_count(&self, project: &str) -> u64 {
        let known = self.repository_counts.get(project);
        known.map_or(0, |(count, ..)| *count)
    }
}

pub(super) fn promised_bytes(zone: &Zone) -> u64 {
    zone.state.nodes().map(|record| zone.state.promised_on(record.node)).sum()
}

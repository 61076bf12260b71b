//! What `ashlar incident` prints.

use ashlar_cli_base::duration::age;
use ashlar_cli_base::render::{Show, columns, counted, date};
use ashlar_controlplane::health::words::exact_time;
use ashlar_env::printable;
use ashlar_proto::v1;
use serde::Serialize;

/// Most volumes in a table.
const ROWS_MAX: usize = 50;

#[derive(Debug, Serialize)]
pub(crate) struct NoticeView {
    incident: String,
    at_unix_millis: u64,
    text: String,
}

impl From<v1::IncidentNotice> for NoticeView {
    fn from(v1::IncidentNotice { at_unix_millis, text, incident }: v1::IncidentNotice) -> Self {
        Self { incident, at_unix_millis, text }
    }
}

impl Show for NoticeView {
    fn table(&self) -> String {
        printable::line(&format!(
            "notice on {}, {}: {}",
            self.incident,
            date(self.at_unix_millis),
            self.text
        ))
    }
}

#[derive(Debug, Serialize)]
pub(super) struct PostedView {
    pub(super) incident: String,
}

impl Show for PostedView {
    fn table(&self) -> String {
        format!("posted to {}", self.incident)
    }
}

#[derive(Debug, Serialize)]
struct IncidentRow {
    id: String,
    began_unix_millis: u64,
    /// Null while it is open.
    ended_unix_millis: Option<u64>,
    cause: String,
    affected_volumes: u32,
    stuck_volumes: u32,
    notices: Vec<NoticeView>,
}

#[derive(Debug, Serialize)]
pub(super) struct IncidentView {
    #[serde(flatten)]
    row: IncidentRow,
    timeline: Vec<TimelineRow>,
    omitted_entries: u32,
    projects: Vec<ProjectImpactRow>,
    volumes: Vec<VolumeImpactRow>,
}

#[derive(Debug, Serialize)]
struct TimelineRow {
    at_unix_millis: u64,
    text: String,
}

#[derive(Debug, Serialize)]
struct ProjectImpactRow {
    project: String,
    affected_volumes: u32,
    stuck_volumes: u32,
    stuck_millis: u64,
}

#[derive(Debug, Serialize)]
struct VolumeImpactRow {
    id: String,
    name: String,
    stuck_millis: u64,
    degraded_millis: u64,
    /// Start and end of each period.
    stuck_unix_millis: Vec<[u64; 2]>,
}

impl From<v1::Incident> for IncidentView {
    fn from(one: v1::Incident) -> Self {
        let v1::Incident { id, began_unix_millis, cause, affected_volumes, stuck_volumes, .. } =
            one;
        let ended_unix_millis = Some(one.ended_unix_millis).filter(|at| *at > 0);
        let notices = one.notices.into_iter().map(Into::into).collect();
        let entry =
            |v1::TimelineEntry { at_unix_millis, text }| TimelineRow { at_unix_millis, text };
        let project =
            |v1::ProjectImpact { project, affected_volumes, stuck_volumes, stuck_millis }| {
                ProjectImpactRow { project, affected_volumes, stuck_volumes, stuck_millis }
            };
        let volume = |v1::VolumeImpact { id, name, stuck_millis, degraded_millis, stuck }| {
            let stuck_unix_millis = stuck.iter().map(|it| [it.from_millis, it.to_millis]).collect();
            VolumeImpactRow { id, name, stuck_millis, degraded_millis, stuck_unix_millis }
        };
        Self {
            row: IncidentRow {
                id,
                began_unix_millis,
                ended_unix_millis,
                cause,
                affected_volumes,
                stuck_volumes,
                notices,
            },
            timeline: one.timeline.into_iter().map(entry).collect(),
            omitted_entries: one.omitted_entries,
            projects: one.projects.into_iter().map(project).collect(),
            volumes: one.volumes.into_iter().map(volume).collect(),
        }
    }
}

fn or<'a>(text: &'a str, otherwise: &'a str) -> String {
    if text.is_empty() { otherwise } else { text }.to_owned()
}

fn incidents(all: &[IncidentRow]) -> String {
    let row = |one: &IncidentRow| {
        let lasted = one
            .ended_unix_millis
            .map_or("open".into(), |at| exact_time(at.saturating_sub(one.began_unix_millis)));
        [
            one.id.clone(),
            date(one.began_unix_millis),
            lasted,
            one.affected_volumes.to_string(),
            one.stuck_volumes.to_string(),
            or(&one.cause, "-"),
        ]
    };
    columns(["INCIDENT", "BEGAN", "LASTED", "VOLUMES", "STUCK", "CAUSE"], all.iter().map(row))
}

impl Show for IncidentView {
    fn table(&self) -> String {
        let mut parts = vec![incidents(std::slice::from_ref(&self.row))];
        parts.extend(self.row.notices.iter().map(Show::table));
        let mut entries: Vec<_> =
            self.timeline.iter().map(|one| [date(one.at_unix_millis), one.text.clone()]).collect();
        if self.omitted_entries > 0 {
            entries.insert(
                entries.len() / 2,
                ["...".into(), format!("{} more", self.omitted_entries)],
            );
        }
        parts.extend((!entries.is_empty()).then(|| columns(["TIME", "EVENT"], entries)));
        let projects = self.projects.iter().map(|one| {
            [
                or(&one.project, "(none)"),
                one.affected_volumes.to_string(),
                one.stuck_volumes.to_string(),
                exact_time(one.stuck_millis),
            ]
        });
        parts.extend(
            (projects.len() > 0)
                .then(|| columns(["PROJECT", "VOLUMES", "STUCK", "STUCK FOR"], projects)),
        );
        let volumes = self.volumes.iter().take(ROWS_MAX).map(|one| {
            let first = one.stuck_unix_millis.first().map_or("-".into(), |[from, _]| date(*from));
            [
                or(&one.name, &one.id),
                first,
                exact_time(one.stuck_millis),
                exact_time(one.degraded_millis),
            ]
        });
        let others = (self.row.affected_volumes as usize).saturating_sub(volumes.len());
        parts.extend(
            (volumes.len() > 0)
                .then(|| columns(["VOLUME", "FIRST STUCK", "STUCK FOR", "DEGRADED FOR"], volumes)),
        );
        let place = if self.volumes.is_empty() {
            "the zone keeps only their numbers"
        } else {
            "see `-o json`"
        };
        parts.extend((others > 0).then(|| {
            format!("{} not listed: {place}", counted(others, "volume is", "volumes are"))
        }));
        parts.join("\n\n")
    }
}

#[derive(Debug, Serialize)]
struct AvailabilityRow {
    zone: String,
    project: String,
    window_millis: u64,
    stuck_millis: u64,
    percent: f64,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct IncidentList {
    incidents: Vec<IncidentRow>,
    availability: Vec<AvailabilityRow>,
}

impl IncidentList {
    pub(super) fn of(answers: Vec<v1::ListIncidentsResponse>) -> Self {
        let mut list = Self::default();
        for answer in answers {
            let zone = answer.revision.unwrap_or_default().zone;
            list.incidents
                .extend(answer.incidents.into_iter().map(|one| IncidentView::from(one).row));
            for v1::ProjectAvailability { project, window_millis, stuck_millis } in
                answer.availability
            {
                // Rounded down, so that only no downtime shows as 100.
                let percent =
                    (1e6 - (1e6 * stuck_millis as f64 / window_millis.max(1) as f64).ceil()) / 1e4;
                list.availability.push(AvailabilityRow {
                    zone: zone.clone(),
                    project,
                    window_millis,
                    stuck_millis,
                    percent,
                });
            }
        }
        list.incidents.sort_by_key(|one| one.began_unix_millis);
        list
    }
}

impl Show for IncidentList {
    fn table(&self) -> String {
        let mut parts = vec![if self.incidents.is_empty() {
            "no incidents".into()
        } else {
            incidents(&self.incidents)
        }];
        let open = self.incidents.iter().filter(|one| one.ended_unix_millis.is_none());
        parts.extend(open.flat_map(|one| &one.notices).map(Show::table));
        let rows = self.availability.iter().map(|one| {
            [
                one.zone.clone(),
                or(&one.project, "(none)"),
                format!("{} %", one.percent),
                exact_time(one.stuck_millis),
                age(one.window_millis),
            ]
        });
        parts.extend(
            (rows.len() > 0).then(|| {
                columns(["ZONE", "PROJECT", "AVAILABLE", "STUCK FOR", "IN THE LAST"], rows)
            }),
        );
        parts.join("\n\n")
    }
}

//! `GetVolumeHealth`: one answer from what the leader knows of a volume's chunks, and from what its client reports.

use crate::calls::capacity::usage::CapacityWatch;
use crate::calls::cluster::remirror::remirrors;
use crate::health::capacity::LOST_BLOCKS_REMEDY;
use crate::health::stuck::AFTER_MILLIS;
use crate::health::words::{age, counted};
use crate::health::{CLIENT_SILENT_AFTER, client_silence};
use crate::methods::Reply;
use crate::step::CallStep;
use crate::time::{Now, millis};
use crate::view::View;
use crate::view::snapshots::broken_link;
use crate::zone::Zone;
use ashlar_controlplane_core::liveness::{self, Verdict};
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1::{self, VolumeCondition as Condition};
use ashlar_types::{Generation, Time, VolumeId};
use std::cmp::Reverse;
use std::collections::BTreeMap;

const PROBLEM_CHARS_MAX: usize = 200;
const CLIENTS_LISTED_MAX: usize = 100;

/// The problems that clients have reported lately, each with when it came.
#[derive(Debug, Default)]
pub(crate) struct ClientReports(BTreeMap<VolumeId, (Generation, Time, v1::ClientReport)>);

impl ClientReports {
    pub(crate) fn on_report(
        &mut self,
        now: Time,
        (volume, generation): (VolumeId, Generation),
        report: Option<&v1::ClientReport>,
    ) {
        match report.filter(|report| !report.problem.is_empty()) {
            Some(v1::ClientReport { problem, since_millis, .. }) => {
                let problem = problem
                    .chars()
                    .filter(|letter| !letter.is_control())
                    .take(PROBLEM_CHARS_MAX)
                    .collect();
                self.0.insert(
                    volume,
                    (
                        generation,
                        now,
                        v1::ClientReport { problem, since_millis: *since_millis, activity: None },
                    ),
                )
            }
            None => self.0.remove(&volume),
        };
    }

    pub(crate) fn forget_silent(&mut self, now: Time) {
        self.0.retain(|_, (_, heard, _)| now.since(*heard) < CLIENT_SILENT_AFTER);
    }

    fn of(&self, now: Time, volume: &VolumeRecord) -> Option<v1::ClientReport> {
        let (_, heard, report) =
            self.0.get(&volume.id).filter(|(generation, ..)| *generation == volume.generation)?;
        Some(v1::ClientReport {
            since_millis: report.since_millis.saturating_add(millis(now.since(*heard))),
            ..report.clone()
        })
    }

    pub(crate) fn troubled_clients(&self, zone: &Zone, now: Now) -> Vec<v1::TroubledClient> {
        let client = |id: &VolumeId| {
            let volume = zone.state.listed_volume(*id)?;
            Some(v1::TroubledClient {
                report: Some(self.of(now.time, volume)?),
                client_name: volume.attachment.as_ref()?.client_name.clone(),
                volume: if volume.name.is_empty() { id.to_string() } else { volume.name.clone() },
            })
        };
        self.0.keys().filter_map(client).take(CLIENTS_LISTED_MAX).collect()
    }

    pub(crate) fn get_volume_health(
        &self,
        zone: &Zone,
        capacity_watch: &CapacityWatch,
        now: Now,
        request: &v1::GetVolumeHealthRequest,
    ) -> Result<CallStep, ApiError> {
        Ok(CallStep::Done(Reply::GetVolumeHealth(self.volume_health(
            zone,
            capacity_watch,
            now,
            &request.volume,
        )?)))
    }

    pub(super) fn volume_health(
        &self,
        zone: &Zone,
        capacity_watch: &CapacityWatch,
        now: Now,
        volume: &str,
    ) -> Result<v1::GetVolumeHealthResponse, ApiError> {
        let record = zone.find(volume)?.clone();
        let mut findings: Vec<_> =
            merged(findings_of_chunks(zone, capacity_watch, now, record.id)?).collect();
        findings.extend(finding_of_parent(zone, now, &record));
        let (zone_millis, volume) =
            (zone.command_millis(now), View::new(now, zone).whole_volume(&record));
        if let Some(waits) =
            volume.attachment.as_ref().and_then(|attachment| attachment.waits.clone())
        {
            findings.push(finding(
                Condition::Impaired,
                waits.cause,
                waits.since_millis,
                &waits.next_action,
            ));
        }
        if let Some(restore) =
            volume.restore.as_ref().filter(|restore| !restore.waits_for.is_empty())
        {
            let cause = format!("its restore waits: {}", restore.waits_for);
            findings.push(finding(
                Condition::Impaired,
                cause,
                0,
                "requests for absent data wait until the cause is removed",
            ));
        }
        findings.extend(volume.revert.iter().map(|revert| {
            finding(Condition::Impaired, revert.description.clone(), 0, &revert.next_action)
        }));
        if let Some(first) = volume.at_risk.iter().map(|risk| risk.at_unix_millis).min() {
            let cause = format!(
                "{} may have lost writes in a salvage",
                counted(volume.chunks_at_risk, "chunk", "chunks")
            );
            let next = "check its data, then run `ashlar volume salvage --acknowledge`";
            findings.push(finding(
                Condition::Degraded,
                cause,
                zone_millis.saturating_sub(first),
                next,
            ));
        }
        let report = self.of(now.time, &record);
        let (client, of_client) =
            volume.attachment.map(|attachment| of_client(&attachment, report)).unwrap_or_default();
        let has_cause = findings.iter().any(|finding| finding.condition() == Condition::Impaired);
        findings.extend(of_client.map(|symptom| match symptom.condition() {
            Condition::Impaired if has_cause => {
                v1::VolumeFinding { next_action: "it goes on once the zone does".into(), ..symptom }
            }
            _ => symptom,
        }));
        findings.extend(finding_of_doubt(zone, now, record.id).filter(|_| !has_cause));
        // Among equals, the zone's causes stay before the client's symptom.
        findings.sort_by_key(|finding| Reverse(finding.condition));
        let condition = findings.first().map_or(Condition::Ok.into(), |worst| worst.condition);
        let project = ashlar_types::project::project_of(&record.name).unwrap_or_default();
        let notice = zone.notice_board().newest(Some(project), zone_millis).cloned();
        Ok(v1::GetVolumeHealthResponse {
            notice,
            volume_id: volume.id,
            condition,
            findings,
            client,
            revision: None,
        })
    }
}

fn finding(
    condition: Condition,
    cause: String,
    since_millis: u64,
    next: &str,
) -> v1::VolumeFinding {
    v1::VolumeFinding {
        condition: condition.into(),
        cause,
        since_millis,
        left_millis: 0,
        next_action: next.to_owned(),
    }
}

/// Merges the findings of single chunks that have the same cause. The time left is known only if it is for each.
fn merged(of_chunks: Vec<v1::VolumeFinding>) -> impl Iterator<Item = v1::VolumeFinding> {
    let mut groups: BTreeMap<(i32, String), (usize, v1::VolumeFinding)> = BTreeMap::new();
    for one in of_chunks {
        let (chunks, group) =
            groups.entry((one.condition, one.cause.clone())).or_insert((0, one.clone()));
        *chunks += 1;
        group.since_millis = group.since_millis.max(one.since_millis);
        group.left_millis = if group.left_millis.min(one.left_millis) == 0 {
            0
        } else {
            group.left_millis.max(one.left_millis)
        };
    }
    groups.into_values().map(|(chunks, group)| v1::VolumeFinding {
        cause: format!("{}: {}", counted(chunks, "chunk", "chunks"), group.cause),
        ..group
    })
}

fn finding_of_parent(zone: &Zone, now: Now, clone: &VolumeRecord) -> Option<v1::VolumeFinding> {
    if let Some(how) = broken_link(zone, clone.id) {
        let next = "`ashlar volume adopt` may find its parent; otherwise restore it from a backup";
        return Some(finding(Condition::Impaired, format!("it {how}"), 0, next));
    }
    let (parent, counts) = View::new(now, zone).parent_counts(clone)?;
    let (condition, how) = match (counts.stuck, counts.degraded) {
        (0, 0) => return None,
        (0, _) => (Condition::Degraded, "lacks replicas"),
        _ => (Condition::Impaired, "has stuck chunks"),
    };
    let cause = format!("its parent {}, whose data it shares, {how}", parent.id);
    Some(finding(condition, cause, 0, "see `ashlar status`"))
}

/// No chunk is known to be stuck while its primary is only silent, as all are just after an election.
fn finding_of_doubt(zone: &Zone, now: Now, id: VolumeId) -> Option<v1::VolumeFinding> {
    let verdicts = liveness::evaluate_nodes(now.time, &zone.state, zone.observations()?);
    let mut primaries = zone.state.volume_configs(id).map(|config| config.primary.node);
    let node = primaries.find(|node| {
        !matches!(verdicts.get(node), Some(Verdict::Up { .. } | Verdict::Relayed { .. }))
    })?;
    let cause = format!("{node} has a primary of it, and does not answer");
    Some(finding(
        Condition::Unknown,
        cause,
        0,
        "within seconds it answers, or is replaced if that is possible",
    ))
}

/// One for each of the first thousand chunks that lack replicas, and of the hundred that are stuck longest.
fn findings_of_chunks(
    zone: &Zone,
    capacity_watch: &CapacityWatch,
    now: Now,
    id: VolumeId,
) -> Result<Vec<v1::VolumeFinding>, ApiError> {
    let request = v1::ListRemirrorsRequest { volume: id.to_string(), ..Default::default() };
    let mut found: BTreeMap<u32, v1::VolumeFinding> = BTreeMap::new();
    for chunk in remirrors(zone, now, &request)?.remirrors {
        let degraded =
            finding(Condition::Degraded, chunk.cause, chunk.since_millis, &chunk.next_action);
        found.insert(
            chunk.first_chunk,
            v1::VolumeFinding { left_millis: chunk.left_millis, ..degraded },
        );
    }
    let view = View::new(now, zone).of_last_scan(id);
    for stuck in view.longest_stuck().into_iter().filter(|stuck| stuck.since_millis >= AFTER_MILLIS)
    {
        let index = stuck.chunk.unwrap_or_default().index;
        let left_millis = found.get(&index).map_or(0, |degraded| degraded.left_millis);
        let impaired =
            finding(Condition::Impaired, stuck.cause, stuck.since_millis, &stuck.next_action);
        found.insert(index, v1::VolumeFinding { left_millis, ..impaired });
    }
    let prefix = format!("{id}/");
    for chunk in capacity_watch.lost_chunks() {
        if let Some(Ok(index)) = chunk.strip_prefix(&prefix).map(str::parse) {
            let cause = "no replica can read some blocks".to_owned();
            found.insert(index, finding(Condition::Impaired, cause, 0, LOST_BLOCKS_REMEDY));
        }
    }
    Ok(found.into_values().collect())
}

/// What the client sees, and the finding if that is a problem.
fn of_client(
    attachment: &v1::Attachment,
    report: Option<v1::ClientReport>,
) -> (String, Option<v1::VolumeFinding>) {
    let name = &attachment.client_name;
    let next = "run `ashlar doctor` on the client's host";
    if let Some(v1::ClientReport { problem, since_millis, .. }) = report {
        let text = format!("{name} reports: {problem}");
        return (text.clone(), Some(finding(Condition::Impaired, text, since_millis, next)));
    }
    if let Some(silence) = client_silence(attachment) {
        let text = format!("{name} is down, or cut off from the control plane");
        return (text.clone(), Some(finding(Condition::Unknown, text, silence, next)));
    }
    match attachment.heard_millis_ago {
        Some(ago) => (format!("{name} reported no problem {} ago", age(ago)), None),
        None => (format!("{name} has not reported yet"), None),
    }
}

//! Shows the zone's failing health checks as events of Kubernetes, on the leader's pod.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ashlar_admin::Failure;
use ashlar_admin::connect::unix_millis;
use ashlar_proto::v1;
use serde_json::json;

use super::StoragePod;
use super::zone::ZoneSurvey;
use crate::api::variable;

/// Kubernetes forgets an event after an hour, so a lasting problem is posted again.
const REPEAT_EVERY: Duration = Duration::from_secs(30 * 60);
/// A check is posted once it has failed for this long. A new leader fails some until it has heard of all nodes.
const POST_AFTER: Duration = Duration::from_secs(8);

/// The checks that fail, by their codes.
#[derive(Debug, Default)]
pub(super) struct HealthEvents(BTreeMap<String, FailingCheck>);

#[derive(Debug)]
struct FailingCheck {
    since: Instant,
    /// The outcome in its last event, and the time of that event.
    posted: Option<(v1::HealthOutcome, Instant)>,
}

impl StoragePod {
    pub(super) fn post_health(&mut self, zone: &ZoneSurvey) -> Result<(), Failure> {
        let answer = zone.control.ask("get the zone's health", &v1::GetHealthRequest::default())?;
        let mut checks = answer.health.unwrap_or_default().checks;
        checks.retain(|check| {
            check.outcome() != v1::HealthOutcome::Ok && !check.risk && !check.muted
        });
        let mut before = std::mem::take(&mut self.leader.events.0);
        for check in checks {
            let new = || FailingCheck { since: Instant::now(), posted: None };
            let mut failing = before.remove(&check.code).unwrap_or_else(new);
            let is_known = |(outcome, at): (v1::HealthOutcome, Instant)| {
                outcome == check.outcome() && at.elapsed() < REPEAT_EVERY
            };
            if failing.since.elapsed() > POST_AFTER && !failing.posted.is_some_and(is_known) {
                let message = format!("{}; {}. Next: {}", check.cause, check.effect, check.remedy);
                self.post_event("Warning", &check.code, &message)?;
                failing.posted = Some((check.outcome(), Instant::now()));
            }
            self.leader.events.0.insert(check.code, failing);
        }
        before.retain(|_, passed| passed.posted.is_some());
        before.keys().try_for_each(|code| self.post_event("Normal", code, "the check passes again"))
    }

    fn post_event(&self, kind: &str, reason: &str, message: &str) -> Result<(), Failure> {
        let now = chrono::DateTime::from_timestamp_millis(unix_millis().cast_signed())
            .unwrap_or_default();
        let now = now.to_rfc3339_opts(chrono::SecondsFormat::Secs, true);
        let event = json!({
            "metadata": { "generateName": format!("{}.", self.pod) },
            "involvedObject": {
                "apiVersion": "v1",
                "kind": "Pod",
                "namespace": self.api.namespace(),
                "name": self.pod,
                "uid": variable("ASHLAR_POD_UID")?,
            },
            "type": kind,
            "reason": reason,
            "message": message,
            "source": { "component": "ashlar" },
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        });
        self.api.create(&self.api.path("api/v1", "events"), &event)
    }
}

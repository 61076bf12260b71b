//! `ashlar volume health`: prints the answer of `GetVolumeHealth`.

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::connect::{ZoneClient, block_on};
use ashlar_cli_base::duration::age;
use ashlar_cli_base::render::{Renderer, Show};
use ashlar_env::printable;
use ashlar_proto::v1;
use serde::Serialize;

#[derive(Debug, Serialize)]
pub(crate) struct VolumeHealthView {
    volume_id: String,
    health: &'static str,
    /// The worst first.
    findings: Vec<FindingView>,
    /// Null if it is not attached.
    client: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    notice: Option<crate::commands::incident::NoticeView>,
}

#[derive(Debug, Serialize)]
struct FindingView {
    health: &'static str,
    cause: String,
    since_millis: u64,
    /// Until `next_action` has happened; null if unknown.
    left_millis: Option<u64>,
    next_action: String,
}

pub(crate) const fn word(condition: v1::VolumeCondition) -> &'static str {
    match condition {
        v1::VolumeCondition::Ok => "ok",
        v1::VolumeCondition::Unknown | v1::VolumeCondition::Unspecified => "unknown",
        v1::VolumeCondition::Degraded => "degraded",
        v1::VolumeCondition::Impaired => "impaired",
    }
}

pub(super) fn run(zone: &ZoneClient, volume: &str, output: &Renderer) -> Result<(), Failure> {
    let answer = block_on(zone.admin().volume_health(volume))?;
    let condition = answer.condition();
    output.show(&VolumeHealthView::from(answer))?;
    match condition {
        v1::VolumeCondition::Impaired => {
            Err(Failure::new(FailureKind::Error, format!("volume {volume} is impaired")))
        }
        _serves => Ok(()),
    }
}

impl From<v1::GetVolumeHealthResponse> for VolumeHealthView {
    fn from(answer: v1::GetVolumeHealthResponse) -> Self {
        let condition = answer.condition();
        let finding = |finding: v1::VolumeFinding| FindingView {
            health: word(finding.condition()),
            cause: finding.cause,
            since_millis: finding.since_millis,
            left_millis: Some(finding.left_millis).filter(|left| *left > 0),
            next_action: finding.next_action,
        };
        Self {
            notice: answer.notice.map(Into::into),
            volume_id: answer.volume_id,
            health: word(condition),
            findings: answer.findings.into_iter().map(finding).collect(),
            client: Some(answer.client).filter(|client| !client.is_empty()),
        }
    }
}

impl Show for VolumeHealthView {
    fn table(&self) -> String {
        let mut lines = vec![self.health.to_owned()];
        for FindingView { health, cause, since_millis, left_millis, next_action } in &self.findings
        {
            let (cause, next_action) = (printable::line(cause), printable::line(next_action));
            let left = left_millis
                .map(|left| format!(", in about {}", age(left.max(1_000))))
                .unwrap_or_default();
            lines.push(format!(
                "{health} for {}: {cause}\n  next{left}: {next_action}",
                age(*since_millis)
            ));
        }
        if self.findings.iter().all(|finding| Some(&finding.cause) != self.client.as_ref()) {
            lines.push(format!(
                "client: {}",
                printable::line(self.client.as_deref().unwrap_or("none"))
            ));
        }
        lines.extend(self.notice.iter().map(Show::table));
        lines.join("\n")
    }
}

//! Checks of what operators do to a zone on purpose: network changes and drills.

use super::words::age;
use super::{risk, warning};
use ashlar_proto::v1;

pub(crate) fn fault_words(process: &str, kind: i32) -> String {
    let what = match v1::FaultKind::try_from(kind).unwrap_or_default() {
        v1::FaultKind::Pause => "a pause",
        v1::FaultKind::Restart => "a restart",
        v1::FaultKind::CutPrimary => "a cut of the primary network",
        v1::FaultKind::CutReplication => "a cut of the replication network",
        v1::FaultKind::Unspecified => "a fault",
    };
    format!("{what} of {process}")
}

pub(super) fn checks(gathered: &v1::ZoneHealth) -> Vec<v1::HealthCheck> {
    let (mut checks, code) = (Vec::new(), "ZONE_NETWORK_CHANGE");
    let v1::NetworkTurn { host, left_millis, stopped, .. } =
        gathered.network_turn.clone().unwrap_or_default();
    if !stopped.is_empty() {
        checks.push(warning(
            code,
            stopped,
            "check that host's network, then run `ashlar network change --resume`",
        ));
    } else if left_millis > 0 {
        checks.push(risk(warning(
            code,
            format!("{host} is changing its network"),
            format!("wait up to {}", age(left_millis)),
        )));
    }
    let faults: Vec<_> =
        gathered.faults.iter().map(|one| fault_words(&one.process, one.kind)).collect();
    if let Some(left) = gathered.faults.iter().map(|one| one.left_millis).max() {
        let remedy = format!(
            "wait up to {}, or run `ashlar config set drills.fault_seconds_max 0`",
            age(left)
        );
        checks.push(risk(warning(
            "ZONE_DRILL",
            format!("an admin has ordered {}", faults.join(", ")),
            remedy,
        )));
    }
    checks
}

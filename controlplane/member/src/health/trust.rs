//! Checks of certificates, revocations and the authority.

use super::words::date;
use super::{check, warning};
use ashlar_proto::v1;
use ashlar_tls::RotationStage;

pub(super) fn checks(trust: &v1::TrustSummary, now: u64) -> Vec<v1::HealthCheck> {
    let shown = |one: &v1::CertificateHolder| {
        let verb = if one.expires_unix_millis < now { "expired" } else { "expires" };
        format!("the certificate of {} {verb} at {}", one.name, date(one.expires_unix_millis))
    };
    let expiring: Vec<String> = trust.expiring.iter().map(shown).collect();
    let plain = trust.allows_plain.then(|| "connections without TLS are still accepted".to_owned());
    let remedy = "`ashlar --tls-dir FOLDER cert renew` on its host, or issue a new one; `ashlar cert revoke NAME` if it is not needed";
    let mut checks = vec![
        check("ZONE_CERTIFICATES", &expiring, "all certificates in use are current", remedy),
        check(
            "ZONE_TLS_REQUIRED",
            plain.as_slice(),
            "every connection needs a certificate",
            "ashlar cluster secure --finish",
        ),
    ];
    if !trust.zones_behind.is_empty() {
        let found = format!("zone {} may lack revocations", trust.zones_behind.join(", "));
        let remedy = "it fetches them once it has a leader and reaches another zone; below feature level 4, repeat `ashlar cert revoke`";
        checks.push(warning("ZONE_REVOCATIONS", found, remedy));
    }
    if RotationStage::of(trust.authority_step) != RotationStage::Done {
        checks.push(warning(
            "ZONE_AUTHORITY",
            "the authority is being replaced",
            "`ashlar cert rotate` finishes that",
        ));
    }
    checks
}

//! The calls about certificates that the installer shares with `ashlar cert`.

use std::io;

use ashlar_admin::connect::{ZoneClient, client_token};
use ashlar_admin::{Failure, FailureKind};
use ashlar_proto::v1;
use ashlar_tls::{
    AuthorityList, CertificateAuthority, KeyRequest, Role, Subject, TlsFile, TlsFolder, TrustPolicy,
};

/// Gives a folder a new key and its certificate. The key never leaves this host.
///
/// # Errors
/// If the zone refuses, with its reason. A conflict without a reason: the folder belongs to another installation.
pub fn issue(
    control: &ZoneClient,
    folder: &TlsFolder,
    request: v1::IssueCertificateRequest,
) -> Result<(), Failure> {
    let what = format!("get a certificate for {}", request.name);
    let failed = |error: io::Error| Failure::new(FailureKind::Error, &what).because(error);
    // First, or the zone would list and wait for a certificate that nobody has.
    let nearest = std::path::absolute(&folder.0).map_err(failed)?;
    tempfile::tempfile_in(nearest.ancestors().find(|path| path.exists()).unwrap_or(&nearest))
        .map_err(|error| {
            Failure::new(FailureKind::Usage, &what)
                .because(format!("{folder} is no folder that this user can write: {error}"))
        })?;
    let key = KeyRequest::generate().map_err(failed)?;
    // No daemon or timer would tell such a folder when the move to TLS is over.
    let is_for_commands = request.token.is_empty()
        && request.name.parse().is_ok_and(|subject: Subject| {
            matches!(subject.role(), Role::Viewer | Role::Operator | Role::Admin)
        });
    let answer =
        control.ask(&what, &v1::IssueCertificateRequest { csr: key.csr.clone(), ..request })?;
    if folder.read(TlsFile::Authorities).map_err(failed)?.is_some_and(|known| {
        let [theirs, ours] = [&answer.authorities, &known].map(|text| AuthorityList::read(text));
        !theirs.follows(&ours)
    }) {
        return Err(Failure::new(FailureKind::Conflict, &what)
            .because(format!("{folder} belongs to another installation")));
    }
    if !answer.authority_key.is_empty() {
        let authority =
            CertificateAuthority::from_pem(answer.authorities.clone(), answer.authority_key);
        authority.and_then(|authority| authority.save(folder)).map_err(failed)?;
    }
    let mut policy = answer.trust.unwrap_or_default().applied_to(TrustPolicy::default());
    policy.allows_plain &= !is_for_commands;
    folder.install(&answer.authorities, &policy, &key, &answer.certificate).map_err(failed)
}

/// Makes the change in every zone that answers, and fails if one does not. Returns the zones.
///
/// # Errors
/// The failures of all zones, as one.
pub(crate) fn set_trust(
    control: &ZoneClient,
    what: &str,
    request: &v1::SetTrustRequest,
) -> Result<Vec<String>, Failure> {
    let zones = super::zones(control)?;
    let set = |zone: &String| {
        let request = v1::SetTrustRequest {
            zone: zone.clone(),
            client_token: client_token(),
            ..request.clone()
        };
        control.ask(&format!("{what} in zone {zone}"), &request).err()
    };
    zones.iter().filter_map(set).reduce(|first, other| first.because(other)).map_or(Ok(zones), Err)
}

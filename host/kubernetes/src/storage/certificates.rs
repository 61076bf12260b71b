//! Keeps the certificates valid that no server renews: that of the host's commands, and those in the release's secrets.

use std::time::Duration;

use ashlar_admin::connect::{block_on, unix_millis};
use ashlar_admin::{Failure, FailureKind};
use ashlar_install::pod;
use ashlar_proto::keeper::CertificateKeeper;
use ashlar_proto::v1;
use ashlar_tls::{Credentials, RotationStage, TlsFile, TlsFolder};

use super::StoragePod;
use super::zone::ZoneSurvey;
use crate::at;
use crate::driver::{ENDPOINT_KEY, SECRET_FILES};

/// The end of each secret's name, and the holder of its certificate.
const SECRETS: [(&str, &str); 2] =
    [("client", "client/kubernetes"), ("viewer", "viewer/prometheus")];
/// The name by which Prometheus checks every server of metrics. The node plugin serves its own with the driver's certificate.
const SERVER_NAME: &str = "localhost";
const RENEW_EVERY: Duration = Duration::from_secs(10);

/// Renews the certificate if that is due, and takes up a new authority.
fn refresh(folder: &TlsFolder, zone: &ZoneSurvey) -> Result<(), Failure> {
    let mut keeper =
        CertificateKeeper::new(Credentials::open(folder.0.clone(), true), zone.addresses());
    let failed =
        |error| Failure::new(FailureKind::Unavailable, "renew a certificate").because(error);
    block_on(async { keeper.refresh().await.map_err(failed) })
}

pub(super) fn renew_own(zone: &ZoneSurvey) -> Result<(), Failure> {
    let folder = pod::commands_tls_folder();
    if folder.take_turn(RENEW_EVERY) { refresh(&folder, zone) } else { Ok(()) }
}

/// Whether the zone still accepts the certificate in this folder, by what this host knows of its authorities and
/// revocations.
fn is_accepted(folder: &TlsFolder) -> bool {
    let host = Credentials::open(pod::commands_tls_folder().0, true);
    let held = Credentials::open(folder.0.clone(), true);
    let authorities = host.authorities();
    let is_rotating = RotationStage::of(authorities.step) != RotationStage::Done;
    held.own().ok().flatten().is_some_and(|own| {
        own.expires_millis > unix_millis()
            && own.hosts.iter().any(|host| host == SERVER_NAME)
            && !host.policy().revokes(own.subject.name(), own.since_millis)
            && authorities.follows(&held.authorities())
            && (is_rotating || !authorities.has_replaced(&own.authority))
    })
}

impl StoragePod {
    /// Gives the driver and Prometheus a valid certificate each, and the driver the addresses of the members.
    pub(super) fn publish_certificates(&self, zone: &ZoneSurvey) -> Result<(), Failure> {
        for (purpose, holder) in SECRETS {
            let mut secret = self.api.secret(&format!("{}-{purpose}", self.options.release))?;
            let scratch = tempfile::tempdir().map_err(at("a temporary folder"))?;
            let mut folder = TlsFolder(scratch.path().join("present"));
            for file in SECRET_FILES {
                let text = secret.data.get(file.name());
                text.map(|text| folder.write(file, text)).transpose().map_err(at(&folder.0))?;
            }
            if is_accepted(&folder) {
                refresh(&folder, zone)?;
            } else {
                tracing::info!(
                    holder,
                    "issuing a certificate, because its secret has no valid one"
                );
                folder = TlsFolder(scratch.path().join("new"));
                let request = v1::IssueCertificateRequest {
                    name: holder.to_owned(),
                    hosts: vec![SERVER_NAME.to_owned()],
                    ..Default::default()
                };
                ashlar_install::trust::issue(&zone.control, &folder, request)?;
            }
            let entry = |file: TlsFile| {
                Ok((file.name().to_owned(), folder.read(file).map_err(at(&folder.0))?))
            };
            let mut changes =
                SECRET_FILES.map(entry).into_iter().collect::<Result<Vec<_>, Failure>>()?;
            changes.push((ENDPOINT_KEY.to_owned(), Some(zone.addresses().join(","))));
            self.api.update(&mut secret, changes)?;
        }
        Ok(())
    }
}

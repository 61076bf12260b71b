//! What Ashlar reads from a certificate.
//!
//! The holder is named by a URI among the alternative names: `ashlar://NAME`, optionally with `?since=MILLIS`,
//! `&renews` and `&life=MILLIS`. Host names are only for other programs; Ashlar checks the role, so addresses may change.

use crate::{Subject, invalid};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::io;
use std::net::IpAddr;
use std::time::Duration;
use x509_parser::extensions::GeneralName;

/// Renewal begins after a third of it, so a control plane may be down for 60 days.
pub const CERTIFICATE_LIFE: Duration = Duration::from_secs(90 * 24 * 3_600);
/// A certificate is valid from this long before it is issued, for hosts whose clock is behind.
pub(crate) const BACKDATED: Duration = Duration::from_secs(3_600);

const SCHEME: &str = "ashlar://";

/// The content of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateTerms {
    /// Its holder.
    pub subject: Subject,
    /// Revocations from this time on cover it. Renewals keep it. 0 if another authority has left it out.
    pub since_millis: u64,
    /// Whether the holder may renew it.
    pub renews: bool,
    /// Milliseconds since 1970.
    pub expires_millis: u64,
    /// From its issue to its expiry.
    pub life: Duration,
    /// Host names and IP addresses.
    pub hosts: Vec<String>,
    /// As `SubjectPublicKeyInfo`.
    pub public_key: Vec<u8>,
    /// When other programs begin to accept it, in milliseconds since 1970.
    pub begins_millis: u64,
    /// The name of the authority that has signed it.
    pub authority: String,
}

pub(crate) fn common_name(name: &x509_parser::x509::X509Name<'_>) -> String {
    let common = name.iter_common_name().find_map(|part| part.as_str().ok());
    common.map_or_else(|| name.to_string(), str::to_owned)
}

impl CertificateTerms {
    /// Terms that begin now, for the usual life. The public key is missing.
    #[must_use]
    pub fn new(subject: Subject, hosts: Vec<String>) -> Self {
        let since_millis = crate::now_millis();
        Self {
            subject,
            since_millis,
            renews: true,
            expires_millis: 0,
            life: CERTIFICATE_LIFE,
            hosts,
            public_key: Vec::new(),
            begins_millis: 0,
            authority: String::new(),
        }
    }

    /// Whether the holder should renew it now.
    #[must_use]
    pub fn is_due(&self) -> bool {
        let now = crate::now_millis();
        let left = Duration::from_millis(self.expires_millis.saturating_sub(now));
        self.renews && (left < self.life * 2 / 3 || now < self.begins_millis)
    }

    /// Tells the certificates of one name apart. Renewals keep it.
    #[must_use]
    pub fn key_id(&self) -> String {
        crate::short_digest(&self.public_key)
    }

    /// Reads the first certificate in PEM, without checking its signature.
    ///
    /// # Errors
    /// It is malformed, or not for Ashlar.
    pub fn from_pem(text: &str) -> io::Result<Self> {
        Self::read(&CertificateDer::from_pem_slice(text.as_bytes()).map_err(invalid)?)
    }

    pub(crate) fn uri(&self) -> String {
        format!(
            "{SCHEME}{}?since={}{}&life={}",
            self.subject,
            self.since_millis,
            if self.renews { "&renews" } else { "" },
            self.life.as_millis()
        )
    }

    /// Does not check the signature.
    pub(crate) fn read(der: &[u8]) -> io::Result<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).map_err(invalid)?;
        let names = certificate.subject_alternative_name().map_err(invalid)?;
        let (mut uris, mut hosts) = (Vec::new(), Vec::new());
        for name in names.iter().flat_map(|names| &names.value.general_names) {
            match name {
                GeneralName::URI(uri) => uris.extend(uri.strip_prefix(SCHEME)),
                GeneralName::DNSName(host) => hosts.push((*host).to_owned()),
                GeneralName::IPAddress(bytes) => {
                    let v6 = |_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from);
                    hosts.extend(
                        <[u8; 4]>::try_from(*bytes)
                            .map(IpAddr::from)
                            .or_else(v6)
                            .map(|ip| ip.to_string()),
                    );
                }
                _ => {}
            }
        }
        let [uri] = uris[..] else {
            return Err(invalid(format!(
                "it needs one alternative name of the form URI:{SCHEME}ROLE/NAME"
            )));
        };
        let (name, query) = uri.split_once('?').unwrap_or((uri, ""));
        let millis = |time: x509_parser::time::ASN1Time| {
            u64::try_from(time.timestamp()).unwrap_or(0) * 1_000
        };
        let (begins, expires_millis) =
            (millis(certificate.validity().not_before), millis(certificate.validity().not_after));
        let number = |key| query.split('&').find_map(|part| part.strip_prefix(key)?.parse().ok());
        let since = number("since=");
        let valid_for = Duration::from_millis(expires_millis.saturating_sub(begins))
            .saturating_sub(since.map_or(Duration::ZERO, |_| BACKDATED));
        Ok(Self {
            subject: name.parse().map_err(invalid)?,
            since_millis: since.unwrap_or(0),
            renews: query.split('&').any(|part| part == "renews"),
            expires_millis,
            life: number("life=").map_or(valid_for, Duration::from_millis),
            begins_millis: begins,
            authority: common_name(certificate.issuer()),
            hosts,
            public_key: certificate.public_key().raw.to_vec(),
        })
    }
}

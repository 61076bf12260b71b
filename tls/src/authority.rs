//! The certificate authority, whose key every member has. It signs certificates and tokens.

use crate::certificate::{BACKDATED, common_name};
use crate::token::{Fingerprint, fingerprint};
use crate::{CertificateTerms, JoinToken, TlsFile, TlsFolder, TrustPolicy, invalid, now_millis};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, CidrSubnet,
    DistinguishedName, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, NameConstraints, PublicKeyData, SanType, SubjectPublicKeyInfo,
};
use ring::hmac;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateSigningRequestDer};
use std::time::Duration;
use std::{fmt, io};
use x509_parser::prelude::{FromDer, X509CertificationRequest};

const AUTHORITY_LIFE: Duration = Duration::from_secs(30 * 365 * 24 * 3_600);

/// Signs with the key of one certificate in `ca.crt`.
pub struct CertificateAuthority {
    /// The content of `ca.crt`.
    pub certificates: String,
    /// The content of `ca.key`.
    pub key: String,
    pub(crate) own: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

impl fmt::Debug for CertificateAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertificateAuthority").finish_non_exhaustive()
    }
}

fn parameters(name: &str, hosts: Vec<String>, life: Duration) -> io::Result<CertificateParams> {
    let mut parameters = CertificateParams::new(hosts).map_err(invalid)?;
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(now_millis());
    (parameters.not_before, parameters.not_after) =
        (now - BACKDATED, now + life.min(AUTHORITY_LIFE));
    // By default it follows from the key, which a renewal keeps.
    parameters.serial_number = Some(random()?.to_vec().into());
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name.get(..64).unwrap_or(name));
    Ok(parameters)
}

fn of_authority(name: &str) -> io::Result<CertificateParams> {
    let mut parameters = parameters(name, Vec::new(), AUTHORITY_LIFE)?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(parameters)
}

fn random() -> io::Result<[u8; 16]> {
    Ok(ring::rand::generate(&ring::rand::SystemRandom::new())
        .map_err(|_| invalid("no random numbers"))?
        .expose())
}

impl CertificateAuthority {
    /// A new authority.
    ///
    /// # Errors
    /// The host has no random numbers.
    pub fn generate() -> io::Result<Self> {
        let name = format!("Ashlar CA {:032x}", u128::from_le_bytes(random()?));
        let parameters = of_authority(&name)?;
        let key = KeyPair::generate().map_err(invalid)?;
        Self::from_pem(parameters.self_signed(&key).map_err(invalid)?.pem(), key.serialize_pem())
    }

    /// The authority with these files.
    ///
    /// # Errors
    /// One is malformed, or they do not belong together.
    pub fn from_pem(certificates: String, key: String) -> io::Result<Self> {
        let pair = KeyPair::from_pem(&key).map_err(invalid)?;
        let fits = |der: &CertificateDer<'_>| {
            x509_parser::parse_x509_certificate(der)
                .is_ok_and(|(_, one)| one.public_key().raw == pair.subject_public_key_info())
        };
        let own = CertificateDer::pem_slice_iter(certificates.as_bytes())
            .map_while(Result::ok)
            .find(fits);
        let own = own.ok_or_else(|| invalid("ca.key is not the key of a certificate in ca.crt"))?;
        Ok(Self {
            issuer: Issuer::from_ca_cert_der(&own, pair).map_err(invalid)?,
            own,
            certificates,
            key,
        })
    }

    /// The authority in a folder; a new one if it has none.
    ///
    /// # Errors
    /// The folder cannot be used.
    pub fn found(folder: &TlsFolder) -> io::Result<Self> {
        if let Some(certificates) = folder.read(TlsFile::Authorities)? {
            let key = folder.read(TlsFile::AuthorityKey)?;
            return Self::from_pem(
                certificates,
                key.ok_or_else(|| invalid(format!("{folder} has a ca.crt without its ca.key")))?,
            );
        }
        let authority = Self::generate()?;
        authority.save(folder)?;
        Ok(authority)
    }

    /// Writes both files.
    ///
    /// # Errors
    /// The folder cannot be used.
    pub fn save(&self, folder: &TlsFolder) -> io::Result<()> {
        folder.write(TlsFile::AuthorityKey, &self.key)?;
        folder.write(TlsFile::Authorities, &self.certificates)
    }

    /// The authority's certificate for browsers: the same name and key, but only for these hosts and loopback.
    ///
    /// # Errors
    /// A host name is malformed.
    pub fn constrained_to(&self, hosts: &[String]) -> io::Result<String> {
        let (_, own) = x509_parser::parse_x509_certificate(&self.own).map_err(invalid)?;
        let subtree = |host: &str| match host.parse::<std::net::IpAddr>() {
            Ok(ip) => GeneralSubtree::IpAddress(CidrSubnet::from_addr_prefix(
                ip,
                if ip.is_ipv4() { 32 } else { 128 },
            )),
            Err(_) => GeneralSubtree::DnsName(host.to_owned()),
        };
        // A kind of name that is not listed would be unconstrained.
        let hosts: std::collections::BTreeSet<_> =
            hosts.iter().map(String::as_str).chain(["localhost", "127.0.0.1"]).collect();
        let permitted_subtrees = hosts.into_iter().map(subtree).collect();
        let mut parameters = of_authority(&common_name(own.subject()))?;
        parameters.name_constraints =
            Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        Ok(parameters.self_signed(self.issuer.key()).map_err(invalid)?.pem())
    }

    /// A certificate in PEM whose life begins now. A renewal never expires earlier than before, whatever the clock says.
    ///
    /// # Errors
    /// The public key or a host name is malformed.
    pub fn sign(&self, terms: &CertificateTerms) -> io::Result<String> {
        let mut parameters = parameters(terms.subject.name(), terms.hosts.clone(), terms.life)?;
        parameters.not_after = parameters
            .not_after
            .max(rcgen::date_time_ymd(1970, 1, 1) + Duration::from_millis(terms.expires_millis));
        parameters.subject_alt_names.push(SanType::URI(terms.uri().try_into().map_err(invalid)?));
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.use_authority_key_identifier_extension = true;
        // No key usage: QEMU would demand key encipherment, which such a key cannot do.
        parameters.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = SubjectPublicKeyInfo::from_der(&terms.public_key).map_err(invalid)?;
        Ok(parameters.signed_by(&key, &self.issuer).map_err(invalid)?.pem())
    }

    /// Gives a folder a new key and its certificate.
    ///
    /// # Errors
    /// A host name is malformed, or the folder cannot be used.
    pub fn equip(
        &self,
        folder: &TlsFolder,
        terms: CertificateTerms,
        policy: &TrustPolicy,
    ) -> io::Result<()> {
        let request = KeyRequest::generate()?;
        let certificate = self.sign(&CertificateTerms {
            public_key: KeyRequest::public_key(&request.csr)?,
            since_millis: terms.since_millis.max(policy.after_all()),
            ..terms
        })?;
        folder.install(&self.certificates, policy, &request, &certificate)
    }

    /// Completes a token, and returns its text.
    #[must_use]
    pub fn sign_token(&self, token: JoinToken) -> String {
        JoinToken { authority: self.fingerprint(), ..token }.text(&self.token_key())
    }

    /// The content of a token that is valid now.
    ///
    /// # Errors
    /// Why it is not.
    pub fn check_token(&self, text: &str, policy: &TrustPolicy) -> Result<JoinToken, String> {
        let token = JoinToken::verified(text, &self.token_key())
            .ok_or("the token is not from this installation, or its authority was replaced")?;
        match token.revoked_with(policy) {
            _ if token.expires_millis <= now_millis() => Err("the token has expired".to_owned()),
            Some(JoinToken::REVOKED_AS) => Err("the token is revoked".to_owned()),
            Some(name) => Err(JoinToken::revoked_words(name)),
            None => Ok(token),
        }
    }

    fn fingerprint(&self) -> Fingerprint {
        fingerprint(&self.own)
    }

    fn token_key(&self) -> hmac::Key {
        hmac::Key::new(
            hmac::HMAC_SHA256,
            &[b"ashlar token", self.issuer.key().serialized_der()].concat(),
        )
    }
}

/// A new key, and the request to certify it.
pub struct KeyRequest {
    pub(crate) key: String,
    /// PKCS #10, in PEM.
    pub csr: String,
}

impl fmt::Debug for KeyRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyRequest").finish_non_exhaustive()
    }
}

impl KeyRequest {
    /// An ECDSA P-256 key, which every TLS library takes.
    ///
    /// # Errors
    /// The host has no random numbers.
    pub fn generate() -> io::Result<Self> {
        let key = KeyPair::generate().map_err(invalid)?;
        let csr =
            CertificateParams::default().serialize_request(&key).and_then(|request| request.pem());
        Ok(Self { key: key.serialize_pem(), csr: csr.map_err(invalid)? })
    }

    /// The key that has signed a request. Nothing else in it counts.
    ///
    /// # Errors
    /// It is malformed.
    pub fn public_key(csr: &str) -> io::Result<Vec<u8>> {
        let der = CertificateSigningRequestDer::from_pem_slice(csr.as_bytes())
            .map_err(|_| invalid("it is no certificate request in PEM"))?;
        // This checks the signature, but takes the key's curve from the signature's hash.
        CertificateSigningRequestParams::from_der(&der).map_err(invalid)?;
        let (_, request) = X509CertificationRequest::from_der(&der).map_err(invalid)?;
        Ok(request.certification_request_info.subject_pki.raw.to_vec())
    }
}

//! The certificate authority, whose key every member has. It signs certificates and tokens.

use crate::certificate::BACKDATED;
use crate::token::{Fingerprint, fingerprint};
use crate::{CertificateTerms, JoinToken, TlsFile, TlsFolder, TrustPolicy, invalid, now_millis};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData,
    SanType, SubjectPublicKeyInfo,
};
use ring::hmac;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::time::Duration;
use std::{fmt, io};

const AUTHORITY_LIFE: Duration = Duration::from_secs(30 * 365 * 24 * 3_600);

/// Signs with the key of the first certificate in `ca.crt`.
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
        let mut parameters = parameters(&name, Vec::new(), AUTHORITY_LIFE)?;
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().map_err(invalid)?;
        Self::from_pem(parameters.self_signed(&key).map_err(invalid)?.pem(), key.serialize_pem())
    }

    /// The authority with these files.
    ///
    /// # Errors
    /// One is malformed, or they do not belong together.
    pub fn from_pem(certificates: String, key: String) -> io::Result<Self> {
        let own = CertificateDer::from_pem_slice(certificates.as_bytes()).map_err(invalid)?;
        let pair = KeyPair::from_pem(&key).map_err(invalid)?;
        if x509_parser::parse_x509_certificate(&own).map_err(invalid)?.1.public_key().raw
            != pair.subject_public_key_info()
        {
            return Err(invalid("ca.key is not the key of the first certificate in ca.crt"));
        }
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

    /// A certificate in PEM whose life begins now.
    ///
    /// # Errors
    /// The public key or a host name is malformed.
    pub fn sign(&self, terms: &CertificateTerms) -> io::Result<String> {
        let mut parameters = parameters(terms.subject.name(), terms.hosts.clone(), terms.life)?;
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
            ..terms
        })?;
        folder.install(&self.certificates, policy, &request, &certificate)
    }

    /// Completes a token, and returns its text.
    #[must_use]
    pub fn sign_token(&self, scope: String, members: Vec<String>, life: Duration) -> String {
        let since_millis = now_millis();
        let expires_millis =
            since_millis.saturating_add(u64::try_from(life.as_millis()).unwrap_or(u64::MAX));
        JoinToken { authority: self.fingerprint(), scope, members, since_millis, expires_millis }
            .text(&self.token_key())
    }

    /// The content of a token that is valid now.
    ///
    /// # Errors
    /// Why it is not.
    pub fn check_token(&self, text: &str, policy: &TrustPolicy) -> Result<JoinToken, String> {
        let token = JoinToken::verified(text, &self.token_key())
            .ok_or("the token is not from this installation")?;
        match token.expires_millis <= now_millis() {
            true => Err("the token has expired".to_owned()),
            false if policy.revokes(JoinToken::REVOKED_AS, token.since_millis) => {
                Err("the token is revoked".to_owned())
            }
            false => Ok(token),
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
        Ok(CertificateSigningRequestParams::from_pem(csr)
            .map_err(invalid)?
            .public_key
            .subject_public_key_info())
    }
}

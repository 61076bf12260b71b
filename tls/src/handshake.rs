//! Opens and accepts connections.
//!
//! The handshake only proves that the other side has the key of its certificate. Whether that is trusted is decided
//! right after it, before any data passes, so that a refused caller can be told why, and be recorded.

use crate::credentials::TrustState;
use crate::standing::{PeerProof, Standing};
use crate::token::fingerprint;
use crate::{
    AuthorityList, CertificateAuthority, CertificateTerms, Credentials, LinkProtection, Principal,
    SecuredStream, TrustPolicy, invalid,
};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring::cipher_suite};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, ClientConfig, ConfigBuilder, DigitallySignedStruct, DistinguishedName, Error,
    RootCertStore, ServerConfig, SignatureScheme,
};
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::net::TcpStream;

/// The first byte of TLS. No other protocol of Ashlar begins with it.
const HANDSHAKE_RECORD: u8 = 0x16;
const ACCEPT_WITHIN: Duration = Duration::from_secs(5);
const VERSIONS: &[&rustls::SupportedProtocolVersion] = &[&rustls::version::TLS13];

#[expect(deprecated, reason = "ring lacks post-quantum algorithms, but builds in seconds")]
static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    // The fastest first.
    let cipher_suites = vec![
        cipher_suite::TLS13_AES_128_GCM_SHA256,
        cipher_suite::TLS13_AES_256_GCM_SHA384,
        cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
    ];
    Arc::new(CryptoProvider { cipher_suites, ..rustls::crypto::ring::default_provider() })
});

pub(crate) type PeerChain = Vec<CertificateDer<'static>>;

/// A kind of connection: a stream, or a socket that its owner polls. Each must end [`Self::with`] its standing.
pub(crate) trait Securable: Sized {
    fn plain(tcp: TcpStream) -> Self;
    async fn connect(config: Arc<ClientConfig>, tcp: TcpStream) -> io::Result<(Self, PeerChain)>;
    async fn accept(config: Arc<ServerConfig>, tcp: TcpStream) -> io::Result<(Self, PeerChain)>;
    fn with(self, standing: impl FnOnce(&TcpStream) -> Standing) -> Self;
}

/// A peer is judged by the subject of its certificate, not by its address.
pub(crate) fn unnamed() -> ServerName<'static> {
    ServerName::from(Ipv4Addr::UNSPECIFIED)
}

/// What a complete folder yields.
pub(crate) struct TlsKeys {
    pub(crate) own: CertificateTerms,
    pub(crate) authorities: AuthorityList,
    pub(crate) authority: Option<Arc<CertificateAuthority>>,
    roots: Arc<RootCertStore>,
    clients: Arc<dyn ClientCertVerifier>,
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl std::fmt::Debug for TlsKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("TlsKeys").field(&self.own.subject).finish()
    }
}

fn certificates(text: &str, file: &str) -> io::Result<Vec<CertificateDer<'static>>> {
    let all: Option<Vec<_>> =
        CertificateDer::pem_slice_iter(text.as_bytes()).map(Result::ok).collect();
    all.filter(|all| !all.is_empty())
        .ok_or_else(|| invalid(format!("{file} has no certificate in PEM")))
}

fn client_config() -> io::Result<ConfigBuilder<ClientConfig, rustls::client::WantsClientCert>> {
    let builder =
        ClientConfig::builder_with_provider(Arc::clone(&PROVIDER)).with_protocol_versions(VERSIONS);
    Ok(builder
        .map_err(invalid)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(KeyPossession(Vec::new()))))
}

impl TlsKeys {
    pub(crate) fn new(
        certificate: &str,
        key: &str,
        authorities: &str,
        authority_key: Option<&str>,
    ) -> io::Result<Self> {
        let mut chain = certificates(certificate, "tls.crt")?;
        let own = CertificateTerms::read(chain.first().map_or(&[], |own| own))?;
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
            .map_err(|_| invalid("tls.key has no key in PEM"))?;
        let mut roots = RootCertStore::empty();
        certificates(authorities, "ca.crt")?
            .into_iter()
            .try_for_each(|root| roots.add(root))
            .map_err(invalid)?;
        let authority = authority_key
            .map(|key| CertificateAuthority::from_pem(authorities.to_owned(), key.to_owned()));
        let authority = authority.transpose()?.map(Arc::new);
        // A joining host knows only its fingerprint.
        chain.extend(authority.iter().map(|authority| authority.own.clone()));
        let mismatch = |error| invalid(format!("tls.key does not fit tls.crt: {error}"));
        let mut client = client_config()?
            .with_client_auth_cert(chain.clone(), key.clone_key())
            .map_err(mismatch)?;
        client.resumption = rustls::client::Resumption::disabled();
        let server = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_protocol_versions(VERSIONS);
        let server = server
            .map_err(invalid)?
            .with_client_cert_verifier(Arc::new(KeyPossession(roots.subjects())));
        let mut server = server.with_single_cert(chain, key).map_err(mismatch)?;
        (server.send_tls13_tickets, server.ignore_client_order) = (0, true);
        (client.enable_secret_extraction, server.enable_secret_extraction) = (true, true);
        let roots = Arc::new(roots);
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&PROVIDER));
        let clients = clients.build().map_err(invalid)?;
        Ok(Self {
            own,
            authority,
            roots,
            clients,
            client: Arc::new(client),
            server: Arc::new(server),
            authorities: AuthorityList::read(authorities),
        })
    }

    /// Whether these authorities would have accepted the chain when it was shown.
    pub(crate) fn would_trust(&self, proof: &PeerProof) -> bool {
        let verify = |first: &CertificateDer<'_>, others: &[CertificateDer<'_>], at| match proof
            .is_dialled
        {
            true => verify_server(first, others, &self.roots, at),
            false => self.clients.verify_client_cert(first, others, at).map(drop),
        };
        judge(proof, &TrustPolicy::default(), verify).is_ok()
    }

    /// Checks a certificate of this process as its peers will.
    pub(crate) fn check_own(&self, certificate: &str) -> io::Result<Arc<CertificateTerms>> {
        let proof = PeerProof::new(Some(&certificates(certificate, "tls.crt")?), true);
        judge(&proof, &TrustPolicy::default(), |first, others, at| {
            verify_server(first, others, &self.roots, at)
        })
        .map_err(invalid)
    }
}

/// Who has dialled this process.
fn caller(keys: &TlsKeys, proof: &PeerProof, policy: &TrustPolicy) -> Principal {
    let judged = |proof: &PeerProof| {
        judge(proof, policy, |first, others, at| {
            keys.clients.verify_client_cert(first, others, at).map(drop)
        })
    };
    // Dates are checked before the signature, so a forged certificate can have "expired" too.
    let expired = || {
        let end = CertificateTerms::read(proof.chain.first()?).ok()?.expires_millis;
        let at_millis = Some(end).filter(|end| *end < proof.at_millis)?;
        judged(&PeerProof { chain: proof.chain.clone(), at_millis, is_dialled: false }).ok()
    };
    judged(proof)
        .map_or_else(|why| Principal::Stranger(why.into(), expired()), Principal::Certified)
}

/// Who has shown this chain. `verify` checks its first certificate against the authorities.
fn judge(
    proof: &PeerProof,
    policy: &TrustPolicy,
    verify: impl FnOnce(&CertificateDer<'_>, &[CertificateDer<'_>], UnixTime) -> Result<(), Error>,
) -> Result<Arc<CertificateTerms>, String> {
    let (first, others) = proof.chain.split_first().ok_or("no certificate was shown")?;
    let terms = CertificateTerms::read(first)
        .map_err(|error| format!("the certificate is not for Ashlar: {error}"))?;
    // One from the future was signed under a wrong clock. Its holder must get in to renew it.
    let at = if terms.renews { proof.at_millis.max(terms.begins_millis) } else { proof.at_millis };
    let is_revoked = policy.revokes(terms.subject.name(), terms.since_millis);
    let fault = match verify(first, others, UnixTime::since_unix_epoch(Duration::from_millis(at))) {
        Ok(()) if is_revoked && terms.since_millis == 0 => {
            format!(
                "is revoked; a new one needs `?since={}` at the end of its URI",
                policy.after_all()
            )
        }
        Ok(()) if is_revoked => "is revoked".to_owned(),
        Err(Error::InvalidCertificate(CertificateError::NotValidYetContext { .. })) => {
            "is not valid yet: compare the clocks of the hosts".to_owned()
        }
        Ok(()) => return Ok(Arc::new(terms)),
        Err(Error::InvalidCertificate(CertificateError::ExpiredContext { .. })) => {
            "has expired".to_owned()
        }
        Err(Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        )) => "is from an unknown authority".to_owned(),
        Err(error) => format!("is not valid: {error}"),
    };
    Err(format!("the certificate of {} {fault}", terms.subject))
}

fn verify_server(
    first: &CertificateDer<'_>,
    others: &[CertificateDer<'_>],
    roots: &RootCertStore,
    at: UnixTime,
) -> Result<(), Error> {
    let (parsed, algorithms) =
        (ParsedCertificate::try_from(first)?, PROVIDER.signature_verification_algorithms.all);
    rustls::client::verify_server_cert_signed_by_trust_anchor(
        &parsed, roots, others, at, algorithms,
    )
}

impl Credentials {
    /// Opens a connection to somebody whom `expect` accepts. While the zone moves to TLS it dials again for a peer that
    /// does not speak it.
    ///
    /// # Errors
    /// That of `dial` or the handshake, or why the peer is not trusted.
    pub async fn connect<F: Future<Output = io::Result<TcpStream>>>(
        &self,
        expect: impl Fn(&Principal) -> Result<(), String>,
        dial: impl Fn() -> F,
    ) -> io::Result<SecuredStream> {
        self.connect_as(expect, dial).await
    }

    /// The same for callers that read and write the socket themselves.
    ///
    /// # Errors
    /// As [`Self::connect`].
    pub async fn connect_link<F: Future<Output = io::Result<TcpStream>>>(
        &self,
        expect: impl Fn(&Principal) -> Result<(), String>,
        dial: impl Fn() -> F,
    ) -> io::Result<(TcpStream, LinkProtection)> {
        self.connect_as(expect, dial).await
    }

    pub(crate) async fn connect_as<S: Securable, F: Future<Output = io::Result<TcpStream>>>(
        &self,
        expect: impl Fn(&Principal) -> Result<(), String>,
        dial: impl Fn() -> F,
    ) -> io::Result<S> {
        let (version, state) = (self.version(), self.current());
        let standing = |peer, tcp: &TcpStream| Standing::new(self, (version, &state), peer, tcp);
        let plain = |tcp| S::plain(tcp).with(|tcp| standing(Principal::Anybody, tcp));
        let (config, mut roots, policy) = match &state {
            TrustState::Plain => return dial().await.map(plain),
            TrustState::Broken(why) => return Err(invalid(why)),
            TrustState::Pinned(_) => (
                Arc::new(client_config()?.with_no_client_auth()),
                Arc::new(RootCertStore::empty()),
                Arc::default(),
            ),
            TrustState::Ready(keys, policy) => {
                (Arc::clone(&keys.client), Arc::clone(&keys.roots), Arc::clone(policy))
            }
        };
        let (tls, chain) = match S::connect(config, dial().await?).await {
            Ok(tls) => tls,
            Err(_) if policy.allows_plain => return dial().await.map(plain),
            Err(error) => {
                return Err(io::Error::other(format!(
                    "no TLS handshake; the peer may have no certificate: {error}"
                )));
            }
        };
        if let TrustState::Pinned(authority) = &state {
            let pinned = chain.iter().filter(|one| fingerprint(one) == *authority);
            Arc::make_mut(&mut roots).add_parsable_certificates(pinned.cloned());
        }
        let proof = PeerProof::new(Some(&chain), true);
        let peer =
            judge(&proof, &policy, |first, others, at| verify_server(first, others, &roots, at));
        let peer = Principal::Certified(peer.map_err(invalid)?);
        expect(&peer).map_err(invalid)?;
        Ok(tls.with(|tcp| standing(peer, tcp).by(proof, &state)))
    }

    /// Finds out who has connected. `protocol` is the one that ALPN agrees on, if any.
    ///
    /// # Errors
    /// The handshake has failed. A peer that is not trusted is no error: check [`SecuredStream::peer`].
    pub async fn accept(
        &self,
        tcp: TcpStream,
        protocol: Option<&str>,
    ) -> io::Result<SecuredStream> {
        self.accept_as(tcp, protocol).await
    }

    /// The same for callers that read and write the socket themselves.
    ///
    /// # Errors
    /// As [`Self::accept`]: check [`LinkProtection::peer`].
    pub async fn accept_link(&self, tcp: TcpStream) -> io::Result<(TcpStream, LinkProtection)> {
        self.accept_as(tcp, None).await
    }

    pub(crate) async fn accept_as<S: Securable>(
        &self,
        tcp: TcpStream,
        protocol: Option<&str>,
    ) -> io::Result<S> {
        let (version, state) = (self.version(), self.current());
        let standing = |peer, tcp: &TcpStream| Standing::new(self, (version, &state), peer, tcp);
        let (keys, policy) = match &state {
            TrustState::Plain => {
                return Ok(S::plain(tcp).with(|tcp| standing(Principal::Anybody, tcp)));
            }
            TrustState::Ready(keys, policy) => (keys, policy),
            TrustState::Broken(why) => return Err(invalid(why)),
            TrustState::Pinned(_) => return Err(invalid("this process has no certificate")),
        };
        let accept = async {
            let mut first = [0];
            tcp.peek(&mut first).await?;
            if first != [HANDSHAKE_RECORD] {
                let peer = if policy.allows_plain {
                    Principal::Anybody
                } else {
                    Principal::Stranger("TLS is required".into(), None)
                };
                return Ok(S::plain(tcp).with(|tcp| standing(peer, tcp)));
            }
            let mut config = ServerConfig::clone(&keys.server);
            config.alpn_protocols.extend(protocol.map(Vec::from));
            let (tls, chain) = S::accept(Arc::new(config), tcp).await?;
            let proof = PeerProof::new(Some(&chain), false);
            let peer = caller(keys, &proof, policy);
            Ok(tls.with(|tcp| standing(peer, tcp).by(proof, &state)))
        };
        tokio::time::timeout(ACCEPT_WITHIN, accept).await?
    }
}

/// Checks the signatures of a handshake, and leaves the certificate to [`judge`]. It names the authorities to browsers.
#[derive(Debug)]
struct KeyPossession(Vec<DistinguishedName>);

macro_rules! check_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(Error::General("TLS 1.3 is required".to_owned()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            rustls::crypto::verify_tls13_signature(
                message,
                certificate,
                signature,
                &PROVIDER.signature_verification_algorithms,
            )
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            PROVIDER.signature_verification_algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for KeyPossession {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    check_signatures!();
}

impl ClientCertVerifier for KeyPossession {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.0
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    check_signatures!();
}

//! Which HTTPS servers are trusted with `ca=FILE`, and what to do about one that is not.
//!
//! The file replaces the host's authorities. A server may also show one of its certificates itself, which is then
//! *pinned*: neither its names nor its dates count. The usual self-signed certificate passes no other way.

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::error::Error;
use std::sync::Arc;

/// Words in a library's error, and what they mean for the operator.
const REMEDIES: [(&str, &str); 8] = [
    (
        "UnknownIssuer",
        "its certificate is from an unknown authority; add ca=FILE to the location, with that authority's certificate or the server's own",
    ),
    (
        "BadSignature",
        "its certificate is not from the trusted authority of that name; add ca=FILE to the location, with the right one",
    ),
    (
        "CaUsedAsEndEntity",
        "its certificate is self-signed; add ca=FILE to the location, with that certificate",
    ),
    (
        "not valid for name",
        "its certificate is for another name; use that name in the endpoint, or pin the certificate with ca=FILE",
    ),
    ("certificate expired", "its certificate has expired; renew it, or correct this host's clock"),
    (
        "corrupt message",
        "it does not speak TLS; begin the endpoint with http://, or give its port for HTTPS",
    ),
    ("HTTP request to an HTTPS server", "it speaks TLS; begin the endpoint with https://"),
    (
        "No CA certificates",
        "this host trusts no authority; install the package ca-certificates, or add ca=FILE to the location",
    ),
];

/// The cause and the remedy, if a failure is one of TLS.
pub(super) fn explain(said: &str) -> Option<String> {
    let (_, remedy) = REMEDIES.iter().find(|(words, _)| said.contains(words))?;
    Some(format!("{remedy} ({})", said.trim()))
}

/// The settings of a client that trusts the certificates in one file.
pub(super) fn only(file: &str) -> Result<ClientConfig, String> {
    build(file).map_err(|error| format!("cannot use ca={file}: {error}"))
}

fn build(file: &str) -> Result<ClientConfig, Box<dyn Error>> {
    let text = ashlar_env::text::read(file.as_ref())?;
    let pinned = CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
    let (pinned, mut roots) = (pinned.unwrap_or_default(), RootCertStore::empty());
    roots.add_parsable_certificates(pinned.iter().cloned());
    if roots.is_empty() {
        return Err("it holds no certificate in PEM format".into());
    }
    let provider = rustls::crypto::CryptoProvider::get_default().ok_or("TLS is not set up")?;
    let chains =
        WebPkiServerVerifier::builder_with_provider(roots.into(), Arc::clone(provider)).build()?;
    Ok(ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PinsOrChains { pinned, chains }))
        .with_no_client_auth())
}

/// Either way the server must prove that it has the certificate's key.
#[derive(Debug)]
struct PinsOrChains {
    pinned: Vec<CertificateDer<'static>>,
    chains: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for PinsOrChains {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.pinned.iter().any(|pinned| pinned == shown) {
            return Ok(ServerCertVerified::assertion());
        }
        self.chains.verify_server_cert(shown, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chains.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

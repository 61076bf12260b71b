//! Mutual TLS: who a process is, what that allows, and the connections that prove it (docs/operate/security.md).
//!
//! A process takes its [`Credentials`] from a folder, and follows that folder while it runs. Without a certificate it
//! speaks plain TCP, as earlier releases do. This crate makes no gRPC call: `proto/src/keeper.rs` renews.

mod authority;
mod authority_list;
mod certificate;
mod credentials;
mod folder;
mod handshake;
mod identity;
mod policy;
mod session;
mod standing;
mod stream;
#[cfg(test)]
mod tests;
mod token;

pub use ashlar_types::certificate::{CertificateName, Role};
pub use authority::{CertificateAuthority, KeyRequest};
pub use authority_list::{AuthorityList, RotationStage};
pub use certificate::{CERTIFICATE_LIFE, CertificateTerms};
pub use credentials::Credentials;
pub use folder::{TlsFile, TlsFolder};
pub use identity::{Permission, Principal, Subject};
pub use policy::TrustPolicy;
pub use session::{LinkProtection, TlsSession};
pub use stream::SecuredStream;
pub use token::JoinToken;

use ashlar_env::clock::{Clock, SystemClock};

fn now_millis() -> u64 {
    SystemClock.wall_millis()
}

fn invalid(why: impl ToString) -> std::io::Error {
    std::io::Error::new(std::io::ErrorKind::InvalidData, why.to_string())
}

/// Names a key or a token without giving it away.
fn short_digest(bytes: &[u8]) -> String {
    token::fingerprint(bytes).iter().take(12).map(|byte| format!("{byte:02x}")).collect()
}

//! Whether a connection may stay open after credentials or policy have changed.
//!
//! One without TLS ends when this process gets its certificate, and again when the zone stops allowing it. The other
//! side does the same, so it is replaced by one with TLS as soon as both can. Expiry ends none: I/O must go on.
//! One with TLS ends when the peer is revoked or its authority dropped, and when the side that dialled has another
//! identity to show.

use crate::credentials::TrustState;
use crate::handshake::TlsKeys;
use crate::{Credentials, Principal, now_millis};
use rustls::pki_types::CertificateDer;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::net::TcpStream;

#[derive(Debug)]
pub(crate) struct Standing {
    pub(crate) peer: Principal,
    credentials: Credentials,
    /// The version of the credentials under which it was last found to hold.
    checked: u64,
    /// Whether plain TCP was allowed when it was opened; `None`: there was no certificate.
    allowed_plain: Option<bool>,
    counted_as_plain: Option<IpAddr>,
    /// With the keys of this process at that time.
    proof: Option<Box<(PeerProof, Arc<TlsKeys>)>>,
}

/// What the other side has shown in a handshake.
#[derive(Debug)]
pub(crate) struct PeerProof {
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) at_millis: u64,
    pub(crate) is_dialled: bool,
}

impl PeerProof {
    pub(crate) fn new(chain: Option<&[CertificateDer<'static>]>, is_dialled: bool) -> Self {
        Self { chain: chain.unwrap_or_default().to_vec(), at_millis: now_millis(), is_dialled }
    }
}

fn allows_plain(state: &TrustState) -> Option<bool> {
    if let TrustState::Ready(_, policy) = state { Some(policy.allows_plain) } else { None }
}

impl Standing {
    /// `checked` must have been read before the state.
    pub(crate) fn new(
        credentials: &Credentials,
        (checked, state): (u64, &TrustState),
        peer: Principal,
        tcp: &TcpStream,
    ) -> Self {
        let allowed_plain = allows_plain(state);
        let is_counted = matches!(peer, Principal::Anybody) && allowed_plain.is_some();
        let counted_as_plain =
            is_counted.then(|| tcp.peer_addr().ok()).flatten().map(|peer| peer.ip());
        counted_as_plain.inspect(|peer| credentials.count_plain(*peer, 1));
        Self {
            peer,
            credentials: credentials.clone(),
            checked,
            allowed_plain,
            counted_as_plain,
            proof: None,
        }
    }

    pub(crate) fn by(mut self, proof: PeerProof, state: &TrustState) -> Self {
        if let TrustState::Ready(keys, _) = state {
            self.proof = Some(Box::new((proof, Arc::clone(keys))));
        }
        self
    }

    /// Whether a new handshake would end as this one did, but for expiry.
    fn has_same_proof(&self) -> bool {
        let (Some((proof, then)), TrustState::Ready(now, _)) =
            (self.proof.as_deref(), self.credentials.state())
        else {
            return true;
        };
        let (shown, own) = (&then.own, &now.own);
        let is_replaced = (&shown.public_key, &shown.subject, shown.since_millis, &shown.authority)
            != (&own.public_key, &own.subject, own.since_millis, &own.authority)
            || (shown != own
                && !(shown.begins_millis..shown.expires_millis).contains(&proof.at_millis));
        let is_trusted = || self.peer.subject().is_some() && now.would_trust(proof);
        !(proof.is_dialled && is_replaced) && (then.authorities == now.authorities || is_trusted())
    }

    pub(crate) fn holds(&mut self) -> bool {
        let version = self.credentials.version();
        if version == self.checked {
            return true;
        }
        let holds = match &self.peer {
            Principal::Certified(terms) => {
                !self.credentials.policy().revokes(terms.subject.name(), terms.since_millis)
            }
            Principal::Anybody | Principal::Stranger(..) => {
                allows_plain(&self.credentials.state()) == self.allowed_plain
            }
        };
        let holds = holds && self.has_same_proof();
        if holds {
            self.checked = version;
        }
        holds
    }
}

impl Default for Standing {
    fn default() -> Self {
        Self {
            peer: Principal::Anybody,
            credentials: Credentials::default(),
            checked: 0,
            allowed_plain: None,
            counted_as_plain: None,
            proof: None,
        }
    }
}

impl Drop for Standing {
    fn drop(&mut self) {
        self.counted_as_plain.inspect(|peer| self.credentials.count_plain(*peer, -1));
    }
}

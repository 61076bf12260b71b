//! Whether a connection may stay open after credentials or policy have changed.
//!
//! One without TLS ends when this process gets its certificate, and again when the zone stops allowing it. The other
//! side does the same, so it is replaced by one with TLS as soon as both can. Expiry ends none: I/O must go on.

use crate::credentials::TrustState;
use crate::{Credentials, Principal};
use std::net::IpAddr;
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
        Self { peer, credentials: credentials.clone(), checked, allowed_plain, counted_as_plain }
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
            Principal::Anybody | Principal::Stranger(_) => {
                allows_plain(&self.credentials.state()) == self.allowed_plain
            }
        };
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
        }
    }
}

impl Drop for Standing {
    fn drop(&mut self) {
        self.counted_as_plain.inspect(|peer| self.credentials.count_plain(*peer, -1));
    }
}

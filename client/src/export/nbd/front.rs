//! One address for many volumes: a client selects one by name.
//!
//! Each volume has its own daemon. The front answers the options that precede the selection (lists, sizes), then hands
//! the client's socket to the daemon (`handover.rs`). It is stateless: connections without TLS survive its exit, and it may be
//! restarted at any time.

use super::handover;
use super::{ConnectionError, HANDSHAKE_WITHIN, Listener, NbdArrival, accept_all, next_step};
use ashlar_client_core::nbd_wire::{Export, Handshake, HandshakeStep};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// A volume served by an attach daemon.
#[derive(Clone, Debug)]
pub struct Offer {
    /// The export as described to clients.
    pub export: Export,
    /// The socket on which its daemon accepts clients.
    pub daemon: PathBuf,
}

/// Accepts NBD clients until `stop`. `offers` is called for each client, because volumes come and go.
///
/// # Errors
/// When a socket file cannot be removed.
pub async fn serve_front(
    offers: impl Fn() -> Vec<Offer> + Send + Sync + 'static,
    listener: Listener,
    stop: CancellationToken,
) -> io::Result<()> {
    let offers = Arc::new(offers);
    let each = move |arrival, refusal| {
        let offers = offers.clone();
        async move {
            // Reads local files, so run it on another thread, where it cannot block other connections.
            let offers = tokio::task::spawn_blocking(move || offers()).await.unwrap_or_default();
            let greeting = greet(arrival, &offers, refusal);
            let greeted = tokio::time::timeout(HANDSHAKE_WITHIN, greeting).await;
            greeted.map_err(|_| ConnectionError::HandshakeTime)?
        }
    };
    accept_all(&listener, &stop, each).await;
    listener.end()
}

async fn greet(
    mut arrival: NbdArrival,
    offers: &[Offer],
    refusal: Option<&'static str>,
) -> Result<(), ConnectionError> {
    let exports = offers.iter().map(|offer| offer.export.clone()).collect();
    let (mut handshake, mut input, mut out) =
        arrival.begin(|out| Handshake::of_front(exports, out).refusing(refusal));
    let client = &arrival.client;
    loop {
        match next_step(client, &mut handshake, (&mut input, &mut out)).await? {
            HandshakeStep::More | HandshakeStep::Again | HandshakeStep::Closed => return Ok(()),
            // A front's handshake never returns this.
            HandshakeStep::Transmission(_) => return Err(ConnectionError::DeviceGone),
            HandshakeStep::HandOver(id, greeted) => {
                let chosen = offers.iter().find(|offer| offer.export.id == id);
                let Some(Offer { export, daemon }) = chosen else { return Ok(()) };
                let Err(error) = handover::send_client(client, greeted, &mut input, daemon).await
                else {
                    return Ok(());
                };
                tracing::warn!(volume = %export.name, %error, "the volume's daemon does not accept clients");
                let why = format!("its daemon is not running: ashlar attach {}", export.name);
                Handshake::refuse(&mut input, &mut out, &why)?;
            }
        }
    }
}

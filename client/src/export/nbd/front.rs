//! One address for many volumes: a client says by name which one it wants.
//!
//! Each volume has a daemon of its own. The front answers what can be asked before that (lists, sizes), and
//! then gives the client's socket to the daemon (`handover.rs`). It keeps nothing: connections go on when it
//! ends, and it may be started again at any time.

use super::handover;
use super::{
    ConnectionError, HANDSHAKE_WITHIN, Listener, READ_BYTES, Socket, accept_all, next_step,
};
use ashlar_client_core::nbd_wire::{Export, Handshake, HandshakeStep};
use bytes::BytesMut;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// A volume that others serve.
#[derive(Clone, Debug)]
pub struct Offer {
    /// What clients are told of it.
    pub export: Export,
    /// Where its daemon takes clients.
    pub daemon: PathBuf,
}

/// Takes NBD clients until `stop`. `offers` is asked for each of them: volumes come and go.
///
/// # Errors
/// When a socket file cannot be removed.
pub async fn serve_front(
    offers: impl Fn() -> Vec<Offer> + Send + Sync + 'static,
    listener: Listener,
    stop: CancellationToken,
) -> io::Result<()> {
    let offers = Arc::new(offers);
    let each = |client, refusal| {
        let offers = offers.clone();
        async move {
            // Files of this host: read away from the others' connections.
            let offers = tokio::task::spawn_blocking(move || offers()).await.unwrap_or_default();
            let greeting = greet(&client, &offers, refusal);
            let greeted = tokio::time::timeout(HANDSHAKE_WITHIN, greeting).await;
            greeted.map_err(|_| ConnectionError::HandshakeTime)?
        }
    };
    accept_all(&listener, &stop, each).await;
    listener.end()
}

async fn greet(
    client: &Socket,
    offers: &[Offer],
    refusal: Option<&'static str>,
) -> Result<(), ConnectionError> {
    let (mut input, mut out) = (BytesMut::with_capacity(READ_BYTES), BytesMut::new());
    let exports = offers.iter().map(|offer| offer.export.clone()).collect();
    let mut handshake = Handshake::of_front(exports, &mut out).refusing(refusal);
    loop {
        match next_step(client, &mut handshake, (&mut input, &mut out)).await? {
            HandshakeStep::More | HandshakeStep::Again | HandshakeStep::Closed => return Ok(()),
            // Not from a front.
            HandshakeStep::Transmission(_) => return Err(ConnectionError::DeviceGone),
            HandshakeStep::HandOver(id, greeted) => {
                let chosen = offers.iter().find(|offer| offer.export.id == id);
                let Some(Offer { export, daemon }) = chosen else { return Ok(()) };
                let Err(error) = handover::give(client, greeted, &mut input, daemon).await else {
                    return Ok(());
                };
                tracing::warn!(volume = %export.name, %error, "the volume's daemon accepts no client");
                let why = format!("its daemon does not run: ashlar attach {}", export.name);
                Handshake::refuse(&mut input, &mut out, &why)?;
            }
        }
    }
}

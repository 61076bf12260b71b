//! Exports a device by NBD, over Unix sockets and TCP.
//!
//! Each connection has one task. It parses everything that has arrived, submits it as one batch, and sends all
//! finished replies with one vectored write. Its memory is bounded: requests and bytes in progress, and replies
//! that the client has not read yet.

mod clients;
mod connection;
mod front;
mod handover;
mod replies;
mod socket;
pub(crate) mod socket_file;
mod starttls;

use crate::device::BlockDevice;
use ashlar_client_core::nbd_wire::{Handshake, HandshakeResult, HandshakeStep, NbdError};
use ashlar_env::task::spawn_named;
use ashlar_proto::connector::credentials;
use bytes::BytesMut;
use std::future::Future;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

pub use ashlar_client_core::nbd_wire::Export;
pub use clients::Clients;
pub use front::{Offer, serve_front};
pub use socket::Listener;
use socket::Socket;
use starttls::NbdArrival;
#[doc(hidden)]
pub use starttls::{allow_only, parse_allowed};

/// Maximum number of connections per listener.
const CONNECTIONS_MAX: usize = 64;
/// The error sent to clients beyond that limit.
const TOO_MANY: &str = "too many NBD clients: at most 64 connections are served at a time";
/// Maximum number of concurrent rejections with that error; further connections are closed at once.
const REFUSALS_MAX: usize = 16;
/// Handshake timeout, so that a silent client does not occupy a connection slot.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(10);
/// Buffer space for one read of a socket.
const READ_BYTES: usize = 256 << 10;
/// Pause when the process is out of file descriptors, until some are closed.
const NO_FILES_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Error)]
enum ConnectionError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Protocol(#[from] NbdError),
    #[error("no handshake within {HANDSHAKE_WITHIN:?}")]
    HandshakeTime,
    #[error("the device is closed")]
    DeviceGone,
    #[error("the volume's file was opened for writing, or removed, during the handshake")]
    WrittenAsFile,
}

/// Creates a socket file and serves NBD clients until `stop` is cancelled.
///
/// # Errors
/// As [`Listener::unix`] and [`serve_on`].
pub async fn serve(device: BlockDevice, socket: &Path, stop: CancellationToken) -> io::Result<()> {
    serve_on(device, Listener::unix(socket)?, stop).await
}

/// Serves NBD clients until `stop` is cancelled; then closes the listener.
///
/// # Errors
/// When a socket file cannot be removed.
pub async fn serve_on(
    device: BlockDevice,
    listener: Listener,
    stop: CancellationToken,
) -> io::Result<()> {
    serve_counted(device, listener, &Clients::default(), stop).await
}

/// [`serve_on`] that registers each client in `clients`.
///
/// # Errors
/// When a socket file cannot be removed.
pub async fn serve_counted(
    device: BlockDevice,
    listener: Listener,
    clients: &Clients,
    stop: CancellationToken,
) -> io::Result<()> {
    let (clients, stopped) = (clients.clone(), stop.clone());
    let each = move |mut arrival: NbdArrival, refusal| {
        let (device, clients, stop) = (device.clone(), clients.clone(), stopped.clone());
        async move {
            let exports = exports_of(&device, &clients).await;
            let begun = arrival.begin(|out| Handshake::new(exports, out).refusing(refusal));
            serve_nbd_client(device, arrival.client, begun, &clients, stop).await
        }
    };
    accept_all(&listener, &stop, each).await;
    listener.end()
}

/// Serves and counts the clients that `ashlar nbd` hands over, until `stop` is cancelled; then closes the listener.
///
/// # Errors
/// When a socket file cannot be removed.
pub async fn serve_handed_over(
    device: BlockDevice,
    listener: Listener,
    clients: &Clients,
    stop: CancellationToken,
) -> io::Result<()> {
    let (clients, stopped) = (clients.clone(), stop.clone());
    let each = move |front: NbdArrival, refusal| {
        let (device, clients, stop) = (device.clone(), clients.clone(), stopped.clone());
        async move {
            let (client, greeted, input) = handover::take(front.client).await?;
            let handshake = Handshake::resume(exports_of(&device, &clients).await, greeted);
            let begun = (handshake.refusing(refusal), input, BytesMut::new());
            serve_nbd_client(device, client, begun, &clients, stop).await
        }
    };
    accept_all(&listener, &stop, each).await;
    listener.end()
}

/// Serves one client, from the present state of its handshake until it disconnects.
async fn serve_nbd_client(
    device: BlockDevice,
    client: Socket,
    begun: (Handshake, BytesMut, BytesMut),
    clients: &Clients,
    stop: CancellationToken,
) -> Result<(), ConnectionError> {
    let greeted = tokio::select! {
        () = stop.cancelled() => return Ok(()),
        greeted = tokio::time::timeout(HANDSHAKE_WITHIN, greet(&client, begun)) => greeted,
    };
    match greeted.map_err(|_| ConnectionError::HandshakeTime)?? {
        Some((agreed, input)) => {
            let writes = !agreed.export.read_only;
            let connected = clients.connect(writes.then(|| client.peer()));
            if writes && clients.is_written_as_file().await != Some(false) {
                return Err(ConnectionError::WrittenAsFile);
            }
            connection::run(device, agreed, connected, &client, input, &stop).await
        }
        None => Ok(()),
    }
}

/// Accepts clients and starts a task for each, until `stop` is cancelled. A client beyond the limit is passed with a
/// rejection reason.
async fn accept_all<R>(
    listener: &Listener,
    stop: &CancellationToken,
    each: impl Fn(NbdArrival, Option<&'static str>) -> R + Clone + Send + 'static,
) where
    R: Future<Output = Result<(), ConnectionError>> + Send + 'static,
{
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let refusals = Arc::new(Semaphore::new(REFUSALS_MAX));
    loop {
        let accepted = tokio::select! {
            () = stop.cancelled() => return,
            accepted = listener.accept() => accepted,
        };
        let socket = match accepted {
            Ok(socket) => socket,
            Err(error) => {
                tracing::warn!(%error, "cannot accept an NBD client");
                tokio::time::sleep(NO_FILES_PAUSE).await;
                continue;
            }
        };
        let (place, refusal) = match places.clone().try_acquire_owned() {
            Ok(place) => (place, None),
            Err(_full) => {
                tracing::warn!(limit = CONNECTIONS_MAX, "too many NBD clients");
                let Ok(place) = refusals.clone().try_acquire_owned() else { continue };
                (place, Some(TOO_MANY))
            }
        };
        let each = each.clone();
        let connection = async move {
            let secured =
                tokio::time::timeout(HANDSHAKE_WITHIN, starttls::secure(socket, credentials()))
                    .await;
            let Some(arrival) = secured.map_err(|_| ConnectionError::HandshakeTime)?? else {
                return Ok(());
            };
            each(arrival, refusal).await
        };
        spawn_named("client-nbd", async move {
            let _place = place;
            match connection.await {
                Ok(()) => tracing::debug!("NBD client disconnected"),
                Err(error) => tracing::info!(%error, "NBD connection closed"),
            }
        });
    }
}

/// The device as new clients see it: with its current size, and read-only while it is mounted or written as a file. A
/// QEMU disk that sees "read-only" on reconnect may stay read-only permanently. So while the file's state is unknown,
/// the export is not marked read-only, and the check after the handshake decides whether the client is served.
async fn exports_of(device: &BlockDevice, clients: &Clients) -> Vec<Export> {
    let export = Export {
        name: device.info.name.clone(),
        id: device.info.id.clone(),
        size_bytes: device.size_bytes(),
        read_only: device.info.read_only || clients.is_written_as_file().await == Some(true),
    };
    let for_readers = export.for_readers();
    vec![export, for_readers]
}

/// Completes the handshake; returns what was negotiated and the bytes that followed it. None if the client left.
async fn greet(
    client: &Socket,
    (mut handshake, mut input, mut out): (Handshake, BytesMut, BytesMut),
) -> Result<Option<(HandshakeResult, BytesMut)>, ConnectionError> {
    match next_step(client, &mut handshake, (&mut input, &mut out)).await? {
        HandshakeStep::Transmission(agreed) => Ok(Some((agreed, input))),
        // Only `ashlar nbd` hands clients over.
        HandshakeStep::More
        | HandshakeStep::Again
        | HandshakeStep::Closed
        | HandshakeStep::HandOver(..) => Ok(None),
    }
}

/// Continues the handshake until it has a result; `Closed` if the client leaves.
async fn next_step(
    client: &Socket,
    handshake: &mut Handshake,
    (input, out): (&mut BytesMut, &mut BytesMut),
) -> Result<HandshakeStep, ConnectionError> {
    loop {
        let step = handshake.feed(input, out);
        client.write_all(out).await?;
        match step? {
            HandshakeStep::More => {}
            HandshakeStep::Again => continue,
            step => return Ok(step),
        }
        if client.read(input).await? == 0 {
            return Ok(HandshakeStep::Closed);
        }
    }
}

/// The released form of [`serve_handed_over`], which counts no clients.
#[doc(hidden)]
pub async fn serve_given(
    device: BlockDevice,
    listener: Listener,
    stop: CancellationToken,
) -> io::Result<()> {
    serve_handed_over(device, listener, &Clients::default(), stop).await
}

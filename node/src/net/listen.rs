//! The listener of one network: accepts a limited number of connections.
//!
//! Each connection is handled by one task from its hello to its end. Connections beyond the limit
//! are refused with a reply if that is cheap, and closed otherwise.

use super::connection::{Credit, read_frames};
use super::{
    BeatConnection, ConnectionNumber, NetContext, NetEvent, Remote, hello, name, set_socket_options,
};
use ashlar_env::task::spawn_named;
use ashlar_types::message::data::{Lane, Network};
use bytes::BytesMut;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Most connections open at a time on one network, including those in the handshake. A node has
/// some 32 peers, and a client has a few connections. Each idle one uses 128 KiB.
const CONNECTIONS_MAX: usize = 1_024;
/// Connections beyond the limit that get a reply; any more are closed without one.
const REFUSALS_MAX: usize = 32;
/// Pause when the host has no file descriptors left; some connections end meanwhile.
const NO_FILES_PAUSE: Duration = Duration::from_millis(100);

/// Accepts connections of one network until the task is cancelled.
pub(crate) async fn serve(listener: TcpListener, network: Network, net: NetContext) {
    let open = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let refusing = Arc::new(Semaphore::new(REFUSALS_MAX));
    loop {
        let (stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, network = name(network), "cannot accept a connection");
                tokio::time::sleep(NO_FILES_PAUSE).await;
                continue;
            }
        };
        let (permit, full) = match Arc::clone(&open).try_acquire_owned() {
            Ok(permit) => (permit, false),
            Err(_) => match Arc::clone(&refusing).try_acquire_owned() {
                Ok(permit) => (permit, true),
                Err(_) => continue,
            },
        };
        let net = net.clone();
        drop(spawn_named("connection", async move {
            handle_connection(stream, from, network, permit, full, net).await;
        }));
    }
}

/// Handles one connection from its hello to its end.
async fn handle_connection(
    stream: TcpStream,
    from: SocketAddr,
    network: Network,
    permit: OwnedSemaphorePermit,
    full: bool,
    net: NetContext,
) {
    set_socket_options(&stream);
    let mut input = BytesMut::with_capacity(1024);
    let remote = match hello::receive(&stream, &net, network, full, &mut input).await {
        Ok(remote) => remote,
        Err(error) if error.is_misbehaviour() => {
            tracing::warn!(
                %from, network = name(network), %error,
                "connection rejected or closed during the handshake"
            );
            return;
        }
        Err(error) => {
            tracing::debug!(
                %from, network = name(network), %error,
                "connection closed during the handshake"
            );
            return;
        }
    };
    if let Remote::Node { node, network, lane: Lane::Beats, process } = remote {
        match stream.into_std() {
            Ok(stream) => {
                let accepted = BeatConnection { stream, input, node, network, process, permit };
                net.beat_connections.send(accepted).await.ok();
            }
            Err(error) => tracing::warn!(%from, %error, "cannot pass on a beat connection"),
        }
        return;
    }
    if matches!(remote, Remote::Client(_)) && !net.startup_gate.admits_clients().await {
        return;
    }
    let stream = Arc::new(stream);
    let connection = net.number();
    let credit = matches!(remote, Remote::Client(_)).then(Credit::new);
    let opened = opened(connection, &stream, remote, credit.clone());
    if net.events.send(opened).await.is_err() {
        return;
    }
    let end = read_frames(connection, &stream, input, credit.as_deref(), &net.events).await;
    if end.is_misbehaviour() {
        tracing::warn!(
            %from, network = name(network), error = %end,
            "connection closed because of a protocol violation"
        );
    } else {
        tracing::debug!(%from, network = name(network), end = %end, "connection closed");
    }
    net.events.send(NetEvent::Closed { connection }).await.ok();
}

fn opened(
    connection: ConnectionNumber,
    stream: &Arc<TcpStream>,
    remote: Remote,
    credit: Option<Arc<Credit>>,
) -> NetEvent {
    let stream = Arc::clone(stream);
    match remote {
        Remote::Client(attachment) => {
            let credit = credit.unwrap_or_else(Credit::new);
            NetEvent::ClientOpen { connection, stream, credit, attachment }
        }
        Remote::Node { node, network, process, .. } => {
            NetEvent::PeerOpen { connection, stream, node, network, process }
        }
    }
}

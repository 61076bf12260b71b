//! The listener of one network: accepts a limited number of connections.
//!
//! Each connection has a task until its handshake is complete. Connections beyond the limit
//! are refused with a reply if that is cheap, and closed otherwise.

use super::{
    AcceptedConnection, AcceptedOrigin, NetContext, NetEvent, Remote, hello, name,
    set_socket_options,
};
use ashlar_env::task::spawn_named;
use ashlar_proto::link::DataStream;
use ashlar_types::message::data::Network;
use bytes::BytesMut;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Most connections open at a time on one network, including those in the handshake. A node has
/// some 32 peers, and a client has a few connections. Each idle one uses 128 KiB.
pub(crate) const CONNECTIONS_MAX: usize = 1_024;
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
        if ashlar_proto::drill::is_cut(network) {
            continue;
        }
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

/// Handles the hello, and hands the connection to its thread.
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
    let mut stores = net.stores.clone();
    stores.mark_unchanged();
    let greeted = async {
        let mut stream = DataStream::from(net.reach.credentials().accept_link(stream).await?);
        hello::receive(&mut stream, &net, network, full, &mut input)
            .await
            .map(|remote| (stream, remote))
    };
    let (DataStream { tcp, protection }, remote) = match greeted.await {
        Ok(greeted) => greeted,
        Err(error) if error.is_alarming() => {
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
    if matches!(remote, Remote::Client(..) | Remote::Worker)
        && !net.startup_gate.admits_clients().await
    {
        return;
    }
    let lane = remote.lane();
    match tcp.into_std().map(|tcp| (tcp, protection)) {
        Ok(stream) => {
            let origin = AcceptedOrigin { address: from, network, _permit: permit };
            let accepted = AcceptedConnection { stream, arrived: input, remote, origin, stores };
            // Without a receiver the node is stopping.
            net.events(lane).send(NetEvent::Accepted(accepted)).await.ok();
        }
        Err(error) => tracing::warn!(%from, %error, "cannot pass on a connection"),
    }
}

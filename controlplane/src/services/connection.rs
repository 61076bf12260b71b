//! Finds out who has connected, and tells each call on that connection.

use ashlar_tls::{Credentials, Principal, SecuredStream};
use futures::{Stream, StreamExt, TryStreamExt};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tonic::transport::server::{Connected, TcpConnectInfo};

/// Further connections wait in the kernel. A silent one takes its place for 5 s.
const HANDSHAKES_MAX: usize = 4_096;

/// What the requests of a connection carry.
#[derive(Clone, Debug)]
pub(crate) struct ConnectedPeer(pub(crate) TcpConnectInfo, pub(crate) Principal);

#[derive(Debug)]
pub(crate) struct CallerStream(SecuredStream, TcpConnectInfo);

/// The connections after their handshakes, which share one task so that a crowd takes one core at most.
pub(crate) fn authenticated(
    incoming: impl Stream<Item = io::Result<TcpStream>>,
    credentials: Credentials,
) -> impl Stream<Item = io::Result<CallerStream>> {
    let greet = move |tcp: TcpStream| {
        let (credentials, addresses) = (credentials.clone(), tcp.connect_info());
        async move {
            let accepted = credentials.accept(tcp, Some("h2")).await;
            let accepted = accepted.inspect_err(
                |error| tracing::debug!(from = ?addresses.remote_addr, %error, "no handshake"),
            );
            Ok(accepted.ok().map(|stream| CallerStream(stream.until_expiry(), addresses)))
        }
    };
    incoming
        .map_ok(greet)
        .try_buffer_unordered(HANDSHAKES_MAX)
        .filter_map(|greeted| std::future::ready(greeted.transpose()))
}

impl Connected for CallerStream {
    type ConnectInfo = ConnectedPeer;

    fn connect_info(&self) -> ConnectedPeer {
        ConnectedPeer(self.1.clone(), self.0.peer().clone())
    }
}

impl AsyncRead for CallerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // A paused member would still answer pings, and so keep nodes and callers waiting longer than a stopped process.
        if ashlar_proto::drill::has(ashlar_proto::v1::FaultKind::Pause) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        Pin::new(&mut self.0).poll_read(task, buffer)
    }
}

impl AsyncWrite for CallerStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(task, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        task: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write_vectored(task, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(task)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(task)
    }
}

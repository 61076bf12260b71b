//! The simulated network behind [`Connector`], with counts of open connections.

use ashlar_proto::connector::Connector;
use futures::Stream;
use hyper_util::rt::TokioIo;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::codegen::http::Uri;
use tonic::transport::server::Connected;
use tonic::transport::{Channel, Endpoint, Error};
use turmoil::net::{TcpListener, TcpStream};

/// One host's view of the network.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostNetwork(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    /// Open connections by remote host.
    open: Mutex<BTreeMap<IpAddr, usize>>,
    received: AtomicU64,
}

impl Counts {
    fn open(&self) -> MutexGuard<'_, BTreeMap<IpAddr, usize>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl HostNetwork {
    /// Open gRPC connections of this host, outgoing and incoming.
    pub(crate) fn open(&self) -> usize {
        self.0.open().values().sum()
    }

    /// Open connections to one other host.
    pub(crate) fn open_to(&self, host: IpAddr) -> usize {
        self.0.open().get(&host).copied().unwrap_or(0)
    }

    /// Bytes received over all connections.
    pub(crate) fn received(&self) -> u64 {
        self.0.received.load(Ordering::Relaxed)
    }

    /// Listens on a port.
    pub(crate) async fn accepted(
        &self,
        port: u16,
    ) -> io::Result<impl Stream<Item = io::Result<CountedStream>> + Send + use<>> {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
        Ok(futures::stream::unfold((listener, self.clone()), async |(listener, network)| {
            let connection =
                listener.accept().await.map(|(stream, from)| network.connection(stream, from.ip()));
            Some((connection, (listener, network)))
        }))
    }

    fn connection(&self, stream: TcpStream, other: IpAddr) -> CountedStream {
        *self.0.open().entry(other).or_default() += 1;
        CountedStream { stream, other, counts: Arc::clone(&self.0) }
    }

    /// A connector for tonic.
    fn connector(
        &self,
    ) -> impl tower::Service<
        Uri,
        Response = TokioIo<CountedStream>,
        Error = io::Error,
        Future: Send + Unpin,
    > + Send
    + use<> {
        let network = self.clone();
        tower::service_fn(move |uri: Uri| {
            let network = network.clone();
            Box::pin(async move {
                let address = uri.authority().map(|at| at.as_str().to_owned()).unwrap_or_default();
                let stream = TcpStream::connect(address.as_str()).await?;
                let other = stream.peer_addr()?.ip();
                Ok::<_, io::Error>(TokioIo::new(network.connection(stream, other)))
            })
        })
    }
}

#[tonic::async_trait]
impl Connector for HostNetwork {
    fn way(&self, endpoint: &Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(self.connector())
    }

    async fn connect(&self, endpoint: &Endpoint) -> Result<Channel, Error> {
        endpoint.connect_with_connector(self.connector()).await
    }

    async fn knock(&self, address: &str) -> io::Result<()> {
        TcpStream::connect(address).await.map(drop)
    }
}

/// One connection.
#[derive(Debug)]
pub(crate) struct CountedStream {
    stream: TcpStream,
    other: IpAddr,
    counts: Arc<Counts>,
}

impl Drop for CountedStream {
    fn drop(&mut self) {
        self.counts.open().entry(self.other).and_modify(|open| *open -= 1);
    }
}

impl Connected for CountedStream {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for CountedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        let came = u64::try_from(buffer.filled().len() - before).unwrap_or(0);
        self.counts.received.fetch_add(came, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for CountedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

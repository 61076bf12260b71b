//! How a process connects: over TCP, or over the simulated network of a test (`tests/sockets/zone/simulated`).
//!
//! All gRPC connections, data connections and probes of a process are dialled through its `Transport`.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::net::{TcpSocket, TcpStream};
use tonic::transport::{Channel, Endpoint, Error};

/// The connector that the parts of a process share.
#[doc(hidden)]
pub type Transport = Arc<dyn Connector>;

/// The transport of a real process: the only place that chooses one.
#[doc(hidden)]
#[must_use]
pub fn transport() -> Transport {
    Arc::new(TcpConnector)
}

/// Makes connections.
#[tonic::async_trait]
pub trait Connector: fmt::Debug + Send + Sync {
    /// A channel that connects on first use and reconnects when the connection breaks.
    fn way(&self, endpoint: &Endpoint) -> Channel;

    /// Connects to a service now.
    ///
    /// # Errors
    /// If the connection is not accepted in time.
    async fn connect(&self, endpoint: &Endpoint) -> Result<Channel, Error>;

    /// Connects to `ip:port` and closes the connection, to see whether a process is listening.
    ///
    /// # Errors
    /// The error of the network or the other host. There is no time-out.
    async fn knock(&self, address: &str) -> io::Result<()>;

    /// Opens a data connection, from the local address `source` if there is one.
    ///
    /// # Errors
    /// As [`Self::knock`].
    #[doc(hidden)]
    async fn dial(&self, address: SocketAddr, source: Option<IpAddr>) -> io::Result<TcpStream> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        if let Some(source) = source {
            socket.bind(SocketAddr::new(source, 0))?;
        }
        socket.connect(address).await
    }
}

/// Real TCP connections.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpConnector;

#[tonic::async_trait]
impl Connector for TcpConnector {
    fn way(&self, endpoint: &Endpoint) -> Channel {
        endpoint.connect_lazy()
    }

    async fn connect(&self, endpoint: &Endpoint) -> Result<Channel, Error> {
        endpoint.connect().await
    }

    async fn knock(&self, address: &str) -> io::Result<()> {
        TcpStream::connect(address).await.map(drop)
    }
}

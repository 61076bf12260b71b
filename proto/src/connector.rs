//! How gRPC clients connect: over TCP, or over the simulated network of a test (`tests/sockets/zone/simulated`).
//!
//! All gRPC connections and port probes are made through [`Connector`]. Data connections are not.

use std::fmt;
use std::io;
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint, Error};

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

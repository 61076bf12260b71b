//! How a process connects: over TCP, or over the simulated network of a test (`tests/sockets/zone/simulated`).
//!
//! All gRPC connections, data connections and probes of a process are dialled through its `Transport`.

use ashlar_tls::{Credentials, Permission};
use hyper_util::rt::TokioIo;
use std::ffi::OsStr;
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};
use tokio::net::{TcpSocket, TcpStream};
use tonic::transport::{Channel, Endpoint, Error, Uri};

/// Names the folder with the certificate of a process. Empty: it has none.
#[doc(hidden)]
pub const TLS_DIR_VARIABLE: &str = "ASHLAR_TLS_DIR";
/// Set for the children of a process whose folder has no certificate yet.
#[doc(hidden)]
pub const TLS_LATER_VARIABLE: &str = "ASHLAR_TLS_LATER";

static CREDENTIALS: OnceLock<Credentials> = OnceLock::new();

/// The connector that the parts of a process share.
#[doc(hidden)]
pub type Transport = Arc<dyn Connector>;

/// Chooses the credentials of this process, unless it has used some already.
#[doc(hidden)]
pub fn use_credentials(choose: impl FnOnce() -> Credentials) -> &'static Credentials {
    CREDENTIALS.get_or_init(choose)
}

/// The credentials of this process; by default those that the environment names.
#[doc(hidden)]
#[must_use]
pub fn credentials() -> &'static Credentials {
    use_credentials(|| credentials_in(&std::env::var_os(TLS_DIR_VARIABLE).unwrap_or_default()))
}

/// The credentials in a folder that the user has named.
#[doc(hidden)]
#[must_use]
pub fn credentials_in(folder: &OsStr) -> Credentials {
    let is_required = std::env::var_os(TLS_LATER_VARIABLE).is_none_or(|value| value.is_empty());
    if folder.is_empty() {
        Credentials::default()
    } else {
        Credentials::open(folder.into(), is_required)
    }
}

/// The transport of a real process: the only place that chooses one.
#[doc(hidden)]
#[must_use]
pub fn transport() -> Transport {
    transport_with(credentials().clone())
}

/// The same with other credentials.
#[doc(hidden)]
#[must_use]
pub fn transport_with(credentials: Credentials) -> Transport {
    if credentials.folder().is_none() && credentials.is_plain() {
        return Arc::new(TcpConnector);
    }
    Arc::new(SecureConnector(credentials))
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

    /// As [`Self::connect`], from this local address.
    ///
    /// # Errors
    /// As [`Self::connect`].
    #[doc(hidden)]
    async fn connect_from(&self, endpoint: Endpoint, source: IpAddr) -> Result<Channel, Error> {
        self.connect(&endpoint.local_address(Some(source))).await
    }

    /// What its connections are authenticated with.
    #[doc(hidden)]
    fn credentials(&self) -> Credentials {
        Credentials::default()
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

/// Real connections, with TLS whenever the process has a certificate.
#[derive(Debug)]
struct SecureConnector(Credentials);

/// A service that opens a connection to a member.
macro_rules! to_member {
    ($credentials:expr, $source:expr) => {{
        let credentials = $credentials.clone();
        tower::service_fn(move |uri: Uri| {
            let credentials = credentials.clone();
            async move {
                let member = credentials
                    .connect(|peer| peer.may(Permission::Member), || dial_host(&uri, $source));
                member.await.map(TokioIo::new)
            }
        })
    }};
}

async fn dial_host(uri: &Uri, source: Option<IpAddr>) -> io::Result<TcpStream> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let mut outcome = Err(io::Error::other(format!("{host} has no address")));
    for address in tokio::net::lookup_host((host, uri.port_u16().unwrap_or(80))).await? {
        outcome = TcpConnector
            .dial(address, source.filter(|own| own.is_ipv4() == address.is_ipv4()))
            .await;
        if outcome.is_ok() {
            break;
        }
    }
    outcome.and_then(|stream| stream.set_nodelay(true).map(|()| stream))
}

#[tonic::async_trait]
impl Connector for SecureConnector {
    fn way(&self, endpoint: &Endpoint) -> Channel {
        endpoint.connect_with_connector_lazy(to_member!(self.0, None))
    }

    async fn connect(&self, endpoint: &Endpoint) -> Result<Channel, Error> {
        endpoint.connect_with_connector(to_member!(self.0, None)).await
    }

    async fn knock(&self, address: &str) -> io::Result<()> {
        TcpConnector.knock(address).await
    }

    async fn connect_from(&self, endpoint: Endpoint, source: IpAddr) -> Result<Channel, Error> {
        endpoint.connect_with_connector(to_member!(self.0, Some(source))).await
    }

    fn credentials(&self) -> Credentials {
        self.0.clone()
    }
}

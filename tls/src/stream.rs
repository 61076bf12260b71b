//! A connection after its handshake, for users of tokio's streams. It fails once it has lost its standing.

use crate::handshake::{PeerChain, Securable, unnamed};
use crate::standing::Standing;
use crate::{Principal, now_millis};
use rustls::{ClientConfig, ServerConfig};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

trait Duplex: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Duplex for T {}

#[derive(Debug)]
enum Carrier {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// A connection, with TLS or without, whose other side is known.
#[derive(Debug)]
pub struct SecuredStream {
    carrier: Carrier,
    standing: Standing,
    ends_millis: Option<u64>,
}

impl Securable for SecuredStream {
    fn plain(tcp: TcpStream) -> Self {
        Self { carrier: Carrier::Plain(tcp), standing: Standing::default(), ends_millis: None }
    }

    async fn connect(config: Arc<ClientConfig>, tcp: TcpStream) -> io::Result<(Self, PeerChain)> {
        Ok(Self::tls(TlsConnector::from(config).connect(unnamed(), tcp).await?.into()))
    }

    async fn accept(config: Arc<ServerConfig>, tcp: TcpStream) -> io::Result<(Self, PeerChain)> {
        Ok(Self::tls(TlsAcceptor::from(config).accept(tcp).await?.into()))
    }

    fn with(mut self, standing: impl FnOnce(&TcpStream) -> Standing) -> Self {
        self.standing = standing(match &self.carrier {
            Carrier::Plain(tcp) => tcp,
            Carrier::Tls(tls) => tls.get_ref().0,
        });
        self
    }
}

impl SecuredStream {
    fn tls(tls: TlsStream<TcpStream>) -> (Self, PeerChain) {
        let chain = tls.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        let carrier = Carrier::Tls(Box::new(tls));
        (Self { carrier, standing: Standing::default(), ends_millis: None }, chain)
    }

    /// Who is at the other end.
    #[must_use]
    pub const fn peer(&self) -> &Principal {
        &self.standing.peer
    }

    /// Whether it has TLS.
    #[must_use]
    pub const fn is_encrypted(&self) -> bool {
        matches!(self.carrier, Carrier::Tls(_))
    }

    /// Makes it fail when the peer's certificate expires. The peer then connects with its renewed one.
    #[must_use]
    pub fn until_expiry(self) -> Self {
        let ends_millis = if let Principal::Certified(terms) = self.peer() {
            Some(terms.expires_millis)
        } else {
            None
        };
        Self { ends_millis, ..self }
    }

    /// Tests have rustls as the other side of a session.
    #[cfg(test)]
    pub(crate) fn into_rustls(self) -> rustls::Connection {
        let Carrier::Tls(tls) = self.carrier else { panic!("it is plain") };
        match *tls {
            TlsStream::Client(tls) => tls.into_inner().1.into(),
            TlsStream::Server(tls) => tls.into_inner().1.into(),
        }
    }

    fn carrier(self: Pin<&mut Self>) -> io::Result<Pin<&mut dyn Duplex>> {
        let this = self.get_mut();
        // Certificates count whole seconds.
        if !this.standing.holds() || this.ends_millis.is_some_and(|at| now_millis() >= at + 1_000) {
            return Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "the peer must be authenticated again",
            ));
        }
        Ok(match &mut this.carrier {
            Carrier::Plain(tcp) => Pin::new(tcp),
            Carrier::Tls(tls) => Pin::new(&mut **tls),
        })
    }
}

impl AsyncRead for SecuredStream {
    fn poll_read(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.carrier()?.poll_read(task, buffer)
    }
}

impl AsyncWrite for SecuredStream {
    fn poll_write(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.carrier()?.poll_write(task, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.carrier()?.poll_write_vectored(task, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.carrier()?.poll_flush(task)
    }

    fn poll_shutdown(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.carrier()?.poll_shutdown(task)
    }
}

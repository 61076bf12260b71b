//! A data connection in a tokio runtime, with TLS or without. Without, its bytes take the same calls as on a bare socket.

use crate::connector::Connector;
use crate::frame::{FrameInput, FrameQueue};
use ashlar_env::tcp::{self, read_ready, read_ready_into};
use ashlar_tls::{LinkProtection, Principal, Subject, TlsSession};
use ashlar_types::{NodeId, ZoneId};
use bytes::BytesMut;
use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use tokio::io::Interest;
use tokio::net::TcpStream;

/// A socket, and what protects it.
#[derive(Debug)]
pub struct DataStream {
    /// Read and written only through the methods here.
    pub tcp: TcpStream,
    /// See [`LinkProtection::has_unread`] before waiting for the socket.
    pub protection: LinkProtection,
}

impl From<(TcpStream, LinkProtection)> for DataStream {
    fn from((tcp, protection): (TcpStream, LinkProtection)) -> Self {
        Self { tcp, protection }
    }
}

impl From<TcpStream> for DataStream {
    fn from(tcp: TcpStream) -> Self {
        Self { tcp, protection: LinkProtection::default() }
    }
}

impl DataStream {
    /// Connects to a node, which must have its own certificate.
    ///
    /// # Errors
    /// That of the network or the handshake. There is no timeout.
    pub async fn dial(
        reach: &dyn Connector,
        (zone, node): (ZoneId, NodeId),
        address: SocketAddr,
        source: Option<IpAddr>,
    ) -> io::Result<Self> {
        let dial = || async {
            let stream = reach.dial(address, source).await?;
            stream.set_nodelay(true).map(|()| stream)
        };
        let expect = |peer: &Principal| peer.is(&Subject::node(zone, node.0));
        reach.credentials().connect_link(expect, dial).await.map(Self::from)
    }

    /// Reads what has arrived. Returns 0 if the other side has closed the connection.
    ///
    /// # Errors
    /// `WouldBlock` if nothing has; otherwise the connection has ended.
    pub fn try_read<B: AsRef<[u8]> + AsMut<[u8]> + Send + 'static>(
        &mut self,
        input: &mut FrameInput<B>,
    ) -> io::Result<usize> {
        let append = |buffer: &mut BytesMut| read_ready(&self.tcp, buffer);
        match &mut self.protection.session {
            None => input.read(append, |places| read_ready_into(&self.tcp, places)),
            Some(session) => read_through(session, input, append),
        }
    }

    /// Waits for bytes and appends them. Returns 0 if the other side has closed the connection.
    ///
    /// # Errors
    /// The connection has ended.
    pub async fn read_some(&mut self, input: &mut BytesMut) -> io::Result<usize> {
        input.reserve(1);
        loop {
            let append = |buffer: &mut BytesMut| read_ready(&self.tcp, buffer);
            let read = match &mut self.protection.session {
                None => append(input),
                Some(session) => session.append(input, append),
            };
            match read {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.tcp.readable().await?
                }
                read => return read,
            }
        }
    }

    /// Writes as much as the socket accepts. Returns whether that is all.
    ///
    /// # Errors
    /// The connection has ended.
    pub fn try_write(&mut self, queue: &mut FrameQueue) -> io::Result<bool> {
        write_through(&mut self.protection, queue, |slices| {
            self.tcp.try_io(Interest::WRITABLE, || tcp::send(&self.tcp, slices))
        })
    }

    /// Writes everything.
    ///
    /// # Errors
    /// The connection has ended.
    pub async fn write_all(&mut self, queue: &mut FrameQueue) -> io::Result<()> {
        while !self.try_write(queue)? {
            self.tcp.writable().await?;
        }
        Ok(())
    }
}

/// [`FrameInput::read`] with TLS. `receive` reads the socket once.
///
/// # Errors
/// As [`TlsSession::append`].
pub fn read_through<B: AsRef<[u8]> + AsMut<[u8]> + Send + 'static>(
    session: &mut TlsSession,
    input: &mut FrameInput<B>,
    receive: impl Fn(&mut BytesMut) -> io::Result<usize>,
) -> io::Result<usize> {
    let session = RefCell::new(session);
    input.read(
        |buffer| session.borrow_mut().append(buffer, &receive),
        |places| session.borrow_mut().fill(places, &receive),
    )
}

/// [`FrameQueue::write`] with TLS or without. Until it returns true it must be called again, even if the queue is empty.
///
/// # Errors
/// The connection has ended.
pub fn write_through(
    protection: &mut LinkProtection,
    queue: &mut FrameQueue,
    send: impl Fn(&[IoSlice<'_>]) -> io::Result<usize>,
) -> io::Result<bool> {
    let Some(session) = &mut protection.session else { return queue.write(send) };
    Ok(queue.write(|slices| session.write(slices, &send))? && session.flush(&send)?)
}

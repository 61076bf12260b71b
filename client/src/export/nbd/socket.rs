//! NBD listeners and client sockets: Unix or TCP.

use super::socket_file::free_socket_path;
use crate::connection::set_dead_peer_timeout;
use crate::peer::name_of_process;
use ashlar_env::address::is_private;
use ashlar_env::tcp::read_ready;
use bytes::BytesMut;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

/// A client is considered dead if its host is silent for this long, or if it reads none of its pending replies. Until
/// then it counts as a writer. Many clients do not reconnect, so this tolerates a short network outage.
const SILENT_HOST_MILLIS: i32 = 60_000;

/// A listener for NBD clients.
#[derive(Debug)]
pub enum Listener {
    /// A socket file; removed at the end.
    Unix(UnixListener, PathBuf),
    /// An address.
    Tcp(TcpListener),
}

impl Listener {
    /// Creates a socket file, replacing a stale one. Only the user of this process may connect.
    ///
    /// # Errors
    /// It cannot be created, something else is at the path, or a process listens there.
    pub fn unix(path: &Path) -> io::Result<Self> {
        Ok(Self::Unix(Self::bind_unix(path)?, path.to_owned()))
    }

    /// The same for another protocol.
    ///
    /// # Errors
    /// As [`Self::unix`].
    #[doc(hidden)]
    pub fn bind_unix(path: &Path) -> io::Result<UnixListener> {
        let _turn = free_socket_path(path)?;
        let listener = UnixListener::bind(path)?;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
        Ok(listener)
    }

    /// Listens on an address. Unless this process requires TLS, anyone who can reach it may use the exports, so a
    /// public address requires `insecure`. Call within a runtime.
    ///
    /// # Errors
    /// The address is public and `insecure` is not set, or it cannot be bound.
    pub fn tcp(address: SocketAddr, insecure: bool) -> io::Result<Self> {
        if !insecure
            && !is_private(address.ip())
            && ashlar_proto::connector::credentials().allows_plain()
        {
            let why = "anyone who can connect could read and write, and nothing is encrypted: use a \
                       loopback or private address, or pass --insecure to allow this";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        if !super::starttls::allowed().is_empty()
            && ashlar_proto::connector::credentials().is_plain()
        {
            let why =
                "a list of allowed clients needs TLS, and this host has no certificate (--tls-dir)";
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        Ok(Self::Tcp(TcpListener::from_std(listener)?))
    }

    /// The address that it listens on; none for a socket file.
    #[must_use]
    pub fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Unix(..) => None,
            Self::Tcp(listener) => listener.local_addr().ok(),
        }
    }

    /// Accepts the next client.
    ///
    /// # Errors
    /// The OS error; a later call may still succeed.
    pub(super) async fn accept(&self) -> io::Result<Socket> {
        match self {
            Self::Unix(listener, _) => Ok(Socket::Unix(listener.accept().await?.0)),
            Self::Tcp(listener) => {
                let (stream, _) = listener.accept().await?;
                // Requests and replies are written whole.
                stream.set_nodelay(true)?;
                set_dead_peer_timeout(&stream, SILENT_HOST_MILLIS)?;
                Ok(Socket::Tcp(stream))
            }
        }
    }

    /// Stops listening.
    ///
    /// # Errors
    /// When the socket file cannot be removed.
    pub(crate) fn end(self) -> io::Result<()> {
        use io::ErrorKind::{AddrInUse, AlreadyExists};
        let Self::Unix(listener, path) = self else { return Ok(()) };
        drop(listener);
        match free_socket_path(&path) {
            // Something else has taken its place.
            Err(error) if matches!(error.kind(), AddrInUse | AlreadyExists) => Ok(()),
            freed => freed.map(drop),
        }
    }
}

/// A connected client.
#[derive(Debug)]
pub(super) enum Socket {
    Unix(UnixStream),
    Tcp(TcpStream),
}

impl AsRawFd for Socket {
    fn as_raw_fd(&self) -> RawFd {
        match self {
            Self::Unix(stream) => stream.as_raw_fd(),
            Self::Tcp(stream) => stream.as_raw_fd(),
        }
    }
}

impl Socket {
    /// Describes the peer: a local process, or an address.
    pub(super) fn peer(&self) -> String {
        match self {
            Self::Unix(stream) => {
                let pid = stream.peer_cred().ok().and_then(|peer| peer.pid());
                // The kernel gives 0 for a process that is not visible here.
                let pid = pid.and_then(|pid| u32::try_from(pid).ok()).filter(|pid| *pid > 0);
                pid.map_or_else(|| "a process in another container".to_owned(), name_of_process)
            }
            Self::Tcp(stream) => match stream.peer_addr() {
                Ok(address) => address.to_string(),
                Err(_) => "a disconnected client".to_owned(),
            },
        }
    }

    pub(super) async fn readable(&self) -> io::Result<()> {
        match self {
            Self::Unix(stream) => stream.readable().await,
            Self::Tcp(stream) => stream.readable().await,
        }
    }

    pub(super) async fn writable(&self) -> io::Result<()> {
        match self {
            Self::Unix(stream) => stream.writable().await,
            Self::Tcp(stream) => stream.writable().await,
        }
    }

    pub(super) fn try_read_buf(&self, input: &mut BytesMut) -> io::Result<usize> {
        match self {
            Self::Unix(stream) => read_ready(stream, input),
            Self::Tcp(stream) => read_ready(stream, input),
        }
    }

    pub(super) fn try_write_vectored(&self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match self {
            Self::Unix(stream) => stream.try_write_vectored(slices),
            Self::Tcp(stream) => stream.try_write_vectored(slices),
        }
    }

    /// Waits for bytes and reads what has arrived; 0: the client has closed its side.
    pub(super) async fn read(&self, input: &mut BytesMut) -> io::Result<usize> {
        loop {
            self.readable().await?;
            match self.try_read_buf(input) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return read,
            }
        }
    }

    /// Writes everything.
    pub(super) async fn write_all(&self, out: &mut BytesMut) -> io::Result<()> {
        while !out.is_empty() {
            self.writable().await?;
            match self.try_write_vectored(&[IoSlice::new(out)]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => drop(out.split_to(count)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::socket::{getsockopt, sockopt};

    #[tokio::test]
    async fn a_client_whose_host_is_gone_is_found_out_even_if_it_was_idle() {
        let listener = Listener::tcp("127.0.0.1:0".parse().unwrap(), false).unwrap();
        let client = TcpStream::connect(listener.address().unwrap());
        let (_client, accepted) = tokio::join!(client, listener.accept());
        let Socket::Tcp(stream) = accepted.unwrap() else { panic!("no TCP") };
        assert!(getsockopt(&stream, sockopt::KeepAlive).unwrap());
        assert_eq!(getsockopt(&stream, sockopt::TcpUserTimeout).unwrap(), 60_000);
    }
}

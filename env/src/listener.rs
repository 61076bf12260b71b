//! Listening on an address that a previous process may still hold.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::net::{TcpListener, TcpSocket};

/// Connections that the kernel queues before they are accepted.
const BACKLOG: u32 = 1_024;
/// How long to retry an address that is in use.
const FREE_WITHIN: Duration = Duration::from_secs(2);
const TRY_EVERY: Duration = Duration::from_millis(20);

/// Listens on an address, and retries for a while if it is in use: a killed process holds its address until the kernel
/// has cleaned it up, which may be after its successor has started.
///
/// # Errors
/// The OS error: the address is in use, or is not an address of this host.
pub async fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    listen_when_free(address, false).await
}

/// The same on an address that this host may get only later.
///
/// # Errors
/// The address is in use.
#[doc(hidden)]
pub async fn listen_ahead(address: SocketAddr) -> io::Result<TcpListener> {
    listen_when_free(address, true).await
}

async fn listen_when_free(address: SocketAddr, may_lack: bool) -> io::Result<TcpListener> {
    let deadline = Instant::now() + FREE_WITHIN;
    loop {
        match try_listen(address, may_lack) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline => {
                // Poll: there is no notification when the kernel frees the address.
                tokio::time::sleep(TRY_EVERY).await;
            }
            tried => return tried,
        }
    }
}

fn try_listen(address: SocketAddr, may_lack: bool) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // A restarted process must not wait until its old connections have timed out.
    socket.set_reuseaddr(true)?;
    if may_lack {
        // Linux applies it to IPv6 too.
        socket2::SockRef::from(&socket).set_freebind_v4(true)?;
    }
    socket.bind(address).map_err(|error| {
        let why = match error.kind() {
            io::ErrorKind::AddrNotAvailable => {
                "this host has no such address; `ip address` lists its own"
            }
            io::ErrorKind::AddrInUse => "another process has it; `ss -ltnp` shows which",
            _ => return error,
        };
        io::Error::new(error.kind(), format!("{error}: {why}"))
    })?;
    socket.listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_address_that_is_free_in_a_moment_is_waited_for() {
        let before = listen("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = before.local_addr().unwrap();
        // The first attempt precedes the close of the old listener; the second follows it.
        let (next, ()) = tokio::join!(biased; listen(address), async { drop(before) });
        assert_eq!(next.unwrap().local_addr().unwrap(), address);
    }
}

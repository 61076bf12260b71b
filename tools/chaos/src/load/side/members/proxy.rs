//! A TCP proxy that breaks connections in the middle of a transfer.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ashlar_env::task::{Task, spawn_named};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};

/// Bytes towards the server after which the first and the second connection are cut: within the first piece of a
/// snapshot, but far beyond what Raft's heartbeats take meanwhile, and within the second piece.
const CUT_AFTER_BYTES: [usize; 2] = [64 << 10, 640 << 10];

/// The running proxy.
#[derive(Debug)]
pub(super) struct CuttingProxy {
    address: SocketAddr,
    behind: SocketAddr,
    cutter: SharedCutter,
    _task: Task<()>,
}

/// Decides where connections are cut.
struct Cutter {
    cuts: usize,
    /// Whether the transfer has succeeded.
    is_done: Box<dyn Fn() -> bool + Send>,
}

/// `None`: nothing is cut.
#[derive(Clone, Default)]
struct SharedCutter(Arc<Mutex<Option<Cutter>>>);

impl std::fmt::Debug for SharedCutter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SharedCutter").finish_non_exhaustive()
    }
}

impl SharedCutter {
    fn lock(&self) -> MutexGuard<'_, Option<Cutter>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a connection that has carried this many bytes is cut now.
    fn cuts_at(&self, bytes: usize) -> bool {
        let mut cutter = self.lock();
        let is_due = |cutter: &&mut Cutter| {
            CUT_AFTER_BYTES.get(cutter.cuts).is_some_and(|cut| bytes > *cut) && !(cutter.is_done)()
        };
        let Some(cutter) = cutter.as_mut().filter(is_due) else { return false };
        cutter.cuts += 1;
        true
    }
}

impl CuttingProxy {
    /// Listens on a free port of `own`, and forwards to `behind`.
    pub(super) fn start(own: IpAddr, behind: SocketAddr) -> io::Result<Self> {
        let listener = std::net::TcpListener::bind((own, 0))?;
        listener.set_nonblocking(true)?;
        let (address, cutter) = (listener.local_addr()?, SharedCutter::default());
        let serving = serve(TcpListener::from_std(listener)?, behind, cutter.clone());
        let task = spawn_named("chaos-proxy", serving).abort_on_drop();
        Ok(Self { address, behind, cutter, _task: task })
    }

    pub(super) const fn address(&self) -> SocketAddr {
        self.address
    }

    pub(super) const fn behind(&self) -> SocketAddr {
        self.behind
    }

    /// Cuts connections from now on, unless `is_done`.
    pub(super) fn cut_until(&self, is_done: impl Fn() -> bool + Send + 'static) {
        let is_done = Box::new(is_done);
        *self.cutter.lock() = Some(Cutter { cuts: 0, is_done });
    }

    /// Returns the number of cuts.
    pub(super) fn stop_cutting(&self) -> u64 {
        self.cutter.lock().take().map_or(0, |cutter| cutter.cuts as u64)
    }
}

async fn serve(listener: TcpListener, behind: SocketAddr, cutter: SharedCutter) {
    let mut connections: Vec<Task<io::Result<()>>> = Vec::new();
    while let Ok((caller, _)) = listener.accept().await {
        connections.retain(|connection| !connection.is_finished());
        let forwarding = forward(caller, behind, cutter.clone());
        connections.push(spawn_named("chaos-proxy", forwarding).abort_on_drop());
    }
}

async fn forward(mut caller: TcpStream, to: SocketAddr, cutter: SharedCutter) -> io::Result<()> {
    let mut server = TcpStream::connect(to).await?;
    caller.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((mut from_caller, mut to_caller), (mut from_server, mut to_server)) =
        (caller.split(), server.split());
    let towards_server = async {
        let (mut buffer, mut carried) = (vec![0; 16 << 10], 0);
        loop {
            let read = from_caller.read(&mut buffer).await?;
            carried += read;
            if read == 0 || cutter.cuts_at(carried) {
                return Ok(());
            }
            to_server.write_all(buffer.get(..read).unwrap_or_default()).await?;
        }
    };
    tokio::select! {
        ended = towards_server => ended,
        ended = copy(&mut from_server, &mut to_caller) => ended.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[tokio::test]
    async fn a_transfer_is_cut_twice_and_then_succeeds() {
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let proxy = CuttingProxy::start(Ipv4Addr::LOCALHOST.into(), server.local_addr().unwrap());
        let proxy = proxy.unwrap();
        proxy.cut_until(|| false);
        let whole = vec![7; 1 << 20];
        let mut arrived = Vec::new();
        for _ in 0..3 {
            let send = async {
                let mut caller = TcpStream::connect(proxy.address()).await.unwrap();
                // A cut may end the connection first.
                caller.write_all(&whole).await.ok();
            };
            let receive = async {
                let (mut from_proxy, _) = server.accept().await.unwrap();
                copy(&mut from_proxy, &mut tokio::io::sink()).await.unwrap()
            };
            arrived.push(tokio::join!(send, receive).1 == whole.len() as u64);
        }
        assert_eq!((arrived, proxy.stop_cutting()), (vec![false, false, true], 2));
    }
}

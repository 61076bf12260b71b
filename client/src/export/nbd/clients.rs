//! Counts a volume's NBD and vhost-user connections, and keeps NBD writers and users of the FUSE file from writing at the same time.
//!
//! Clients such as file systems cache the volume, and do not see the writes of others. A writable mount and a detach
//! are therefore rejected while NBD clients may write, and the export is read-only while the volume is mounted or
//! written as a file. This also applies to clients that reconnect after a daemon restart, which the new daemon does not
//! know. Clients of a read-only export do not count.
//!
//! A connection is counted before the file is checked, and a mount opens the file before it reads the count, so at
//! least one of them sees the other.

use crate::export::fuse::{is_open_by_others, is_open_for_writing};
use crate::export::ublk::note;
use crate::namespace::outside;
use ashlar_env::task::spawn_thread;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// Timeout for opening the volume's file. Its daemon answers within milliseconds, or within seconds on a busy host. A
/// client that is told "read-only" after a timeout may stay so permanently.
const LOOK_WITHIN: Duration = Duration::from_secs(10);

/// Connections that have completed their handshake, of all listeners.
#[derive(Clone, Debug, Default)]
pub struct Clients(Arc<ClientsState>);

#[derive(Debug, Default)]
struct ClientsState {
    count: watch::Sender<ClientCount>,
    /// The volume's FUSE file, if there is one.
    file: OnceLock<PathBuf>,
}

#[derive(Debug, Default)]
struct ClientCount {
    all: usize,
    /// The peers that may write, by connection number.
    writers: BTreeMap<u64, String>,
    /// Number of the next connection.
    next: u64,
    /// Writers whose clients may send more requests. The others only have requests in progress.
    staying_writers: usize,
}

/// One connection, counted until it is dropped.
#[derive(Debug)]
pub(crate) struct CountedConnection {
    clients: Clients,
    number: u64,
    /// It is a writer, and its client has not disconnected.
    may_write_more: bool,
}

impl Clients {
    /// The connections of a volume that also has this FUSE file.
    #[must_use]
    pub fn beside(file: Option<PathBuf>) -> Self {
        let file = file.map_or_else(OnceLock::new, OnceLock::from);
        Self(Arc::new(ClientsState { count: watch::Sender::default(), file }))
    }

    /// The volume has this file from now on.
    pub(crate) fn add_file(&self, file: PathBuf) {
        self.0.file.get_or_init(|| file);
    }

    /// Whether the volume's file is open for writing: by the loop device of a mount, or by a program such as a virtual
    /// machine. None if unknown, for example when a stopping daemon has unmounted the file.
    pub(crate) async fn is_written_as_file(&self) -> Option<bool> {
        self.look_at_file(is_open_for_writing).await
    }

    /// Like [`Self::is_written_as_file`], but a program that only reads the file counts too.
    pub(crate) async fn is_open_as_file(&self) -> Option<bool> {
        self.look_at_file(is_open_by_others).await
    }

    async fn look_at_file(&self, is_used: fn(&File) -> io::Result<bool>) -> Option<bool> {
        let Some(file) = self.0.file.get().cloned() else { return Some(false) };
        let (say, said) = oneshot::channel();
        // In this order: a mount has the file open until its ublk device is in use.
        let is_in_use = move || Ok(is_used(&File::open(&file)?)? || note::is_in_use(&file));
        let look = move || drop(say.send(outside(is_in_use)));
        // On a detached thread: it hangs while the file is not served.
        let started = spawn_thread("client-lease", look);
        let looked = match started {
            Ok(_thread) => tokio::time::timeout(LOOK_WITHIN, said).await,
            Err(error) => Ok(Ok(Err(error))),
        };
        match looked {
            Ok(Ok(Ok(is_in_use))) => Some(is_in_use),
            Ok(Ok(Err(error))) => match error.kind() {
                // Leases are switched off (fs.leases-enable).
                io::ErrorKind::InvalidInput => {
                    tracing::warn!(%error, "cannot determine whether the volume's file is open for writing");
                    Some(false)
                }
                io::ErrorKind::NotFound | io::ErrorKind::NotConnected => None,
                _ => {
                    tracing::warn!(
                        %error,
                        "cannot determine whether the volume's file is open for writing; the client may \
                         only read"
                    );
                    Some(true)
                }
            },
            // The file is so busy that it must be in use.
            Ok(Err(_)) | Err(_) => Some(true),
        }
    }

    /// Number of connections.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.count.borrow().all
    }

    /// Number of connections that may write.
    #[must_use]
    pub fn writers(&self) -> usize {
        self.0.count.borrow().writers.len()
    }

    /// The peers that may write: local processes, or addresses.
    #[must_use]
    pub fn names_of_writers(&self) -> Vec<String> {
        // Most clients have several connections.
        let names: BTreeSet<String> = self.0.count.borrow().writers.values().cloned().collect();
        names.into_iter().collect()
    }

    /// Waits until no connection may write, or for `within`; returns how many still may.
    pub async fn wait_no_writer(&self, within: Duration) -> usize {
        self.wait_count_zero(|count| count.writers.len(), within).await
    }

    /// The same, but does not wait for the requests in progress of clients that have left.
    pub(crate) async fn wait_writers_left(&self, within: Duration) -> usize {
        self.wait_count_zero(|count| count.staying_writers, within).await
    }

    async fn wait_count_zero(&self, number: fn(&ClientCount) -> usize, within: Duration) -> usize {
        let mut count = self.0.count.subscribe();
        let none = count.wait_for(|count| number(count) == 0);
        if tokio::time::timeout(within, none).await.is_ok() {
            return 0;
        }
        number(&self.0.count.borrow())
    }

    /// Waits until every connection has ended, or for `within`; returns whether all have.
    pub async fn wait_none(&self, within: Duration) -> bool {
        let mut count = self.0.count.subscribe();
        let none = count.wait_for(|count| count.all == 0);
        tokio::time::timeout(within, none).await.is_ok()
    }

    /// Counts a connection. `writer` names its peer if it may write; none if it is read-only.
    pub(crate) fn connect(&self, writer: Option<String>) -> CountedConnection {
        let (mut number, writes) = (0, writer.is_some());
        self.0.count.send_modify(|count| {
            count.all += 1;
            count.staying_writers += usize::from(writes);
            number = count.next;
            count.next += 1;
            count.writers.extend(writer.map(|name| (number, name)));
        });
        CountedConnection { clients: self.clone(), number, may_write_more: writes }
    }
}

impl CountedConnection {
    /// Its client sends no more requests.
    pub(super) fn leave(&mut self) {
        if std::mem::take(&mut self.may_write_more) {
            self.clients.0.count.send_modify(|count| count.staying_writers -= 1);
        }
    }
}

impl Drop for CountedConnection {
    fn drop(&mut self) {
        self.leave();
        self.clients.0.count.send_modify(|count| {
            count.all -= 1;
            count.writers.remove(&self.number);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn those_who_may_write_are_named_once_and_readers_are_not() {
        let clients = Clients::default();
        let writer = || clients.connect(Some("vm (process 7)".to_owned()));
        let (first, second, _reader) = (writer(), writer(), clients.connect(None));
        assert_eq!(clients.names_of_writers(), ["vm (process 7)"]);
        drop(first);
        assert_eq!(clients.names_of_writers().len(), 1);
        drop(second);
        assert_eq!((clients.names_of_writers().len(), clients.count()), (0, 1));
    }

    #[tokio::test]
    async fn a_file_that_a_busy_host_opens_late_is_not_taken_for_written() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("volume");
        // Opening a FIFO for reading blocks until a writer opens it. FIFOs do not support leases.
        nix::unistd::mkfifo(&file, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let clients = Clients::beside(Some(file.clone()));
        let late = async {
            tokio::time::sleep(Duration::from_secs(3)).await;
            File::options().write(true).open(&file).unwrap()
        };
        let (is_written, _opened) = tokio::join!(clients.is_written_as_file(), late);
        assert_eq!(is_written, Some(false));
    }
}

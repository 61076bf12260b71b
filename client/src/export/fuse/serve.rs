//! Serves a FUSE file: one thread takes the kernel's requests in batches and submits them to the device. Replies
//! are sent from the volume's task.

use super::kernel::Kernel;
use crate::device::{BlockDevice, Command, Completion, Content, Io, IoError, Sink, Submission};
use ashlar_client_core::fuse_wire::{self, FileAttributes, FuseAction, MESSAGE_BYTES_MAX};
use ashlar_env::disk::RecycledBuf;
use bytes::Bytes;
use std::io::{self, IoSlice};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Largest batch of requests.
const BATCH_MAX: usize = 32;
/// A request of at least this size ends a batch, so that the volume works on it while the next one is copied.
const LARGE_BYTES: usize = 64 << 10;
/// A write of at least this size keeps the buffer into which it was read.
const UNCOPIED_BYTES: usize = MESSAGE_BYTES_MAX / 4 * 3;

/// The connection and its pending requests. The tag of a request is its slot.
#[derive(Debug)]
pub(super) struct FuseSession {
    pub(super) kernel: Kernel,
    table: Mutex<PendingTable>,
    /// Notified when the thread ends, when no request is pending, when one is left unanswered, and when replies stop.
    changed: Condvar,
    /// No more replies are sent.
    silent: AtomicBool,
    /// Another process may have the connection too, and serve it after this one.
    is_shared: AtomicBool,
}

#[derive(Debug, Default)]
struct PendingTable {
    slots: Vec<Option<PendingFuseRequest>>,
    free: Vec<usize>,
    /// The thread that takes requests has ended.
    is_closed: bool,
    /// A request was left unanswered, for the next server.
    has_unanswered: bool,
}

impl PendingTable {
    const fn pending(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    fn is_all_answered(&self) -> bool {
        self.is_closed && self.pending() == 0
    }
}

#[derive(Clone, Copy, Debug)]
struct PendingFuseRequest {
    unique: u64,
    kind: PendingKind,
}

#[derive(Clone, Copy, Debug)]
enum PendingKind {
    Read,
    /// A write of this many bytes.
    Write(u32),
    Other,
}

impl FuseSession {
    pub(super) fn new(kernel: Kernel) -> Self {
        Self {
            kernel,
            table: Mutex::default(),
            changed: Condvar::new(),
            silent: AtomicBool::new(false),
            is_shared: AtomicBool::new(false),
        }
    }

    pub(super) fn mark_shared(&self) {
        self.is_shared.store(true, Ordering::Release);
    }

    pub(super) fn mark_unshared(&self) {
        self.is_shared.store(false, Ordering::Release);
    }

    /// Stops all replies: the kernel will send the pending requests to another process.
    pub(super) fn stop_replying(&self) {
        let _table = self.lock();
        self.silent.store(true, Ordering::Release);
        self.changed.notify_all();
    }

    /// Records that a request gets no reply. Others still do: an unmount opens the file, and would wait for ever.
    fn leave_unanswered(&self) {
        self.lock().has_unanswered = true;
        self.changed.notify_all();
    }

    /// The serving thread has ended.
    fn close(&self) {
        self.lock().is_closed = true;
        self.changed.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, PendingTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn insert(&self, waiting: PendingFuseRequest) -> u64 {
        let mut table = self.lock();
        let table = &mut *table;
        if let Some(slot) = table.free.pop()
            && let Some(place) = table.slots.get_mut(slot)
        {
            *place = Some(waiting);
            return slot as u64;
        }
        table.slots.push(Some(waiting));
        (table.slots.len() - 1) as u64
    }

    fn find(&self, tag: u64) -> Option<PendingFuseRequest> {
        let slot = usize::try_from(tag).ok()?;
        *self.lock().slots.get(slot)?
    }

    /// Called after the reply has been sent, because the process may end when no request is pending.
    fn remove(&self, tag: u64) {
        let Ok(slot) = usize::try_from(tag) else { return };
        let mut table = self.lock();
        if table.slots.get_mut(slot).and_then(Option::take).is_some() {
            table.free.push(slot);
        }
        if table.is_all_answered() {
            self.changed.notify_all();
        }
    }

    /// Waits until the serving thread has ended and no request is pending, or until it is certain that one gets no
    /// reply; returns whether all requests are answered.
    pub(super) fn wait_answered(&self, within: Duration) -> bool {
        let has_failed =
            |table: &PendingTable| table.has_unanswered || self.silent.load(Ordering::Acquire);
        let some_wait = |table: &mut PendingTable| !table.is_all_answered() && !has_failed(table);
        let waited = self.changed.wait_timeout_while(self.lock(), within, some_wait);
        let (table, _) = waited.unwrap_or_else(PoisonError::into_inner);
        table.is_all_answered() && !has_failed(&table)
    }

    /// Completes requests that the device did not accept, because it is gone. They are left to the next server if
    /// there may be one, and fail with EIO otherwise.
    fn complete_refused(&self, commands: Vec<Command>) {
        let is_shared = self.is_shared.load(Ordering::Acquire);
        let error = if is_shared { IoError::Closed } else { IoError::GivenUp };
        let fail = |command: Command| Completion { tag: command.tag, result: Err(error) };
        self.complete(&mut commands.into_iter().map(fail).collect());
    }

    fn answer(&self, waiting: PendingFuseRequest, result: Result<Content, IoError>) {
        let unique = waiting.unique;
        match (result, waiting.kind) {
            (Ok(content), PendingKind::Read) => {
                let data = content.into_bytes();
                let head = fuse_wire::read_head(unique, u32::try_from(data.len()).unwrap_or(0));
                self.send(&[IoSlice::new(&head), IoSlice::new(&data)]);
            }
            (Ok(_), PendingKind::Write(len)) => self.send_one(&fuse_wire::written(unique, len)),
            (Ok(_), PendingKind::Other) => self.send_one(&fuse_wire::done(unique)),
            (Err(error), _) => self.send_one(&fuse_wire::refusal(unique, error.errno())),
        }
    }

    fn send_one(&self, bytes: &[u8]) {
        self.send(&[IoSlice::new(bytes)]);
    }

    fn send(&self, parts: &[IoSlice<'_>]) {
        if self.silent.load(Ordering::Acquire) {
            return;
        }
        if let Err(error) = self.kernel.send(parts) {
            // The program was interrupted, or the file unmounted.
            tracing::debug!(%error, "the kernel did not accept a reply");
        }
    }
}

impl Sink for FuseSession {
    fn complete(&self, completions: &mut Vec<Completion>) {
        for completion in completions.drain(..) {
            let Some(waiting) = self.find(completion.tag) else { continue };
            // The volume was dropped, or its task has panicked. An error would reach the mounted file system, although
            // the next server can still do the request.
            if matches!(completion.result, Err(IoError::Closed))
                && self.is_shared.load(Ordering::Acquire)
            {
                self.leave_unanswered();
            } else {
                self.answer(waiting, completion.result);
            }
            self.remove(completion.tag);
        }
    }
}

/// When a write to the device is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Durability {
    WhenWritten,
    WhenFlushed,
}

/// State of the serving thread.
#[derive(Debug)]
pub(super) struct Server {
    pub(super) open: Arc<FuseSession>,
    pub(super) device: BlockDevice,
    pub(super) durable: Durability,
    /// Its size is replaced by the device's current size.
    pub(super) facts: FileAttributes,
    /// Set before the other end of `ours` is shut down: no more requests are taken.
    pub(super) stopping: Arc<AtomicBool>,
    /// Closed when this thread ends.
    pub(super) ours: UnixStream,
}

/// Its pages are allocated: the kernel allocates none for a process that is being killed, and a request that cannot be
/// copied fails.
fn message_buffer() -> RecycledBuf {
    let mut buffer = RecycledBuf::new(MESSAGE_BYTES_MAX);
    buffer.iter_mut().step_by(4096).for_each(|byte| *byte = 1);
    buffer
}

impl Server {
    /// Serves until the kernel ends the connection or `stopping` is set.
    pub(super) fn run(self) {
        match self.serve() {
            Ok(()) => {}
            Err(error) if error.raw_os_error() == Some(libc::ENODEV) => {}
            Err(error) => tracing::error!(%error, "cannot serve the FUSE file any longer"),
        }
        self.open.close();
    }

    fn serve(&self) -> io::Result<()> {
        let (mut commands, mut buffer) = (Vec::new(), message_buffer());
        while !self.stopping.load(Ordering::Acquire) {
            let len = self.open.kernel.read(&mut buffer)?;
            let mut is_alone = false;
            if let Some(len) = len {
                let goes_on = if len >= UNCOPIED_BYTES {
                    let message =
                        Bytes::from_owner(std::mem::replace(&mut buffer, message_buffer()))
                            .slice(..len);
                    self.take(&message, |data| message.slice_ref(data), &mut commands)?
                } else {
                    self.take(
                        buffer.get(..len).unwrap_or_default(),
                        Bytes::copy_from_slice,
                        &mut commands,
                    )?
                };
                if !goes_on {
                    return Ok(());
                }
                // At depth 1 another read would find nothing, and delay this request.
                is_alone = commands.len() == 1 && self.open.lock().pending() == 1;
                if commands.len() < BATCH_MAX && len < LARGE_BYTES && !is_alone {
                    continue;
                }
            }
            if !commands.is_empty() {
                self.submit(std::mem::take(&mut commands));
            }
            if len.is_none() || is_alone {
                self.open.kernel.wait(&self.ours)?;
            }
        }
        if !commands.is_empty() {
            self.submit(commands);
        }
        Ok(())
    }

    /// Replies to a message, or turns it into a command; returns whether more messages may follow.
    fn take(
        &self,
        message: &[u8],
        keep: impl Fn(&[u8]) -> Bytes,
        commands: &mut Vec<Command>,
    ) -> io::Result<bool> {
        let facts = FileAttributes { size_bytes: self.device.size_bytes(), ..self.facts };
        let asked = fuse_wire::answer(message, &facts).map_err(io::Error::other)?;
        let (kind, io) = match asked.answer {
            FuseAction::Now(bytes) => {
                self.open.send_one(&bytes);
                return Ok(true);
            }
            FuseAction::Last(bytes) => {
                self.open.send_one(&bytes);
                return Ok(false);
            }
            FuseAction::Nothing => return Ok(true),
            FuseAction::Read { offset, len } => (PendingKind::Read, Io::Read { offset, len }),
            FuseAction::Write { offset, data } => {
                let len = u32::try_from(data.len()).unwrap_or(u32::MAX);
                (PendingKind::Write(len), Io::Write { offset, data: keep(data) })
            }
            FuseAction::Zero { offset, len } => (PendingKind::Other, Io::Zero { offset, len }),
            FuseAction::Flush if self.durable == Durability::WhenFlushed => {
                (PendingKind::Other, Io::Flush)
            }
            // Acknowledged writes are durable. `Io::Flush` would also wait for pending ones, such as those that wait
            // for space.
            FuseAction::Flush => {
                self.open.send_one(&fuse_wire::done(asked.unique));
                return Ok(true);
            }
        };
        let tag = self.open.insert(PendingFuseRequest { unique: asked.unique, kind });
        commands.push(Command { tag, io });
        Ok(true)
    }

    fn submit(&self, commands: Vec<Command>) {
        let submission = Submission { commands, sink: self.open.clone() };
        // Blocks while the volume's queue is full, which makes the kernel wait too.
        if let Err(refused) = self.device.queue.blocking_send(submission) {
            self.open.complete_refused(refused.0.commands);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixDatagram;

    #[test]
    fn a_refused_request_fails_with_eio_only_if_no_server_follows() {
        let (ours, kernel) = UnixDatagram::pair().unwrap();
        kernel.set_nonblocking(true).unwrap();
        let session = FuseSession::new(Kernel(ours.into()));
        let reply_to = |unique| {
            let tag = session.insert(PendingFuseRequest { unique, kind: PendingKind::Other });
            session.complete_refused(vec![Command { tag, io: Io::Flush }]);
            let mut reply = [0; 64];
            kernel.recv(&mut reply).ok().map(|len| reply[..len].to_vec())
        };
        session.mark_shared();
        assert_eq!(reply_to(1), None);
        session.mark_unshared();
        assert_eq!(reply_to(2).unwrap(), fuse_wire::refusal(2, libc::EIO));
        session.close();
        assert!(!session.wait_answered(Duration::ZERO), "the first one has no reply");
    }
}

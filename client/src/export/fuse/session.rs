//! The pending requests of a FUSE file. Replies are sent from the volume's task.

use super::kernel::Kernel;
use crate::device::{Command, Completion, Content, IoError, Sink};
use ashlar_client_core::fuse_wire;
use std::io::IoSlice;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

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
pub(super) struct PendingFuseRequest {
    pub(super) unique: u64,
    pub(super) kind: PendingKind,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum PendingKind {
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
    pub(super) fn close(&self) {
        self.lock().is_closed = true;
        self.changed.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, PendingTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn insert(&self, waiting: PendingFuseRequest) -> u64 {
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

    /// The number of requests that have no reply yet.
    pub(super) fn pending(&self) -> usize {
        self.lock().pending()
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
    pub(super) fn complete_refused(&self, commands: Vec<Command>) {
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

    pub(super) fn send_one(&self, bytes: &[u8]) {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::Io;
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

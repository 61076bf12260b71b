//! Reads the kernel's messages for a FUSE file in batches. It answers those that need no I/O, and turns the others into
//! commands for the device. `serve.rs` decides which thread does that.

use super::session::{FuseSession, PendingFuseRequest, PendingKind};
use crate::device::{BlockDevice, Command, Io};
use ashlar_client_core::fuse_wire::{self, FileAttributes, FuseAction, MESSAGE_BYTES_MAX};
use ashlar_env::disk::RecycledBuf;
use bytes::Bytes;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Largest batch of requests.
const BATCH_MAX: usize = 32;
/// A message of at least this size ends a batch, so that the volume works on it while the next one is copied.
const LARGE_BYTES: usize = 64 << 10;
/// A write of at least this size keeps the buffer into which it was read.
const UNCOPIED_BYTES: usize = MESSAGE_BYTES_MAX / 4 * 3;

/// When a write to the device is durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Durability {
    WhenWritten,
    WhenFlushed,
}

/// Why a batch has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BatchEnd {
    /// The kernel has no further message.
    Drained,
    /// The batch is the only pending request. At depth 1 another read would find nothing, and delay this request.
    Alone,
    Full,
    /// The last message was a large write.
    Large,
    /// No more requests are taken.
    Stopped,
}

/// What is needed to take requests.
#[derive(Debug)]
pub(super) struct Intake {
    pub(super) session: Arc<FuseSession>,
    pub(super) device: BlockDevice,
    durable: Durability,
    /// Its size is replaced by the device's current size.
    facts: FileAttributes,
    /// Once it is set, no more requests are taken.
    stopping: Arc<AtomicBool>,
    /// Locked from the check of `stopping` until the requests that were read count as pending.
    buffer: Mutex<RecycledBuf>,
}

/// Its pages are allocated: the kernel allocates none for a process that is being killed, and a request that cannot be
/// copied fails.
fn message_buffer() -> RecycledBuf {
    let mut buffer = RecycledBuf::new(MESSAGE_BYTES_MAX);
    buffer.iter_mut().step_by(4096).for_each(|byte| *byte = 1);
    buffer
}

impl Intake {
    pub(super) fn new(
        session: Arc<FuseSession>,
        (device, durable): (BlockDevice, Durability),
        facts: FileAttributes,
        stopping: Arc<AtomicBool>,
    ) -> Self {
        Self { session, device, durable, facts, stopping, buffer: Mutex::new(message_buffer()) }
    }

    fn buffer(&self) -> MutexGuard<'_, RecycledBuf> {
        // A panic while the lock is held aborts the process (`env::task`).
        self.buffer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns once no other thread can take a further request.
    pub(super) fn stop(&self) {
        let _buffer = self.buffer();
        self.stopping.store(true, Ordering::Release);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Takes the next requests, without waiting for any. They count as pending, so the caller must submit them.
    pub(super) fn take_batch(&self) -> (Vec<Command>, BatchEnd) {
        let mut commands = Vec::new();
        let end = self.fill(&mut commands).unwrap_or_else(|error| {
            if error.raw_os_error() != Some(libc::ENODEV) {
                tracing::error!(%error, "cannot serve the FUSE file any longer");
            }
            BatchEnd::Stopped
        });
        if end == BatchEnd::Stopped {
            self.stop();
        }
        (commands, end)
    }

    fn fill(&self, commands: &mut Vec<Command>) -> io::Result<BatchEnd> {
        let mut buffer = self.buffer();
        for _ in 0..BATCH_MAX {
            if self.is_stopped() {
                return Ok(BatchEnd::Stopped);
            }
            let Some(len) = self.session.kernel.read(&mut buffer)? else {
                return Ok(BatchEnd::Drained);
            };
            let goes_on = if len >= UNCOPIED_BYTES {
                let full = std::mem::replace(&mut *buffer, message_buffer());
                let message = Bytes::from_owner(full).slice(..len);
                self.take(&message, |data| message.slice_ref(data), commands)?
            } else {
                self.take(buffer.get(..len).unwrap_or_default(), Bytes::copy_from_slice, commands)?
            };
            if !goes_on {
                return Ok(BatchEnd::Stopped);
            } else if len >= LARGE_BYTES {
                return Ok(BatchEnd::Large);
            } else if commands.len() == 1 && self.session.pending() == 1 {
                return Ok(BatchEnd::Alone);
            }
        }
        Ok(BatchEnd::Full)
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
                self.session.send_one(&bytes);
                return Ok(true);
            }
            FuseAction::Last(bytes) => {
                self.session.send_one(&bytes);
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
            // Acknowledged writes are durable, so a flush has nothing to do. After this answer the kernel lets fsync
            // succeed without asking again. It has nothing to write either, because the file has no page cache.
            FuseAction::Flush => {
                self.session.send_one(&fuse_wire::refusal(asked.unique, libc::ENOSYS));
                return Ok(true);
            }
        };
        let tag = self.session.insert(PendingFuseRequest { unique: asked.unique, kind });
        commands.push(Command { tag, io });
        Ok(true)
    }
}

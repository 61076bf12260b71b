//! The queues of one front end: takes their requests, and answers them when the device has completed them.

use super::memory::GuestRam;
use super::queue::VirtQueue;
use super::request::{self, GuestReply, GuestRequest, IO_ERROR, OK};
use crate::device::{BlockDevice, Command, Completion, IoError, Sink, Submission};
use ashlar_env::task::Task;
use nix::sys::socket::{MsgFlags, send};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;

/// Limit on the data of requests in progress. As for NBD, a trim can pass 256 writes of 1 MiB that wait for space.
const BYTES_MAX: u64 = 272 << 20;
/// A batch ends here, so that the volume works on it while the next one is copied.
const BATCH_BYTES: u64 = 256 << 10;
/// A tag is the queue and the head of its request, and this bit for zeroes that take space.
const TAKES_SPACE: u64 = 1 << 63;

#[derive(Debug)]
pub(super) struct VhostSession {
    pub(super) device: BlockDevice,
    state: Mutex<VhostState>,
    /// Notified when a stopping queue has answered everything, and at the end.
    drained: Condvar,
    has_room: Notify,
}

#[derive(Debug, Default)]
pub(super) struct VhostState {
    pub(super) ram: GuestRam,
    pub(super) queues: BTreeMap<u8, ServedQueue>,
    /// For messages to the front end.
    pub(super) channel: Option<OwnedFd>,
    bytes: u64,
    /// The guest's memory is no longer touched: another session may be serving it.
    pub(super) is_over: bool,
}

#[derive(Debug, Default)]
pub(super) struct ServedQueue {
    pub(super) ring: VirtQueue,
    pub(super) call: Option<File>,
    /// Tells the front end that the queue has stopped by an error.
    pub(super) error: Option<File>,
    /// Present while the queue is started.
    pub(super) task: Option<Task<()>>,
    pub(super) pending: BTreeMap<u16, GuestReply>,
    has_answers: bool,
}

impl ServedQueue {
    fn answer(&mut self, ram: &GuestRam, head: u16, written: u32) {
        self.has_answers |= self.ring.answer(ram, head, written).is_some();
    }

    fn announce_answers(&mut self, ram: &GuestRam) {
        if std::mem::take(&mut self.has_answers) && self.ring.wants_interrupt(ram) {
            self.interrupt();
        }
    }

    pub(super) fn announce_error(&self) {
        self.error.as_ref().and_then(|mut error| error.write(&1_u64.to_ne_bytes()).ok());
    }

    pub(super) fn interrupt(&self) {
        self.call.as_ref().and_then(|mut call| call.write(&1_u64.to_ne_bytes()).ok());
    }
}

/// Leaves the descriptor blocking, because others share it.
pub(super) fn watch(descriptor: OwnedFd) -> io::Result<AsyncFd<OwnedFd>> {
    #[allow(unsafe_code, reason = "tokio cannot check that a descriptor stays the same")]
    // SAFETY: the result owns the descriptor, and nobody replaces it.
    Ok(unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) }?)
}

/// Waits for the next edge, without reading.
pub(super) async fn is_closed_next(watched: &AsyncFd<OwnedFd>) -> io::Result<bool> {
    let mut edge = watched.readable().await?;
    let is_closed = edge.ready().is_read_closed();
    edge.clear_ready();
    Ok(is_closed)
}

impl VhostSession {
    pub(super) fn new(device: BlockDevice) -> Self {
        Self { device, state: Mutex::default(), drained: Condvar::new(), has_room: Notify::new() }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, VhostState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn end(&self) {
        *self.lock() = VhostState { is_over: true, ..VhostState::default() };
        self.drained.notify_all();
    }

    /// `VHOST_USER_BACKEND_CONFIG_CHANGE_MSG`, version 1, without a payload.
    pub(super) fn announce_size(&self) {
        let message = [2, 1, 0].map(u32::to_ne_bytes);
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        if let Some(channel) = &self.lock().channel
            && let Err(error) = send(channel.as_raw_fd(), message.as_flattened(), flags)
        {
            tracing::warn!(%error, "cannot tell the virtual machine the volume's size");
        }
    }

    /// Stops a queue once all that it has taken is answered, which a migration relies on. Returns its position.
    pub(super) fn stop_queue(&self, index: u8) -> Option<u16> {
        let mut state = self.lock();
        // Those of an earlier session count as taken.
        while state.queues.get(&index).is_some_and(|it| it.task.is_some() && it.ring.has_left()) {
            state = self.drained.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        state.queues.entry(index).or_default().task = None;
        while !state.queues.get(&index)?.pending.is_empty() {
            state = self.drained.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        Some(state.queues.get(&index)?.ring.next_available)
    }

    pub(super) async fn serve_queue(self: Arc<Self>, index: u8, kick: File) -> io::Result<()> {
        // Each kick is an edge, so its counter is never read.
        let kick = watch(kick.into())?;
        loop {
            loop {
                let room = self.has_room.notified();
                if self.lock().bytes >= BYTES_MAX {
                    room.await;
                    continue;
                }
                let Ok(place) = self.device.queue.reserve().await else { return Ok(()) };
                let mut commands = Vec::new();
                let has_more = self.take(index, &mut commands);
                if !commands.is_empty() {
                    place.send(Submission { commands, sink: self.clone() });
                }
                if !has_more.ok_or_else(|| io::Error::other("the guest has broken the queue"))? {
                    break;
                }
                tokio::task::yield_now().await;
            }
            if is_closed_next(&kick).await? {
                return Err(io::Error::other("the front end has closed the queue's descriptor"));
            }
        }
    }

    /// Takes a batch. Returns whether more requests may be waiting.
    fn take(&self, index: u8, commands: &mut Vec<Command>) -> Option<bool> {
        let VhostState { ram, queues, bytes, .. } = &mut *self.lock();
        let Some(queue) = queues.get_mut(&index).filter(|queue| queue.task.is_some()) else {
            return Some(false);
        };
        let (mut taken, had_left) = (0, queue.ring.has_left());
        while taken < BATCH_BYTES
            && let Some(head) = queue.ring.take(ram)?
        {
            let buffers =
                queue.ring.buffers(ram, head).filter(|_| !queue.pending.contains_key(&head))?;
            let (request, reply) = request::parse(ram, buffers, &self.device.info.id)?;
            taken += reply.bytes + 512;
            match request {
                GuestRequest::Answer(status, data) => {
                    queue.answer(ram, head, reply.fill(ram, status, &data));
                }
                GuestRequest::Submit(io, takes_space) => {
                    let flag = if takes_space { TAKES_SPACE } else { 0 };
                    commands
                        .push(Command { tag: u64::from(index) << 16 | u64::from(head) | flag, io });
                    *bytes += reply.bytes;
                    queue.pending.insert(head, reply);
                }
            }
        }
        queue.announce_answers(ram);
        if had_left {
            self.drained.notify_all();
        }
        Some(taken >= BATCH_BYTES)
    }
}

impl Sink for VhostSession {
    fn complete(&self, completions: &mut Vec<Completion>) {
        let VhostState { ram, queues, bytes, .. } = &mut *self.lock();
        let was_full = *bytes >= BYTES_MAX;
        // What a closed device has dropped is left to the next daemon.
        for Completion { tag, result } in
            completions.drain(..).filter(|it| !matches!(it.result, Err(IoError::Closed)))
        {
            let [low, high, index, ..] = tag.to_le_bytes();
            let head = u16::from_le_bytes([low, high]);
            let Some(queue) = queues.get_mut(&index) else { continue };
            let Some(reply) = queue.pending.remove(&head) else { continue };
            *bytes -= reply.bytes;
            let written = match result {
                Ok(content) => reply.fill(ram, OK, &content.into_bytes()),
                Err(_) => reply.fill(ram, IO_ERROR, &[]),
            };
            queue.answer(ram, head, written);
            if queue.task.is_none() {
                self.drained.notify_all();
            }
        }
        queues.values_mut().for_each(|queue| queue.announce_answers(ram));
        if was_full {
            self.has_room.notify_waiters();
        }
    }

    fn takes_space(&self, tag: u64) -> bool {
        tag & TAKES_SPACE != 0
    }
}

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
use std::time::Duration;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;

/// Limit on the data of requests in progress. As for NBD, a trim can pass 256 writes of 1 MiB that wait for space.
const BYTES_MAX: u64 = 272 << 20;
/// A batch ends here, so that the volume works on it while the next one is copied.
const BATCH_BYTES: u64 = 256 << 10;
/// A tag is the queue and the head of its request, and this bit for zeroes that take space.
const TAKES_SPACE: u64 = 1 << 63;
/// Some versions of QEMU cannot take a message of ours while they start the device.
const STARTED_WITHIN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct VhostSession {
    pub(super) device: BlockDevice,
    state: Mutex<VhostState>,
    /// Notified when a stopping queue has answered everything, and at the end.
    drained: Condvar,
    /// Notified when there is room again, or a queue is enabled.
    pub(super) may_take: Notify,
    /// Notified when a queue starts.
    pub(super) started: Notify,
}

#[derive(Debug, Default)]
pub(super) struct VhostState {
    pub(super) ram: GuestRam,
    pub(super) queues: BTreeMap<u8, ServedQueue>,
    /// For messages to the front end.
    pub(super) channel: Option<OwnedFd>,
    /// The size that the front end has read last. One that reconnects has read none.
    pub(super) known_size: u64,
    /// Queues start disabled, because the front end can enable them.
    pub(super) needs_enabling: bool,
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
    pub(super) is_enabled: bool,
    has_answers: bool,
}

impl VhostState {
    fn must_wait(&self, index: u8) -> bool {
        self.bytes >= BYTES_MAX
            || self.queues.get(&index).is_some_and(|it| !it.is_open(self.needs_enabling))
    }
}

impl ServedQueue {
    /// A disabled queue only finishes the requests of an earlier session.
    fn is_open(&self, needs_enabling: bool) -> bool {
        self.is_enabled || !needs_enabling || self.ring.has_left()
    }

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

/// Waits for the next edge, without reading.
pub(super) async fn is_closed_next(watched: &AsyncFd<OwnedFd>) -> io::Result<bool> {
    let mut edge = watched.readable().await?;
    let is_closed = edge.ready().is_read_closed();
    edge.clear_ready();
    Ok(is_closed)
}

impl VhostSession {
    pub(super) fn new(device: BlockDevice) -> Self {
        Self {
            device,
            state: Mutex::default(),
            drained: Condvar::new(),
            may_take: Notify::new(),
            started: Notify::new(),
        }
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, VhostState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn end(&self) {
        *self.lock() = VhostState { is_over: true, ..VhostState::default() };
        self.drained.notify_all();
    }

    /// A device whose queues are all stopped must send nothing, so growth during a pause waits for the next start.
    pub(super) async fn announce_sizes(self: Arc<Self>) {
        let mut size = self.device.size.clone();
        loop {
            tokio::select! {
                Ok(()) = size.changed() => {}
                () = self.started.notified() => {}
            }
            while tokio::time::timeout(STARTED_WITHIN, self.started.notified()).await.is_ok() {}
            self.announce_size();
        }
    }

    /// `VHOST_USER_BACKEND_CONFIG_CHANGE_MSG`, version 1, without a payload.
    fn announce_size(&self) {
        let message = [2, 1, 0].map(u32::to_ne_bytes);
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        let state = self.lock();
        if state.known_size != self.device.size_bytes()
            && state.queues.values().any(|queue| queue.task.is_some())
            && let Some(channel) = &state.channel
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
        let kick = crate::export::watch(kick.into())?;
        loop {
            loop {
                let room = self.may_take.notified();
                if self.lock().must_wait(index) {
                    room.await;
                    continue;
                }
                let Ok(place) = self.device.queue.reserve().await else { return Ok(()) };
                let mut commands = Vec::new();
                let has_more = self.take(index, &mut commands);
                if !commands.is_empty() {
                    place.send(Submission { commands, sink: self.clone() });
                }
                let why = "the guest has broken the queue, or its memory is truncated";
                if !has_more.ok_or_else(|| io::Error::other(why))? {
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
        let VhostState { ram, queues, bytes, needs_enabling, .. } = &mut *self.lock();
        let Some(queue) = queues.get_mut(&index).filter(|queue| queue.task.is_some()) else {
            return Some(false);
        };
        let (mut taken, had_left) = (0, queue.ring.has_left());
        while taken < BATCH_BYTES
            && queue.is_open(*needs_enabling)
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
        Some(taken >= BATCH_BYTES || !queue.is_open(*needs_enabling))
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
            self.may_take.notify_waiters();
        }
    }

    fn takes_space(&self, tag: u64) -> bool {
        tag & TAKES_SPACE != 0
    }
}

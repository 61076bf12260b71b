//! Exports a device as a block device of the kernel's ublk driver (`linux/ublk_cmd.h`).
//!
//! The device outlives its server: requests then wait, and the kernel sends the unanswered ones to the next server.
//! One thread serves its only queue. `libublk` would need libclang and a second async runtime.
#![allow(unsafe_code, reason = "io_uring needs the promise that buffers outlive their operations")]

pub(crate) mod control;
pub(crate) mod note;

use crate::device::{BlockDevice, Command, Completion, Io, IoError, Sink, Submission};
use ashlar_env::disk::RecycledBuf;
use ashlar_env::syscall::retry_on_eintr;
use ashlar_env::task::spawn_thread;
use control::{DEPTH, REQUEST_BYTES_MAX};
use io_uring::{IoUring, opcode, squeue, types};
use nix::sys::eventfd::{EfdFlags, EventFd};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use vm_memory::{Bytes, FileOffset, MmapRegion, VolatileMemory};

const FETCH: u32 = 0xc010_7520;
const COMMIT_AND_FETCH: u32 = 0xc010_7521;
const DESCRIPTOR_BYTES: usize = 24;
const NO_UNMAP: u32 = 1 << 15;
/// Marks the ring's wait for completions, and the tag of zeroes that take space.
const FLAG: u64 = 1 << 63;

#[derive(Debug)]
struct UblkCompletions {
    done: Mutex<Vec<Completion>>,
    wake: EventFd,
}

impl Sink for UblkCompletions {
    fn complete(&self, completions: &mut Vec<Completion>) {
        self.done.lock().unwrap_or_else(PoisonError::into_inner).append(completions);
        self.wake.write(1).ok();
    }

    fn takes_space(&self, tag: u64) -> bool {
        tag & FLAG != 0
    }
}

struct UblkQueue {
    // Before the buffers, which the kernel uses while the ring exists.
    ring: IoUring,
    channel: Arc<File>,
    descriptors: MmapRegion,
    buffers: MmapRegion,
    sink: Arc<UblkCompletions>,
    device: BlockDevice,
    is_last: Arc<AtomicBool>,
}

/// Serves the queue of a device until that is stopped. `is_last`: no other server will follow, so requests fail once
/// `device` is closed.
pub(crate) fn serve(number: u32, device: BlockDevice, is_last: Arc<AtomicBool>) -> io::Result<()> {
    let (say, begun) = mpsc::sync_channel(1);
    // The kernel ties the queue to the thread that first fetches from it.
    spawn_thread("client-ublk", move || match UblkQueue::open(number, device, is_last) {
        Err(error) => drop(say.send(Err(error))),
        Ok(mut queue) => {
            say.send(Ok(())).ok();
            if let Err(error) = queue.run() {
                tracing::error!(%error, "the ublk queue has failed; so does I/O on its device");
                drop(queue);
                control::stop(number).ok();
            }
        }
    })?;
    begun.recv().map_err(io::Error::other)?
}

impl UblkQueue {
    fn open(number: u32, device: BlockDevice, is_last: Arc<AtomicBool>) -> io::Result<Self> {
        let channel = File::options().read(true).write(true).open(format!("/dev/ublkc{number}"))?;
        let (channel, depth) = (Arc::new(channel), usize::from(DEPTH));
        let table = Some(FileOffset::from_arc(channel.clone(), 0));
        let table =
            MmapRegion::build(table, depth * DESCRIPTOR_BYTES, libc::PROT_READ, libc::MAP_SHARED);
        let wake = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        let mut queue = Self {
            ring: IoUring::new(2 * u32::from(DEPTH))?,
            channel,
            descriptors: table.map_err(io::Error::other)?,
            buffers: MmapRegion::new(depth * REQUEST_BYTES_MAX).map_err(io::Error::other)?,
            sink: Arc::new(UblkCompletions { done: Mutex::default(), wake }),
            device,
            is_last,
        };
        (0..DEPTH).try_for_each(|tag| queue.command(FETCH, tag, 0))?;
        queue.ring.submit()?;
        if let Some(refused) = queue.ring.completion().next() {
            return Err(io::Error::from_raw_os_error(-refused.result()));
        }
        queue.await_completions()?;
        Ok(queue)
    }

    fn push(&mut self, entry: &squeue::Entry) -> io::Result<()> {
        // SAFETY: entries refer only to descriptors and buffers of `self`, which outlive the ring.
        unsafe { self.ring.submission().push(entry) }.map_err(io::Error::other)
    }

    fn await_completions(&mut self) -> io::Result<()> {
        let readable = u32::from(libc::POLLIN.unsigned_abs());
        self.push(
            &opcode::PollAdd::new(types::Fd(self.sink.wake.as_raw_fd()), readable)
                .build()
                .user_data(FLAG),
        )
    }

    /// `struct ublksrv_io_cmd`.
    fn command(&mut self, operation: u32, tag: u16, result: i32) -> io::Result<()> {
        let buffer = self.buffers.as_ptr().addr() + usize::from(tag) * REQUEST_BYTES_MAX;
        let command = u128::from(tag) << 16
            | u128::from(result.cast_unsigned()) << 32
            | (buffer as u128) << 64;
        let entry = opcode::UringCmd16::new(types::Fd(self.channel.as_raw_fd()), operation);
        self.push(&entry.cmd(command.to_le_bytes()).build().user_data(tag.into()))
    }

    fn run(&mut self) -> io::Result<()> {
        let mut fetching = DEPTH;
        while fetching > 0 {
            retry_on_eintr(|| self.ring.submit_and_wait(1))?;
            let events: Vec<_> =
                self.ring.completion().map(|it| (it.user_data(), it.result())).collect();
            let mut commands = Vec::new();
            for (data, result) in events {
                match u16::try_from(data) {
                    Err(_) => self.answer_completed()?,
                    // The device was stopped.
                    Ok(_) if result < 0 => fetching -= 1,
                    Ok(tag) => match self.request(tag) {
                        Some(command) => commands.push(command),
                        None => self.command(COMMIT_AND_FETCH, tag, -libc::EOPNOTSUPP)?,
                    },
                }
            }
            let submission = Submission { commands, sink: self.sink.clone() };
            if !submission.commands.is_empty()
                && let Err(refused) = self.device.queue.blocking_send(submission)
            {
                let closed = |it: Command| Completion { tag: it.tag, result: Err(IoError::Closed) };
                self.sink.complete(&mut refused.0.commands.into_iter().map(closed).collect());
            }
        }
        Ok(())
    }

    /// `struct ublksrv_io_desc`: operation and flags, length, offset.
    fn descriptor(&self, tag: u16) -> Option<(u32, u64, u64)> {
        let table = self.descriptors.as_volatile_slice();
        let [first, sector]: [u64; 2] = table.read_obj(usize::from(tag) * DESCRIPTOR_BYTES).ok()?;
        Some((u32::try_from(first & 0xffff_ffff).ok()?, (first >> 32) * 512, sector * 512))
    }

    fn request(&self, tag: u16) -> Option<Command> {
        let (operation, len, offset) = self.descriptor(tag)?;
        let io = match operation & 0xff {
            0 => Io::Read { offset, len: u32::try_from(len).ok()? },
            1 => {
                let len = usize::try_from(len).ok()?;
                let mut data = RecycledBuf::new(len);
                let buffer =
                    self.buffers.get_slice(usize::from(tag) * REQUEST_BYTES_MAX, len).ok()?;
                buffer.copy_to(data.get_mut(..len)?);
                Io::Write { offset, data: bytes::Bytes::from_owner(data).slice(..len) }
            }
            3 | 5 => Io::Zero { offset, len },
            _ => return None,
        };
        Some(Command { tag: u64::from(tag) | if operation & NO_UNMAP == 0 { 0 } else { FLAG }, io })
    }

    fn answer_completed(&mut self) -> io::Result<()> {
        self.sink.wake.read().ok();
        let done =
            std::mem::take(&mut *self.sink.done.lock().unwrap_or_else(PoisonError::into_inner));
        for Completion { tag, result } in done {
            let tag = u16::try_from(tag & !FLAG).map_err(io::Error::other)?;
            let result = match result {
                Err(IoError::Closed) if !self.is_last.load(Ordering::Acquire) => continue,
                Err(_) => -libc::EIO,
                Ok(content) => {
                    let (buffers, at) =
                        (self.buffers.as_volatile_slice(), usize::from(tag) * REQUEST_BYTES_MAX);
                    buffers.write_slice(&content.into_bytes(), at).map_err(io::Error::other)?;
                    self.descriptor(tag)
                        .and_then(|(_, len, _)| i32::try_from(len).ok())
                        .unwrap_or(0)
                }
            };
            self.command(COMMIT_AND_FETCH, tag, result)?;
        }
        self.await_completions()
    }
}

//! Batch I/O over io_uring: submits a batch and waits for all of it.
//!
//! No registered buffers and no polling thread: for batches of 32 blocks they had no measurable
//! benefit. A short or interrupted operation is completed with a plain call.
#![allow(
    unsafe_code,
    reason = "the caller of submission must guarantee that buffers outlive the operation"
)]

use std::fmt;
use std::io;
use std::os::fd::AsRawFd;

use io_uring::{IoUring, opcode, types};

use super::DiskError;
use super::engine::{BATCH_DEPTH, IoBuf, IoOp};

/// Results that say nothing about the disk, so a plain call decides. The kernel cancels an operation for which it
/// cannot start a worker, as at a task limit, and before Linux 5.6 it does not know these operations.
const RING_ERRORS: [i32; 6] =
    [libc::EINTR, libc::EAGAIN, libc::ECANCELED, libc::ENOMEM, libc::EINVAL, libc::EOPNOTSUPP];

/// An io_uring instance; used by one thread at a time.
pub struct Uring {
    ring: IoUring,
}

impl fmt::Debug for Uring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Uring")
    }
}

impl Uring {
    /// Creates the ring. Fails if the kernel or the sandbox refuses it.
    pub(super) fn start() -> io::Result<Self> {
        start_ring().map(|ring| Self { ring })
    }

    /// Runs all operations; see [`super::IoEngine::run`].
    pub(super) fn run(&mut self, mut ops: Vec<IoOp>) -> Vec<IoOp> {
        let mut next = 0usize;
        let mut in_flight = 0usize;
        loop {
            while in_flight < BATCH_DEPTH as usize {
                let Some(op) = ops.get_mut(next) else { break };
                if self.push(op, next) {
                    in_flight += 1;
                }
                next += 1;
            }
            if in_flight == 0 && next >= ops.len() {
                return ops;
            }
            // Wait for half of them: a long batch then costs one system call per 16 operations, and the disk always has
            // work.
            enter(&self.ring, in_flight.div_ceil(2));
            let done: Vec<(usize, i32)> = self
                .ring
                .completion()
                .map(|c| (usize::try_from(c.user_data()).unwrap_or(usize::MAX), c.result()))
                .collect();
            for (index, result) in done {
                in_flight -= 1;
                if let Some(op) = ops.get_mut(index) {
                    finish(op, result);
                }
            }
        }
    }

    /// Queues an operation. Returns `false` if it has already finished: run inline, or failed.
    fn push(&mut self, op: &mut IoOp, index: usize) -> bool {
        let Some(fd) = op.file.fd().map(|fd| types::Fd(fd.as_raw_fd())) else {
            op.run_inline();
            return false;
        };
        let Ok(len) = u32::try_from(op.buf.len()) else {
            op.run_inline();
            return false;
        };
        let entry = match &mut op.buf {
            IoBuf::Read(buf) => {
                opcode::Read::new(fd, buf.as_mut_ptr(), len).offset(op.offset).build()
            }
            written => opcode::Write::new(fd, written.as_ptr(), len).offset(op.offset).build(),
        };
        let entry = entry.user_data(u64::try_from(index).unwrap_or(u64::MAX));
        // SAFETY: `op` owns buffer and descriptor, and `run` keeps it until the completion has been
        // seen. Moving the `Vec` of operations does not move the heap buffers.
        let queued = unsafe { self.ring.submission().push(&entry) };
        if queued.is_err() {
            op.run_inline();
            return false;
        }
        true
    }
}

/// A ring with [`BATCH_DEPTH`] entries.
pub(super) fn start_ring() -> io::Result<IoUring> {
    let ring = IoUring::new(BATCH_DEPTH)?;
    // Some sandboxes allow the set-up but refuse submissions, so try an empty one.
    ring.submit()?;
    Ok(ring)
}

/// Submits what is queued, and waits for `done` completions.
pub(super) fn enter(ring: &IoUring, done: usize) {
    while let Err(e) = ring.submit_and_wait(done) {
        // Returning with operations in flight would free memory that the kernel still writes to.
        if !matches!(e.raw_os_error(), Some(libc::EINTR | libc::EAGAIN | libc::EBUSY)) {
            tracing::error!(error = %e, "io_uring_enter failed; aborting");
            std::process::abort();
        }
    }
}

/// Turns a completion into the operation's result.
fn finish(op: &mut IoOp, result: i32) {
    let (is_read, len) = (matches!(op.buf, IoBuf::Read(_)), op.buf.len());
    match usize::try_from(result) {
        Ok(n) if n == len => op.result = Ok(()),
        Ok(0) if is_read => {
            op.result =
                Err(DiskError::PastEnd { name: op.file.name().to_owned(), offset: op.offset, len });
        }
        Ok(n) => op.finish_from(n),
        Err(_) if RING_ERRORS.contains(&-result) => op.run_inline(),
        Err(_) => {
            let what = if is_read { "read" } else { "write" };
            let e = io::Error::from_raw_os_error(-result);
            op.result = Err(super::direct::io_error(what, op.file.name(), &e));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Disk, DiskOpenOptions, mem::MemDisk};
    use super::*;

    #[test]
    fn a_write_that_the_ring_could_not_run_is_repeated_and_one_that_the_disk_failed_is_not() {
        for (errno, written) in [(libc::ECANCELED, 3), (libc::ENOMEM, 3), (libc::EIO, 0)] {
            let file = MemDisk::new().open("data", DiskOpenOptions::CREATE).unwrap();
            let mut op = IoOp::new(file, 0, IoBuf::WriteShared("abc".into()));
            finish(&mut op, -errno);
            assert_eq!((op.result.is_ok(), op.file.size()), (written > 0, Ok(written)), "{errno}");
        }
    }
}

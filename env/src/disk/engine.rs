//! Batch I/O: runs many reads or writes at once and waits for all of them.
//!
//! The store's threads use it to apply the journal and to read the data file. Chosen once at start:
//! io_uring (3.7 µs of CPU per 4 KiB at depth 32), or a small thread pool (8.9 µs) where the host
//! refuses io_uring. Files in memory are served in the calling thread: tmpfs has no I/O that does
//! not block, so that io_uring would wake a thread of the kernel. Each operation owns its buffer,
//! so no pointer dangles however a batch ends.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use bytes::Bytes;

use super::uring::Uring;
use super::{DiskError, DiskFile, RecycledBuf};

/// Operations in flight at once. More than 32 does not make a disk faster; it only raises the
/// latency of everything else on it.
pub const BATCH_DEPTH: u32 = 32;

/// Threads in the pool. 8 give two thirds of the rate of 32 at a third of the latency.
const POOL_THREADS: usize = 8;

/// The engine that the configuration asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EngineChoice {
    /// io_uring if the kernel allows it, otherwise threads.
    #[default]
    Auto,
    /// io_uring; do not start without it.
    Uring,
    /// A thread pool.
    Threads,
    /// No engine: operations run one by one in the calling thread. For disks in memory, whose
    /// changes then always happen in the same order; not available in the configuration.
    Inline,
}

impl std::str::FromStr for EngineChoice {
    type Err = String;

    fn from_str(s: &str) -> Result<Self, String> {
        match s {
            "auto" => Ok(Self::Auto),
            "uring" => Ok(Self::Uring),
            "threads" => Ok(Self::Threads),
            other => Err(format!("{other:?} is not one of auto, uring, threads")),
        }
    }
}

/// What an operation does, with its memory.
#[derive(Debug)]
pub enum IoBuf {
    /// Fill the buffer from the file.
    Read(RecycledBuf),
    /// Write the buffer to the file.
    Write(RecycledBuf),
    /// Write blocks without copying them; the file must [accept](super::accepts) them.
    WriteShared(Bytes),
}

impl IoBuf {
    /// The content, without a copy.
    #[must_use]
    pub fn into_bytes(self) -> Bytes {
        match self {
            Self::Read(buf) | Self::Write(buf) => Bytes::from_owner(buf),
            Self::WriteShared(bytes) => bytes,
        }
    }
}

impl Deref for IoBuf {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Read(buf) | Self::Write(buf) => buf,
            Self::WriteShared(bytes) => bytes,
        }
    }
}

/// One read or write of all of `buf` at `offset`.
#[derive(Debug)]
pub struct IoOp {
    /// The file.
    pub file: Arc<dyn DiskFile>,
    /// Byte offset in the file.
    pub offset: u64,
    /// The memory; comes back with the result.
    pub buf: IoBuf,
    /// Outcome; set by [`IoEngine::run`].
    pub result: Result<(), DiskError>,
    /// Set and used by the caller only.
    pub tag: u64,
}

impl IoOp {
    /// An operation that has not run yet.
    #[must_use]
    pub fn new(file: Arc<dyn DiskFile>, offset: u64, buf: IoBuf) -> Self {
        Self { file, offset, buf, result: Ok(()), tag: 0 }
    }

    /// Runs the operation in the calling thread.
    pub(super) fn run_inline(&mut self) {
        self.finish_from(0);
    }

    /// Runs what is left of the operation after `done` bytes.
    pub(super) fn finish_from(&mut self, done: usize) {
        let offset = self.offset.saturating_add(u64::try_from(done).unwrap_or(u64::MAX));
        self.result = match &mut self.buf {
            IoBuf::Read(buf) => self.file.read_at(buf.get_mut(done..).unwrap_or_default(), offset),
            written => self.file.write_at(written.get(done..).unwrap_or_default(), offset),
        };
    }
}

/// The engine in use.
#[derive(Debug)]
pub enum IoEngine {
    /// io_uring.
    Uring(Box<Uring>),
    /// A pool of threads.
    Threads(Pool),
    /// The calling thread.
    Inline,
}

impl IoEngine {
    /// Starts an engine, and logs which one and why.
    ///
    /// # Errors
    /// If io_uring is required but the kernel refuses it, or if a thread cannot be started.
    pub fn start(choice: EngineChoice) -> Result<Self, DiskError> {
        if choice == EngineChoice::Inline {
            return Ok(Self::Inline);
        }
        if choice != EngineChoice::Threads {
            match Uring::start() {
                Ok(ring) => {
                    tracing::debug!("disk I/O uses io_uring");
                    return Ok(Self::Uring(Box::new(ring)));
                }
                Err(e) if choice == EngineChoice::Uring => {
                    return Err(super::direct::io_error("start", "io_uring", &e));
                }
                Err(e) => {
                    tracing::info!(
                        reason = %e,
                        "io_uring is not available; disk I/O uses a thread pool"
                    );
                }
            }
        } else {
            tracing::info!("disk I/O uses a thread pool, as configured");
        }
        Pool::start().map(Self::Threads)
    }

    /// Name for status and logs.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Uring(_) => "uring",
            Self::Threads(_) => "threads",
            Self::Inline => "inline",
        }
    }

    /// Runs all operations, at most [`BATCH_DEPTH`] at a time. Blocks until the last one is done,
    /// and returns them with their results in any order.
    #[must_use]
    pub fn run(&mut self, ops: Vec<IoOp>) -> Vec<IoOp> {
        // A plain call is cheapest for a single operation, and for files in memory.
        if ops.len() < 2 || ops.iter().all(|op| op.file.never_waits()) {
            return inline(ops);
        }
        match self {
            Self::Uring(ring) => ring.run(ops),
            Self::Threads(pool) => pool.run(ops),
            Self::Inline => inline(ops),
        }
    }
}

fn inline(mut ops: Vec<IoOp>) -> Vec<IoOp> {
    for op in &mut ops {
        op.run_inline();
    }
    ops
}

/// A pool of worker threads.
#[derive(Debug)]
pub struct Pool {
    workers: Vec<Sender<IoOp>>,
    done: Receiver<IoOp>,
}

impl Pool {
    fn start() -> Result<Self, DiskError> {
        let (done_tx, done) = channel();
        let mut workers = Vec::new();
        for _ in 0..POOL_THREADS {
            let (tx, rx) = channel::<IoOp>();
            let back = done_tx.clone();
            crate::task::spawn_thread("disk-io", move || {
                while let Ok(mut op) = rx.recv() {
                    op.run_inline();
                    if back.send(op).is_err() {
                        return;
                    }
                }
            })
            .map_err(|e| super::direct::io_error("start", "disk-io thread", &e))?;
            workers.push(tx);
        }
        Ok(Self { workers, done })
    }

    fn run(&mut self, ops: Vec<IoOp>) -> Vec<IoOp> {
        let mut out = Vec::with_capacity(ops.len());
        let mut waiting = 0usize;
        for (op, worker) in ops.into_iter().zip(self.workers.iter().cycle()) {
            if op.file.fd().is_none() {
                out.extend(inline(vec![op]));
                continue;
            }
            match worker.send(op) {
                Ok(()) => waiting += 1,
                Err(back) => out.extend(inline(vec![back.0])),
            }
        }
        for _ in 0..waiting {
            // The threads end only with the pool: a panic in one of them ends the process.
            if let Ok(op) = self.done.recv() {
                out.push(op);
            }
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::super::{AlignedBuf, Disk, DiskOpenOptions, RealDisk, mem::MemDisk};
    use super::*;

    fn write_then_read(engine: &mut IoEngine, disk: &dyn Disk) {
        let file = disk.open("data", DiskOpenOptions::CREATE.direct()).unwrap();
        file.preallocate(1 << 20).unwrap();
        let writes = (0..100u8).map(|i| {
            let buf = AlignedBuf::copied(&[i; 4096]);
            let buf = match i % 2 {
                0 => IoBuf::Write(buf.into()),
                _ => IoBuf::WriteShared(Bytes::from_owner(buf)),
            };
            IoOp::new(file.clone(), u64::from(i) * 4096, buf)
        });
        let done = engine.run(writes.collect());
        assert_eq!(done.len(), 100);
        assert!(done.iter().all(|op| op.result.is_ok()), "{done:?}");
        let reads = (0..101u64).map(|i| {
            let offset = if i == 100 { 1 << 20 } else { i * 4096 };
            let mut op = IoOp::new(file.clone(), offset, IoBuf::Read(RecycledBuf::new(4096)));
            op.tag = i;
            op
        });
        let done = engine.run(reads.collect());
        assert_eq!(done.len(), 101);
        for op in done {
            if op.tag == 100 {
                assert!(matches!(op.result, Err(DiskError::PastEnd { .. })), "{op:?}");
                continue;
            }
            assert_eq!(op.result, Ok(()));
            assert!(op.buf.iter().all(|b| u64::from(*b) == op.tag));
        }
    }

    #[test]
    fn threads_and_uring_move_the_same_bytes() {
        for choice in [EngineChoice::Threads, EngineChoice::Auto] {
            let dir = tempfile::tempdir().unwrap();
            let disk = RealDisk::open(dir.path()).unwrap();
            let mut engine = IoEngine::start(choice).unwrap();
            write_then_read(&mut engine, &disk);
        }
    }

    #[test]
    fn files_in_memory_are_served_inline() {
        for choice in [EngineChoice::Threads, EngineChoice::Auto] {
            write_then_read(&mut IoEngine::start(choice).unwrap(), &MemDisk::new());
        }
    }
}

//! A client that writes blocks of 4 KiB continuously, and records the latency and every
//! acknowledged block.
//!
//! It writes one block at a time directly to a file or device (`O_DIRECT`), filled with the number
//! of the write, so that all acknowledged writes can be verified later.

use std::collections::BTreeMap;
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Bytes of a block.
const BLOCK: usize = 4096;

/// A buffer that `O_DIRECT` accepts.
#[repr(align(4096))]
struct Aligned([u8; BLOCK]);

/// Results of a writer.
#[derive(Debug, Default)]
pub struct WriterStats {
    /// Last acknowledged number of every written block.
    pub acknowledged: BTreeMap<u64, u64>,
    /// Start and duration of each write, in order.
    pub times: Vec<(Instant, Duration)>,
    /// The first error, which stopped the writer.
    pub error: Option<String>,
}

impl WriterStats {
    /// Duration of the longest write that ended after `from`.
    #[must_use]
    pub fn longest_since(&self, from: Instant) -> Duration {
        self.times
            .iter()
            .filter(|(began, took)| *began + *took >= from)
            .map(|(_, took)| *took)
            .max()
            .unwrap_or_default()
    }
}

/// A running writer.
#[derive(Debug)]
pub struct Writer {
    stop: Arc<AtomicBool>,
    count: Arc<AtomicU64>,
    thread: JoinHandle<WriterStats>,
    path: PathBuf,
}

impl Writer {
    /// Writes the blocks `0..blocks` of `path` in turn, repeatedly.
    #[must_use]
    pub fn start(path: &Path, blocks: u64) -> Self {
        Self::start_apart(path, blocks, 1)
    }

    /// The same with a distance of `stride` blocks, for example to write to a different chunk each
    /// time.
    #[must_use]
    pub fn start_apart(path: &Path, blocks: u64, stride: u64) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let count = Arc::new(AtomicU64::new(0));
        let thread = {
            let (path, stop, count) = (path.to_path_buf(), stop.clone(), count.clone());
            std::thread::spawn(move || write_until(&path, blocks, stride, &stop, &count))
        };
        Self { stop, count, thread, path: path.to_path_buf() }
    }

    /// Number of acknowledged writes so far.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Stops the writer and returns its results.
    #[must_use]
    pub fn finish(self) -> WriterStats {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("the writer ends")
    }

    /// Path of the file that it writes.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Creates a file of `blocks` blocks with allocated space, so that later writes change only data
/// and need no metadata update to be durable.
pub fn prepare(path: &Path, blocks: u64) {
    let bytes = usize::try_from(blocks).unwrap() * BLOCK;
    let mut file = std::fs::File::create(path).expect("make a file");
    file.write_all(&vec![0; bytes]).expect("fill it");
    file.sync_all().expect("flush it");
}

fn write_until(
    path: &Path,
    blocks: u64,
    stride: u64,
    stop: &AtomicBool,
    count: &AtomicU64,
) -> WriterStats {
    let mut seen = WriterStats::default();
    let file = OpenOptions::new()
        .write(true)
        .custom_flags(libc::O_DIRECT)
        .open(path)
        .expect("open for writing");
    let mut buffer = Box::new(Aligned([0; BLOCK]));
    for number in 1_u64.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let block = number % blocks * stride;
        fill(&mut buffer, number);
        let began = Instant::now();
        if let Err(error) = file.write_all_at(&buffer.0, block * BLOCK as u64) {
            seen.error = Some(format!("write {number}: {error}"));
            break;
        }
        seen.times.push((began, began.elapsed()));
        seen.acknowledged.insert(block, number);
        count.fetch_add(1, Ordering::Relaxed);
    }
    seen
}

fn fill(buffer: &mut Aligned, number: u64) {
    for word in buffer.0.as_chunks_mut::<8>().0 {
        word.copy_from_slice(&number.to_le_bytes());
    }
}

/// Panics unless every acknowledged block of `path` has the written content, or that of a later
/// write that was in flight when the writer stopped.
pub fn assert_there(path: &Path, seen: &WriterStats) {
    let file = OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_DIRECT)
        .open(path)
        .expect("open for reading");
    let last = seen.acknowledged.values().max().copied().unwrap_or(0);
    let mut buffer = Box::new(Aligned([0; BLOCK]));
    for (block, number) in &seen.acknowledged {
        file.read_exact_at(&mut buffer.0, block * BLOCK as u64).expect("read a block");
        let words: Vec<u64> =
            buffer.0.as_chunks::<8>().0.iter().map(|word| u64::from_le_bytes(*word)).collect();
        let found = words[0];
        assert!(words.iter().all(|word| *word == found), "block {block} is torn");
        assert!(
            found == *number || found == last + 1,
            "block {block}: acknowledged as {number}, reads as {found}"
        );
    }
}

//! An in-memory device behind the same queue as a volume, and helpers for tests with real tools.

use crate::wait::{TIMEOUT, Watchdog, until};
use ashlar_client::device::{
    BlockDevice, Completion, Content, DeviceInfo, Io, IoError, Piece, Submission,
};
use ashlar_client::export::fuse::FuseFile;
use ashlar_client::export::nbd::{self, Clients, Listener};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

const BLOCK: u64 = 4096;
/// Interval between unmount attempts.
const CHECK_EVERY: Duration = Duration::from_millis(10);

/// A server on its own thread: an in-memory device and its exports.
pub(crate) struct MemoryServer {
    pub(crate) device: BlockDevice,
    pub(crate) dir: tempfile::TempDir,
    /// The address it listens on in addition to its socket file.
    pub(crate) address: SocketAddr,
    stop: CancellationToken,
    thread: Option<std::thread::JoinHandle<()>>,
    _watchdog: Watchdog,
}

impl MemoryServer {
    pub(crate) fn start(size_bytes: u64, read_only: bool) -> Self {
        Self::named("demo", size_bytes, read_only)
    }

    pub(crate) fn named(name: &str, size_bytes: u64, read_only: bool) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (queue, mut submissions) = tokio::sync::mpsc::channel::<Submission>(64);
        let info = DeviceInfo { name: name.to_owned(), id: format!("vol-a-{name}"), read_only };
        let (_, size) = tokio::sync::watch::channel(size_bytes);
        let device = BlockDevice { info: Arc::new(info), size, queue };
        let stop = CancellationToken::new();
        let (stopped, exported, folder) = (stop.clone(), device.clone(), dir.path().to_owned());
        let (tell, told) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.unwrap().block_on(async move {
                let memory = async move {
                    let mut memory = Memory { size_bytes, blocks: BTreeMap::new() };
                    while let Some(submission) = submissions.recv().await {
                        let mut done = vec![];
                        for command in submission.commands {
                            let result = memory.execute(command.io);
                            done.push(Completion { tag: command.tag, result });
                        }
                        submission.sink.complete(&mut done);
                    }
                };
                let file = Listener::unix(&folder.join("nbd.sock")).unwrap();
                let given = Listener::unix(&folder.join("front.sock")).unwrap();
                let address = Listener::tcp("127.0.0.1:0".parse().unwrap(), false).unwrap();
                tell.send(address.address().unwrap()).unwrap();
                let clients = Clients::default();
                let served = async {
                    tokio::try_join!(
                        nbd::serve_counted(exported.clone(), file, &clients, stopped.clone()),
                        nbd::serve_handed_over(exported.clone(), given, &clients, stopped.clone()),
                        nbd::serve_counted(exported.clone(), address, &clients, stopped.clone()),
                    )
                };
                tokio::select! {
                    () = memory => {}
                    served = served => drop(served.unwrap()),
                }
            });
        });
        let address = told.recv_timeout(TIMEOUT).unwrap();
        Self { device, dir, address, stop, thread: Some(thread), _watchdog: Watchdog::start() }
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.dir.path().join("nbd.sock")
    }

    pub(crate) fn uri(&self) -> String {
        format!("nbd+unix:///{}?socket={}", self.device.info.name, self.socket().display())
    }

    pub(crate) fn stop(&mut self) {
        self.stop.cancel();
        if let Some(thread) = self.thread.take() {
            thread.join().unwrap();
        }
    }
}

impl Drop for MemoryServer {
    fn drop(&mut self) {
        self.stop();
    }
}

struct Memory {
    size_bytes: u64,
    blocks: BTreeMap<u64, Vec<u8>>,
}

impl Memory {
    fn execute(&mut self, io: Io) -> Result<Content, IoError> {
        match io {
            Io::Flush => {}
            Io::Read { offset, len } => return self.read(offset, len),
            Io::Survey { offset, len } => {
                let mut content = self.read(offset, len)?;
                let bytes = content.pieces.iter_mut().flat_map(|piece| &mut piece.data);
                bytes.for_each(|data| data.clear());
                return Ok(content);
            }
            Io::Write { offset, data } => {
                self.check(offset, data.len() as u64)?;
                let mut rest = &data[..];
                let mut at = offset;
                while !rest.is_empty() {
                    let from = usize::try_from(at % BLOCK).unwrap();
                    let (piece, behind) = rest.split_at(rest.len().min(4096 - from));
                    let block = self.blocks.entry(at / BLOCK).or_insert_with(|| vec![0; 4096]);
                    block[from..from + piece.len()].copy_from_slice(piece);
                    at += piece.len() as u64;
                    rest = behind;
                }
            }
            Io::Zero { offset, len } => {
                self.check(offset, len)?;
                let end = offset + len;
                let whole = offset.div_ceil(BLOCK)..end / BLOCK;
                if !whole.is_empty() {
                    let gone: Vec<_> = self.blocks.range(whole).map(|(b, _)| *b).collect();
                    gone.iter().for_each(|block| drop(self.blocks.remove(block)));
                }
                for edge in [offset / BLOCK, end / BLOCK] {
                    let Some(block) = self.blocks.get_mut(&edge) else { continue };
                    let base = edge * BLOCK;
                    let from = usize::try_from(offset.max(base) - base).unwrap();
                    let to = usize::try_from(end.min(base + BLOCK).max(base) - base).unwrap();
                    if from < to {
                        block[from..to].fill(0);
                    }
                }
            }
        }
        Ok(Content::default())
    }

    fn check(&self, offset: u64, len: u64) -> Result<(), IoError> {
        let end = offset.checked_add(len).filter(|end| *end <= self.size_bytes && len > 0);
        end.map(|_| ()).ok_or(IoError::OutOfRange)
    }

    fn read(&self, offset: u64, len: u32) -> Result<Content, IoError> {
        self.check(offset, u64::from(len))?;
        let end = offset + u64::from(len);
        let mut pieces = vec![];
        let mut at = offset;
        while at < end {
            let next = end.min((at / BLOCK + 1) * BLOCK);
            let from = usize::try_from(at % BLOCK).unwrap();
            let len = u32::try_from(next - at).unwrap();
            let data = self
                .blocks
                .get(&(at / BLOCK))
                .map(|b| Bytes::copy_from_slice(&b[from..from + len as usize]));
            pieces.push(Piece { len, data });
            at = next;
        }
        Ok(Content { pieces })
    }
}

/// Waits for a condition, with a time limit.
pub(crate) fn wait_for(what: &str, condition: impl Fn() -> bool) {
    until(what, || condition().then_some(()));
}

/// Unmounts a volume's file. It may be in use for a moment after it was closed here: a child that another test is
/// starting holds a copy of every open file until it runs its program, and a loop device is free before it closes its
/// file.
pub(crate) fn unmount(mut mounted: FuseFile) {
    let until = Instant::now() + TIMEOUT;
    while let Err((still, error)) = mounted.unmount() {
        let is_busy = error.kind() == ErrorKind::ResourceBusy;
        assert!(is_busy && Instant::now() < until, "{error}");
        mounted = still;
        std::thread::sleep(CHECK_EVERY);
    }
}

/// Whether the tools and privileges are available. If not, prints SKIP with the reason, or fails in CI.
pub(crate) fn have(needs: &[&str]) -> bool {
    for need in needs {
        let there = match *need {
            "root" => nix_is_root(),
            "/dev/fuse" | "/dev/loop-control" => Path::new(need).exists(),
            tool => std::env::var_os("PATH").is_some_and(|path| {
                std::env::split_paths(&path).any(|dir| dir.join(tool).exists())
            }),
        };
        if !there {
            ashlar_test_size::skip_outside_ci(&format!("{need} is absent"));
            return false;
        }
    }
    true
}

fn nix_is_root() -> bool {
    std::fs::metadata("/proc/self").is_ok_and(|m| std::os::unix::fs::MetadataExt::uid(&m) == 0)
}

/// Runs a tool that must succeed; returns its output.
pub(crate) fn run(command: &mut Command) -> String {
    let output = output(command);
    assert!(
        output.status.success(),
        "{command:?} failed: {}\n{}{}",
        output.status,
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Runs a tool to completion.
pub(crate) fn output(command: &mut Command) -> Output {
    command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"))
}

/// Pseudo-random bytes, determined by the seed.
pub(crate) fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut state = seed | 1;
    let mut bytes = Vec::with_capacity(len + 8);
    while bytes.len() < len {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        bytes.extend_from_slice(&state.to_le_bytes());
    }
    bytes.truncate(len);
    bytes
}

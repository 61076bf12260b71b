//! Notes what a thread was working on when it aborted the process, for the next process to report.
//!
//! A panic and a failed allocation both end in `SIGABRT` on the thread that caused them. Its handler appends a line to
//! the file `crashes`: `1 MILLIS BUILD ENTRY IS_NEW CULPRIT CALLER`. A kill or a power cut leaves none, so it blames nobody.

use crate::clock::{Clock, SystemClock};
use ashlar_types::VolumeId;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use std::cell::Cell;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Most notes that a process keeps and reports.
pub const NOTES_MAX: usize = 32;
/// Crashes that are further apart count as unrelated.
pub const RELATED_MILLIS: u64 = 3_600_000;
/// Carries, among a node's settings, the contained volumes and the times of its crashes that were released.
pub const HINT_KEY: &str = "poison";
const FILE: &str = "crashes";
const LINE_BYTES_MAX: usize = 384;
/// Only if nobody answers. Until then the process looks paused.
const REPORT_WITHIN: Duration = Duration::from_secs(1);

static LAST_NOTE: LazyLock<watch::Sender<String>> = LazyLock::new(Default::default);

/// The file, and the build of this process.
static TARGET: OnceLock<(PathBuf, String)> = OnceLock::new();

// Without destructors, so that a signal handler may read them.
thread_local! {
    static WORK: Cell<CurrentWork> = const { Cell::new(CurrentWork { call: None, entry: None }) };
    static VOLUME: Cell<Option<VolumeId>> = const { Cell::new(None) };
}

/// Identifies a call and its repetitions. Shown as `call/METHOD/HASH`.
#[derive(Clone, Copy, Debug)]
pub struct CallMark {
    method: &'static str,
    hash: u32,
    caller: [u8; 96],
}

impl CallMark {
    /// The client token does not count, because a command that is run again has a new one.
    pub fn of(method: &'static str, request: &dyn fmt::Debug, caller: &str) -> Self {
        let text = format!("{request:?}");
        let (before, rest) = text.split_once("client_token: \"").unwrap_or((&text, ""));
        let after = rest.split_once('"').unwrap_or_default().1;
        let hash = crc32c::crc32c_append(crc32c::crc32c(before.as_bytes()), after.as_bytes());
        let mut letters = caller.bytes().filter(u8::is_ascii_graphic);
        Self { method, hash, caller: std::array::from_fn(|_| letters.next().unwrap_or(b' ')) }
    }

    fn caller(&self) -> &str {
        str::from_utf8(&self.caller).unwrap_or_default().trim_end()
    }

    /// The culprits that cover it: itself, and all calls of this method by its caller.
    #[must_use]
    pub fn culprits(&self) -> [String; 2] {
        [self.to_string(), format!("caller/{}/{}", self.method, self.caller())]
    }
}

impl fmt::Display for CallMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "call/{}/{:08x}", self.method, self.hash)
    }
}

/// An entry of the Raft log.
#[derive(Clone, Copy, Debug)]
pub struct EntryMark {
    /// Its index.
    pub index: u64,
    /// The name of its command.
    pub command: &'static str,
    /// No earlier process of this member can have applied it.
    pub is_new: bool,
}

/// What a crash of this thread is blamed on.
#[derive(Clone, Copy, Debug)]
pub struct CurrentWork {
    /// The call.
    pub call: Option<CallMark>,
    /// The entry that is being applied.
    pub entry: Option<EntryMark>,
}

impl CurrentWork {
    /// Runs `body` as this work.
    pub fn run<T>(self, body: impl FnOnce() -> T) -> T {
        let before = WORK.replace(self);
        let outcome = body();
        WORK.set(before);
        outcome
    }
}

/// Names the volume that this thread works on from now, and the kind of that work.
pub fn note_volume(volume: Option<VolumeId>, work: &'static str) {
    VOLUME.set(volume);
    if let Some(volume) = &volume {
        test_poison(work, volume);
    }
}

/// A line of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CrashNote {
    /// By the wall clock of its host.
    pub at_millis: u64,
    /// What the process ran.
    pub build: String,
    /// See [`EntryMark`]; 0 without one.
    pub entry: u64,
    /// See there.
    pub is_new: bool,
    /// `call/METHOD/HASH`, the id of a volume, or `command/NAME`.
    pub culprit: String,
    /// Who made the call; may be empty.
    pub caller: String,
}

impl CrashNote {
    /// The newest notes among these lines.
    #[must_use]
    pub fn parse_all(lines: &[String]) -> Vec<Self> {
        lines
            .iter()
            .skip(lines.len().saturating_sub(NOTES_MAX))
            .filter_map(|line| Self::parse(line))
            .collect()
    }

    fn parse(line: &str) -> Option<Self> {
        (line.len() < LINE_BYTES_MAX && line.bytes().all(|byte| matches!(byte, b' '..=b'~')))
            .then_some(())?;
        let ["1", at, build, entry, is_new, culprit, caller] = Vec::from_iter(line.split(' '))[..]
        else {
            return None;
        };
        Some(Self {
            at_millis: at.parse().ok()?,
            build: build.into(),
            entry: entry.parse().ok()?,
            is_new: is_new.parse().ok()?,
            culprit: culprit.into(),
            caller: caller.into(),
        })
    }
}

/// The lines that earlier processes have left in a folder. They are synced first, because others rely on them.
#[must_use]
pub fn notes_in(folder: &Path) -> Vec<String> {
    let path = folder.join(FILE);
    let Ok(bytes) = crate::file::read_at_most(&path, 1 << 20) else { return Vec::new() };
    let text = String::from_utf8_lossy(&bytes);
    let mut lines = Vec::from_iter(
        text.lines().filter(|line| CrashNote::parse(line).is_some()).map(String::from),
    );
    lines.drain(..lines.len().saturating_sub(NOTES_MAX));
    if let Err(error) = crate::file::replace(&path, (lines.join("\n") + "\n").as_bytes()) {
        tracing::warn!(%error, "cannot shorten the notes of crashes");
        File::open(&path).and_then(|file| file.sync_all()).ok();
    }
    lines
}

/// Makes this process note its crash in a folder. `build` is one word.
#[allow(unsafe_code, reason = "a signal handler")]
pub fn note_in(folder: &Path, build: &str) {
    TARGET.get_or_init(|| (folder.join(FILE), build.to_owned()));
    let action =
        SigAction::new(SigHandler::Handler(on_abort), SaFlags::SA_RESETHAND, SigSet::empty());
    // SAFETY: the handler takes no lock. It reads plain values, formats on its stack, and makes system calls.
    if let Err(error) = unsafe { sigaction(Signal::SIGABRT, &action) } {
        tracing::warn!(%error, "crashes of this process will not be noted");
    }
}

/// Appends this thread's note to the file, once.
fn write_note(line: &mut [u8]) -> Option<&[u8]> {
    let (path, build) = TARGET.get()?;
    let note = present_note(build, line)?;
    File::options()
        .append(true)
        .create(true)
        .open(path)
        .and_then(|mut file| file.write_all(note))
        .ok();
    WORK.set(CurrentWork { call: None, entry: None });
    VOLUME.set(None);
    Some(note)
}

/// Changes to the note of this process when it panics. The process waits briefly until all receivers are dropped.
#[must_use]
pub fn last_note() -> watch::Receiver<String> {
    LAST_NOTE.subscribe()
}

/// Lets other threads report a panic before the process ends. A failover or rebuild would be faster than its restart.
pub(crate) fn report_panic() {
    let (mut line, began) = ([0; LINE_BYTES_MAX], Instant::now());
    // A note on a log entry is a promise, so it must be synced first.
    let Some(note) = WORK.get().entry.is_none().then(|| write_note(&mut line)).flatten() else {
        return;
    };
    LAST_NOTE.send_replace(String::from_utf8_lossy(note).replace('\n', ""));
    while !LAST_NOTE.is_closed() && began.elapsed() < REPORT_WITHIN {
        std::thread::sleep(REPORT_WITHIN / 500);
    }
}

extern "C" fn on_abort(_signal: libc::c_int) {
    write_note(&mut [0; LINE_BYTES_MAX]);
    // If another process has sent the signal, nothing else would end this one.
    nix::sys::signal::raise(Signal::SIGABRT).ok();
}

/// The line that a crash of this thread would leave now.
fn present_note<'a>(build: &str, line: &'a mut [u8]) -> Option<&'a [u8]> {
    let (CurrentWork { call, entry }, mut out) = (WORK.get(), io::Cursor::new(&mut *line));
    let (index, is_new) = entry.map_or((0, false), |entry| (entry.index, entry.is_new));
    write!(out, "1 {} {build} {index} {is_new} ", SystemClock.wall_millis()).ok()?;
    let written = match (call, VOLUME.get()) {
        (Some(call), _) => writeln!(out, "{call} {}", call.caller()),
        (None, Some(volume)) => writeln!(out, "{volume} "),
        (None, None) => writeln!(out, "command/{} ", entry?.command),
    };
    let length = written.ok().and(usize::try_from(out.position()).ok())?;
    line.get(..length)
}

/// Only in a test build, with `ASHLAR_TEST_POISON` naming a file: panics if that has a line `WORK TEXT` whose text is
/// part of `subject`.
///
/// # Panics
/// Then.
#[inline]
pub fn test_poison(work: &str, subject: &dyn fmt::Debug) {
    static LIST: OnceLock<Option<std::ffi::OsString>> = OnceLock::new();
    if cfg!(debug_assertions)
        && let Some(list) = LIST.get_or_init(|| std::env::var_os("ASHLAR_TEST_POISON"))
    {
        for (kind, text) in fs::read_to_string(list)
            .unwrap_or_default()
            .lines()
            .filter_map(|line| line.split_once(' '))
        {
            assert!(kind != work || !format!("{subject:?}").contains(text), "poisoned for a test");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_names_the_work_and_survives_rubbish_beside_it() {
        let mark = |name, token| {
            CallMark::of("Get", &format_args!("client_token: {token:?}, name: {name:?}"), "a b\n/é")
        };
        assert_eq!(mark("x", "1").culprits(), mark("x", "22").culprits());
        assert_ne!(mark("x", "1").to_string(), mark("y", "1").to_string());
        let note = || present_note("b", &mut [0; LINE_BYTES_MAX]).map(Vec::from);
        let line = CurrentWork { call: Some(mark("x", "1")), entry: None }.run(note).unwrap();
        assert_eq!(note(), None);

        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(FILE), [&line.repeat(100), &b"\xff\n1 7 torn"[..]].concat())
            .unwrap();
        let notes = CrashNote::parse_all(&notes_in(folder.path()));
        assert_eq!((&*notes[0].culprit, &*notes[0].caller), (&*mark("x", "1").to_string(), "ab/"));
        assert_eq!(fs::read(folder.path().join(FILE)).unwrap(), line.repeat(NOTES_MAX));
    }
}

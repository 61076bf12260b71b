//! Notices when the host stands still: a core that runs nobody, or a disk that takes nothing.
//!
//! For tests of what nothing else may cause, such as another leader of a control plane. One thread on each core only
//! sleeps and wakes up, which takes a moment however busy the core is. Another one writes the same block again and
//! again.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

/// What should take a moment and takes so long is a standstill: half of the shortest time without heartbeats after
/// which another member wants to lead.
const STILL: Duration = Duration::from_millis(300);

/// Interval between looks.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// Bytes that the disk has to take.
const BLOCK: usize = 4096;

/// How the kernel calls the calling thread.
const THIS_THREAD: Pid = Pid::from_raw(0);

/// A time in which the host stood still.
#[derive(Debug, Clone)]
pub struct HostStall {
    /// What stood still.
    pub what: String,
    /// When it did at the earliest.
    pub began: Instant,
    /// How long it did at most.
    pub took: Duration,
}

/// Looks at the host until it is dropped.
#[derive(Debug)]
pub struct StallMonitor(StallLog);

/// What all threads of a watch share.
#[derive(Debug, Clone, Default)]
struct StallLog {
    is_over: Arc<AtomicBool>,
    found: Arc<Mutex<Vec<HostStall>>>,
}

impl StallMonitor {
    /// Watches every core that this process may use, and the disk with `folder`.
    #[must_use]
    pub fn start(folder: &Path) -> Self {
        let notes = StallLog::default();
        let cores = sched_getaffinity(THIS_THREAD).expect("the cores of this process");
        for core in (0..CpuSet::count()).filter(|core| cores.is_set(*core) == Ok(true)) {
            let notes = notes.clone();
            std::thread::spawn(move || {
                let mut only = CpuSet::new();
                only.set(core).expect("a core");
                sched_setaffinity(THIS_THREAD, &only).expect("stay on a core");
                notes.look(&format!("core {core}"), || {});
            });
        }
        let (on_disk, file) = (notes.clone(), tempfile::tempfile_in(folder).expect("make a file"));
        std::thread::spawn(move || {
            on_disk.look("the disk", || {
                file.write_all_at(&[0; BLOCK], 0).expect("write a block");
                file.sync_data().expect("flush it");
            });
        });
        Self(notes)
    }

    /// A standstill that touches the time between two moments.
    #[must_use]
    pub fn between(&self, from: Instant, to: Instant) -> Option<HostStall> {
        let found = self.0.found.lock().unwrap();
        found.iter().find(|still| still.began <= to && still.began + still.took >= from).cloned()
    }
}

impl Drop for StallMonitor {
    fn drop(&mut self) {
        self.0.is_over.store(true, Ordering::Relaxed);
    }
}

impl StallLog {
    /// Does again and again what should take a moment.
    fn look(&self, what: &str, act: impl Fn()) {
        while !self.is_over.load(Ordering::Relaxed) {
            let began = Instant::now();
            act();
            std::thread::sleep(LOOK_INTERVAL);
            let took = began.elapsed();
            if took >= STILL {
                let still = HostStall { what: what.to_owned(), began, took };
                self.found.lock().unwrap().push(still);
            }
        }
    }
}

//! Detects host stalls: a core that runs no thread, or a disk that completes no write.
//!
//! For tests of events that nothing else may cause, such as a change of the control plane's leader. One thread per core
//! only sleeps and wakes up, which is quick however busy the core is. Another thread keeps rewriting one block.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

/// A quick operation that takes this long is a stall: half of the minimum election timeout.
const STILL: Duration = Duration::from_millis(300);

/// Interval between probes.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

/// Bytes of each probe write.
const BLOCK: usize = 4096;

/// The id by which the kernel means the calling thread.
const THIS_THREAD: Pid = Pid::from_raw(0);

/// A period in which the host stalled.
#[derive(Debug, Clone)]
pub struct HostStall {
    /// What stalled.
    pub what: String,
    /// Earliest possible start.
    pub began: Instant,
    /// Longest possible duration.
    pub took: Duration,
}

/// Monitors the host until dropped.
#[derive(Debug)]
pub struct StallMonitor(StallLog);

/// State shared by all threads of a watch.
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

    /// A stall that overlaps the period between two instants.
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
    /// Keeps repeating an operation that should be quick.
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

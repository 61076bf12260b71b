//! Prints drill progress from a separate thread.
//!
//! Writes to a terminal can block, after Ctrl-S or when its connection hangs. If the drill itself blocked, its faults
//! would stay active until the terminal resumed.

use std::io;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;

use ashlar_chaos::RunNotice;
use ashlar_env::task::spawn_thread;

/// Maximum queued notices. Further ones are dropped; they are still in the report.
const WAITING_MAX: usize = 1_024;

/// The running thread.
#[derive(Debug)]
pub(super) struct Notices {
    queue: SyncSender<RunNotice>,
    thread: JoinHandle<()>,
}

impl Notices {
    /// Starts the thread. `show` receives each notice, then `None`.
    ///
    /// # Errors
    /// If the thread cannot be spawned.
    pub(super) fn start(show: impl FnMut(Option<RunNotice>) + Send + 'static) -> io::Result<Self> {
        let (queue, waiting) = sync_channel(WAITING_MAX);
        let thread = spawn_thread("drill-notices", move || {
            waiting.into_iter().map(Some).chain([None]).for_each(show);
        })?;
        Ok(Self { queue, thread })
    }

    /// Queues a notice. Never blocks.
    pub(super) fn push(&self, notice: RunNotice) {
        self.queue.try_send(notice).ok();
    }

    /// Waits until all queued notices are printed.
    pub(super) fn end(self) {
        drop(self.queue);
        // A panic in the thread would already have aborted this process.
        self.thread.join().ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    #[test]
    fn a_drill_goes_on_while_the_terminal_stands_still() {
        let (goes_on, stands_still) = channel::<()>();
        let (shown, seen) = channel();
        let notices = Notices::start(move |notice| {
            // Blocks until the sender is dropped.
            stands_still.recv().ok();
            shown.send(notice.is_none()).ok();
        });
        let notices = notices.unwrap();
        for _ in 0..10 * WAITING_MAX {
            notices.push(RunNotice::Event("kill node-1".to_owned()));
        }
        drop(goes_on);
        notices.end();
        let seen: Vec<bool> = seen.iter().collect();
        assert!(seen.len() > WAITING_MAX && seen.last() == Some(&true), "{}", seen.len());
    }
}

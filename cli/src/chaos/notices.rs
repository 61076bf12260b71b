//! Shows what happens during a drill, in a thread of its own.
//!
//! A terminal can stand still: after Ctrl-S, or when the connection to it hangs. A program that writes to it waits
//! then. If that was the drill, its faults would last until the terminal goes on.

use std::io;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;

use ashlar_chaos::RunNotice;
use ashlar_env::task::spawn_thread;

/// Most notices that wait to be shown. More are left out: the report has them.
const WAITING_MAX: usize = 1_024;

/// The running thread.
#[derive(Debug)]
pub(super) struct Notices {
    queue: SyncSender<RunNotice>,
    thread: JoinHandle<()>,
}

impl Notices {
    /// Starts the thread. `show` gets each notice, and then `None`.
    ///
    /// # Errors
    /// If the host refuses another thread.
    pub(super) fn start(show: impl FnMut(Option<RunNotice>) + Send + 'static) -> io::Result<Self> {
        let (queue, waiting) = sync_channel(WAITING_MAX);
        let thread = spawn_thread("drill-notices", move || {
            waiting.into_iter().map(Some).chain([None]).for_each(show);
        })?;
        Ok(Self { queue, thread })
    }

    /// Shows a notice soon. Never waits.
    pub(super) fn tell(&self, notice: RunNotice) {
        self.queue.try_send(notice).ok();
    }

    /// Waits until all of them are shown.
    pub(super) fn end(self) {
        drop(self.queue);
        // One that has panicked has ended this process.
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
            // Until the other end is gone.
            stands_still.recv().ok();
            shown.send(notice.is_none()).ok();
        });
        let notices = notices.unwrap();
        for _ in 0..10 * WAITING_MAX {
            notices.tell(RunNotice::Event("kill node-1".to_owned()));
        }
        drop(goes_on);
        notices.end();
        let seen: Vec<bool> = seen.iter().collect();
        assert!(seen.len() > WAITING_MAX && seen.last() == Some(&true), "{}", seen.len());
    }
}

//! Sends keep-alives to the other members while Raft is blocked on the disk.
//!
//! A log sync takes a millisecond, but seconds when another program writes heavily. An election would not help, and
//! makes all nodes report all their replicas again. So a thread that never touches the disk sends keep-alives when Raft
//! has briefly not been served. A budget limits this, so that a leader whose disk hangs or is always slow is still
//! replaced.

use ashlar_zone_raft::EncodedMessage;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Poll interval: two Raft ticks.
const CHECK_EVERY: Duration = Duration::from_millis(100);
/// Polls without Raft being served before keep-alives are sent. Shorter stalls trigger no election.
const POLLS_BEFORE_KEEP_ALIVE: u32 = 2;
/// Budget cost of one round of keep-alives. A poll that finds Raft served refunds 1.
const ROUND_COST: u32 = 10;
/// Enough for 3 s.
const BUDGET: u32 = 30 * ROUND_COST;

/// The messages that Raft prepares for the keep-alive thread. The lock is never held while blocking.
#[derive(Clone, Debug, Default)]
pub struct KeepAlives(Arc<Mutex<PreparedHeartbeat>>);

#[derive(Debug, Default)]
struct PreparedHeartbeat {
    messages: Vec<(u64, EncodedMessage)>,
    /// Polls since Raft was last served.
    looks: u32,
    /// Of the [`BUDGET`].
    spent: u32,
}

impl KeepAlives {
    fn prepared(&self) -> MutexGuard<'_, PreparedHeartbeat> {
        // Plain data, consistent after each statement.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Called when Raft is served and may next block on the disk. Replaces the messages prepared earlier, since the
    /// member may be about to vote for another leader.
    pub fn prepare(&self, messages: Vec<(u64, EncodedMessage)>) {
        let mut prepared = self.prepared();
        (prepared.messages, prepared.looks) = (messages, 0);
    }

    /// Sends the keep-alives if Raft has not been served recently.
    pub(crate) fn send_if_due(&self, send: impl Fn(u64, EncodedMessage)) {
        let mut prepared = self.prepared();
        if prepared.looks == 0 {
            prepared.spent = prepared.spent.saturating_sub(1);
        } else if prepared.looks >= POLLS_BEFORE_KEEP_ALIVE && prepared.spent + ROUND_COST <= BUDGET
        {
            prepared.spent += ROUND_COST;
            prepared.messages.iter().for_each(|(to, message)| send(*to, message.clone()));
        }
        prepared.looks = prepared.looks.saturating_add(1);
    }

    /// Polls until the sender of `stop` is dropped.
    pub fn run(&self, stop: &Receiver<()>, send: impl Fn(u64, EncodedMessage)) {
        while stop.recv_timeout(CHECK_EVERY) == Err(RecvTimeoutError::Timeout) {
            self.send_if_due(&send);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    /// The number of keep-alives sent during a stall of this many polls.
    fn sent_in(keep_alives: &KeepAlives, looks: u32) -> u32 {
        let sent = Cell::new(0);
        keep_alives.prepare(vec![(2, EncodedMessage::default())]);
        (0..looks).for_each(|_| keep_alives.send_if_due(|_, _| sent.set(sent.get() + 1)));
        sent.get()
    }

    #[test]
    fn they_are_sent_only_while_raft_is_not_served_and_not_for_ever() {
        let keep_alives = KeepAlives::default();
        assert!((0..10).all(|_| sent_in(&keep_alives, 2) == 0));
        assert_eq!(sent_in(&keep_alives, 1_000), 30);
    }

    #[test]
    fn a_disk_that_is_always_slow_uses_them_up_and_one_that_is_well_again_gets_them_back() {
        let keep_alives = KeepAlives::default();
        assert_eq!([(); 4].map(|()| sent_in(&keep_alives, 20)), [18, 12, 0, 0]);
        assert!((0..300).all(|_| sent_in(&keep_alives, 1) == 0));
        assert_eq!(sent_in(&keep_alives, 1_000), 30);
    }
}

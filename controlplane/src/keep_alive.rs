//! Tells the other members that this one lives, while Raft waits for the disk.
//!
//! A sync of the log takes a millisecond, and seconds when another program writes much. An election would not help, and
//! has all nodes report all their replicas again. So a thread that never touches the disk sends keep-alives when Raft has
//! not been served for a moment. It has a budget for that: a leader whose disk hangs, or is always slow, is replaced.

use ashlar_zone_raft::EncodedMessage;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Between two looks: two of Raft's ticks.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Looks without Raft being served after which keep-alives are sent. Shorter waits start no election.
const LOOKS_FIRST: u32 = 2;
/// Sending them takes so much of the budget; a look that finds Raft served gives 1 back.
const ROUND_COST: u32 = 10;
/// Enough for 3 s.
const BUDGET: u32 = 30 * ROUND_COST;

/// What Raft leaves for that thread. Its lock is never held while anything waits.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeepAlives(Arc<Mutex<PreparedHeartbeat>>);

#[derive(Debug, Default)]
struct PreparedHeartbeat {
    messages: Vec<(u64, EncodedMessage)>,
    /// Looks since Raft was served last.
    looks: u32,
    /// Of the [`BUDGET`].
    spent: u32,
}

impl KeepAlives {
    fn prepared(&self) -> MutexGuard<'_, PreparedHeartbeat> {
        // Plain data that is whole after each statement.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Raft is served, and may wait for the disk now. What was prepared before is not sent any more: the member may be
    /// about to vote for another leader.
    pub(crate) fn prepare(&self, messages: Vec<(u64, EncodedMessage)>) {
        let mut prepared = self.prepared();
        (prepared.messages, prepared.looks) = (messages, 0);
    }

    /// Sends them, if Raft has not been served for a moment.
    pub(crate) fn look(&self, send: impl Fn(u64, EncodedMessage)) {
        let mut prepared = self.prepared();
        if prepared.looks == 0 {
            prepared.spent = prepared.spent.saturating_sub(1);
        } else if prepared.looks >= LOOKS_FIRST && prepared.spent + ROUND_COST <= BUDGET {
            prepared.spent += ROUND_COST;
            prepared.messages.iter().for_each(|(to, message)| send(*to, message.clone()));
        }
        prepared.looks = prepared.looks.saturating_add(1);
    }

    /// Looks again and again, until the sender of `stop` is dropped.
    pub(crate) fn run(&self, stop: &Receiver<()>, send: impl Fn(u64, EncodedMessage)) {
        while stop.recv_timeout(LOOK_EVERY) == Err(RecvTimeoutError::Timeout) {
            self.look(&send);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;

    /// How many are sent during one wait of so many looks.
    fn sent_in(keep_alives: &KeepAlives, looks: u32) -> u32 {
        let sent = Cell::new(0);
        keep_alives.prepare(vec![(2, EncodedMessage::default())]);
        (0..looks).for_each(|_| keep_alives.look(|_, _| sent.set(sent.get() + 1)));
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

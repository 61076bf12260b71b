//! A bounded channel between two threads of the node whose sender never blocks.
//!
//! When the receiver falls behind, messages that a later one supersedes are dropped. Messages that must arrive are
//! queued at the sender, in order: at most one per replica, and one each time a store fills up or regains free space.
//!
//! Only these wake the receiver, unless many others are queued. Otherwise it drains the channel at its next tick, and
//! before handling any frame. Wake-ups are most of the cost of an idle node.

use std::collections::VecDeque;
use std::task::Waker;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

/// Capacity of the channel.
const MESSAGES_MAX: usize = 1_024;

/// Whether a message may be lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DropPolicy {
    /// A later message supersedes it, and it may wait for the receiver's next tick.
    Allowed,
    /// The message must arrive, and soon.
    Never,
}

/// The sending side.
#[derive(Debug)]
pub(crate) struct BoundedSender<T> {
    to: mpsc::Sender<T>,
    kept: VecDeque<T>,
    /// Dropped after `to`, so that the receiver finds the channel closed.
    wake: SenderWaker,
}

#[derive(Debug)]
struct SenderWaker(Waker);

impl Drop for SenderWaker {
    fn drop(&mut self) {
        self.0.wake_by_ref();
    }
}

/// Creates the channel. `waker` is woken when the channel must be drained, or the sender is dropped.
pub(crate) fn channel<T>(waker: Waker) -> (BoundedSender<T>, mpsc::Receiver<T>) {
    let (to, from) = mpsc::channel(MESSAGES_MAX);
    (BoundedSender { to, kept: VecDeque::new(), wake: SenderWaker(waker) }, from)
}

impl<T> BoundedSender<T> {
    /// Sends the message. If the channel is full, queues or drops it.
    pub(crate) fn send(&mut self, message: T, loss: DropPolicy) {
        self.flush();
        if self.kept.is_empty() {
            match self.to.try_send(message) {
                Err(TrySendError::Full(message)) if loss == DropPolicy::Never => {
                    self.kept.push_back(message);
                }
                // Without a receiver the node is shutting down.
                Ok(()) | Err(TrySendError::Full(_) | TrySendError::Closed(_)) => {}
            }
        } else if loss == DropPolicy::Never {
            self.kept.push_back(message);
        }
        if loss == DropPolicy::Never || self.to.capacity() < MESSAGES_MAX / 2 {
            self.wake.0.wake_by_ref();
        }
    }

    /// Sends as many queued messages as fit the channel.
    pub(crate) fn flush(&mut self) {
        while let Some(message) = self.kept.pop_front() {
            if let Err(TrySendError::Full(message)) = self.to.try_send(message) {
                self.kept.push_front(message);
                return;
            }
            self.wake.0.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_env::poller::Poller;
    use tokio::sync::mpsc::error::TryRecvError;

    #[test]
    fn what_must_arrive_waits_in_order_and_the_rest_is_dropped() {
        let (mut sender, mut inbox) = channel(Waker::noop().clone());
        for number in 0..MESSAGES_MAX {
            sender.send(number, DropPolicy::Allowed);
        }
        sender.send(5_001, DropPolicy::Never);
        sender.send(5_002, DropPolicy::Allowed);
        sender.send(5_003, DropPolicy::Never);
        assert_eq!(inbox.try_recv(), Ok(0));
        // The oldest queued message gets the free capacity.
        sender.send(5_004, DropPolicy::Allowed);
        let mut came = vec![];
        loop {
            while let Ok(number) = inbox.try_recv() {
                came.push(number);
            }
            if sender.kept.is_empty() {
                break;
            }
            sender.flush();
        }
        assert_eq!(came[MESSAGES_MAX - 1..], [5_001, 5_003]);
    }

    #[test]
    fn the_receiver_is_woken_by_what_must_arrive_by_many_others_and_by_the_end() {
        let doorbell = Poller::new(crate::task::TICK).unwrap().doorbell();
        let (mut sender, mut inbox) = channel(doorbell.waker());
        sender.send(0, DropPolicy::Allowed);
        assert!(!doorbell.take());
        sender.send(1, DropPolicy::Never);
        assert!(doorbell.take());
        (2..MESSAGES_MAX / 2).for_each(|number| sender.send(number, DropPolicy::Allowed));
        assert!(!doorbell.take());
        sender.send(0, DropPolicy::Allowed);
        assert!(doorbell.take(), "long before any is dropped");
        while inbox.try_recv().is_ok() {}
        drop(sender);
        assert!(doorbell.take());
        assert_eq!(inbox.try_recv(), Err(TryRecvError::Disconnected));
    }
}

//! A bounded channel between two threads of the node whose sender never blocks.
//!
//! When the receiver falls behind, messages that a later one supersedes are dropped. Messages that must arrive are
//! queued at the sender, in order: at most one per replica, and one each time a store fills up or regains free space.
//!
//! Only these wake the receiver, unless many others are queued. Otherwise it drains the channel at its next tick, and
//! before handling any frame. Wake-ups are most of the cost of an idle node.

use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::mpsc::error::{TryRecvError, TrySendError};
use tokio::sync::{Notify, mpsc};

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
struct SenderWaker(Arc<Notify>);

impl Drop for SenderWaker {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

/// The receiving side.
#[derive(Debug)]
pub(crate) struct BoundedReceiver<T> {
    from: mpsc::Receiver<T>,
    wake: Arc<Notify>,
}

/// Creates the channel.
pub(crate) fn channel<T>() -> (BoundedSender<T>, BoundedReceiver<T>) {
    let ((to, from), wake) = (mpsc::channel(MESSAGES_MAX), Arc::new(Notify::new()));
    let sender = BoundedSender { to, kept: VecDeque::new(), wake: SenderWaker(Arc::clone(&wake)) };
    (sender, BoundedReceiver { from, wake })
}

impl<T> BoundedReceiver<T> {
    /// Waits until the channel must be drained, or the sender is dropped.
    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Takes the next message.
    pub(crate) fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.from.try_recv()
    }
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
            self.wake.0.notify_one();
        }
    }

    /// Sends as many queued messages as fit the channel.
    pub(crate) fn flush(&mut self) {
        while let Some(message) = self.kept.pop_front() {
            if let Err(TrySendError::Full(message)) = self.to.try_send(message) {
                self.kept.push_front(message);
                return;
            }
            self.wake.0.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_must_arrive_waits_in_order_and_the_rest_is_dropped() {
        let (mut sender, mut inbox) = channel();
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
        let (mut sender, mut inbox) = channel();
        let is_woken = |inbox: &BoundedReceiver<usize>| {
            let mut context = std::task::Context::from_waker(std::task::Waker::noop());
            std::pin::pin!(inbox.woken()).poll(&mut context).is_ready()
        };
        sender.send(0, DropPolicy::Allowed);
        assert!(!is_woken(&inbox));
        sender.send(1, DropPolicy::Never);
        assert!(is_woken(&inbox));
        (2..MESSAGES_MAX / 2).for_each(|number| sender.send(number, DropPolicy::Allowed));
        assert!(!is_woken(&inbox));
        sender.send(0, DropPolicy::Allowed);
        assert!(is_woken(&inbox), "long before any is dropped");
        while inbox.try_recv().is_ok() {}
        drop(sender);
        assert!(is_woken(&inbox));
        assert_eq!(inbox.try_recv(), Err(TryRecvError::Disconnected));
    }
}

//! Tells a task which of its sources have woken it, so that it need not poll them all in each turn.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

/// The sources that were woken, each once.
#[derive(Debug)]
pub(super) struct WakeList<T>(Arc<Mutex<WokenSources<T>>>);

#[derive(Debug)]
struct WokenSources<T> {
    sources: Vec<T>,
    task: Waker,
}

struct SourceWaker<T> {
    list: WakeList<T>,
    source: T,
}

impl<T: Copy + PartialEq + Send + Sync + 'static> WakeList<T> {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(WokenSources {
            sources: Vec::new(),
            task: Waker::noop().clone(),
        })))
    }

    /// The waker to poll a source with. The source starts out woken, as it must be polled once before it can wake.
    pub(super) fn waker(&self, source: T) -> Waker {
        let waker = Waker::from(Arc::new(SourceWaker { list: Self(Arc::clone(&self.0)), source }));
        waker.wake_by_ref();
        waker
    }

    /// Moves the woken sources to `into`, once there are any. The next one wakes the task in either case.
    pub(super) fn poll_take(&self, context: &Context<'_>, into: &mut Vec<T>) -> Poll<()> {
        let mut woken = self.lock();
        woken.task.clone_from(context.waker());
        if woken.sources.is_empty() {
            return Poll::Pending;
        }
        into.append(&mut woken.sources);
        Poll::Ready(())
    }

    fn lock(&self) -> MutexGuard<'_, WokenSources<T>> {
        // The list is consistent after each statement.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: Copy + PartialEq + Send + Sync + 'static> Wake for SourceWaker<T> {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut woken = self.list.lock();
        if !woken.sources.contains(&self.source) {
            woken.sources.push(self.source);
            woken.task.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(list: &WakeList<u8>, task: &Waker) -> Vec<u8> {
        let mut sources = Vec::new();
        let taken = list.poll_take(&Context::from_waker(task), &mut sources);
        assert_eq!(taken.is_pending(), sources.is_empty());
        sources
    }

    #[test]
    fn each_woken_source_is_named_once_and_wakes_the_task() {
        let (list, tasks) = (WakeList::new(), WakeList::new());
        let ([one, _two, three], task) =
            ([1, 2, 3].map(|source| list.waker(source)), tasks.waker(0));
        assert_eq!((take(&list, &task), take(&tasks, Waker::noop())), (vec![1, 2, 3], vec![0]));
        [&three, &one, &three].into_iter().for_each(Waker::wake_by_ref);
        assert_eq!((take(&list, &task), take(&tasks, Waker::noop())), (vec![3, 1], vec![0]));
        assert_eq!((take(&list, &task), take(&tasks, Waker::noop())), (vec![], vec![]));
    }
}

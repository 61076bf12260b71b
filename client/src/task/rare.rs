//! The inputs of a volume's task that are not requests or replies. They are polled only after one of them has woken.

use super::TaskRequest;
use super::poll::PollUpdate;
use super::wake_list::WakeList;
use crate::control::{Attached, ControlError};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep};

/// One such input.
pub(super) enum RareInput {
    Map(Result<Attached, ControlError>),
    News(PollUpdate),
    /// `None`: the volume was dropped.
    Ask(Option<TaskRequest>),
    Alarm,
}

/// Their sources.
pub(super) struct RareInputs {
    maps: mpsc::Receiver<Result<Attached, ControlError>>,
    news: mpsc::Receiver<PollUpdate>,
    asks: mpsc::Receiver<TaskRequest>,
    alarm: Pin<Box<Sleep>>,
    woken: WakeList<()>,
    waker: Waker,
}

impl RareInputs {
    pub(super) fn new(
        maps: mpsc::Receiver<Result<Attached, ControlError>>,
        news: mpsc::Receiver<PollUpdate>,
        asks: mpsc::Receiver<TaskRequest>,
    ) -> Self {
        let (alarm, woken) = (Box::pin(tokio::time::sleep(Duration::ZERO)), WakeList::new());
        Self { maps, news, asks, alarm, waker: woken.waker(()), woken }
    }

    /// Sets the alarm. Once it is due, it is reported until it is set again.
    pub(super) fn set_alarm(&mut self, wait: Duration) {
        self.alarm.as_mut().reset(Instant::now() + wait);
    }

    /// Waits for the next one. Cancelling it loses nothing.
    pub(super) fn next(&mut self) -> impl Future<Output = RareInput> {
        poll_fn(|context| {
            ready!(self.woken.poll_take(context, &mut Vec::new()));
            let input = self.poll_sources();
            if input.is_ready() {
                // There may be more.
                self.waker.wake_by_ref();
            }
            input
        })
    }

    fn poll_sources(&mut self) -> Poll<RareInput> {
        let context = &mut Context::from_waker(&self.waker);
        if let Poll::Ready(Some(map)) = self.maps.poll_recv(context) {
            return Poll::Ready(RareInput::Map(map));
        }
        if let Poll::Ready(Some(news)) = self.news.poll_recv(context) {
            return Poll::Ready(RareInput::News(news));
        }
        if let Poll::Ready(ask) = self.asks.poll_recv(context) {
            return Poll::Ready(RareInput::Ask(ask));
        }
        self.alarm.as_mut().poll(context).map(|()| RareInput::Alarm)
    }
}

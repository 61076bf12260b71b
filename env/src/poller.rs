//! Lets one thread wait for its sockets, its ticks and other threads at once, without an async runtime.
//!
//! A thread that handles one small request per wake-up would spend a tenth of its time in a runtime
//! (`docs/internals/decisions/0022-data-path.md`). Readiness is level-triggered: what is left unread is reported again.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::task::{Wake, Waker};
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::eventfd::{EfdFlags, EventFd};
use nix::sys::timerfd::{self, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};
use nix::time::{ClockId, clock_gettime};

/// Most sources reported by one poll. The kernel reports the others first in the next one.
const READY_MAX: usize = 64;
/// The tokens of the eventfd and the timer.
const WOKEN: u64 = u64::MAX;
const TICK: u64 = WOKEN - 1;
/// In [`Sleeper::state`]: the thread is in the kernel, or about to be.
const SLEEPS: u32 = 1;

/// Waits until a watched source is ready, a [`Doorbell`] rings, or a tick is due.
#[derive(Debug)]
pub struct Poller {
    registry: Registry,
    sleeper: Arc<Sleeper>,
    /// Cheaper than a time-out, which would start and cancel a timer in each wait.
    timer: TimerFd,
    /// The bit of the last doorbell.
    last_bit: u32,
    events: [EpollEvent; READY_MAX],
    ready: usize,
}

#[derive(Debug)]
struct Sleeper {
    /// [`SLEEPS`], and a bit for each doorbell that has rung.
    state: AtomicU32,
    eventfd: EventFd,
}

/// A source that is ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadySource {
    /// The token given to [`Registry::watch`].
    pub token: u64,
    /// A read returns data, the end, or an error.
    pub is_readable: bool,
    /// A write would make progress.
    pub is_writable: bool,
    /// The source has failed. Reported whatever the interest is.
    pub is_broken: bool,
}

impl Poller {
    /// A poller without sources. Missed ticks are skipped.
    ///
    /// Ticks come at multiples of their period, so the CPU wakes once for all pollers of a host. Waking it, with cold
    /// caches, is most of what an idle process costs.
    ///
    /// # Errors
    /// If the process has no file descriptors left.
    pub fn new(tick: Duration) -> io::Result<Self> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        let eventfd = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        // Edge-triggered, so that it never has to be read.
        epoll.add(&eventfd, EpollEvent::new(EpollFlags::EPOLLIN | EpollFlags::EPOLLET, WOKEN))?;
        let flags = TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK;
        let timer = TimerFd::new(timerfd::ClockId::CLOCK_MONOTONIC, flags)?;
        let now = Duration::from(clock_gettime(ClockId::CLOCK_MONOTONIC)?);
        let first = tick - Duration::from_nanos_u128(now.as_nanos() % tick.as_nanos().max(1));
        timer.set(
            Expiration::IntervalDelayed(first.into(), tick.into()),
            TimerSetTimeFlags::empty(),
        )?;
        epoll.add(&timer, EpollEvent::new(EpollFlags::EPOLLIN, TICK))?;
        Ok(Self {
            timer,
            registry: Registry(Arc::new(epoll)),
            sleeper: Arc::new(Sleeper { state: AtomicU32::new(0), eventfd }),
            last_bit: SLEEPS,
            events: [EpollEvent::empty(); READY_MAX],
            ready: 0,
        })
    }

    /// The handle that adds sources.
    #[must_use]
    pub fn registry(&self) -> Registry {
        self.registry.clone()
    }

    /// A new doorbell.
    ///
    /// # Panics
    /// If the poller already has 31.
    pub fn doorbell(&mut self) -> Doorbell {
        self.last_bit <<= 1;
        assert!(self.last_bit != 0, "too many doorbells");
        Doorbell(Arc::new(Bell { sleeper: Arc::clone(&self.sleeper), bit: self.last_bit }))
    }

    /// Finds the sources that are ready. If there are none, it may sleep, unless a doorbell has rung and has not been
    /// [taken](Doorbell::take). May return early. Returns whether a tick is due.
    ///
    /// # Panics
    /// If the kernel rejects the poller's own descriptor.
    pub fn poll(&mut self, may_sleep: bool) -> bool {
        self.wait(may_sleep, EpollTimeout::NONE)
    }

    /// Like [`Self::poll`], but sleeps for a millisecond at most.
    pub fn poll_briefly(&mut self, may_sleep: bool) -> bool {
        self.wait(may_sleep, 1_u8.into())
    }

    fn wait(&mut self, may_sleep: bool, longest: EpollTimeout) -> bool {
        let state = &self.sleeper.state;
        let sleeps = may_sleep
            && state.compare_exchange(0, SLEEPS, Ordering::AcqRel, Ordering::Acquire).is_ok();
        let mut timeout = if sleeps { longest } else { EpollTimeout::ZERO };
        self.ready = loop {
            match self.registry.0.wait(&mut self.events, timeout) {
                Ok(ready) => break ready,
                // io_uring interrupts the wait to complete a read; the caller needs to see the ring ready.
                Err(Errno::EINTR) => timeout = EpollTimeout::ZERO,
                Err(error) => unreachable!("epoll_wait failed: {error}"),
            }
        };
        if sleeps {
            state.fetch_and(!SLEEPS, Ordering::AcqRel);
        }
        let is_tick = self.events.iter().take(self.ready).any(|event| event.data() == TICK);
        is_tick && self.timer.wait().is_ok()
    }

    /// The sources that the last [`Self::poll`] found ready.
    pub fn ready(&self) -> impl Iterator<Item = ReadySource> {
        let events = self.events.iter().take(self.ready);
        events.filter(|event| event.data() < TICK).map(|event| {
            let flags = event.events();
            let is_broken = flags.intersects(EpollFlags::EPOLLERR | EpollFlags::EPOLLHUP);
            ReadySource {
                token: event.data(),
                is_readable: is_broken || flags.contains(EpollFlags::EPOLLIN),
                is_writable: flags.contains(EpollFlags::EPOLLOUT),
                is_broken,
            }
        })
    }
}

/// Wakes a [`Poller`] from any thread. That costs a system call only if the poller sleeps.
#[derive(Clone, Debug)]
pub struct Doorbell(Arc<Bell>);

#[derive(Debug)]
struct Bell {
    sleeper: Arc<Sleeper>,
    bit: u32,
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if self.sleeper.state.fetch_or(self.bit, Ordering::AcqRel) == SLEEPS {
            // It fails only when the counter overflows, after 2^64 calls.
            self.sleeper.eventfd.write(1).ok();
        }
    }
}

impl Doorbell {
    /// A waker that rings it.
    #[must_use]
    pub fn waker(&self) -> Waker {
        Waker::from(Arc::clone(&self.0))
    }

    /// Whether it has rung since the last call. Look at what it announces only afterwards.
    #[must_use]
    pub fn take(&self) -> bool {
        let Bell { sleeper, bit } = &*self.0;
        sleeper.state.load(Ordering::Acquire) & bit != 0
            && sleeper.state.fetch_and(!bit, Ordering::AcqRel) & bit != 0
    }
}

/// Adds sources to a [`Poller`].
#[derive(Clone, Debug)]
pub struct Registry(Arc<Epoll>);

impl Registry {
    /// Watches a source for reading. The token is any number but the two highest.
    ///
    /// # Errors
    /// If the kernel has no memory for it.
    pub fn watch<T: AsFd>(&self, source: T, token: u64) -> io::Result<PolledSource<T>> {
        let interest = EpollFlags::EPOLLIN;
        self.0.add(&source, EpollEvent::new(interest, token))?;
        Ok(PolledSource { source, registry: self.clone(), token, interest })
    }
}

/// A source that a [`Poller`] watches until it is dropped.
#[derive(Debug)]
pub struct PolledSource<T: AsFd> {
    source: T,
    registry: Registry,
    token: u64,
    interest: EpollFlags,
}

impl<T: AsFd> PolledSource<T> {
    /// The source.
    pub const fn get(&self) -> &T {
        &self.source
    }

    /// Sets whether the poller reports that it is readable.
    ///
    /// # Errors
    /// If the kernel has no memory for the change.
    pub fn report_readable(&mut self, reports: bool) -> io::Result<()> {
        self.set_interest(EpollFlags::EPOLLIN, reports)
    }

    /// Sets whether the poller reports that it is writable.
    ///
    /// # Errors
    /// As [`Self::report_readable`].
    pub fn report_writable(&mut self, reports: bool) -> io::Result<()> {
        self.set_interest(EpollFlags::EPOLLOUT, reports)
    }

    fn set_interest(&mut self, flag: EpollFlags, is_set: bool) -> io::Result<()> {
        if self.interest.contains(flag) != is_set {
            let interest = self.interest ^ flag;
            self.registry.0.modify(&self.source, &mut EpollEvent::new(interest, self.token))?;
            self.interest = interest;
        }
        Ok(())
    }
}

impl<T: AsFd> Drop for PolledSource<T> {
    fn drop(&mut self) {
        // Closing is not enough: the descriptor may have a duplicate. It is registered, so this cannot fail.
        self.registry.0.delete(&self.source).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::os::unix::net::UnixStream;
    use std::time::Instant;

    /// No tick comes during a test.
    const NEVER: Duration = Duration::from_secs(1_000_000_000);

    fn found(poller: &mut Poller) -> Vec<(u64, bool, bool, bool)> {
        assert!(!poller.poll(false));
        poller.ready().map(|r| (r.token, r.is_readable, r.is_writable, r.is_broken)).collect()
    }

    #[test]
    fn a_source_is_reported_as_long_as_it_is_ready_and_wanted_and_always_when_broken() {
        let mut poller = Poller::new(NEVER).unwrap();
        let (near, mut far) = UnixStream::pair().unwrap();
        let _duplicate = near.try_clone().unwrap();
        let mut near = poller.registry().watch(near, 7).unwrap();
        assert_eq!(found(&mut poller), []);
        far.write_all(b"x").unwrap();
        for _ in 0..2 {
            assert_eq!(found(&mut poller), [(7, true, false, false)]);
        }
        near.report_readable(false).unwrap();
        assert_eq!(found(&mut poller), []);
        near.report_writable(true).unwrap();
        assert_eq!(found(&mut poller), [(7, false, true, false)]);
        near.report_writable(false).unwrap();
        far.shutdown(std::net::Shutdown::Both).unwrap();
        assert_eq!(found(&mut poller), [(7, true, false, true)]);
        drop(near);
        assert_eq!(found(&mut poller), []);
    }

    #[test]
    fn no_ring_is_lost_whether_the_poller_sleeps_or_not() {
        let mut pollers = [(); 2].map(|()| Poller::new(NEVER).unwrap());
        let other = pollers[0].doorbell();
        let bells = pollers.each_mut().map(Poller::doorbell);
        bells[0].waker().wake();
        std::thread::scope(|threads| {
            for (nth, poller) in pollers.iter_mut().enumerate() {
                let (mine, theirs) = (&bells[nth], bells[1 - nth].waker());
                threads.spawn(move || {
                    for _ in 0..2_000 {
                        while !mine.take() {
                            poller.poll(true);
                        }
                        theirs.wake_by_ref();
                    }
                });
            }
        });
        assert!(!other.take());
        pollers[0].poll(true);
        assert!(bells[0].take(), "the last ring came before the poll");
    }

    #[test]
    fn each_tick_is_reported_once_and_is_no_source() {
        let (began, tick) = (Instant::now(), Duration::from_millis(2));
        let mut poller = Poller::new(tick).unwrap();
        for _ in 0..10 {
            while !poller.poll(true) {}
            assert_eq!(poller.ready().count(), 0);
        }
        assert!(began.elapsed() >= 9 * tick);
    }
}

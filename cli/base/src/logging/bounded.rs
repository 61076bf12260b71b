//! Limits the rate of each log statement, so that remote clients cannot fill the log. The number of
//! dropped lines is logged later.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tracing::{Event, Subscriber};
use tracing_subscriber::fmt::FmtContext;
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::registry::LookupSpan;

/// Maximum lines per log statement within [`WINDOW`]: more than anyone reads, and about 3 KiB/s for messages that
/// remote clients can trigger.
const LINES_MAX: u32 = 200;
const WINDOW: Duration = Duration::from_secs(10);

/// Formats events with `F`, or drops them.
#[derive(Debug)]
pub(super) struct RateLimited<F> {
    format: F,
    /// By source file and line of the log statement.
    counts: Mutex<BTreeMap<(&'static str, u32), LineCount>>,
}

/// Lines of one log statement in the current window.
#[derive(Clone, Copy, Debug)]
struct LineCount {
    window_start: Instant,
    lines: u32,
    dropped: u64,
}

impl LineCount {
    const fn at(window_start: Instant) -> Self {
        Self { window_start, lines: 0, dropped: 0 }
    }

    /// Whether another line may be written now, and how many were dropped before it.
    fn count_line(&mut self, now: Instant) -> Option<u64> {
        let dropped = self.dropped;
        if now.duration_since(self.window_start) >= WINDOW {
            *self = Self::at(now);
        } else if self.lines >= LINES_MAX {
            self.dropped += 1;
            return None;
        }
        self.lines += 1;
        Some(dropped)
    }
}

impl<F> RateLimited<F> {
    pub(super) const fn new(format: F) -> Self {
        Self { format, counts: Mutex::new(BTreeMap::new()) }
    }
}

impl<S, N, F> FormatEvent<S, N> for RateLimited<F>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    F: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let (meta, now) = (event.metadata(), Instant::now());
        let place = (meta.file().unwrap_or(meta.target()), meta.line().unwrap_or(0));
        let dropped = {
            let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
            counts.entry(place).or_insert(LineCount::at(now)).count_line(now)
        };
        match dropped {
            None => return Ok(()),
            Some(0) => {}
            Some(count) => {
                writeln!(writer, "({count} lines similar to the next one were dropped)")?
            }
        }
        self.format.format_event(context, writer, event)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_over_the_limit_are_dropped_and_counted() {
        let window_start = Instant::now();
        let mut count = LineCount::at(window_start);
        let written =
            (0..LINES_MAX + 30).filter(|_| count.count_line(window_start).is_some()).count();
        assert_eq!(written, LINES_MAX as usize);
        assert_eq!(count.count_line(window_start + WINDOW), Some(30));
        assert_eq!(count.count_line(window_start + WINDOW), Some(0));
    }
}

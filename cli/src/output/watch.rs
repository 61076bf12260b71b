//! `--watch`: prints changes until Ctrl-C or until standard output is closed.
//!
//! Each zone has its own stream. A stream that ends is opened again, possibly at another member,
//! from the last revision received. If the zone no longer knows which objects were deleted since
//! then, everything is requested again. Output that was already printed is not repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io::Write;
use std::time::Duration;

pub(crate) use ashlar_admin::wait::until;
use ashlar_admin::wait::{REOPEN, SILENCE_MAX};
use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::connect::{self, ZoneClient};
use ashlar_cli_base::render::{Format, Renderer, Show, date, document};
use ashlar_env::printable;
use ashlar_host::process;
use ashlar_proto::deadline::BoundedChannel;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::backoff::Backoff;
use tokio::sync::mpsc;
use tonic::{Response, Status, Streaming};

use crate::output::failure;

/// Polling interval where no stream is available.
const POLL_EVERY: Duration = Duration::from_secs(2);

/// Number of messages that may wait to be printed.
const BUFFER: usize = 64;

/// Smallest column width, so that columns rarely have to be widened.
const WIDTH_MIN: usize = 9;

/// Header of the last column of rows: when they were printed.
const TIME: &str = "TIME";

/// Separates the cells of a row before padding.
const CELL: &str = "\t";

/// The content of one message of a stream.
#[derive(Debug)]
pub(crate) struct WatchUpdate<T> {
    /// New and changed objects, by their name in the zone.
    pub(crate) changed: Vec<(String, T)>,
    /// Names of deleted objects.
    pub(crate) gone: Vec<String>,
    /// All changes up to this revision have been received; `None`: more follow.
    pub(crate) revision: Option<v1::Revision>,
}

/// An object that is printed again when it changes.
pub(crate) trait Watched: Show {
    /// Column headers of [`Watched::cells`].
    const HEADER: &'static [&'static str];

    /// The object as a table row.
    fn cells(&self) -> Vec<String>;

    /// Marks the object as deleted.
    fn end(&mut self);
}

/// Layout of tables; the same for machine formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Style {
    /// One row per change.
    Rows,
    /// The complete table of a single object after each change.
    Whole,
}

/// Messages from the streams to the printer.
pub(crate) enum StreamEvent<T> {
    /// The full state follows.
    Begins,
    /// The content of a message.
    News(WatchUpdate<T>),
}

/// The zones to be watched: the given one, or all.
///
/// # Errors
/// See [`ZoneClient::call`].
pub(crate) fn zones(control: &ZoneClient, named: Option<String>) -> Result<Vec<String>, Failure> {
    connect::block_on(control.cell_names(named.as_deref()))
}

/// Prints the changes of these zones, until a single watched object is deleted. `open` opens the
/// stream of a zone from a revision.
///
/// # Errors
/// If the zone rejects the call, or the only zone does not answer.
pub(crate) fn run<T, M, F, R>(
    control: &ZoneClient,
    zones: &[String],
    (output, style): (&Renderer, Style),
    open: F,
    read: fn(M) -> WatchUpdate<T>,
) -> Result<(), Failure>
where
    T: Watched,
    F: Fn(BoundedChannel, String, u64) -> R,
    R: Future<Output = Result<Response<Streaming<M>>, Status>>,
{
    let mut printer = Printer::new(output.format(), style);
    each(control, zones, open, read, |zone, told| {
        print_lines(&printer.lines(zone, told)?)?;
        Ok(printer.is_over())
    })
}

/// Passes the stream events of these zones to `take`, until it returns true.
///
/// # Errors
/// See [`run`]; also if `take` fails.
pub(crate) fn each<T, M, F, R>(
    control: &ZoneClient,
    zones: &[String],
    open: F,
    read: fn(M) -> WatchUpdate<T>,
    mut take: impl FnMut(&str, StreamEvent<T>) -> Result<bool, Failure>,
) -> Result<(), Failure>
where
    F: Fn(BoundedChannel, String, u64) -> R,
    R: Future<Output = Result<Response<Streaming<M>>, Status>>,
{
    let (told, mut news) = mpsc::channel(BUFFER);
    let streams = zones.iter().map(|zone| {
        let stream = Stream { control, zone, is_only: zones.len() == 1, told: told.clone() };
        stream.follow(&open, read)
    });
    let taken = async {
        while let Some((zone, told)) = news.recv().await {
            // A write would fail too, but there may be nothing to write for a long time.
            if process::stdout_is_closed() || take(&zone, told)? {
                break;
            }
        }
        Ok(())
    };
    connect::block_on(async {
        tokio::select! {
            failed = futures::future::try_join_all(streams) => failed.map(drop),
            ended = taken => ended,
        }
    })
}

/// All current objects, by zone and name.
pub(crate) type WatchedObjects<T> = Vec<(String, Vec<(String, T)>)>;

/// Watches objects that have no stream, by polling `ask` for the full state of each zone. A zone missing from a
/// response keeps its previous state.
///
/// # Errors
/// If `ask` fails on the first call or permanently, or the result cannot be printed.
pub(crate) fn poll<T: Watched>(
    output: &Renderer,
    mut ask: impl FnMut() -> Result<WatchedObjects<T>, Failure>,
) -> Result<(), Failure> {
    let mut printer = Printer::new(output.format(), Style::Rows);
    let (mut has_begun, mut is_missing) = (false, false);
    while !process::stdout_is_closed() {
        let answers = match ask() {
            Ok(answers) => {
                (has_begun, is_missing) = (true, false);
                answers
            }
            Err(failure) if has_begun && is_retryable_error(&failure) => {
                if !std::mem::replace(&mut is_missing, true) {
                    failure::warn(&failure.outermost_cause());
                }
                Vec::new()
            }
            Err(failure) => return Err(failure),
        };
        for (zone, changed) in answers {
            printer.lines(&zone, StreamEvent::Begins)?;
            let revision = Some(v1::Revision::default());
            let all = WatchUpdate { changed, gone: Vec::new(), revision };
            print_lines(&printer.lines(&zone, StreamEvent::News(all))?)?;
        }
        std::thread::sleep(POLL_EVERY);
    }
    Ok(())
}

/// Whether the failure is transient.
fn is_retryable_error(failure: &Failure) -> bool {
    matches!(
        failure.kind(),
        FailureKind::Unavailable | FailureKind::Timeout | FailureKind::Throttled
    )
}

/// The stream of one zone.
struct Stream<'a, T> {
    control: &'a ZoneClient,
    zone: &'a str,
    is_only: bool,
    told: mpsc::Sender<(String, StreamEvent<T>)>,
}

impl<T> Stream<'_, T> {
    async fn follow<M, F, R>(self, open: &F, read: fn(M) -> WatchUpdate<T>) -> Result<(), Failure>
    where
        F: Fn(BoundedChannel, String, u64) -> R,
        R: Future<Output = Result<Response<Streaming<M>>, Status>>,
    {
        let what = format!("watch zone {}", self.zone);
        let (mut from, mut waits) = (0, Backoff::new(REOPEN));
        let (mut has_begun, mut is_missing) = (false, false);
        loop {
            let call = |channel| open(channel, self.zone.to_owned(), from);
            match self.control.try_call(&what, self.control.within(), Duration::ZERO, call).await {
                Ok(stream) => {
                    if from == 0 {
                        self.emit(StreamEvent::Begins).await;
                    }
                    (has_begun, is_missing) = (true, false);
                    let (told_to, error) = self.forward(stream, from, read).await;
                    if told_to > from {
                        waits = Backoff::new(REOPEN);
                    }
                    let compacted = error.is_some_and(|e| e.reason == Reason::RevisionCompacted);
                    from = if compacted { 0 } else { told_to };
                }
                Err(failure) if !has_begun && self.is_only => return Err(failure),
                Err(failure) if is_retryable_error(&failure) => {
                    if !std::mem::replace(&mut is_missing, true) {
                        let why = failure.outermost_cause();
                        failure::warn(&format!("zone {} does not answer: {why}", self.zone));
                    }
                }
                Err(failure) => return Err(failure),
            }
            tokio::time::sleep(waits.next_wait(connect::jitter())).await;
        }
    }

    /// Passes on messages until the stream ends; returns the last revision, and why the stream
    /// ended.
    async fn forward<M>(
        &self,
        mut stream: Streaming<M>,
        mut from: u64,
        read: fn(M) -> WatchUpdate<T>,
    ) -> (u64, Option<ApiError>) {
        loop {
            let news = match tokio::time::timeout(SILENCE_MAX, stream.message()).await {
                Ok(Ok(Some(message))) => read(message),
                Ok(Ok(None)) | Err(_) => return (from, None),
                Ok(Err(status)) => return (from, ApiError::from_status(&status)),
            };
            from = news.revision.as_ref().map_or(from, |revision| revision.index);
            self.emit(StreamEvent::News(news)).await;
        }
    }

    async fn emit(&self, told: StreamEvent<T>) {
        // The printer ends first only if it failed, which ends the command.
        self.told.send((self.zone.to_owned(), told)).await.ok();
    }
}

/// Remembers what was printed.
struct Printer<T> {
    format: Format,
    style: Style,
    widths: Vec<usize>,
    /// The time for the rows of a message.
    now: fn() -> String,
    printed: BTreeMap<(String, String), (T, String)>,
    /// Whether anything was printed.
    begun: bool,
    /// For zones that are sending their full state: the objects received so far.
    there: BTreeMap<String, BTreeSet<String>>,
}

impl<T: Watched> Printer<T> {
    fn new(format: Format, style: Style) -> Self {
        let (printed, there) = (BTreeMap::new(), BTreeMap::new());
        let now = || date(connect::unix_millis());
        Self { format, style, widths: Vec::new(), now, printed, begun: false, there }
    }

    /// Whether the single watched object was deleted.
    fn is_over(&self) -> bool {
        self.style == Style::Whole && self.begun && self.printed.is_empty()
    }

    /// The lines to be printed for a message.
    fn lines(&mut self, zone: &str, told: StreamEvent<T>) -> Result<Vec<String>, Failure> {
        let WatchUpdate { changed, mut gone, revision } = match told {
            StreamEvent::Begins => {
                self.there.insert(zone.to_owned(), BTreeSet::new());
                return Ok(Vec::new());
            }
            StreamEvent::News(news) => news,
        };
        if let Some(there) = self.there.get_mut(zone) {
            there.extend(changed.iter().map(|(name, _)| name.clone()));
        }
        if revision.is_some()
            && let Some(there) = self.there.remove(zone)
        {
            let known =
                self.printed.keys().filter(|(of, name)| of == zone && !there.contains(name));
            gone.extend(known.map(|(_, name)| name.clone()));
        }
        let mut texts = Vec::new();
        for (name, value) in changed {
            let text = self.text(&value)?;
            let key = (zone.to_owned(), name);
            if self.printed.get(&key).is_none_or(|(_, before)| *before != text) {
                texts.push(text.clone());
            }
            self.printed.insert(key, (value, text));
            self.begun = true;
        }
        for name in gone {
            if let Some((mut value, _)) = self.printed.remove(&(zone.to_owned(), name)) {
                value.end();
                texts.push(self.text(&value)?);
            }
        }
        Ok(self.aligned(texts))
    }

    /// The text of an object. The cells of a row are padded later.
    fn text(&self, value: &T) -> Result<String, Failure> {
        match (self.format, self.style) {
            (Format::Table, Style::Whole) => Ok(format!("{}\n", value.table())),
            (Format::Table, Style::Rows) => Ok(value
                .cells()
                .iter()
                .map(|cell| printable::line(cell))
                .collect::<Vec<_>>()
                .join(CELL)),
            (format, _) => document(format, value),
        }
    }

    fn aligned(&mut self, mut texts: Vec<String>) -> Vec<String> {
        if (self.format, self.style) == (Format::Table, Style::Rows) && !texts.is_empty() {
            let now = (self.now)();
            texts.iter_mut().for_each(|text| *text = [text.as_str(), &now].join(CELL));
            if self.widths.is_empty() {
                texts.insert(0, [T::HEADER, &[TIME]].concat().join(CELL));
            }
            for text in &texts {
                self.widen(text);
            }
            texts = texts.iter().map(|text| self.padded(text)).collect();
        }
        texts
    }

    fn widen(&mut self, row: &str) {
        for (at, cell) in row.split(CELL).enumerate() {
            let width = cell.chars().count().max(WIDTH_MIN);
            match self.widths.get_mut(at) {
                Some(known) => *known = width.max(*known),
                None => self.widths.push(width),
            }
        }
    }

    fn padded(&self, row: &str) -> String {
        let cells = row.split(CELL).zip(&self.widths);
        let line: String = cells.map(|(cell, width)| format!("{cell:width$}  ")).collect();
        line.trim_end().to_owned()
    }
}

/// Prints lines at once.
///
/// # Errors
/// If standard output cannot be written.
pub(crate) fn print_lines(lines: &[String]) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    let written = lines.iter().try_for_each(|line| writeln!(out, "{}", printable::lines(line)));
    written
        .and_then(|()| out.flush())
        .map_err(|error| Failure::new(FailureKind::Error, "print the result").because(error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Serialize;

    #[derive(Serialize)]
    struct Thing(String, &'static str);

    impl Show for Thing {
        fn table(&self) -> String {
            self.0.clone()
        }
    }

    impl Watched for Thing {
        const HEADER: &'static [&'static str] = &["NAME", "STATE"];

        fn cells(&self) -> Vec<String> {
            vec![self.0.clone(), self.1.to_owned()]
        }

        fn end(&mut self) {
            self.1 = "deleted";
        }
    }

    fn news(changed: &[(&str, &'static str)], gone: &[&str], ends: bool) -> StreamEvent<Thing> {
        let thing = |(name, state): &(&str, &'static str)| {
            ((*name).to_owned(), Thing((*name).to_owned(), state))
        };
        StreamEvent::News(WatchUpdate {
            changed: changed.iter().map(thing).collect(),
            gone: gone.iter().map(|name| (*name).to_owned()).collect(),
            revision: ends.then(v1::Revision::default),
        })
    }

    #[test]
    fn only_what_has_changed_is_printed_and_what_vanished_meanwhile_is_gone() {
        let mut printer = Printer::new(Format::Table, Style::Rows);
        printer.now = || "now".to_owned();
        let mut lines = |told| printer.lines("a", told).unwrap();
        assert!(lines(StreamEvent::Begins).is_empty());
        assert_eq!(
            lines(news(&[("v", "new")], &[], false)),
            ["NAME       STATE      TIME", "v          new        now"]
        );
        assert_eq!(lines(news(&[("longer", "new")], &[], true)), ["longer     new        now"]);
        // A stream that is reopened repeats known objects.
        assert!(lines(news(&[("v", "new")], &[], true)).is_empty());
        assert_eq!(lines(news(&[("v", "used")], &[], true)), ["v          used       now"]);
        // The zone no longer knows what was deleted, and sends its full state.
        assert!(lines(StreamEvent::Begins).is_empty());
        assert_eq!(lines(news(&[("v", "used")], &[], true)), ["longer     deleted    now"]);
        assert_eq!(lines(news(&[], &["v"], true)), ["v          deleted    now"]);
    }
}

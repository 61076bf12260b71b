//! `ashlar events`: each zone's events.
//!
//! It reads them from the watch, which earlier releases have too. A reopened stream replays recent events; those already
//! printed are skipped.

use std::collections::{BTreeMap, VecDeque};

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::completion;
use ashlar_cli_base::connect::{self, ZoneClient};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Format, Renderer, Show, columns, date, document};
use ashlar_env::printable;
use ashlar_host::process;
use ashlar_proto::deadline::BoundedChannel;
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use serde::Serialize;
use tonic::{Response, Status, Streaming};

use crate::output::unreachable_zones::{self, MissingZone};
use crate::output::watch::{self, StreamEvent, WatchUpdate};

/// Printed events kept per zone for deduplication: as many as a zone keeps.
const PRINTED_MAX: usize = 3 * 1_024;

/// Options of `ashlar events`.
#[derive(Debug, clap::Args)]
pub(crate) struct EventsArgs {
    /// Show only this zone.
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
    /// Stream events until Ctrl-C.
    #[arg(short, long, alias = "watch")]
    follow: bool,
    /// Show only the events of this last span of time, such as 30m or 2d.
    #[arg(long, value_name = "TIME", conflicts_with = "follow", value_parser = ashlar_cli_base::duration::parse_span)]
    since: Option<u64>,
}

/// Prints the events.
///
/// # Errors
/// If the control plane rejects the call, or the only zone does not respond.
pub(crate) fn run(
    arguments: EventsArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    process::end_on_broken_pipe();
    let control = connect::find(global)?;
    let zones = watch::zones(&control, arguments.zone)?;
    if arguments.follow {
        return follow(&control, &zones, output);
    }
    let mut list = EventList::default();
    for zone in &zones {
        match remembered(&control, zone) {
            Ok(events) => list.events.extend(events.iter().map(|one| EventView::new(zone, one))),
            Err(failure) if zones.len() == 1 => return Err(failure),
            Err(failure) => list.unreachable_zones.push(MissingZone::new(zone, &failure)),
        }
    }
    let from = arguments.since.map_or(0, |span| connect::unix_millis().saturating_sub(span));
    list.events.retain(|event| event.at_unix_millis >= from);
    list.events.sort_by_key(|event| event.at_unix_millis);
    output.show(&list)
}

/// Fetches the event history from a zone's leader.
fn remembered(control: &ZoneClient, zone: &str) -> Result<Vec<v1::Event>, Failure> {
    let what = format!("list the events of zone {zone}");
    let open = |channel| open(channel, zone.to_owned(), 0);
    // The first message contains the whole history.
    let whole = |message: v1::WatchEventsResponse| {
        let is_whole = message.revision.is_some();
        is_whole.then_some(message.events)
    };
    let events = watch::until(control, &what, open, whole)?;
    let late = || Failure::new(FailureKind::Timeout, what).because("its leader timed out");
    events.ok_or_else(late)
}

fn follow(control: &ZoneClient, zones: &[String], output: &Renderer) -> Result<(), Failure> {
    let format = output.format();
    let mut printed: BTreeMap<String, VecDeque<v1::Event>> = BTreeMap::new();
    if format == Format::Table {
        watch::print_lines(&[line(&EventView::HEADER.map(str::to_owned))])?;
    }
    watch::each(control, zones, open, read, |zone, told| {
        let StreamEvent::News(update) = told else { return Ok(false) };
        let printed = printed.entry(zone.to_owned()).or_default();
        let mut lines = Vec::new();
        for (_, event) in update.changed {
            if printed.contains(&event) {
                continue;
            }
            let view = EventView::new(zone, &event);
            lines.push(match format {
                Format::Table => line(&view.row()),
                Format::Json | Format::Yaml => document(format, &view)?,
            });
            printed.push_back(event);
            if printed.len() > PRINTED_MAX {
                printed.pop_front();
            }
        }
        watch::print_lines(&lines)?;
        Ok(false)
    })
}

async fn open(
    channel: BoundedChannel,
    zone: String,
    from_revision: u64,
) -> Result<Response<Streaming<v1::WatchEventsResponse>>, Status> {
    let request = v1::WatchEventsRequest { zone, from_revision };
    request.send(channel).await
}

fn read(message: v1::WatchEventsResponse) -> WatchUpdate<v1::Event> {
    let changed = message.events.into_iter().map(|event| (String::new(), event)).collect();
    WatchUpdate { changed, gone: Vec::new(), revision: message.revision }
}

/// Formats a row with fixed column widths, so that streamed rows stay aligned.
fn line([time, zone, event, what]: &[String; 4]) -> String {
    printable::line(&format!("{time:23}  {zone:8}  {event:17}  {what}"))
}

/// Printable view of an event.
#[derive(Debug, Serialize)]
struct EventView {
    zone: String,
    at_unix_millis: u64,
    kind: String,
    /// The node that it is about, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
    /// The host of the node or member that it is about, if that has reported its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    host: Option<String>,
    /// The volume that it is about, if it is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    volume_id: Option<String>,
    text: String,
}

impl EventView {
    const HEADER: [&'static str; 4] = ["TIME", "ZONE", "EVENT", "WHAT"];

    fn new(zone: &str, event: &v1::Event) -> Self {
        Self {
            zone: zone.to_owned(),
            at_unix_millis: event.at_unix_millis,
            kind: match event.kind() {
                v1::EventKind::Unspecified => "other".to_owned(),
                kind => kind
                    .as_str_name()
                    .trim_start_matches("EVENT_KIND_")
                    .to_lowercase()
                    .replace('_', "-"),
            },
            node: (event.node > 0).then(|| format!("node-{}", event.node)),
            host: Some(event.host_name.clone()).filter(|name| !name.is_empty()),
            volume_id: Some(event.volume.clone()).filter(|id| !id.is_empty()),
            text: event.text.clone(),
        }
    }

    fn row(&self) -> [String; 4] {
        let Self { zone, at_unix_millis, kind, host, text, .. } = self;
        let what = host.as_ref().map_or_else(|| text.clone(), |host| format!("{host}: {text}"));
        [date(*at_unix_millis), zone.clone(), kind.clone(), what]
    }
}

impl Show for EventView {
    fn table(&self) -> String {
        line(&self.row())
    }
}

#[derive(Debug, Default, Serialize)]
struct EventList {
    /// Oldest first.
    events: Vec<EventView>,
    /// Zones that did not answer; their events are missing.
    unreachable_zones: Vec<MissingZone>,
}

impl Show for EventList {
    fn table(&self) -> String {
        let table = columns(EventView::HEADER, self.events.iter().map(EventView::row));
        unreachable_zones::below(table, &self.unreachable_zones)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_has_when_where_and_what_and_json_the_node() {
        let event = v1::Event {
            at_unix_millis: 1_798_102_076_000,
            kind: v1::EventKind::NodeDead.into(),
            node: 2,
            text: "node-2 is dead".to_owned(),
            ..Default::default()
        };
        let view = EventView::new("a", &event);
        let wanted = "2026-12-24 08:47:56 UTC  a         node-dead          node-2 is dead";
        assert_eq!(view.table(), wanted);
        let json = document(Format::Json, &view).unwrap();
        assert!(json.contains("\"node\":\"node-2\"") && !json.contains("volume_id"), "{json}");
        let view = EventView::new("a", &v1::Event { host_name: "h2".into(), ..event });
        assert!(view.table().ends_with("  h2: node-2 is dead"));
    }
}

//! `ashlar remirror`: lists chunks with missing or filling replicas, with the cause and what happens next.
//!
//! Responses are paginated. Chunks of a volume with the same cause are merged into one row, across pages.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ashlar_admin::Failure;
use ashlar_cli_base::connect::{self, ZoneClient};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show, bar, columns};
use ashlar_cli_base::{completion, duration, size};
use ashlar_host::process;
use ashlar_proto::v1;
use clap::Subcommand;
use serde::Serialize;

use crate::output::failure;
use crate::output::unreachable_zones::{self, MissingZone};
use crate::output::watch::{self, Watched};

mod budget;
pub(crate) mod limit;
pub(crate) mod summary;

/// Longest wait for one zone if there are several.
const EACH_ZONE_WITHIN: Duration = Duration::from_secs(3);
/// Maximum pages to fetch: 20,000 chunks. In a large failure the leader has more urgent work.
const PAGES_MAX: usize = 20;

/// Commands for missing replicas.
#[derive(Debug, Subcommand)]
pub(crate) enum RemirrorCommand {
    /// List chunks that lack replicas or are being filled, grouped by volume and cause.
    #[command(alias = "ls")]
    List {
        /// List only this zone.
        #[arg(long, add = completion::zones())]
        zone: Option<String>,
        /// Watch for changes and print each changed row, until Ctrl-C.
        #[arg(long)]
        watch: bool,
    },
    /// Show the rebuild rate of missing replicas and what limits it.
    ///
    /// Placement searches are rate-limited during a large interruption. FOUND WITHIN shows how long searches have taken
    /// since the nodes started.
    Budget {
        /// Show only this zone.
        #[arg(long, add = completion::zones())]
        zone: Option<String>,
    },
    /// Throttle the rebuilding of missing replicas, until you change or clear the limits.
    ///
    /// Each call replaces all of the zone's limits. Writes, elections and the return of former replicas are not
    /// affected. For emergencies only: zones throttle themselves. All control-plane members must be upgraded.
    Limit(limit::LimitArgs),
    /// Show each chunk of a volume that lacks replicas or is being filled.
    #[command(aliases = ["info", "inspect"])]
    Show {
        /// Volume, by id or name.
        #[arg(add = completion::volumes())]
        volume: String,
        /// Watch for changes and print each changed chunk, until Ctrl-C.
        #[arg(long)]
        watch: bool,
    },
}

/// Runs the command.
///
/// # Errors
/// If the control plane rejects the call, or the only zone does not answer.
pub(crate) fn run(
    command: RemirrorCommand,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    process::end_on_broken_pipe();
    let control = connect::find(global)?;
    let (requests, is_watch) = match command {
        RemirrorCommand::List { zone, watch } => {
            let zones = watch::zones(&control, zone)?;
            let of = |zone| v1::ListRemirrorsRequest { zone, ..Default::default() };
            (zones.into_iter().map(of).collect::<Vec<_>>(), watch)
        }
        RemirrorCommand::Show { volume, watch } => {
            (vec![v1::ListRemirrorsRequest { volume, ..Default::default() }], watch)
        }
        RemirrorCommand::Limit(arguments) => return limit::run(&control, arguments, output),
        RemirrorCommand::Budget { zone } => return budget::run(&control, zone, output),
    };
    if !is_watch {
        return output.show(&read(&control, &requests)?);
    }
    let mut missing = BTreeSet::new();
    watch::poll(output, || {
        let list = read(&control, &requests)?;
        for zone in &list.unreachable_zones {
            if missing.insert(zone.zone.clone()) {
                failure::warn(&zone.sentence());
            }
        }
        missing.retain(|zone| list.unreachable_zones.iter().any(|known| known.zone == *zone));
        let mut zones: BTreeMap<String, Vec<(String, RemirrorView)>> =
            list.answered.into_iter().map(|zone| (zone, Vec::new())).collect();
        for view in list.remirrors {
            // These change all the time and are not worth a row.
            let view = RemirrorView { since_millis: None, left_millis: None, ..view };
            zones.entry(view.zone.clone()).or_default().push((view.key(), view));
        }
        Ok(zones.into_iter().collect())
    })
}

/// Queries each target, and records the zones that do not respond.
fn read(
    control: &ZoneClient,
    requests: &[v1::ListRemirrorsRequest],
) -> Result<RemirrorList, Failure> {
    let mut list = RemirrorList::default();
    let within = control.within();
    let within = if requests.len() > 1 { within.min(EACH_ZONE_WITHIN) } else { within };
    for request in requests {
        match read_all(control, request, within, &mut list) {
            Ok(()) => {}
            Err(failure) if requests.len() == 1 => return Err(failure),
            Err(failure) => list.unreachable_zones.push(MissingZone::new(&request.zone, &failure)),
        }
    }
    Ok(list)
}

/// Adds all pages of an answer to a list.
fn read_all(
    control: &ZoneClient,
    request: &v1::ListRemirrorsRequest,
    within: Duration,
    list: &mut RemirrorList,
) -> Result<(), Failure> {
    let runtime = connect::runtime()?;
    let mut request = request.clone();
    let mut pages = Vec::new();
    while pages.len() < PAGES_MAX {
        let asked = control.call("list missing replicas", within, &request);
        let page = runtime.block_on(asked)?;
        request.page_token.clone_from(&page.next_page_token);
        pages.push(page);
        if request.page_token.is_empty() {
            break;
        }
    }
    list.has_more |= !request.page_token.is_empty();
    let revision = pages.first().and_then(|page| page.revision.as_ref());
    let zone = revision.map_or_else(|| request.zone.clone(), |revision| revision.zone.clone());
    let alone = !request.volume.is_empty();
    list.remirrors.extend(merged(&zone, alone, pages.into_iter().flat_map(|page| page.remirrors)));
    list.answered.push(zone);
    Ok(())
}

/// Merges chunks with the same cause into one row; with `alone`, returns one row per chunk.
fn merged(zone: &str, alone: bool, all: impl Iterator<Item = v1::Remirror>) -> Vec<RemirrorView> {
    let mut rows: Vec<RemirrorView> = Vec::new();
    let mut known: BTreeMap<String, usize> = BTreeMap::new();
    for one in all {
        let view = RemirrorView::new(zone, alone, one);
        let at = *known.entry(view.key()).or_insert(rows.len());
        match rows.get_mut(at) {
            Some(row) => row.add(&view),
            None => rows.push(view),
        }
    }
    rows
}

/// Printable view of a volume's chunks that share a cause.
#[derive(Debug, Serialize)]
struct RemirrorView {
    zone: String,
    volume_id: String,
    name: String,
    /// Present if this is about one chunk.
    #[serde(skip_serializing_if = "Option::is_none")]
    chunk: Option<u32>,
    /// Number of chunks.
    chunks: u32,
    /// waiting, returning, searching, filling, parked or unknown.
    state: &'static str,
    cause: String,
    /// Longest time in this state; absent with --watch.
    #[serde(skip_serializing_if = "Option::is_none")]
    since_millis: Option<u64>,
    /// Estimate, if there is one: until other nodes get replicas (waiting, parked), or until the last replica is
    /// in sync (filling). Absent with --watch.
    #[serde(skip_serializing_if = "Option::is_none")]
    left_millis: Option<u64>,
    blocked_on: Vec<String>,
    next_action: String,
    /// Bytes that the replicas being filled have received.
    copied_bytes: u64,
    /// Total size of those replicas; 0 if unknown. A returning replica receives only what it lacks.
    size_bytes: u64,
}

impl RemirrorView {
    const HEADER: [&'static str; 9] =
        ["VOLUME", "CHUNKS", "STATE", "SINCE", "LEFT", "COPIED", "CAUSE", "WAITS FOR", "NEXT"];

    fn new(zone: &str, alone: bool, one: v1::Remirror) -> Self {
        let state = match one.state() {
            v1::RemirrorState::Unspecified => "unknown",
            v1::RemirrorState::Waiting => "waiting",
            v1::RemirrorState::Returning => "returning",
            v1::RemirrorState::Searching => "searching",
            v1::RemirrorState::Filling => "filling",
            v1::RemirrorState::Parked => "parked",
        };
        // The zone lists these nodes in a different order for each chunk.
        let blocked_on: BTreeSet<u32> = one.blocked_on.into_iter().collect();
        Self {
            zone: zone.to_owned(),
            volume_id: one.volume,
            name: one.name,
            chunk: alone.then_some(one.first_chunk),
            chunks: one.chunks,
            state,
            cause: one.cause,
            since_millis: Some(one.since_millis),
            left_millis: Some(one.left_millis).filter(|left| *left > 0),
            blocked_on: blocked_on.into_iter().map(|node| format!("node-{node}")).collect(),
            next_action: one.next_action,
            copied_bytes: one.copied_bytes,
            size_bytes: one.size_bytes,
        }
    }

    /// The key that identifies this row.
    fn key(&self) -> String {
        let Self { volume_id, chunk, state, cause, blocked_on, next_action, .. } = self;
        match chunk {
            // A chunk keeps its key when its cause changes.
            Some(chunk) => format!("{volume_id}/{chunk}"),
            None => {
                let nodes = blocked_on.join(" ");
                format!("{volume_id}\n{state}\n{cause}\n{nodes}\n{next_action}")
            }
        }
    }

    fn add(&mut self, other: &Self) {
        self.chunks = self.chunks.saturating_add(other.chunks);
        self.since_millis = self.since_millis.max(other.since_millis);
        self.left_millis =
            self.left_millis.zip(other.left_millis).map(|(one, other)| one.max(other));
        self.copied_bytes = self.copied_bytes.saturating_add(other.copied_bytes);
        self.size_bytes = self.size_bytes.saturating_add(other.size_bytes);
    }

    fn copied(&self) -> String {
        match (self.copied_bytes, self.size_bytes) {
            (0, 0) => "-".to_owned(),
            (copied, 0) => size::show(copied),
            (copied, all) => {
                format!("{} {} of {}", bar(copied, all), size::show(copied), size::show(all))
            }
        }
    }

    fn row(&self) -> [String; 9] {
        let or_none = |text: String| if text.is_empty() { "-".to_owned() } else { text };
        let time = |millis: Option<u64>| millis.map_or_else(|| "-".to_owned(), duration::age);
        let volume = if self.name.is_empty() { &self.volume_id } else { &self.name };
        [
            volume.clone(),
            self.chunk.map_or_else(|| self.chunks.to_string(), |chunk| format!("number {chunk}")),
            self.state.to_owned(),
            time(self.since_millis),
            time(self.left_millis),
            self.copied(),
            self.cause.clone(),
            or_none(self.blocked_on.join(" ")),
            or_none(self.next_action.clone()),
        ]
    }
}

impl Show for RemirrorView {
    fn table(&self) -> String {
        columns(Self::HEADER, [self.row()])
    }
}

impl Watched for RemirrorView {
    const HEADER: &'static [&'static str] =
        &["VOLUME", "CHUNKS", "STATE", "COPIED", "CAUSE", "WAITS FOR", "NEXT"];

    fn cells(&self) -> Vec<String> {
        let [volume, chunks, state, _since, _left, copied, cause, blocked_on, next] = self.row();
        vec![volume, chunks, state, copied, cause, blocked_on, next]
    }

    fn end(&mut self) {
        self.cause = format!("resolved: {}", self.cause);
        self.blocked_on.clear();
        self.next_action.clear();
    }
}

#[derive(Debug, Default, Serialize)]
struct RemirrorList {
    remirrors: Vec<RemirrorView>,
    /// There are more chunks than were fetched.
    has_more: bool,
    /// Zones that did not answer; their chunks are missing.
    unreachable_zones: Vec<MissingZone>,
    /// Zones that did.
    #[serde(skip)]
    answered: Vec<String>,
}

impl Show for RemirrorList {
    fn table(&self) -> String {
        let mut text = if self.remirrors.is_empty() {
            "no replica is missing or being rebuilt".to_owned()
        } else {
            columns(RemirrorView::HEADER, self.remirrors.iter().map(RemirrorView::row))
        };
        if self.has_more {
            text.push_str("\nmore chunks are affected; `ashlar status` shows the total");
        }
        unreachable_zones::below(text, &self.unreachable_zones)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(first_chunk: u32, chunks: u32, cause: &str) -> v1::Remirror {
        v1::Remirror {
            volume: "vol-a-1".to_owned(),
            name: "demo".to_owned(),
            first_chunk,
            chunks,
            cause: cause.to_owned(),
            since_millis: 1_000 * u64::from(chunks),
            blocked_on: vec![2],
            next_action: "node-2 returns".to_owned(),
            copied_bytes: 1 << 20,
            size_bytes: 4 << 20,
            state: v1::RemirrorState::Waiting.into(),
            left_millis: 60_000 * u64::from(chunks),
        }
    }

    #[test]
    fn chunks_that_wait_for_the_same_are_one_row_across_pages() {
        let parts =
            || [part(0, 3, "node-2 is dead"), part(9, 5, "node-2 is dead"), part(4, 1, "x")];
        let rows = merged("a", false, parts().into_iter());
        assert_eq!(rows.len(), 2);
        let [volume, chunks, state, since, left, copied, rest @ ..] = rows[0].row();
        assert_eq!([volume, chunks, state], ["demo", "8", "waiting"]);
        assert_eq!([since, left, copied], ["5 s", "5 min", "[##--------] 2 MiB of 8 MiB"]);
        assert_eq!(rest, ["node-2 is dead", "node-2", "node-2 returns"]);
        let waits_for =
            |nodes: [u32; 2]| v1::Remirror { blocked_on: nodes.into(), ..part(0, 1, "x") };
        let rows = merged("a", false, [[4, 3], [3, 4]].map(waits_for).into_iter());
        assert_eq!((rows.len(), rows[0].row()[7].as_str()), (1, "node-3 node-4"));
        let rows = merged("a", true, parts().into_iter());
        assert_eq!(
            rows.iter().map(|row| row.chunk).collect::<Vec<_>>(),
            [Some(0), Some(9), Some(4)]
        );
    }

    #[test]
    fn an_empty_list_is_a_sentence_and_one_that_was_cut_says_so() {
        let mut list = RemirrorList::default();
        assert_eq!(list.table(), "no replica is missing or being rebuilt");
        list.has_more = true;
        assert!(list.table().contains("more chunks are affected"));
    }
}

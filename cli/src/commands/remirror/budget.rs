//! `ashlar remirror budget`: each zone's rebuild rate for missing replicas, and what limits it.

use std::time::Duration;

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::connect::{self, ZoneClient};
use ashlar_cli_base::duration;
use ashlar_cli_base::render::{Renderer, Show, columns};
use ashlar_proto::v1;
use serde::Serialize;

use super::EACH_ZONE_WITHIN;
use super::limit::LimitView;
use crate::output::unreachable_zones::{self, MissingZone};
use crate::output::watch;

/// Asks this zone, or all, and prints the answers.
///
/// # Errors
/// If the control plane rejects the call, or the only zone does not answer.
pub(super) fn run(
    control: &ZoneClient,
    zone: Option<String>,
    output: &Renderer,
) -> Result<(), Failure> {
    let zones = watch::zones(control, zone)?;
    let within = control.within();
    let within = if zones.len() > 1 { within.min(EACH_ZONE_WITHIN) } else { within };
    let mut list = BudgetList::default();
    for zone in &zones {
        match ask(control, zone, within) {
            Ok(budget) => list.budgets.push(BudgetView::new(zone, &budget)),
            Err(failure) if zones.len() == 1 => return Err(failure),
            Err(failure) => list.unreachable_zones.push(MissingZone::new(zone, &failure)),
        }
    }
    output.show(&list)
}

fn ask(control: &ZoneClient, zone: &str, within: Duration) -> Result<v1::RemirrorBudget, Failure> {
    // The budget comes with the chunk list, so request only one chunk.
    let request =
        v1::ListRemirrorsRequest { zone: zone.to_owned(), page_size: 1, ..Default::default() };
    let what = format!("show the rebuild budget of zone {zone}");
    let asked = control.call(&what, within, &request);
    connect::block_on(asked)?.budget.ok_or_else(|| {
        Failure::new(FailureKind::Error, what).because("its control plane runs an earlier release")
    })
}

/// Printable view of a zone.
#[derive(Debug, Serialize)]
struct BudgetView {
    zone: String,
    /// Chunks with a missing or filling replica.
    chunks: u32,
    /// Of these, the chunks whose fill is running or queued.
    filling: u32,
    /// Chunks that got all their replicas within the last minute.
    restored: u32,
    /// Estimated time remaining at that rate; absent if no chunk was restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    left_millis: Option<u64>,
    /// Placement searches allowed per node per second.
    searches_per_second: u32,
    /// Only chunks with one replica left, or with blocked writes, may search.
    only_urgent: bool,
    /// Searches are blocked because no node has free space, or the remaining space is reserved for urgent chunks.
    lacks_room: bool,
    /// The limits set by an operator.
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<LimitView>,
    /// Successful searches since the nodes started.
    searches: u64,
    /// Median and 99th percentile of their duration; absent if there were none.
    #[serde(skip_serializing_if = "Option::is_none")]
    found_within_millis: Option<FoundWithin>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct FoundWithin {
    p50: u32,
    p99: u32,
}

impl FoundWithin {
    fn of(times: &[v1::SearchTime]) -> Option<Self> {
        Some(Self { p50: percentile(times, 50)?, p99: percentile(times, 99)? })
    }
}

/// The given percentile of the duration of successful searches.
fn percentile(times: &[v1::SearchTime], percent: u64) -> Option<u32> {
    let wanted = (count(times) * percent).div_ceil(100);
    let mut found = 0;
    let is_it = |time: &&v1::SearchTime| {
        found += u64::from(time.searches);
        found >= wanted
    };
    times.iter().find(is_it).map(|time| time.within_millis)
}

fn count(times: &[v1::SearchTime]) -> u64 {
    times.iter().map(|time| u64::from(time.searches)).sum()
}

impl BudgetView {
    const HEADER: [&'static str; 7] =
        ["ZONE", "CHUNKS", "FILLING", "RESTORED", "LEFT", "SEARCHES", "FOUND WITHIN"];

    fn new(zone: &str, budget: &v1::RemirrorBudget) -> Self {
        Self {
            zone: zone.to_owned(),
            chunks: budget.chunks,
            filling: budget.filling,
            restored: budget.restored,
            left_millis: Some(budget.left_millis).filter(|left| *left > 0),
            searches_per_second: budget.searches_per_second,
            only_urgent: budget.only_urgent,
            lacks_room: budget.lacks_room,
            limit: budget.limit.as_ref().map(LimitView::from),
            searches: count(&budget.search_times),
            found_within_millis: FoundWithin::of(&budget.search_times),
        }
    }

    fn row(&self) -> [String; 7] {
        let none = || "-".to_owned();
        let is_urgent_only = self.only_urgent && self.searches_per_second > 0;
        let urgent = if is_urgent_only { ", urgent only" } else { "" };
        let room = if self.lacks_room { ", for lack of space" } else { "" };
        let found = |within: &FoundWithin| {
            let FoundWithin { p50, p99 } = within;
            format!("{p50} ms (p50), {p99} ms (p99) of {}", self.searches)
        };
        [
            self.zone.clone(),
            self.chunks.to_string(),
            self.filling.to_string(),
            format!("{}/min", self.restored),
            self.left_millis.map_or_else(none, duration::age),
            format!("{}/s per node{urgent}{room}", self.searches_per_second),
            self.found_within_millis.as_ref().map_or_else(none, found),
        ]
    }
}

#[derive(Debug, Default, Serialize)]
struct BudgetList {
    budgets: Vec<BudgetView>,
    /// Zones that did not answer.
    unreachable_zones: Vec<MissingZone>,
}

impl Show for BudgetList {
    fn table(&self) -> String {
        let table = columns(BudgetView::HEADER, self.budgets.iter().map(BudgetView::row));
        let limit = |budget: &BudgetView| {
            Some(format!("zone {} is {}", budget.zone, budget.limit.as_ref()?.sentence()))
        };
        let lines: Vec<String> =
            [table].into_iter().chain(self.budgets.iter().filter_map(limit)).collect();
        unreachable_zones::below(lines.join("\n"), &self.unreachable_zones)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(searches: &[(u32, u32)]) -> Vec<v1::SearchTime> {
        let time = |(within_millis, searches): &(u32, u32)| v1::SearchTime {
            within_millis: *within_millis,
            searches: *searches,
        };
        searches.iter().map(time).collect()
    }

    #[test]
    fn ninety_nine_of_a_hundred_searches_found_a_place_within_the_time_that_is_shown() {
        let within = |searches: &[(u32, u32)]| FoundWithin::of(&times(searches));
        assert_eq!(within(&[]), None);
        assert_eq!(within(&[(5, 1)]), Some(FoundWithin { p50: 5, p99: 5 }));
        let many = [(5, 60), (10, 39), (3_600_000, 1)];
        assert_eq!(within(&many), Some(FoundWithin { p50: 5, p99: 10 }));
        let late = [(5, 49), (10, 49), (3_600_000, 2)];
        assert_eq!(within(&late), Some(FoundWithin { p50: 10, p99: 3_600_000 }));
    }

    #[test]
    fn a_zone_without_missing_copies_has_a_row_without_times() {
        let budget = v1::RemirrorBudget { searches_per_second: 100, ..Default::default() };
        let row = BudgetView::new("a", &budget).row();
        assert_eq!(row, ["a", "0", "0", "0/min", "-", "100/s per node", "-"]);
        let limited = v1::RemirrorBudget {
            chunks: 12,
            restored: 240,
            left_millis: 3_000,
            searches_per_second: 1,
            only_urgent: true,
            search_times: times(&[(5, 34)]),
            ..Default::default()
        };
        let row = BudgetView::new("a", &limited).row().join(" | ");
        let wanted = "a | 12 | 0 | 240/min | 3 s | 1/s per node, urgent only | ";
        assert_eq!(row, format!("{wanted}5 ms (p50), 5 ms (p99) of 34"));
    }
}

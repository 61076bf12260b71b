//! The result of a run, as data and as one HTML page that needs no other file.

use std::time::{Duration, Instant};

use serde::Serialize;

use crate::history::HistoryEvent;
use crate::history::record::is_in_doubt;
use crate::region::backends::BackendKind;
use crate::report::outage::OutageReport;
use crate::scenario::Scenario;
use crate::scenario::plan::RunPlan;
use crate::verdict::{CheckResult, seconds};

pub(crate) mod april;
mod details;
pub(crate) mod latency;
pub(crate) mod outage;
mod plot;

pub use crate::verdict::Injection;
pub use details::RunDetails;

/// Maximum number of timeline points: the plot cannot resolve more.
const POINTS_MAX: u32 = 300;

/// Shortest interval between two points.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Requests that completed in one interval.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct TimelinePoint {
    /// End of the interval, in seconds since the load began.
    pub seconds: f64,
    /// Completed requests per second.
    pub requests_per_second: f64,
    /// Their highest latency; if none completed, the age of the oldest pending request.
    pub longest_millis: f64,
}

/// Result of a run.
#[derive(Clone, Debug, Serialize)]
pub struct RunReport {
    /// Name of the scenario, or its file.
    pub scenario: String,
    /// Its description.
    pub about: String,
    /// The region's backend.
    pub backend: BackendKind,
    /// The target zone.
    pub zone: String,
    /// Whether every check passed.
    pub passed: bool,
    /// How long the load ran.
    pub seconds: f64,
    /// Writes and reads of the load.
    pub requests: usize,
    /// Their highest latency.
    pub longest_millis: f64,
    /// One check for each guarantee.
    pub checks: Vec<CheckResult>,
    /// All faults, in order.
    pub faults: Vec<Injection>,
    /// Load and latency.
    pub timeline: Vec<TimelinePoint>,
    /// The effects on the zone and its neighbour; only if the scenario has an outage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outage: Option<OutageReport>,
    /// The parameters needed to replay the run.
    pub plan: RunPlan,
    /// Its circumstances.
    #[serde(flatten)]
    pub details: RunDetails,
}

/// Aggregates the requests since `from`, at equal intervals.
pub(crate) fn timeline(
    events: &[HistoryEvent],
    from: Instant,
    lasts: Duration,
) -> Vec<TimelinePoint> {
    let interval = (lasts / POINTS_MAX).max(INTERVAL_MIN);
    let count = lasts.as_millis().div_ceil(interval.as_millis().max(1));
    let count = usize::try_from(count).unwrap_or_default();
    // Requests completed in the interval, and the highest latency.
    let mut bins = vec![(0_u32, Duration::ZERO); count];
    let index = |moment: Instant| {
        let since = moment.saturating_duration_since(from).as_millis();
        usize::try_from(since / interval.as_millis().max(1)).unwrap_or(usize::MAX)
    };
    for event in events.iter().filter(|event| !is_in_doubt(event)) {
        // A long request counts from its start.
        let (first, last) = (index(event.began), index(event.ended));
        let shown = bins.get_mut(first..last.saturating_add(1).min(count)).unwrap_or_default();
        for (number, (requests, longest)) in (first..).zip(shown) {
            let end = from + interval.saturating_mul(u32::try_from(number + 1).unwrap_or(u32::MAX));
            let waited = event.ended.min(end).saturating_duration_since(event.began);
            *longest = waited.max(*longest);
            *requests += u32::from(number == last);
        }
    }
    let point = |(number, (requests, longest)): (u32, (u32, Duration))| TimelinePoint {
        seconds: (interval * (number + 1)).as_secs_f64(),
        requests_per_second: f64::from(requests) / interval.as_secs_f64(),
        longest_millis: longest.as_secs_f64() * 1e3,
    };
    (0..).zip(bins).map(point).collect()
}

/// Escapes text for HTML.
pub(crate) fn escape(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => safe.push_str("&amp;"),
            '<' => safe.push_str("&lt;"),
            '>' => safe.push_str("&gt;"),
            '"' => safe.push_str("&quot;"),
            '\'' => safe.push_str("&#39;"),
            other => safe.push(other),
        }
    }
    safe
}

const STYLE: &str = "body{font:16px/1.5 system-ui,sans-serif;max-width:60rem;margin:2rem auto;\
padding:0 1rem;color:#222;background:#fff}table{border-collapse:collapse;width:100%}\
th,td{text-align:left;padding:.3rem .8rem .3rem 0;border-bottom:1px solid #ddd;vertical-align:top}\
.pass{color:#176c2f;font-weight:600}.fail{color:#b3261e;font-weight:600}svg{width:100%;height:auto}";

impl RunReport {
    /// Adds a check to the verdict.
    pub(crate) fn add(&mut self, check: CheckResult) {
        self.passed &= check.passed;
        self.checks.push(check);
    }

    /// The report as one HTML page, with its plots.
    #[must_use]
    pub fn html(&self) -> String {
        page(&format!("ashlar chaos: {}", self.scenario), &self.content())
    }

    /// Several reports as one page.
    #[must_use]
    pub fn html_of_all(reports: &[Self]) -> String {
        let sections = reports
            .iter()
            .map(|report| format!("<h1>{}</h1>\n{}", escape(&report.scenario), report.content()));
        page("ashlar chaos", &sections.collect::<String>())
    }

    /// The command that runs the same scenario with the same load.
    fn command(&self) -> String {
        let Self { scenario, backend, zone, plan, .. } = self;
        let what = if Scenario::named(scenario).is_ok() {
            scenario.clone()
        } else {
            format!("--file {scenario:?}")
        };
        let (seed, stall, seconds) =
            (plan.seed, plan.stall_max_millis, plan.at_least_millis / 1_000);
        format!(
            "ashlar chaos run {what} --backend {backend} --zone {zone} --seed {seed} --stall-max {stall}ms --seconds {seconds}"
        )
    }

    /// The page body below the title.
    pub(crate) fn content(&self) -> String {
        let mut page = format!(
            "<p>{}</p>\n<p>{} in zone {} ({}): {} requests in {:.0} s.</p>\n",
            escape(&self.about),
            mark(self.passed),
            escape(&self.zone),
            self.backend,
            self.requests,
            self.seconds,
        );
        let (summary, command) = (self.details.summary(), escape(&self.command()));
        page.push_str(&format!("<p>{summary}</p>\n<p>To repeat it: <code>{command}</code></p>\n"));
        page.push_str(&plot::svg(&self.timeline, &self.faults, self.plan.stall_max_millis as f64));
        if let Some(outage) = &self.outage {
            page.push_str(&outage.content(&self.faults));
        }
        page.push_str("<h2>Verdict</h2>\n<table><tr><th>Promise<th>Found<th>Result</tr>\n");
        for check in &self.checks {
            let (promise, found) = (escape(&check.promise), escape(&check.found));
            let row = format!("<tr><td>{promise}<td>{found}<td>{}</tr>\n", mark(check.passed));
            page.push_str(&row);
        }
        page.push_str("</table>\n<h2>Faults</h2>\n");
        page.push_str("<table><tr><th>From<th>For<th>Fault<th>Target<th>Problem</tr>\n");
        for fault in &self.faults {
            let lasted = Duration::try_from_secs_f64(fault.to_seconds - fault.from_seconds);
            page.push_str(&format!(
                "<tr><td>{:.1} s<td>{}<td>{}<td>{}<td>{}</tr>\n",
                fault.from_seconds,
                seconds(lasted.unwrap_or_default()),
                escape(&fault.fault),
                escape(&fault.role),
                escape(fault.problem.as_deref().unwrap_or_default()),
            ));
        }
        page.push_str("</table>\n");
        page + &self.details.events_table()
    }
}

/// A whole HTML page around `content`.
pub(crate) fn page(title: &str, content: &str) -> String {
    let title = escape(title);
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<head><meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n<title>{title}</title>\n\
         <style>{STYLE}</style></head>\n<body>\n<h1>{title}</h1>\n{content}</body>\n</html>\n"
    )
}

pub(crate) fn mark(passed: bool) -> &'static str {
    if passed { "<span class=\"pass\">passed</span>" } else { "<span class=\"fail\">failed</span>" }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// The report of a run that failed.
    pub(crate) fn report() -> RunReport {
        RunReport {
            scenario: "<b>mine</b>.toml".to_owned(),
            about: "a & b \"quoted\"".to_owned(),
            backend: BackendKind::Processes,
            zone: "a".to_owned(),
            passed: false,
            seconds: 12.0,
            requests: 7,
            longest_millis: 2.0,
            checks: vec![CheckResult {
                name: "nothing-lost",
                promise: "no acknowledged write is lost".to_owned(),
                passed: false,
                found: "<script>alert(1)</script>".to_owned(),
            }],
            faults: vec![Injection {
                fault: "kill node-1<i>".to_owned(),
                problem: Some("<u>none</u>".to_owned()),
                to_seconds: 5.0,
                ..Injection::default()
            }],
            timeline: vec![TimelinePoint {
                seconds: 0.1,
                requests_per_second: 50.0,
                longest_millis: 2.0,
            }],
            outage: None,
            plan: RunPlan::default(),
            details: RunDetails {
                events: vec![(1.0, "<u>dead".to_owned())],
                ..RunDetails::default()
            },
        }
    }

    #[test]
    fn the_page_needs_nothing_else_and_escapes_what_users_write() {
        let page = report().html();
        for raw in ["<b>mine", "<script", "node-1<i>", "<u>", "a & b"] {
            assert!(!page.contains(raw), "{raw}: {page}");
        }
        assert!(page.contains("a &amp; b &quot;quoted&quot;"), "{page}");
        assert!(page.contains("<svg") && page.contains("&lt;script&gt;alert(1)"), "{page}");
        for wanted in
            ["1970-01-01", "chaos run --file", "&lt;u&gt;dead", "\nlimit\n", "<title>kill node-1"]
        {
            assert!(page.contains(wanted), "{wanted}: {page}");
        }
        assert!(!page.contains("src=") && !page.contains("href="), "{page}");
    }

    #[test]
    fn a_request_shows_in_the_timeline_for_as_long_as_it_waits() {
        let from = Instant::now();
        let at = |millis| from + Duration::from_millis(millis);
        let event = |began, ended| HistoryEvent {
            block: 0,
            version: 1,
            write: true,
            began: at(began),
            ended: at(ended),
        };
        let events = [event(10, 20), event(50, 350)];
        let points = timeline(&events, from, Duration::from_millis(400));
        let rates: Vec<f64> = points.iter().map(|p| p.requests_per_second.round()).collect();
        assert_eq!(rates, [10.0, 0.0, 0.0, 10.0]);
        let waits: Vec<f64> = points.iter().map(|point| point.longest_millis.round()).collect();
        assert_eq!(waits, [50.0, 150.0, 250.0, 300.0]);
    }
}

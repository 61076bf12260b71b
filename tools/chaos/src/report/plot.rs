//! The plots of a run over time, with its faults shaded.

use ashlar_plot::{LineChart, lines};

use super::{Injection, TimelinePoint};

/// Completed requests, and their highest latency.
pub(crate) fn svg(timeline: &[TimelinePoint], faults: &[Injection], limit_millis: f64) -> String {
    let limit =
        vec![(0.0, limit_millis), (timeline.last().map_or(0.0, |at| at.seconds), limit_millis)];
    let rates = timeline.iter().map(|at| (at.seconds, at.requests_per_second)).collect();
    let waits = timeline.iter().map(|at| (at.seconds, at.longest_millis)).collect();
    lines(&[
        LineChart { curves: vec![("requests per second", rates)], ..chart("Load", "", faults) },
        LineChart {
            curves: vec![("requests", waits), ("limit", limit)],
            ..latency_chart("Highest latency", faults)
        },
    ])
}

/// The shares of a zone's volumes that are stuck and that lack replicas.
pub(crate) fn parts(stuck: &[(f64, f64)], degraded: &[(f64, f64)], faults: &[Injection]) -> String {
    let curves = vec![("blocked writes", stuck.into()), ("missing replicas", degraded.into())];
    lines(&[LineChart { curves, top: 5.0, ..chart("Stuck volumes", "%", faults) }])
}

/// A zone's highest latencies: of calls, writes and the host.
pub(crate) fn latencies(zone: &str, curves: [&[(f64, f64)]; 3], faults: &[Injection]) -> String {
    let curves = ["calls", "writes", "host"].into_iter().zip(curves.map(Vec::from)).collect();
    let title = format!("Highest latency in zone {zone}");
    lines(&[LineChart { curves, ..latency_chart(&title, faults) }])
}

fn latency_chart<'a>(title: &'a str, faults: &'a [Injection]) -> LineChart<'a> {
    LineChart { is_logarithmic: true, top: 100_000.0, ..chart(title, "ms", faults) }
}

fn chart<'a>(title: &'a str, unit: &'a str, faults: &'a [Injection]) -> LineChart<'a> {
    let periods = faults
        .iter()
        .map(|fault| (fault.from_seconds, fault.to_seconds, fault.fault.as_str()))
        .collect();
    LineChart { title, units: ["s", unit], periods, ..LineChart::default() }
}

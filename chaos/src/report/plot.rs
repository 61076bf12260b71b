//! SVG plots of a run: completed requests and highest latency over time, with faults shaded; the share of a zone's
//! volumes that are stuck; and the latency of the zone next to it.

use crate::report::{Injection, TimelinePoint, escape};

/// Size of the image, and of the plots in it.
const WIDTH: f64 = 960.0;
const HEIGHT: f64 = 440.0;
const LEFT: f64 = 70.0;
const RIGHT: f64 = 950.0;
const PLOT_HEIGHT: f64 = 170.0;

/// Upper edges of the two plots.
const RATE_TOP: f64 = 30.0;
const WAIT_TOP: f64 = 240.0;

/// Decades of the latency axis, in milliseconds: 1 ms to 100 s.
const DECADES: [(f64, &str); 6] = [
    (1.0, "1 ms"),
    (10.0, "10 ms"),
    (100.0, "100 ms"),
    (1_000.0, "1 s"),
    (10_000.0, "10 s"),
    (100_000.0, "100 s"),
];

/// Minimum seconds between two ticks of the time axis, and the maximum number of ticks.
const MARK_SECONDS: [u32; 7] = [1, 2, 5, 10, 30, 60, 600];
const MARKS_MAX: f64 = 12.0;

/// Height of an image with one plot.
const SINGLE_HEIGHT: f64 = 240.0;

/// Possible maxima of the axis of stuck volumes, in percent.
const PARTS_MOST: [f64; 5] = [5.0, 10.0, 25.0, 50.0, 100.0];

/// The SVG plot of a run.
pub(crate) fn svg(timeline: &[TimelinePoint], faults: &[Injection]) -> String {
    let end = timeline.last().map_or(1.0, |point| point.seconds).max(0.1);
    let x = |seconds: f64| LEFT + (RIGHT - LEFT) * (seconds / end).clamp(0.0, 1.0);
    let most = timeline.iter().map(|point| point.requests_per_second).fold(1.0, f64::max);
    let rate = |value: f64| RATE_TOP + PLOT_HEIGHT * (1.0 - value / most);
    let mut drawing = opening("Load and latency", HEIGHT);
    drawing.push_str(&shades(faults, x, WAIT_TOP + PLOT_HEIGHT - RATE_TOP));
    drawing.push_str(&text(LEFT, RATE_TOP - 10.0, "start", "requests per second"));
    drawing.push_str(&level(rate(most), &format!("{most:.0}")));
    drawing.push_str(&level(rate(0.0), "0"));
    drawing.push_str(&text(LEFT, WAIT_TOP - 10.0, "start", "highest request latency"));
    for (millis, name) in DECADES {
        drawing.push_str(&level(wait(WAIT_TOP, millis), name));
    }
    drawing.push_str(&times(end, x, HEIGHT - 10.0));
    let rates = timeline.iter().map(|point| (x(point.seconds), rate(point.requests_per_second)));
    drawing.push_str(&line(rates, "#1a5fb4"));
    let waits =
        timeline.iter().map(|point| (x(point.seconds), wait(WAIT_TOP, point.longest_millis)));
    drawing.push_str(&line(waits, "#c64600"));
    drawing.push_str("</svg>\n");
    drawing
}

/// The SVG plot of a zone's volumes: the shares that are stuck and that lack replicas, over time.
pub(crate) fn parts(stuck: &[(f64, f64)], degraded: &[(f64, f64)], faults: &[Injection]) -> String {
    let all = || stuck.iter().chain(degraded);
    let end = all().map(|(seconds, _)| *seconds).fold(1.0, f64::max);
    let most = all().map(|(_, percent)| *percent).fold(0.0, f64::max);
    let most = PARTS_MOST.into_iter().find(|top| *top >= most).unwrap_or(100.0);
    let x = |seconds: f64| LEFT + (RIGHT - LEFT) * (seconds / end).clamp(0.0, 1.0);
    let y = |percent: f64| RATE_TOP + PLOT_HEIGHT * (1.0 - (percent / most).clamp(0.0, 1.0));
    let mut drawing = opening("Stuck volumes", SINGLE_HEIGHT);
    drawing.push_str(&shades(faults, x, PLOT_HEIGHT));
    let name = "volumes with blocked writes (red), and with missing replicas (blue)";
    drawing.push_str(&text(LEFT, RATE_TOP - 10.0, "start", name));
    for percent in [0.0, most / 2.0, most] {
        drawing.push_str(&level(y(percent), &format!("{percent} %")));
    }
    drawing.push_str(&times(end, x, SINGLE_HEIGHT - 10.0));
    for (curve, colour) in [(degraded, "#1a5fb4"), (stuck, "#b3261e")] {
        drawing.push_str(&line(curve.iter().map(|(at, percent)| (x(*at), y(*percent))), colour));
    }
    drawing.push_str("</svg>\n");
    drawing
}

/// The SVG plot of a zone's highest latencies over time: of calls, writes and the host.
pub(crate) fn latencies(zone: &str, curves: [&[(f64, f64)]; 3], faults: &[Injection]) -> String {
    let end = curves.into_iter().flatten().map(|(seconds, _)| *seconds).fold(1.0, f64::max);
    let x = |seconds: f64| LEFT + (RIGHT - LEFT) * (seconds / end).clamp(0.0, 1.0);
    let mut drawing = opening("Latency of the other zone", SINGLE_HEIGHT);
    drawing.push_str(&shades(faults, x, PLOT_HEIGHT));
    let name =
        format!("highest latency in zone {zone}: calls (orange), writes (blue), host (grey)");
    drawing.push_str(&text(LEFT, RATE_TOP - 10.0, "start", &name));
    for (millis, name) in DECADES {
        drawing.push_str(&level(wait(RATE_TOP, millis), name));
    }
    drawing.push_str(&times(end, x, SINGLE_HEIGHT - 10.0));
    for (curve, colour) in curves.into_iter().zip(["#c64600", "#1a5fb4", "#777"]).rev() {
        let points = curve.iter().map(|(at, millis)| (x(*at), wait(RATE_TOP, *millis)));
        drawing.push_str(&line(points, colour));
    }
    drawing.push_str("</svg>\n");
    drawing
}

fn opening(title: &str, height: f64) -> String {
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" role=\"img\" \
         font-family=\"system-ui,sans-serif\" font-size=\"12\" fill=\"#444\">\n\
         <title>{title}</title>\n"
    )
}

/// Shades the fault periods, behind plots of this height.
fn shades(faults: &[Injection], x: impl Fn(f64) -> f64, height: f64) -> String {
    let shade = |fault: &Injection| {
        let (from, to) = (x(fault.from_seconds), x(fault.to_seconds));
        let width = (to - from).max(2.0);
        format!(
            "<rect x=\"{from:.1}\" y=\"{RATE_TOP}\" width=\"{width:.1}\" height=\"{height}\" \
             fill=\"#b3261e\" fill-opacity=\"0.15\"><title>{}</title></rect>\n",
            escape(&fault.fault)
        )
    };
    faults.iter().map(shade).collect()
}

/// Ticks of the time axis, in seconds, up to the end.
fn times(end: f64, x: impl Fn(f64) -> f64, y: f64) -> String {
    let step = MARK_SECONDS.into_iter().map(f64::from).find(|step| end / step <= MARKS_MAX);
    let (step, mut mark, mut marks) = (step.unwrap_or(end), 0.0, String::new());
    while mark <= end {
        marks.push_str(&text(x(mark), y, "middle", &format!("{mark:.0} s")));
        mark += step;
    }
    marks
}

/// Height of a latency on the logarithmic scale of the plot with this upper edge.
fn wait(top: f64, millis: f64) -> f64 {
    let share = millis.max(1.0).log10() / 5.0;
    top + PLOT_HEIGHT * (1.0 - share.min(1.0))
}

fn line(points: impl Iterator<Item = (f64, f64)>, colour: &str) -> String {
    let points: Vec<String> = points.map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
    let points = points.join(" ");
    format!(
        "<polyline points=\"{points}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"1.5\"/>\n"
    )
}

/// A horizontal line with its value.
fn level(y: f64, name: &str) -> String {
    let rule = format!(
        "<line x1=\"{LEFT}\" x2=\"{RIGHT}\" y1=\"{y:.1}\" y2=\"{y:.1}\" stroke=\"#ddd\"/>\n"
    );
    rule + &text(LEFT - 6.0, y + 4.0, "end", name)
}

fn text(x: f64, y: f64, anchor: &str, words: &str) -> String {
    let words = escape(words);
    format!("<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">{words}</text>\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_stay_within_the_plots_and_faults_are_marked() {
        let point = |seconds, requests_per_second, longest_millis| TimelinePoint {
            seconds,
            requests_per_second,
            longest_millis,
        };
        let points = [point(1.0, 100.0, 0.0), point(2.0, 0.0, 1e9)];
        let fault = Injection {
            fault: "kill \"x\"".to_owned(),
            from_seconds: 1.0,
            to_seconds: 99.0,
            ..Injection::default()
        };
        let drawing = svg(&points, &[fault]);
        assert!(drawing.contains("points=\"510.0,30.0 950.0,200.0\""), "{drawing}");
        assert!(drawing.contains("points=\"510.0,410.0 950.0,240.0\""), "{drawing}");
        assert!(drawing.contains("<title>kill &quot;x&quot;</title>"), "{drawing}");
        assert!(drawing.contains("width=\"440.0\""), "{drawing}");
        assert!(svg(&[], &[]).ends_with("</svg>\n"));
    }

    #[test]
    fn latencies_of_the_other_zone_are_on_a_logarithmic_scale() {
        let drawing = latencies("<b>", [&[(0.0, 0.2), (10.0, 100.0)], &[], &[]], &[]);
        assert!(drawing.contains("points=\"70.0,200.0 950.0,132.0\""), "{drawing}");
        assert!(drawing.contains("zone &lt;b&gt;"), "{drawing}");
    }

    #[test]
    fn parts_of_the_volumes_have_a_scale_that_fits() {
        let (stuck, degraded) = ([(0.0, 0.0), (10.0, 5.0)], [(0.0, 0.0), (10.0, 20.0)]);
        let drawing = parts(&stuck, &degraded, &[Injection::default()]);
        assert!(drawing.contains("points=\"70.0,200.0 950.0,166.0\""), "{drawing}");
        assert!(drawing.contains("points=\"70.0,200.0 950.0,64.0\""), "{drawing}");
        assert!(drawing.contains("25 %</text>") && drawing.contains("10 s</text>"), "{drawing}");
        assert!(parts(&[], &[], &[]).ends_with("</svg>\n"));
    }
}

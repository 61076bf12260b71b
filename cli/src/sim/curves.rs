//! Plots stuck volumes over time as SVG: AWS's published figures next to one curve per case, with a legend and event
//! markers.

/// Size of the drawing, and of the two plots in it.
const WIDTH: f64 = 1_280.0;
const HEIGHT: f64 = 460.0;
const THEN_LEFT: f64 = 60.0;
const THEN_RIGHT: f64 = 310.0;
const LEFT: f64 = 360.0;
const RIGHT: f64 = 1_000.0;
const TOP: f64 = 40.0;
const BOTTOM: f64 = 420.0;

/// Hours since 00:47 on 21 April 2011, and the percent of the zone's volumes that were stuck then
/// (<https://aws.amazon.com/message/65648/>). At 25 hours AWS began to add capacity.
const THEN: [(f64, f64); 5] = [(0.0, 0.0), (11.3, 13.0), (25.2, 13.0), (35.7, 2.2), (83.7, 1.04)];
const THEN_HOURS: f64 = 96.0;

/// Curve colours, in order; further curves reuse them with another dash pattern.
const COLOURS: [&str; 8] =
    ["#1a5fb4", "#c64600", "#26a269", "#a51d2d", "#613583", "#986a44", "#e5a50a", "#241f31"];
/// Dashes and gaps of the curves.
const DASHES: [&str; 2] = ["none", "6 3"];
/// Upper ends of the scale, in percent.
const TOPS: [f64; 3] = [25.0, 50.0, 100.0];
/// Candidate tick intervals of the time axis in seconds, and the maximum number of ticks.
const MARK_SECONDS: [f64; 6] = [10.0, 30.0, 60.0, 120.0, 300.0, 600.0];
const MARKS_MAX: f64 = 12.0;

/// Values in percent, one for each second.
#[derive(Debug)]
pub(super) struct Curve {
    pub(super) name: String,
    pub(super) values: Vec<f64>,
}

/// The drawing.
pub(super) fn svg(curves: &[Curve], moments: &[(u64, &str)]) -> String {
    let seconds = || (0_u32..).map(f64::from);
    let last = |curve: &Curve| seconds().zip(&curve.values).last().map_or(0.0, |(at, _)| at);
    let end = curves.iter().map(last).fold(1.0, f64::max);
    let most = curves.iter().flat_map(|curve| &curve.values).copied().fold(0.0, f64::max);
    let most = THEN.iter().map(|(_, percent)| *percent).fold(most, f64::max);
    let top = TOPS.into_iter().find(|top| *top >= most).unwrap_or(100.0);
    let x = |second: f64| LEFT + (RIGHT - LEFT) * second / end;
    let y = |percent: f64| BOTTOM - (BOTTOM - TOP) * (percent / top).clamp(0.0, 1.0);
    let mut drawing = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\" \
         font-family=\"system-ui,sans-serif\" font-size=\"12\" fill=\"#444\">\n\
         <title>Stuck volumes over time</title>\n\
         <rect width=\"{WIDTH}\" height=\"{HEIGHT}\" fill=\"#fff\"/>\n"
    );
    for share in [0.0, 0.5, 1.0] {
        let percent = top * share;
        drawing.push_str(&line((LEFT, y(percent)), (RIGHT, y(percent)), "#ddd"));
        drawing.push_str(&line((THEN_LEFT, y(percent)), (THEN_RIGHT, y(percent)), "#ddd"));
        drawing.push_str(&text(THEN_LEFT - 6.0, y(percent) + 4.0, "end", &format!("{percent} %")));
    }
    drawing.push_str(&published(y));
    let step = MARK_SECONDS.into_iter().find(|step| end / step <= MARKS_MAX).unwrap_or(end);
    for second in seconds().map(|mark| mark * step).take_while(|second| *second <= end) {
        drawing.push_str(&text(x(second), HEIGHT - 20.0, "middle", &format!("{second} s")));
    }
    // Alternate between two rows, because markers may be close together.
    for ((at, name), above) in moments.iter().zip([22.0, 8.0].into_iter().cycle()) {
        let at = x(f64::from(u32::try_from(*at).unwrap_or(u32::MAX)));
        drawing.push_str(&line((at, TOP), (at, BOTTOM), "#999"));
        drawing.push_str(&text(at + 3.0, TOP - above, "start", name));
    }
    let rows = seconds().map(|row| TOP + 10.0 + 20.0 * row);
    let styles = DASHES.into_iter().flat_map(|dashes| COLOURS.map(|colour| (colour, dashes)));
    for ((curve, style), row) in curves.iter().zip(styles.cycle()).zip(rows) {
        let points = seconds().zip(&curve.values);
        let points: Vec<String> =
            points.map(|(at, value)| format!("{:.1},{:.1}", x(at), y(*value))).collect();
        drawing.push_str(&polyline(&points.join(" "), style));
        let sample = format!("{:.1},{row:.1} {:.1},{row:.1}", RIGHT + 15.0, RIGHT + 35.0);
        drawing.push_str(&polyline(&sample, style));
        drawing.push_str(&text(RIGHT + 40.0, row + 4.0, "start", &curve.name));
    }
    drawing.push_str("</svg>\n");
    drawing
}

/// The 2011 plot, on the same percent scale.
fn published(y: impl Fn(f64) -> f64) -> String {
    let x = |hours: f64| THEN_LEFT + (THEN_RIGHT - THEN_LEFT) * hours / THEN_HOURS;
    let points = THEN.map(|(hours, percent)| format!("{:.1},{:.1}", x(hours), y(percent)));
    let mut drawing = polyline(&points.join(" "), ("#000", "none"));
    drawing.push_str(&text(THEN_LEFT, TOP - 8.0, "start", "April 2011, as AWS published it"));
    for hours in [0.0, 24.0, 48.0, 72.0, THEN_HOURS] {
        drawing.push_str(&text(x(hours), HEIGHT - 20.0, "middle", &format!("{hours} h")));
    }
    for (hours, percent) in THEN.into_iter().skip(2) {
        drawing.push_str(&text(x(hours) + 4.0, y(percent) - 5.0, "start", &format!("{percent} %")));
    }
    drawing
}

fn polyline(points: &str, (colour, dashes): (&str, &str)) -> String {
    format!(
        "<polyline points=\"{points}\" fill=\"none\" stroke=\"{colour}\" stroke-width=\"1.5\" \
         stroke-dasharray=\"{dashes}\"/>\n"
    )
}

fn line(from: (f64, f64), to: (f64, f64), colour: &str) -> String {
    format!(
        "<line x1=\"{:.1}\" y1=\"{:.1}\" x2=\"{:.1}\" y2=\"{:.1}\" stroke=\"{colour}\"/>\n",
        from.0, from.1, to.0, to.1
    )
}

/// No escaping needed: none of the texts contains a character that SVG reserves.
fn text(x: f64, y: f64, anchor: &str, words: &str) -> String {
    format!("<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">{words}</text>\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn curves_stay_within_the_plot_and_have_their_names() {
        let curve =
            |name: &str, values: [f64; 3]| Curve { name: name.into(), values: values.into() };
        let curves = [curve("one", [0.0, 20.0, 0.0]), curve("other", [25.0, 500.0, 1.0])];
        let drawing = svg(&curves, &[(1, "cut off")]);
        assert!(drawing.contains("points=\"360.0,420.0 680.0,344.0 1000.0,420.0\""), "{drawing}");
        assert!(drawing.contains("360.0,325.0 680.0,40.0 "), "{drawing}");
        for wanted in ["one</text>", "other</text>", "cut off</text>", "100 %</text>", ">13 %<"] {
            assert!(drawing.contains(wanted), "{wanted}: {drawing}");
        }
        assert!(svg(&[], &[]).ends_with("</svg>\n"));
    }
}

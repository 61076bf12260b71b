//! Draws the longest stall of each scenario as SVG: a bar for each kind of region.

use super::regions::RegionKind;
use super::table::ChaosTable;

const WIDTH: f64 = 900.0;
/// Where the bars start, and where the longest one ends.
const LEFT: f64 = 240.0;
const RIGHT: f64 = 840.0;
/// Heights of the header, of a bar, and of the gap between two scenarios.
const TOP: f64 = 50.0;
const BAR: f64 = 9.0;
const GAP: f64 = 6.0;

/// Possible tick intervals in seconds, and the maximum number of ticks.
const MARK_SECONDS: [f64; 7] = [0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 60.0];
const MARKS_MAX: f64 = 10.0;

/// The chart of all runs that have a report.
pub(super) fn svg(table: &ChaosTable) -> String {
    let backends = table.backends();
    let stalls = table.rows.iter().filter_map(|row| row.stall);
    let longest = stalls.fold(1.0, f64::max);
    let length = |seconds: f64| (RIGHT - LEFT) * seconds / longest;
    let (mut bars, mut y) = (String::new(), TOP);
    for scenario in table.scenarios() {
        let top = y;
        for backend in &backends {
            if let Some(stall) = table.row(scenario, *backend).and_then(|row| row.stall) {
                let (width, colour) = (length(stall), colour(*backend));
                bars.push_str(&format!(
                    "<rect x=\"{LEFT}\" y=\"{y}\" width=\"{width:.1}\" height=\"{:.1}\" fill=\"{colour}\"/>\n",
                    BAR - 1.0
                ));
                let value = format!("{stall:.1} s");
                bars.push_str(&text(LEFT + width + 4.0, y + BAR - 1.0, "start", 9, &value));
            }
            y += BAR;
        }
        bars.push_str(&text(LEFT - 8.0, f64::midpoint(top, y) + 4.0, "end", 12, scenario));
        y += GAP;
    }
    let mut drawing = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {y}\" role=\"img\" \
         font-family=\"system-ui,sans-serif\" fill=\"#444\">\n<title>Longest stall of each scenario</title>\n\
         <rect width=\"{WIDTH}\" height=\"{y}\" fill=\"#fff\"/>\n"
    );
    let step = MARK_SECONDS.into_iter().find(|step| longest / step <= MARKS_MAX);
    let step = step.unwrap_or(longest);
    let mut mark = 0.0;
    while mark <= longest {
        let x = LEFT + length(mark);
        drawing.push_str(&text(x, TOP - 8.0, "middle", 11, &format!("{mark} s")));
        drawing.push_str(&format!(
            "<line x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{TOP}\" y2=\"{y}\" stroke=\"#ddd\"/>\n"
        ));
        mark += step;
    }
    let mut x = LEFT;
    for backend in &backends {
        let colour = colour(*backend);
        drawing.push_str(&format!(
            "<rect x=\"{x}\" y=\"10\" width=\"12\" height=\"12\" fill=\"{colour}\"/>\n"
        ));
        drawing.push_str(&text(x + 18.0, 20.0, "start", 12, backend.name()));
        x += 110.0;
    }
    drawing + &bars + "</svg>\n"
}

const fn colour(backend: RegionKind) -> &'static str {
    match backend {
        RegionKind::Processes => "#1a5fb4",
        RegionKind::Netns => "#c64600",
        RegionKind::Compose => "#2a7e43",
    }
}

fn text(x: f64, y: f64, anchor: &str, size: u32, words: &str) -> String {
    format!(
        "<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\" font-size=\"{size}\">{words}</text>\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::table::tests::table;

    #[test]
    fn each_run_with_a_report_has_a_bar_as_long_as_its_stall() {
        let drawing = svg(&table());
        assert!(drawing.contains("width=\"600.0\"") && drawing.contains(">5.0 s<"), "{drawing}");
        assert!(drawing.contains("width=\"180.0\"") && drawing.contains("width=\"240.0\""));
        assert_eq!(drawing.matches("fill=\"#1a5fb4\"").count(), 2, "a bar, and its name above");
        assert_eq!(drawing.matches("fill=\"#c64600\"").count(), 3);
        let empty = ChaosTable { host: String::new(), rows: Vec::new() };
        assert!(svg(&empty).ends_with("</svg>\n"));
    }
}

//! Draws the CPU time of a write: one bar per load, divided into shares.

use std::fmt::Write as _;

const WIDTH: f64 = 900.0;
const MARGIN: f64 = 10.0;

/// Height of the legend, and of a bar with its name.
const LEGEND_HEIGHT: f64 = 34.0;
const ROW_HEIGHT: f64 = 54.0;
const BAR_HEIGHT: f64 = 26.0;

/// Narrower segments have no room for a label.
const LABELLED_MIN: f64 = 30.0;

/// Approximate width of a letter.
const LETTER: f64 = 6.4;

/// Colours of the segments, in order.
const COLOURS: [&str; 6] = ["#1a5fb4", "#613583", "#26734d", "#c64600", "#865e3c", "#5e5c64"];

/// A load and the microseconds of its segments. All loads have the same segments.
type Bar<'a> = (&'a str, Vec<(&'a str, f64)>);

pub(super) fn svg(bars: &[Bar<'_>]) -> String {
    let height = LEGEND_HEIGHT + ROW_HEIGHT * bars.len() as f64;
    let mut drawing = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" role=\"img\" \
         font-family=\"system-ui,sans-serif\" font-size=\"12\">\n\
         <title>CPU time of a write, by stage</title>\n"
    );
    drawing += &rectangle((0.0, 0.0), (WIDTH, height), "#fff");
    let mut x = MARGIN;
    for ((name, _), colour) in bars.iter().take(1).flat_map(|(_, parts)| parts).zip(COLOURS) {
        drawing += &rectangle((x, MARGIN), (12.0, 12.0), colour);
        drawing += &text((x + 16.0, MARGIN + 10.0), "#333", name);
        x += 30.0 + LETTER * name.len() as f64;
    }
    for (row, (load, parts)) in bars.iter().enumerate() {
        let top = LEGEND_HEIGHT + ROW_HEIGHT * row as f64 + 18.0;
        let whole: f64 = parts.iter().map(|(_, micros)| micros).sum();
        let drawn: f64 = parts.iter().map(|(_, micros)| micros.max(0.0)).sum();
        drawing += &text((MARGIN, top - 5.0), "#333", &format!("{load}: {whole:.0} µs"));
        let mut x = MARGIN;
        for ((_, micros), colour) in parts.iter().zip(COLOURS) {
            let width = (WIDTH - 2.0 * MARGIN) * micros.max(0.0) / drawn;
            drawing += &rectangle((x, top), (width, BAR_HEIGHT), colour);
            if width >= LABELLED_MIN {
                drawing += &text((x + 4.0, top + 17.0), "#fff", &format!("{micros:.0}"));
            }
            x += width;
        }
    }
    writeln!(drawing, "</svg>").ok();
    drawing
}

fn rectangle((x, y): (f64, f64), (width, height): (f64, f64), colour: &str) -> String {
    format!(
        "<rect x=\"{x:.1}\" y=\"{y}\" width=\"{width:.1}\" height=\"{height}\" fill=\"{colour}\"/>\n"
    )
}

fn text((x, y): (f64, f64), colour: &str, text: &str) -> String {
    format!("<text x=\"{x:.1}\" y=\"{y}\" fill=\"{colour}\">{text}</text>\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_fill_the_width_and_a_negative_rest_takes_none() {
        let drawing = svg(&[("small", vec![("one", 30.0), ("two", 10.0), ("rest", -4.0)])]);
        for part in
            ["small: 36 µs", "width=\"660.0\"", "x=\"670.0\"", "width=\"220.0\"", "width=\"0.0\""]
        {
            assert!(drawing.contains(part), "{part} is not in {drawing}");
        }
    }
}

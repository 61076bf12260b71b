//! Line and bar charts as SVG, in one style. Callers supply the data; plotters does the scales and the drawing.

use plotters::coord::Shift;
use plotters::prelude::*;

type Canvas<'a> = DrawingArea<SVGBackend<'a>, Shift>;
type DrawResult = Result<(), DrawingAreaErrorKind<std::io::Error>>;

const WIDTH: u32 = 1_100;
const LEGEND_WIDTH: u32 = 280;
const FONT: (&str, u32) = ("sans-serif", 15);
const GRID: RGBColor = RGBColor(225, 225, 225);
/// The opacity of a period.
const SHADE: f64 = 0.12;
/// About this many characters fit along the time axis.
const CHARACTERS: f64 = 105.0;

/// Curves over time.
#[derive(Debug, Default)]
pub struct LineChart<'a> {
    /// Shown above it.
    pub title: &'a str,
    /// Of the time axis, and of the values.
    pub units: [&'a str; 2],
    /// The value axis reaches at least this far.
    pub top: f64,
    /// Whether the value axis is logarithmic, from 1.
    pub is_logarithmic: bool,
    /// Names and points.
    pub curves: Vec<(&'a str, Vec<(f64, f64)>)>,
    /// Shaded periods: start, end and label.
    pub periods: Vec<(f64, f64, &'a str)>,
}

/// Draws the charts one below the other.
#[must_use]
pub fn lines(charts: &[LineChart<'_>]) -> String {
    let drawing = svg(290 * charts.len(), |canvas| {
        let rows = canvas.split_evenly((charts.len(), 1));
        charts.iter().zip(&rows).try_for_each(|(chart, row)| chart.draw(row))
    });
    // plotters has no tooltips.
    let mut names = charts.iter().flat_map(|chart| &chart.periods).map(|period| period.2);
    let shaded = format!("opacity=\"{SHADE}\"");
    let with_tooltip = |line: &str| match line
        .strip_suffix("/>")
        .filter(|tag| tag.starts_with("<rect") && tag.contains(&shaded))
    {
        Some(tag) => {
            let name = names.next().unwrap_or_default().replace('&', "&amp;").replace('<', "&lt;");
            format!("{tag}><title>{name}</title></rect>\n")
        }
        None => format!("{line}\n"),
    };
    drawing.lines().map(with_tooltip).collect()
}

impl LineChart<'_> {
    fn draw(&self, canvas: &Canvas<'_>) -> DrawResult {
        let scaled = |value: f64| if self.is_logarithmic { value.max(1.0).log10() } else { value };
        let points = || self.curves.iter().flat_map(|(_, points)| points);
        let end = points().map(|point| point.0).fold(1.0, f64::max);
        let top = scaled(points().map(|point| point.1).fold(self.top, f64::max)).ceil().max(1.0);
        let [time_unit, unit] = self.units;
        let canvas = beside_legend(canvas, self.curves.iter().map(|curve| curve.0))?;
        let mut chart = layout(&canvas, self.title, 80).build_cartesian_2d(0.0..end, 0.0..top)?;
        let label = |y: &f64| if self.is_logarithmic { 10_f64.powf(*y) } else { *y };
        chart
            .configure_mesh()
            .max_light_lines(0)
            .bold_line_style(GRID)
            .label_style(FONT)
            .y_labels(7)
            .x_label_formatter(&|x| quantity(*x, time_unit))
            .y_label_formatter(&|y| quantity(label(y), unit))
            .draw()?;
        // A label takes the first row that is free. If none is, only the tooltip names the period.
        let mut rows = [0.99, 0.92, 0.85, 0.78].map(|height| (height, 0.0));
        for &(from, to, name) in &self.periods {
            let corners = [(from, 0.0), (to.max(from + end / 400.0), top)];
            chart.draw_series([Rectangle::new(corners, BLACK.mix(SHADE).filled())])?;
            let width = end * (name.len() + 1) as f64 / CHARACTERS;
            let left = from.min(end - width).max(0.0);
            if let Some((height, taken)) = rows.iter_mut().find(|row| row.1 <= left) {
                *taken = left + width;
                chart.draw_series([Text::new(
                    name.to_owned(),
                    (left + end / 200.0, top * *height),
                    FONT,
                )])?;
            }
        }
        for (index, (_, points)) in self.curves.iter().enumerate().rev() {
            let points = points.iter().map(|(x, y)| (*x, scaled(*y)));
            chart.draw_series(LineSeries::new(points, colour(index).stroke_width(2)))?;
        }
        Ok(())
    }
}

/// Draws a group of horizontal bars for each row: one for each of the `series` that has a value.
#[must_use]
pub fn bars(title: &str, unit: &str, series: &[&str], rows: &[(&str, Vec<Option<f64>>)]) -> String {
    let pitch = series.len() + 1;
    svg(80 + 9 * pitch * rows.len(), |canvas| {
        let most = rows.iter().flat_map(|row| &row.1).flatten().copied().fold(1.0, f64::max);
        let bottom = (pitch * rows.len()).max(1) as f64;
        let canvas = beside_legend(canvas, series.iter().copied())?;
        let mut chart =
            layout(&canvas, title, 220).build_cartesian_2d(0.0..most * 1.1, -bottom..0.0)?;
        chart
            .configure_mesh()
            .max_light_lines(0)
            .bold_line_style(GRID)
            .label_style(FONT)
            .y_labels(0)
            .x_label_formatter(&|x| quantity(*x, unit))
            .draw()?;
        for (row, (name, values)) in rows.iter().enumerate() {
            let y = |index: usize| -((row * pitch + index) as f64);
            canvas.draw(&Text::new(*name, (10, chart.backend_coord(&(0.0, y(0))).1 + 4), FONT))?;
            for (index, value) in values.iter().enumerate() {
                let Some(value) = *value else { continue };
                let corners = [(0.0, y(index)), (value, y(index + 1))];
                chart.draw_series([Rectangle::new(corners, colour(index).filled())])?;
                let at = (value + most / 150.0, y(index));
                chart.draw_series([Text::new(quantity(value, unit), at, (FONT.0, 11))])?;
            }
        }
        Ok(())
    })
}

fn quantity(value: f64, unit: &str) -> String {
    if unit == "ms" && value.round() >= 1_000.0 {
        return quantity(value / 1_000.0, "s");
    }
    format!("{} {unit}", (value * 10.0).round() / 10.0)
}

/// Hues a golden angle apart stay distinct however many there are.
fn colour(index: usize) -> HSLColor {
    HSLColor((0.6 + 0.382 * index as f64).fract(), 0.75, if index < 8 { 0.38 } else { 0.65 })
}

fn layout<'a, 'b>(
    canvas: &'a Canvas<'b>,
    title: &str,
    left: u32,
) -> ChartBuilder<'a, 'static, SVGBackend<'b>> {
    let mut builder = ChartBuilder::on(canvas);
    builder.caption(title, (FONT.0, 18)).margin(10).x_label_area_size(25).y_label_area_size(left);
    builder
}

/// Lists the names on the right, where they hide no data, and returns the remaining space.
fn beside_legend<'a, 'b>(
    canvas: &Canvas<'a>,
    names: impl Iterator<Item = &'b str>,
) -> Result<Canvas<'a>, DrawingAreaErrorKind<std::io::Error>> {
    let (rest, legend) = canvas.split_horizontally(WIDTH - LEGEND_WIDTH);
    for ((index, name), y) in names.enumerate().zip((35..).step_by(15)) {
        legend.draw(&Rectangle::new([(0, y), (10, y + 10)], colour(index).filled()))?;
        legend.draw(&Text::new(name, (15, y), FONT))?;
    }
    Ok(rest)
}

fn svg(height: usize, draw: impl FnOnce(&Canvas<'_>) -> DrawResult) -> String {
    let (mut text, height) = (String::new(), u32::try_from(height).unwrap_or(u32::MAX));
    let canvas = SVGBackend::with_string(&mut text, (WIDTH, height)).into_drawing_area();
    if let Err(error) = canvas.fill(&WHITE).and_then(|()| draw(&canvas)) {
        unreachable!("drawing into a string needs no file or font: {error}");
    }
    drop(canvas);
    // Without a fixed size the chart scales with its page. `--plot` also recognises its own files by this beginning.
    let content = text.split_once('>').unwrap_or_default().1;
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" role=\"img\">{content}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axes_fit_the_values_and_names_are_escaped() {
        let curves = vec![("<b>", vec![(0.0, 0.0), (8.0, 7e4)])];
        let chart =
            LineChart { units: ["s", "ms"], is_logarithmic: true, curves, ..LineChart::default() };
        let drawing = lines(&[chart, LineChart::default()]);
        for wanted in ["&lt;b&gt;", "8 s", "10 ms", "100 s", "</svg>"] {
            assert!(drawing.lines().any(|line| line == wanted), "{wanted}: {drawing}");
        }
    }

    #[test]
    fn every_period_has_a_tooltip_and_those_with_room_a_label() {
        let drawing =
            lines(&[LineChart { periods: vec![(0.1, 0.2, "kill <1"); 6], ..LineChart::default() }]);
        assert_eq!(drawing.matches("<title>kill &lt;1</title></rect>").count(), 6);
        assert_eq!(drawing.lines().filter(|line| *line == "kill &lt;1").count(), 4);
    }

    #[test]
    fn each_value_has_a_bar() {
        let drawn = |values| bars("", "s", &["a", "b"], &[("kill", values)]);
        let (none, one) = (drawn(vec![None, None]), drawn(vec![None, Some(7.34)]));
        assert_eq!(one.matches("<rect").count(), none.matches("<rect").count() + 1);
        assert!(one.contains("7.3 s") && bars("", "", &[], &[]).ends_with("</svg>\n"));
    }
}

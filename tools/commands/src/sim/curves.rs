//! Plots stuck volumes over time as SVG: AWS's published figures next to one curve per case, with a legend and event
//! markers.

use ashlar_plot::LineChart;

/// Hours since 00:47 on 21 April 2011, and the percent of the zone's volumes that were stuck then
/// (<https://aws.amazon.com/message/65648/>). At 25 hours AWS began to add capacity.
const THEN: [(f64, f64); 5] = [(0.0, 0.0), (11.3, 13.0), (25.2, 13.0), (35.7, 2.2), (83.7, 1.04)];

/// Values in percent, one for each second.
#[derive(Debug)]
pub(super) struct Curve {
    pub(super) name: String,
    pub(super) values: Vec<f64>,
}

/// The drawing.
pub(super) fn svg(curves: &[Curve], moments: &[(u64, &str)]) -> String {
    let top = curves.iter().flat_map(|curve| &curve.values).copied().fold(25.0, f64::max);
    let points = |curve: &Curve| (0_u32..).map(f64::from).zip(curve.values.clone()).collect();
    let simulated = LineChart {
        title: "Stuck volumes over time",
        units: ["s", "%"],
        top,
        curves: curves.iter().map(|curve| (curve.name.as_str(), points(curve))).collect(),
        periods: moments.iter().map(|&(at, name)| (at as f64, at as f64, name)).collect(),
        ..LineChart::default()
    };
    let published = LineChart {
        title: "April 2011, as AWS published it",
        units: ["h", "%"],
        top,
        curves: vec![("stuck volumes", THEN.into())],
        ..LineChart::default()
    };
    ashlar_plot::lines(&[simulated, published])
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_plot_may_be_replaced_by_the_next() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, super::svg(&[], &[(1, "cut off")])).unwrap();
        let plot = clap::Arg::new("plot").value_parser(ashlar_cli_base::output_file::plot());
        let command = clap::Command::new("sim").no_binary_name(true).arg(plot);
        assert!(command.try_get_matches_from([file.path()]).is_ok());
    }
}

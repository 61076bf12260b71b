//! Checks that the simulated April 2011 is still an outage without the protections. Otherwise it would prove nothing
//! that a zone with them survives it.

use std::path::Path;
use std::process::Command;

use anyhow::Context;
use serde_json::Value;

/// The replay with all protections, which checks their guarantees itself.
pub(super) const ARGUMENTS: [&str; 2] = ["sim", "april-2011"];

/// Whether, without protections, a tenth of the volumes stay stuck and the API of 2011 fails twice.
pub(super) fn fails_as_in_2011(ashlar: &Path) -> anyhow::Result<bool> {
    let run =
        Command::new(ashlar).args(ARGUMENTS).args(["--without", "all", "-o", "json"]).output()?;
    let report: Value = serde_json::from_slice(&run.stdout).context("read the replay's report")?;
    let figure = |name: &str| {
        let figure = report.get("figures").and_then(|figures| figures.get(name)?.as_f64());
        figure.with_context(|| format!("the replay's report has no {name}"))
    };
    let (stuck, outages) = (figure("stuck_percent_minute_later")?, figure("shared_api_outages")?);
    println!(
        "  without protections: {stuck:.1} % stuck, and the API of 2011 fails {outages} times"
    );
    Ok(run.status.success() && stuck >= 10.0 && outages >= 2.0)
}

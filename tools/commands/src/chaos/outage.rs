//! The zone-wide part of a result: stuck volumes over time, node activity, and the comparison with April 2011.

use ashlar_chaos::{AprilMilestone, NodeWork, OutageReport, StuckSample, VolumeStall};
use ashlar_cli_base::render::columns;
use ashlar_cli_base::size;

/// Seconds covered by one row.
const ROW_SECONDS: f64 = 10.0;

/// The tables.
pub(super) fn tables(outage: &OutageReport) -> String {
    let row_of = |at: &StuckSample| (at.seconds / ROW_SECONDS).floor();
    let rows = outage.stuck.chunk_by(|one, next| row_of(one) == row_of(next)).map(|row| {
        let most = |value: fn(&StuckSample) -> f64| row.iter().map(value).fold(0.0, f64::max);
        [
            format!("{:.0} s", row.first().map_or(0.0, row_of) * ROW_SECONDS),
            format!("{:.1} %", most(|at| at.stuck_percent)),
            format!("{:.1} %", most(|at| at.degraded_percent)),
        ]
    });
    let curve = columns(["SINCE", "VOLUMES STUCK", "LACK COPIES"], rows);
    let node = |work: &NodeWork| {
        [format!("node-{}", work.node), work.searches.to_string(), size::show(work.copied_bytes)]
    };
    let work = columns(["NODE", "SEARCHES", "COPIED TO IT"], outage.work.iter().map(node));
    let stalls = outage.stalls.iter().map(VolumeStall::cells);
    let stalls = columns(["VOLUME", "LONGEST STALL", "HAD A REPLICA LEFT"], stalls);
    let whole = format!("{curve}\n\n{stalls}\n\n{work}");
    if outage.april.is_empty() {
        return whole;
    }
    // Stacked, because side by side they are wider than a terminal.
    let both = |moment: &AprilMilestone| {
        let then = [moment.when.to_owned(), moment.then.to_owned()];
        [then, [String::new(), format!("now: {}", moment.now)]]
    };
    let april = columns(["APRIL 2011", "AND THIS RUN"], outage.april.iter().flat_map(both));
    format!("{whole}\n\n{april}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_has_the_most_of_its_ten_seconds() {
        let at =
            |seconds, stuck_percent| StuckSample { seconds, stuck_percent, degraded_percent: 1.0 };
        let stuck = vec![at(0.4, 0.0), at(9.9, 12.0), at(10.0, 3.0), at(31.0, 0.0)];
        let shown = tables(&OutageReport { stuck, ..OutageReport::default() });
        let lines: Vec<String> = shown
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        let wanted = ["0 s 12.0 % 1.0 %", "10 s 3.0 % 1.0 %", "30 s 0.0 % 1.0 %", ""];
        assert_eq!(lines.get(1..5).unwrap_or_default(), wanted);
    }

    #[test]
    fn each_moment_of_2011_has_this_run_below_it() {
        let moment =
            AprilMilestone { when: "12:04", then: "13 % are stuck", now: "none is".to_owned() };
        let shown = tables(&OutageReport { april: vec![moment], ..OutageReport::default() });
        let last: Vec<&str> = shown.lines().rev().take(2).map(str::trim).collect();
        assert_eq!(last, ["now: none is", "12:04       13 % are stuck"]);
    }
}

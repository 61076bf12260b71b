//! `ashlar bench --sweep`: throughput against latency over block sizes and depths.

use ashlar_bench::{BenchReport, Workload};
use ashlar_cli_base::render::{Show, columns};
use serde::Serialize;

const BLOCKS: [u32; 3] = [4 << 10, 64 << 10, 1 << 20];
const DEPTHS: [u32; 7] = [1, 2, 4, 8, 16, 32, 64];

/// The runs, which share the workload's time.
pub(super) fn workloads(whole: &Workload) -> Vec<Workload> {
    let runs = BLOCKS.into_iter().flat_map(|block_bytes| DEPTHS.map(|depth| (block_bytes, depth)));
    let duration = whole.duration / u32::try_from(runs.clone().count()).unwrap_or(1);
    runs.map(|(block_bytes, depth)| Workload { block_bytes, depth, duration, ..whole.clone() })
        .collect()
}

#[derive(Debug, Serialize)]
pub(super) struct BenchSweepView {
    runs: Vec<BenchReport>,
    /// For each block size, the run with the most throughput per latency. More depth adds more waiting than work.
    knees: Vec<BenchReport>,
}

impl BenchSweepView {
    pub(super) fn of(runs: Vec<BenchReport>) -> Self {
        let power = |run: &BenchReport| run.iops / run.latency.mean_micros;
        let knees = runs.chunks(DEPTHS.len()).filter_map(|size| {
            size.iter().max_by(|one, other| power(one).total_cmp(&power(other)))
        });
        Self { knees: knees.cloned().collect(), runs }
    }
}

impl Show for BenchSweepView {
    fn table(&self) -> String {
        let rows = self.runs.iter().map(
            |BenchReport { workload, iops, mib_per_second, latency, .. }| {
                let is_knee = self.knees.iter().any(|knee| {
                    (knee.workload.block_bytes, knee.workload.depth)
                        == (workload.block_bytes, workload.depth)
                });
                [
                    ashlar_cli_base::size::show(workload.block_bytes.into()),
                    workload.depth.to_string(),
                    format!("{iops:.0}"),
                    format!("{mib_per_second:.1}"),
                    format!("{:.0} µs", latency.mean_micros),
                    format!("{:.0} µs", latency.p99_micros),
                    if is_knee { "knee" } else { "" }.to_owned(),
                ]
            },
        );
        columns(["BLOCK", "DEPTH", "IOPS", "MIB/S", "MEAN", "P99", ""], rows)
    }
}

//! The loads of the comparison: their command lines for fio and for `ashlar bench`, and what the two report.

use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;

/// Duration of a run.
pub(super) const RUN_TIME: Duration = Duration::from_secs(4);

/// A load, which is a row of the table.
#[derive(Clone, Copy, Debug)]
pub(super) struct BenchLoad {
    /// Its name in the table.
    pub(super) name: &'static str,
    /// Percentage of reads.
    reads: u8,
    /// Size of an operation.
    block_kib: u32,
    /// Operations in flight.
    pub(super) depth: u32,
    is_sequential: bool,
    /// Whether each write is followed by a flush.
    flush: bool,
    /// Whether the table also says how much CPU time an operation costs.
    pub(super) counts_cpu: bool,
    pub(super) time: Duration,
}

/// All loads, in the order of the table.
pub(super) static LOADS: [BenchLoad; 9] = [
    random("random write, depth 1", 0, 4, 1),
    BenchLoad { counts_cpu: true, ..random("random write, depth 32", 0, 4, 32) },
    random("random read, depth 1", 100, 4, 1),
    random("random read, depth 32", 100, 4, 32),
    random("70/30 mixed, depth 16", 70, 4, 16),
    random("64 KiB random write, depth 8", 0, 64, 8),
    BenchLoad { is_sequential: true, ..random("1 MiB sequential write, depth 4", 0, 1024, 4) },
    BenchLoad { is_sequential: true, ..random("1 MiB sequential read, depth 4", 100, 1024, 4) },
    BenchLoad { flush: true, ..random("durable write (write + flush), depth 1", 0, 4, 1) },
];

const fn random(name: &'static str, reads: u8, block_kib: u32, depth: u32) -> BenchLoad {
    let (is_sequential, flush, counts_cpu) = (false, false, false);
    BenchLoad { name, reads, block_kib, depth, is_sequential, flush, counts_cpu, time: RUN_TIME }
}

impl BenchLoad {
    /// The same for a disk, if it is measured there. Many small writes run long enough for several checkpoints.
    pub(super) fn on_disk(&self) -> Option<Self> {
        let time = if self.counts_cpu { 2 * RUN_TIME } else { RUN_TIME };
        match (self.reads, self.block_kib, self.depth, self.flush) {
            (100, ..) | (0, 4, 32, _) | (0, 1024, ..) | (.., true) => Some(Self { time, ..*self }),
            _ => None,
        }
    }

    /// Options of fio.
    pub(super) fn for_fio(&self) -> String {
        let Self { reads, block_kib, depth, .. } = self;
        let way = match (self.is_sequential, reads) {
            (false, 0) => "randwrite",
            (false, 100) => "randread",
            (false, _) => "randrw",
            (true, 0) => "write",
            (true, 100) => "read",
            (true, _) => "rw",
        };
        let flush = if self.flush { " --fsync=1" } else { "" };
        format!(
            "--rw={way} --rwmixread={reads} --bs={block_kib}k --iodepth={depth} --time_based \
             --runtime={}{flush}",
            self.time.as_secs()
        )
    }

    pub(super) const fn is_large_write(&self) -> bool {
        self.only_writes() && self.block_kib == 1024
    }

    /// Whether it has neither reads nor flushes.
    pub(super) const fn only_writes(&self) -> bool {
        self.reads == 0 && !self.flush
    }

    /// Arguments of the driver of vhost-user (`tools/bench/examples/vhost.rs`).
    pub(super) fn for_vhost_driver(&self) -> String {
        let Self { reads, block_kib, depth, .. } = self;
        format!("{block_kib} {depth} {} {reads} {}", self.access(), self.time.as_secs())
    }

    const fn access(&self) -> &'static str {
        if self.is_sequential { "sequential" } else { "random" }
    }

    /// Options of `ashlar bench`.
    pub(super) fn for_bench(&self) -> String {
        let Self { reads, block_kib, depth, .. } = self;
        let access = self.access();
        let flush = if self.flush { " --flush" } else { "" };
        format!(
            "--access {access} --reads {reads} --block {block_kib}KiB --depth {depth} \
             --seconds {}{flush}",
            self.time.as_secs()
        )
    }
}

/// The result of a run.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct BenchRun {
    /// Operations per second.
    pub(super) iops: f64,
    /// CPU time per operation of all processes, in microseconds.
    pub(super) cpu_micros: f64,
    /// The 99.9th percentile of the latency; 0 if it is not reported.
    pub(super) p999_micros: f64,
}

impl BenchRun {
    /// From the JSON report of fio, and the CPU time of all processes during its run.
    ///
    /// # Errors
    /// If an operation has failed, or the text is not a valid report.
    pub(super) fn of_fio(report: &str, cpu: Duration) -> anyhow::Result<Self> {
        // Warnings may precede the report.
        let json = report.find('{').and_then(|start| report.get(start..)).unwrap_or_default();
        let report: Value = serde_json::from_str(json).context("read the report of fio")?;
        let error = report.pointer("/jobs/0/error").and_then(Value::as_i64);
        ensure!(error == Some(0), "fio reports error {error:?}");
        let both = |field: &str| {
            let reads = number(&report, &format!("/jobs/0/read/{field}"))?;
            Ok::<_, anyhow::Error>(reads + number(&report, &format!("/jobs/0/write/{field}"))?)
        };
        let (iops, operations) = (both("iops")?, both("total_ios")?);
        ensure!(operations > 0.0, "fio completed no operations");
        let tail = |way| {
            number(&report, &format!("/jobs/0/{way}/clat_ns/percentile/99.900000")).unwrap_or(0.0)
        };
        let p999_micros = tail("read").max(tail("write")) / 1e3;
        Ok(Self { iops, cpu_micros: cpu.as_secs_f64() * 1e6 / operations, p999_micros })
    }

    /// From the JSON report of `ashlar bench`.
    ///
    /// # Errors
    /// If the text is not a valid report.
    pub(super) fn of_bench(report: &str) -> anyhow::Result<Self> {
        let report: Value = serde_json::from_str(report).context("read the report of the bench")?;
        Self::of_driver(&report, number(&report, "/cpu_micros_per_operation")?)
    }

    /// From the same report without a CPU time.
    pub(super) fn of_driver(report: &Value, cpu_micros: f64) -> anyhow::Result<Self> {
        let iops = number(report, "/iops")?;
        ensure!(iops > 0.0, "the benchmark completed no operations");
        Ok(Self {
            iops,
            cpu_micros,
            p999_micros: number(report, "/latency/p999_micros").unwrap_or(0.0),
        })
    }
}

fn number(report: &Value, place: &str) -> anyhow::Result<f64> {
    let number = report.pointer(place).and_then(Value::as_f64);
    number.with_context(|| format!("the report has no number at {place}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_is_the_same_for_both_programs() {
        let named = |name: &str| LOADS.iter().find(|load| load.name.starts_with(name)).unwrap();
        let mixed = named("70/30");
        assert_eq!(
            mixed.for_fio(),
            "--rw=randrw --rwmixread=70 --bs=4k --iodepth=16 --time_based --runtime=4"
        );
        assert_eq!(
            mixed.for_bench(),
            "--access random --reads 70 --block 4KiB --depth 16 --seconds 4"
        );
        let durable = named("durable");
        assert!(durable.for_fio().ends_with(" --fsync=1"));
        assert!(durable.for_bench().ends_with(" --flush"));
        let large = named("1 MiB sequential read");
        assert!(large.for_fio().starts_with("--rw=read --rwmixread=100 --bs=1024k "));
        assert!(large.for_bench().starts_with("--access sequential --reads 100 --block 1024KiB "));
    }

    #[test]
    fn reads_and_writes_of_fio_are_added() {
        let report = |error: u8, reads: u32| {
            let read = format!(r#"{{"iops": 70.5, "total_ios": {reads}}}"#);
            let write = r#"{"iops": 29.5, "total_ios": 30}"#;
            format!(
                "note: a warning\n{{\"jobs\": [{{\"error\": {error}, \"read\": {read}, \"write\": {write}}}]}}"
            )
        };
        let run = BenchRun::of_fio(&report(0, 70), Duration::from_millis(1)).unwrap();
        assert_eq!(run, BenchRun { iops: 100.0, cpu_micros: 10.0, p999_micros: 0.0 });
        assert!(BenchRun::of_fio(&report(5, 70), Duration::ZERO).is_err());
        assert!(BenchRun::of_fio("fio: no such engine", Duration::ZERO).is_err());
        assert!(BenchRun::of_fio("{}", Duration::ZERO).is_err());
    }

    #[test]
    fn a_bench_without_cpu_time_is_no_result() {
        let report = r#"{"iops": 4000.0, "cpu_micros_per_operation": 250.0}"#;
        assert_eq!(
            BenchRun::of_bench(report).unwrap(),
            BenchRun { iops: 4000.0, cpu_micros: 250.0, p999_micros: 0.0 }
        );
        let alone = r#"{"iops": 4000.0, "cpu_micros_per_operation": null}"#;
        assert!(
            BenchRun::of_bench(alone).unwrap_err().to_string().contains("cpu_micros_per_operation")
        );
    }
}

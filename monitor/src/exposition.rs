//! The metrics of one scrape, which `prometheus-client` encodes. A metric's help stands where its value is added.

use crate::Latencies;
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_proto::v1::Build;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// Names and values of labels.
pub type Labels<'a> = &'a [(&'static str, &'a str)];

type OwnedLabels = Vec<(&'static str, String)>;

/// A number in base units.
pub trait MetricValue {
    /// As Prometheus stores it.
    fn value(self) -> f64;
}

macro_rules! numbers {
    ($($number:ty),*) => {
        $(impl MetricValue for $number {
            fn value(self) -> f64 {
                self as f64
            }
        })*
    };
}

numbers!(u32, u64, usize);

impl MetricValue for bool {
    fn value(self) -> f64 {
        self.into()
    }
}

impl MetricValue for Duration {
    fn value(self) -> f64 {
        self.as_secs_f64()
    }
}

#[derive(Debug)]
enum MetricSample {
    Counter(f64),
    Gauge(f64),
    Histogram(Latencies),
}

/// Samples by the name and help of their metric. All names get the prefix `ashlar_`.
#[derive(Debug)]
pub struct Exposition {
    common: OwnedLabels,
    families: BTreeMap<(&'static str, &'static str), Vec<(OwnedLabels, MetricSample)>>,
}

fn owned(labels: Labels<'_>) -> OwnedLabels {
    labels.iter().map(|(name, value)| (*name, (*value).to_owned())).collect()
}

impl Exposition {
    /// Begins with the metrics that every process has. All samples get these labels, unless they have their own.
    #[must_use]
    pub fn of_process(common: Labels<'_>) -> Self {
        let mut out = Self { common: owned(common), families: BTreeMap::new() };
        let Build { version, commit, .. } = Build::current();
        out.gauge(
            "build_info",
            "What the process runs.",
            &[("version", &version), ("commit", &commit)],
            true,
        );
        out.gauge(
            "clock_seconds",
            "The host's clock, since 1970.",
            &[],
            Duration::from_millis(SystemClock.wall_millis()),
        );
        if let Ok(Some(own)) = ashlar_proto::connector::credentials().own() {
            let at = Duration::from_millis(own.expires_millis);
            out.gauge(
                "certificate_expiry_seconds",
                "When the process's certificate expires, since 1970.",
                &[],
                at,
            );
        }
        if let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) {
            let micros =
                (usage.user_time() + usage.system_time()).num_microseconds().unsigned_abs();
            out.counter(
                "process_cpu_seconds_total",
                "CPU time used.",
                &[],
                Duration::from_micros(micros),
            );
        }
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let resident = status
            .split_once("VmRSS:")
            .and_then(|(_, rest)| rest.split_whitespace().next()?.parse::<u64>().ok());
        if let Some(kib) = resident {
            out.gauge("process_resident_bytes", "Memory in use.", &[], kib << 10);
        }
        out
    }

    fn add(
        &mut self,
        metric: (&'static str, &'static str),
        labels: Labels<'_>,
        sample: MetricSample,
    ) {
        let common =
            self.common.iter().filter(|(name, _)| labels.iter().all(|(own, _)| own != name));
        let labels = common.cloned().chain(owned(labels)).collect();
        self.families.entry(metric).or_default().push((labels, sample));
    }

    /// Adds a value that goes up and down.
    pub fn gauge(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: Labels<'_>,
        value: impl MetricValue,
    ) {
        self.add((name, help), labels, MetricSample::Gauge(value.value()));
    }

    /// Adds a value that only rises. Its name ends in `_total`.
    pub fn counter(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: Labels<'_>,
        value: impl MetricValue,
    ) {
        self.add((name, help), labels, MetricSample::Counter(value.value()));
    }

    /// Adds a histogram.
    pub fn histogram(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: Labels<'_>,
        value: Latencies,
    ) {
        self.add((name, help), labels, MetricSample::Histogram(value));
    }

    /// Adds a queue. `of` tells it from others of its name, and may be empty.
    pub fn queue(&mut self, queue: &str, of: &str, depth: impl MetricValue, oldest: Duration) {
        let labels = [("queue", queue), ("of", of)];
        self.gauge("queue_depth", "Items in a queue; bytes if its name says so.", &labels, depth);
        self.gauge(
            "queue_oldest_seconds",
            "How long the oldest item has waited, at least.",
            &labels,
            oldest,
        );
    }

    /// In Prometheus' text format.
    #[must_use]
    pub fn into_text(self) -> String {
        let (mut registry, mut text) = (Registry::with_prefix("ashlar"), String::new());
        registry.register_collector(Box::new(self));
        match prometheus_text::encode(&mut text, &registry) {
            Ok(()) => text,
            Err(fmt::Error) => unreachable!("a string takes every write"),
        }
    }
}

impl Collector for Exposition {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for ((name, help), samples) in &self.families {
            let kind = match samples.first() {
                Some((_, MetricSample::Counter(_))) => MetricType::Counter,
                Some((_, MetricSample::Histogram(_))) => MetricType::Histogram,
                Some((_, MetricSample::Gauge(_))) | None => MetricType::Gauge,
            };
            // The library appends it.
            let name = name.trim_end_matches("_total");
            let mut family = encoder.encode_descriptor(name, help, None, kind)?;
            for (labels, sample) in samples {
                let mut metric = family.encode_family(labels)?;
                match sample {
                    MetricSample::Counter(value) => {
                        metric.encode_counter::<NoLabelSet, _, f64>(value, None)?
                    }
                    MetricSample::Gauge(value) => metric.encode_gauge(value)?,
                    MetricSample::Histogram(latencies) => {
                        let (sum, count, buckets) = latencies.in_seconds();
                        metric.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
                    }
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_stay_text_and_buckets_add_up() {
        let (mut out, mut took) = (Exposition::of_process(&[("zone", "a")]), Latencies::default());
        [50, 2_000, 90_000_000]
            .into_iter()
            .for_each(|micros| took.add(Duration::from_micros(micros)));
        out.histogram("took_seconds", "Time.", &[], took);
        out.counter("calls_total", "Calls.", &[("folder", "a\"b\nc")], 3_u32);
        let text = out.into_text();
        for line in [
            "ashlar_calls_total{zone=\"a\",folder=\"a\\\"b\\nc\"} 3",
            "ashlar_took_seconds_bucket{zone=\"a\",le=\"0.003\"} 2",
            "ashlar_took_seconds_bucket{zone=\"a\",le=\"+Inf\"} 3",
        ] {
            assert!(text.contains(line), "{line} in {text}");
        }
    }
}

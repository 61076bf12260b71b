//! What every process needs to be watched (docs/operate/monitoring.md). Internal to Ashlar.
//!
//! Processes count in plain structs, and turn them into an [`Exposition`] only when they are scraped.

mod counts;
mod exposition;
pub mod http;

pub use counts::{Latencies, QueueAge};
pub use exposition::{Exposition, Labels, MetricValue};

/// The alert rules for Prometheus.
pub const ALERT_RULES: &str = include_str!("../alerts.yml");

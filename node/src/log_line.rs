//! Logs a message of the core's table ([`ashlar_node_core::LogLine`]) at the level that the table
//! sets.

/// Logs a [`ashlar_node_core::LogLine`] with fields, which are written as for `tracing::error!`.
macro_rules! log_line {
    ($line:expr, $($field:tt)+) => {{
        let line: ashlar_node_core::LogLine = $line;
        match line.level() {
            ashlar_node_core::Level::Warn => tracing::warn!($($field)+, "{}", line.text()),
            ashlar_node_core::Level::Error => tracing::error!($($field)+, "{}", line.text()),
        }
    }};
}

pub(crate) use log_line;

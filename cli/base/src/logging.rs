//! Writes logs to standard error, filtered by `ASHLAR_LOG`.
//!
//! Daemons log from `info`, and commands from `warn`, so that a command's output is its result. The
//! rate of each log statement is limited ([`bounded`]).

mod bounded;

use std::fmt;
use std::io::IsTerminal;

use ashlar_env::printable;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};

/// Fields have names that callers chose, which must not forge a line of the log.
struct PrintableFields;

impl<'a> FormatFields<'a> for PrintableFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'a>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&printable::line(&text))
    }
}

/// Sets up logging for this process. `default` is the filter used if `ASHLAR_LOG` is not set.
pub fn start(default: &str) {
    let filter = EnvFilter::try_from_env("ASHLAR_LOG").unwrap_or_else(|_| EnvFilter::new(default));
    let colour = std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none();
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(colour)
        // If a line cannot be written, it is lost. Reporting that would fail too, and panic; a full
        // log disk must not stop a node.
        .log_internal_errors(false)
        .fmt_fields(PrintableFields)
        .event_format(bounded::RateLimited::new(format()))
        .finish();
    // Fails only if a subscriber is already set, which then stays.
    drop(tracing::subscriber::set_global_default(subscriber));
}

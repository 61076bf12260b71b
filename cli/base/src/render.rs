//! Prints results: tables for people, JSON or YAML for programs.
//!
//! Each command has one serialisable result, and the table is another view of it, so the formats
//! always agree.

use std::io::{self, Write};

pub use ashlar_admin::internal::quoted;
use ashlar_admin::{Failure, FailureKind};
pub use ashlar_controlplane::health::words::{counted, date};
use ashlar_env::printable;
use comfy_table::{Table, presets};
use serde::Serialize;

use crate::colours;

/// Output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Tables.
    Table,
    /// One JSON document.
    Json,
    /// One YAML document.
    Yaml,
}

/// A result with a table view.
pub trait Show: Serialize {
    /// The table view, without a trailing line break.
    fn table(&self) -> String;
}

/// Prints results in the chosen format.
#[derive(Debug)]
pub struct Renderer {
    format: Format,
}

impl Renderer {
    /// Prints to standard output in `format`.
    pub fn new(format: Format) -> Self {
        Self { format }
    }

    /// The chosen format.
    pub fn format(&self) -> Format {
        self.format
    }

    /// Prints a result.
    ///
    /// # Errors
    /// If standard output cannot be written.
    pub fn show(&self, value: &impl Show) -> Result<(), Failure> {
        let mut text = printable::lines(&text_of(self.format, value)?);
        if self.format == Format::Table && colours::are_wanted() {
            text = colours::add(&text);
        }
        writeln!(io::stdout(), "{text}")
            .map_err(|error| Failure::new(FailureKind::Error, "print the result").because(error))
    }
}

/// Formats a value as one document of a stream: a line of JSON, or YAML after `---`.
///
/// # Errors
/// If the value cannot be serialised.
pub fn document(format: Format, value: &impl Show) -> Result<String, Failure> {
    match format {
        Format::Json => serde_json::to_string(value)
            .map_err(|error| Failure::new(FailureKind::Error, "render the result").because(error)),
        Format::Yaml => Ok(format!("---\n{}", text_of(format, value)?)),
        Format::Table => text_of(format, value),
    }
}

fn text_of(format: Format, value: &impl Show) -> Result<String, Failure> {
    let failed =
        |error: String| Failure::new(FailureKind::Error, "render the result").because(error);
    match format {
        Format::Table => Ok(value.table()),
        Format::Json => {
            serde_json::to_string_pretty(value).map_err(|error| failed(error.to_string()))
        }
        Format::Yaml => serde_saphyr::to_string(value)
            .map(|text| text.trim_end().to_owned())
            .map_err(|error| failed(error.to_string())),
    }
}

/// Formats a table with column headers, without borders or a width limit. Each cell stays on one line.
pub fn columns<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(header);
    for row in rows {
        table.add_row(row.map(|cell| printable::line(&cell)));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    table.lines().map(|line| line.trim_end().to_owned()).collect::<Vec<_>>().join("\n")
}

/// A progress bar that fits a cell: `[###-------]`.
pub fn bar(done: u64, all: u64) -> String {
    const WIDTH: usize = 10;
    let full = (u128::from(done.min(all)) * WIDTH as u128).checked_div(all.into()).unwrap_or(0);
    format!("[{:-<WIDTH$}]", "#".repeat(usize::try_from(full).unwrap_or(WIDTH)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Serialize)]
    struct Sample {
        name: String,
        size_bytes: u64,
    }

    impl Show for Sample {
        fn table(&self) -> String {
            columns(["NAME", "SIZE"], [[self.name.clone(), self.size_bytes.to_string()]])
        }
    }

    #[test]
    fn the_three_formats_show_the_same_value() {
        let sample = Sample { name: "demo".to_owned(), size_bytes: 4096 };
        assert_eq!(text_of(Format::Table, &sample).unwrap(), "NAME  SIZE\ndemo  4096");
        assert_eq!(
            text_of(Format::Json, &sample).unwrap(),
            "{\n  \"name\": \"demo\",\n  \"size_bytes\": 4096\n}"
        );
        assert_eq!(text_of(Format::Yaml, &sample).unwrap(), "name: demo\nsize_bytes: 4096");
    }
}

//! Prints failures, warnings and mistakes in the command line.

use std::io::Write;
use std::process::ExitCode;

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::render::Format;
use ashlar_env::printable;
use clap::ValueEnum;
use clap::error::ErrorKind;

/// The list of exit codes shown below the commands in `--help`.
pub(crate) fn exit_codes() -> String {
    let codes =
        FailureKind::ALL.iter().map(|kind| format!("\n  {}  {}", kind.exit_code(), kind.meaning()));
    format!("Exit codes:\n  0  done{}", codes.collect::<String>())
}

/// The reason of a failure that has no more specific one, so that scripts find one in every failure.
const fn general_reason(kind: FailureKind) -> &'static str {
    match kind {
        FailureKind::Usage => "INVALID_USAGE",
        FailureKind::NotFound => "NOT_FOUND",
        FailureKind::Conflict => "CONFLICT",
        FailureKind::Throttled => "TRY_LATER",
        FailureKind::Unavailable => "NO_ANSWER",
        FailureKind::Timeout => "TIMED_OUT",
        _ => "FAILED",
    }
}

/// Prints the failure to standard error and returns the exit code. In the machine formats it is
/// one line of JSON, so that scripts can always parse it.
pub(crate) fn report(failure: &Failure, format: Format) -> ExitCode {
    let text = match format {
        Format::Table => failure.to_string(),
        Format::Json | Format::Yaml => {
            let mut error = serde_json::json!(failure);
            if let Some(fields) = error.as_object_mut() {
                fields.entry("reason").or_insert_with(|| general_reason(failure.kind()).into());
            }
            serde_json::json!({ "error": error, "exit_code": failure.kind().exit_code() })
                .to_string()
        }
    };
    // If standard error is closed, the failure cannot be reported.
    drop(writeln!(std::io::stderr(), "{}", printable::lines(&text)));
    ExitCode::from(failure.kind().exit_code())
}

/// Prints a warning to standard error.
pub(crate) fn warn(line: &str) {
    // It may be a whole failure.
    let line = printable::line(&line.replace("\n  ", "; "));
    // If standard error is closed, the warning is lost.
    drop(writeln!(std::io::stderr(), "warning: {line}"));
}

/// Prints a line of progress on standard error.
pub(crate) fn inform(line: &str) {
    drop(writeln!(std::io::stderr(), "{}", printable::line(line)));
}

/// Prints a clap error in the format that the command line asks for, or the requested help or
/// version.
pub(crate) fn usage(error: &clap::Error) -> ExitCode {
    if error.use_stderr() {
        let words = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
        let format = format_in(&words.collect::<Vec<_>>());
        if format != Format::Table {
            return report(&from_usage_error(error), format);
        }
    }
    drop(error.print());
    if error.use_stderr() {
        ExitCode::from(FailureKind::Usage.exit_code())
    } else {
        ExitCode::SUCCESS
    }
}

/// The output format in a command line that clap could not read.
fn format_in(words: &[String]) -> Format {
    let words = words.iter().map(String::as_str).take_while(|word| *word != "--");
    let (mut found, mut is_value) = (Format::Table, false);
    for word in words {
        let value = match word {
            "-o" | "--output" => None,
            _ if is_value => Some(word),
            _ => word.strip_prefix("--output=").or_else(|| word.strip_prefix("-o")),
        };
        is_value = matches!(word, "-o" | "--output");
        let value = value.map(|value| value.trim_start_matches('='));
        found = value.and_then(|value| Format::from_str(value, false).ok()).unwrap_or(found);
    }
    found
}

/// Converts a usage error. Clap formats it as paragraphs: the error, tips and the usage.
fn from_usage_error(error: &clap::Error) -> Failure {
    let failure = Failure::new(FailureKind::Usage, "read the command line");
    if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
        return failure.because("a command or an argument is missing").try_next("--help");
    }
    let text = error.render().to_string();
    let paragraphs = text.split("\n\n").map(|one| one.split_whitespace().collect::<Vec<_>>());
    paragraphs.map(|words| words.join(" ")).fold(failure, |failure, paragraph| {
        if let Some(usage) = paragraph.strip_prefix("Usage: ") {
            failure.try_next(usage)
        } else if paragraph.is_empty() || paragraph.starts_with("For more information") {
            failure
        } else {
            failure.because(paragraph.trim_start_matches("error: "))
        }
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[test]
    fn exit_codes_never_change() {
        let codes = [
            (FailureKind::Error, 1),
            (FailureKind::Usage, 2),
            (FailureKind::NotFound, 3),
            (FailureKind::Conflict, 4),
            (FailureKind::Throttled, 5),
            (FailureKind::Unavailable, 6),
            (FailureKind::Timeout, 7),
        ];
        for (kind, code) in codes {
            assert_eq!(kind.exit_code(), code);
            assert_eq!(FailureKind::from_exit_code(code), kind);
        }
        assert_eq!(FailureKind::ALL, codes.map(|(kind, _)| kind));
        assert!(exit_codes().ends_with("\n  7  timed out; a change may have happened"));
    }

    #[test]
    fn a_mistake_in_the_arguments_is_told_in_the_format_that_they_ask_for() {
        for (line, format) in [
            ("volume create x -o json", Format::Json),
            ("-ojson volume create x", Format::Json),
            ("volume --output=yaml create", Format::Yaml),
            ("volume --output json create", Format::Json),
            ("-o=json", Format::Json),
            ("volume create x", Format::Table),
            ("volume create -- -o json", Format::Table),
            ("status -o xml", Format::Table),
        ] {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(format_in(&words), format, "{line}");
        }
        let said = |line: &str| {
            let read = crate::Cli::try_parse_from(line.split(' '));
            from_usage_error(&read.unwrap_err()).to_string()
        };
        let missing = said("ashlar volume create x");
        assert!(missing.contains("not provided: --size <SIZE>"), "{missing}");
        assert!(missing.contains("\n  try: ashlar volume create"), "{missing}");
        let wrong = said("ashlar volume create x --size 10");
        assert!(wrong.contains("10GiB or 10MiB?"), "{wrong}");
    }

    #[test]
    fn a_failure_says_what_why_and_what_to_do() {
        let failure = Failure::new(FailureKind::NotFound, "show volume x: unknown")
            .because("no volume has that id or name")
            .try_next("ashlar volume list");
        assert_eq!(
            failure.to_string(),
            "error: show volume x: unknown\n  why: no volume has that id or name\n  \
             try: ashlar volume list"
        );
    }
}

//! Error messages and exit codes of failed commands.
//!
//! A failure says what failed, why, and what to do next. Scripts depend on the exit codes, so a
//! kind never changes its number.

use std::io::Write;
use std::process::ExitCode;

use ashlar_proto::reason::Reason;
use clap::ValueEnum;
use clap::error::ErrorKind;
use serde::Serialize;

use crate::render::Format;

/// Kinds of failure, each with its exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FailureKind {
    /// Any cause without a kind of its own.
    Error,
    /// Invalid command line or input.
    Usage,
    /// The named object does not exist.
    NotFound,
    /// The state of the named object does not allow it.
    Conflict,
    /// Refused because of overload or lack of space; try later.
    Throttled,
    /// No server could answer.
    Unavailable,
    /// No answer within the deadline.
    Timeout,
}

impl FailureKind {
    /// All kinds, ordered by exit code.
    pub(crate) const ALL: [FailureKind; 7] = [
        FailureKind::Error,
        FailureKind::Usage,
        FailureKind::NotFound,
        FailureKind::Conflict,
        FailureKind::Throttled,
        FailureKind::Unavailable,
        FailureKind::Timeout,
    ];

    /// Description for users of the exit code.
    pub(crate) fn meaning(self) -> &'static str {
        match self {
            FailureKind::Error => "other failure",
            FailureKind::Usage => "invalid command line or input file",
            FailureKind::NotFound => "the named object does not exist",
            FailureKind::Conflict => "the state of the object does not allow it",
            FailureKind::Throttled => "rejected because of overload or lack of space; try later",
            FailureKind::Unavailable => "no server could answer; try later",
            FailureKind::Timeout => "timed out; a change may have happened",
        }
    }

    /// The process's exit code.
    pub(crate) fn exit_code(self) -> u8 {
        match self {
            FailureKind::Error => 1,
            FailureKind::Usage => 2,
            FailureKind::NotFound => 3,
            FailureKind::Conflict => 4,
            FailureKind::Throttled => 5,
            FailureKind::Unavailable => 6,
            FailureKind::Timeout => 7,
        }
    }

    /// The kind with this exit code, as defined for API errors in `proto/src/reason.rs`.
    pub(crate) fn from_exit_code(code: u8) -> Self {
        match code {
            2 => FailureKind::Usage,
            3 => FailureKind::NotFound,
            4 => FailureKind::Conflict,
            5 => FailureKind::Throttled,
            6 => FailureKind::Unavailable,
            7 => FailureKind::Timeout,
            _ => FailureKind::Error,
        }
    }
}

/// The list of exit codes shown below the commands in `--help`.
pub(crate) fn exit_codes() -> String {
    let codes =
        FailureKind::ALL.iter().map(|kind| format!("\n  {}  {}", kind.exit_code(), kind.meaning()));
    format!("Exit codes:\n  0  done{}", codes.collect::<String>())
}

/// A failed command.
#[derive(Debug, Serialize)]
pub(crate) struct Failure {
    kind: FailureKind,
    /// Stable reason code of the service, if the cause has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// The failed operation.
    what: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    why: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

impl Failure {
    /// A failure without a cause.
    pub(crate) fn new(kind: FailureKind, what: impl Into<String>) -> Self {
        Self { kind, reason: None, what: what.into(), why: Vec::new(), next: None }
    }

    /// A failure with all causes of `error`.
    pub(crate) fn caused_by(what: impl Into<String>, error: &anyhow::Error) -> Self {
        let mut failure = Self::new(FailureKind::Error, what);
        failure.why = error.chain().map(ToString::to_string).collect();
        failure
    }

    /// Adds the stable reason code of the service.
    pub(crate) fn with_reason(mut self, reason: impl Into<String>) -> Self {
        self.reason = Some(reason.into());
        self
    }

    /// Whether the failure has this reason.
    pub(crate) fn has_reason(&self, reason: Reason) -> bool {
        self.reason.as_deref() == Some(reason.text())
    }

    /// Adds one cause.
    pub(crate) fn because(mut self, why: impl std::fmt::Display) -> Self {
        self.why.push(why.to_string());
        self
    }

    /// Replaces all causes by this one.
    pub(crate) fn only_because(mut self, why: impl std::fmt::Display) -> Self {
        self.why = vec![why.to_string()];
        self
    }

    /// Whether a cause already contains this text.
    pub(crate) fn says(&self, why: &str) -> bool {
        self.why.iter().any(|said| said.contains(why))
    }

    /// Adds advice for the user.
    pub(crate) fn try_next(mut self, next: impl Into<String>) -> Self {
        self.next = Some(next.into());
        self
    }

    /// The outermost cause, for callers that handle the failure.
    pub(crate) fn outermost_cause(&self) -> String {
        self.why.first().cloned().unwrap_or_else(|| self.what.clone())
    }

    /// The innermost cause, for callers that handle the failure.
    pub(crate) fn innermost_cause(&self) -> String {
        self.why.last().cloned().unwrap_or_else(|| self.what.clone())
    }

    /// The kind, for callers that handle some failures.
    pub(crate) fn kind(&self) -> FailureKind {
        self.kind
    }

    /// Prints the failure to standard error and returns the exit code. In the machine formats it is
    /// one line of JSON, so that scripts can always parse it.
    pub(crate) fn report(&self, format: Format) -> ExitCode {
        let text = match format {
            Format::Table => self.to_string(),
            Format::Json | Format::Yaml => {
                serde_json::json!({ "error": self, "exit_code": self.kind.exit_code() }).to_string()
            }
        };
        // If standard error is closed, the failure cannot be reported.
        drop(writeln!(std::io::stderr(), "{text}"));
        ExitCode::from(self.kind.exit_code())
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "error: {}", self.what)?;
        if let Some(reason) = &self.reason {
            write!(f, " [{reason}]")?;
        }
        for why in &self.why {
            write!(f, "\n  why: {why}")?;
        }
        if let Some(next) = &self.next {
            write!(f, "\n  try: {next}")?;
        }
        Ok(())
    }
}

/// Prints a warning to standard error.
pub(crate) fn warn(line: &str) {
    // If standard error is closed, the warning is lost.
    drop(writeln!(std::io::stderr(), "warning: {line}"));
}

/// Prints a clap error in the format that the command line asks for, or the requested help or
/// version.
pub(crate) fn usage(error: &clap::Error) -> ExitCode {
    if error.use_stderr() {
        let words = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
        let format = format_in(&words.collect::<Vec<_>>());
        if format != Format::Table {
            return from_usage_error(error).report(format);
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

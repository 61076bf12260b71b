//! Error messages and exit codes of failed commands.
//!
//! A failure says what failed, why, and what to do next. Scripts depend on the exit codes, so a
//! kind never changes its number.

use std::sync::OnceLock;

pub use ashlar_env::printable::quoted;
use ashlar_proto::reason::{ApiError, ErrorReason, Reason};
use serde::Serialize;

/// Kinds of failure, each with its exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum FailureKind {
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
    pub const ALL: &[FailureKind] = &[
        FailureKind::Error,
        FailureKind::Usage,
        FailureKind::NotFound,
        FailureKind::Conflict,
        FailureKind::Throttled,
        FailureKind::Unavailable,
        FailureKind::Timeout,
    ];

    /// Description for users of the exit code.
    #[doc(hidden)]
    pub fn meaning(self) -> &'static str {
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
    pub fn exit_code(self) -> u8 {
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
    #[doc(hidden)]
    pub fn from_exit_code(code: u8) -> Self {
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

/// A failed operation.
#[derive(Debug, Serialize)]
pub struct Failure {
    kind: FailureKind,
    /// Stable reason code of the service, if the cause has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    /// The failed operation.
    what: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    why: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<Box<str>>,
    /// Finds the refused call in the logs of members.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) request_id: Option<Box<str>>,
    #[serde(skip)]
    pub(crate) refusal: Option<Box<ApiError>>,
    /// The member runs a release without the call.
    #[serde(skip)]
    pub(crate) is_unknown_call: bool,
}

impl Failure {
    /// A failure without a cause.
    pub fn new(kind: FailureKind, what: impl Into<String>) -> Self {
        Self {
            kind,
            reason: None,
            what: what.into(),
            why: Vec::new(),
            next: None,
            request_id: None,
            refusal: None,
            is_unknown_call: false,
        }
    }

    /// A failure with all causes of `error`.
    #[doc(hidden)]
    pub fn caused_by(what: impl Into<String>, error: &anyhow::Error) -> Self {
        let mut failure = Self::new(FailureKind::Error, what);
        failure.why = error.chain().map(ToString::to_string).collect();
        failure
    }

    /// Takes over the reason and causes of the failure with which another process has ended its log. That process may be
    /// of an earlier release, which reports them in no other way.
    #[doc(hidden)]
    pub fn caused_by_printed(mut self, log: &str) -> Self {
        let mut lines = log.lines().skip_while(|line| !line.starts_with("error: "));
        let reason = lines.next().and_then(|line| line.strip_suffix(']')?.rsplit_once('['));
        self.reason = reason.map(|(_, reason)| reason.to_owned());
        let causes = lines.map(str::trim).filter(|line| !line.starts_with("try: "));
        self.why.extend(causes.map(|line| line.trim_start_matches("why: ").to_owned()));
        self
    }

    /// Adds the stable reason code of the service.
    pub fn with_reason(mut self, reason: impl Into<String>) -> Self {
        self.reason = Some(reason.into());
        self
    }

    /// Whether the failure has this reason.
    pub fn has_reason(&self, reason: Reason) -> bool {
        self.reason.as_deref() == Some(reason.text())
    }

    /// The stable reason code of the service, if the cause has one.
    pub fn reason(&self) -> Option<&str> {
        self.reason.as_deref()
    }

    /// That code as a type; `None` also if it is newer than this library.
    pub fn exact_reason(&self) -> Option<ErrorReason> {
        self.reason().and_then(ErrorReason::from_text)
    }

    /// The control plane's refusal, if that is the cause: its invalid fields, quotas and time to wait.
    pub fn refusal(&self) -> Option<&ApiError> {
        self.refusal.as_deref()
    }

    /// One line, without the advice, which is for the command line.
    #[doc(hidden)]
    pub fn summary(&self) -> String {
        let mut line = self.what.clone();
        line.extend(self.reason.iter().map(|reason| format!(" [{reason}]")));
        line.extend(self.why.iter().map(|why| format!("; why: {why}")));
        line.extend(self.request_id.iter().map(|id| format!("; request: {id}")));
        line.replace("\n  ", "; ")
    }

    /// Adds one cause.
    pub fn because(mut self, why: impl std::fmt::Display) -> Self {
        self.why.push(why.to_string());
        self
    }

    /// Replaces all causes by this one.
    #[doc(hidden)]
    pub fn only_because(mut self, why: impl std::fmt::Display) -> Self {
        self.why = vec![why.to_string()];
        self
    }

    /// Whether a cause already contains this text.
    #[doc(hidden)]
    pub fn says(&self, why: &str) -> bool {
        self.why.iter().any(|said| said.contains(why))
    }

    /// Adds advice for the user.
    pub fn try_next(mut self, next: impl Into<String>) -> Self {
        self.next = Some(next.into().into());
        self
    }

    /// The outermost cause, for callers that handle the failure.
    #[doc(hidden)]
    pub fn outermost_cause(&self) -> String {
        self.why.first().cloned().unwrap_or_else(|| self.what.clone())
    }

    /// The innermost cause, for callers that handle the failure.
    #[doc(hidden)]
    pub fn innermost_cause(&self) -> String {
        self.why.last().cloned().unwrap_or_else(|| self.what.clone())
    }

    /// The kind, for callers that handle some failures.
    pub fn kind(&self) -> FailureKind {
        self.kind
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
        if let Some(id) = &self.request_id {
            write!(f, "\n  request: {id}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Failure {}

static WARN: OnceLock<fn(&str)> = OnceLock::new();

/// Sends this process's warnings to `warn` instead of the log. Only the first call has an effect.
pub fn redirect_warnings(warn: fn(&str)) {
    WARN.get_or_init(|| warn);
}

static INFORM: OnceLock<fn(&str)> = OnceLock::new();

/// Sends this process's lines of [`inform`] to a function instead of the log. Only the first call has an effect.
pub fn redirect_information(inform: fn(&str)) {
    INFORM.get_or_init(|| inform);
}

/// Says what the operation is waiting for. Unlike a warning, it reports no problem.
pub fn inform(line: &str) {
    INFORM.get().map_or_else(|| tracing::info!("{line}"), |inform| inform(line));
}

/// Reports a problem that does not fail the operation.
pub fn warn(line: &str) {
    WARN.get().map_or_else(
        || tracing::warn!(target: "ashlar_host::failure", "{line}"),
        |warn| warn(line),
    );
}

/// Whether a call has failed because the member runs a release without it.
#[must_use]
pub const fn is_unknown_call(failure: &Failure) -> bool {
    failure.is_unknown_call
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_failure_is_read_back_whatever_its_words_and_the_log_before_it() {
        let new = || Failure::new(FailureKind::Conflict, "attach volume db");
        let failure = new().with_reason("VOLUME_IN_USE").because("transport error: reset");
        let wanted = failure.to_string();
        let log = format!("WARN tcp connect error: refused\n{}\n", failure.try_next("--force"));
        assert_eq!(new().caused_by_printed(&log).to_string(), wanted);
    }
}

//! Filters of lists of volumes.
//!
//! ```text
//! filter  term { AND term }       state=in-use AND chunks=degraded AND name=db-*
//! term    field=value
//! ```
//!
//! A volume is listed if every term holds. An empty text filters nothing.

use crate::describe::HealthCounts;
use crate::state::VolumeRecord;
use alloc::borrow::ToOwned;
use alloc::string::String;
use alloc::vec::Vec;
use thiserror::Error;

/// Longest filter, in bytes.
pub const FILTER_BYTES_MAX: usize = 1_024;

/// What a filter can ask for, with the values that it can have.
const FIELDS: &str = "state (creating, available, in-use, reverting), attached (true, false), \
                      growing (true, false), chunks (whole, degraded, stuck: state of the worst \
                      chunk), name (may end with *)";

/// Why a filter cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum FilterError {
    /// Longer than [`FILTER_BYTES_MAX`].
    #[error("it is longer than {FILTER_BYTES_MAX} bytes")]
    TooLong,
    /// Not `field=value`.
    #[error("`{0}` is not a term; use field=value, with AND between terms")]
    NoTerm(String),
    /// An unknown field, or one that lists cannot be filtered by.
    #[error("unknown field `{0}`; the fields are {FIELDS}")]
    UnknownField(String),
    /// A value that the field cannot have.
    #[error("{field} cannot be `{value}`; expected {wanted}")]
    Value {
        /// The field.
        field: &'static str,
        /// What was written.
        value: String,
        /// The accepted values.
        wanted: &'static str,
    },
}

/// What a volume is doing, as it is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeState {
    /// Not every primary serves yet.
    Creating,
    /// Ready, not attached.
    Available,
    /// Attached.
    InUse,
    /// A revert has begun and not ended.
    Reverting,
}

impl VolumeState {
    /// The state of a volume.
    #[must_use]
    pub const fn of(volume: &VolumeRecord) -> Self {
        match (&volume.attachment, volume.ready) {
            (Some(_), _) => Self::InUse,
            (None, true) => Self::Available,
            (None, false) => Self::Creating,
        }
    }
}

/// The health of a volume's worst chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WorstHealth {
    Whole,
    Degraded,
    Stuck,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum FilterTerm {
    State(VolumeState),
    Attached(bool),
    Growing(bool),
    Chunks(WorstHealth),
    Name(String),
    NameBegins(String),
}

/// A parsed filter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter(Vec<FilterTerm>);

impl Filter {
    /// Parses a filter.
    ///
    /// # Errors
    /// What is wrong with it, and what is accepted instead.
    pub fn parse(text: &str) -> Result<Self, FilterError> {
        if text.len() > FILTER_BYTES_MAX {
            return Err(FilterError::TooLong);
        }
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        text.split(" AND ")
            .map(|term| FilterTerm::parse(term.trim()))
            .collect::<Result<_, _>>()
            .map(Self)
    }

    /// Whether it needs the health of chunks, which only a leader knows.
    #[must_use]
    pub fn needs_counts(&self) -> bool {
        self.0.iter().any(|term| matches!(term, FilterTerm::Chunks(_)))
    }

    /// Whether a volume with these properties matches.
    #[must_use]
    pub fn admits(
        &self,
        name: &str,
        state: VolumeState,
        grows: bool,
        counts: HealthCounts,
    ) -> bool {
        self.0.iter().all(|term| match term {
            FilterTerm::State(wanted) => state == *wanted,
            FilterTerm::Attached(wanted) => (state == VolumeState::InUse) == *wanted,
            FilterTerm::Growing(wanted) => grows == *wanted,
            FilterTerm::Chunks(wanted) => WorstHealth::of(counts) == *wanted,
            FilterTerm::Name(wanted) => name == wanted,
            FilterTerm::NameBegins(begin) => name.starts_with(begin.as_str()),
        })
    }
}

impl WorstHealth {
    const fn of(counts: HealthCounts) -> Self {
        match counts {
            HealthCounts { stuck: 1.., .. } => Self::Stuck,
            HealthCounts { degraded: 1.., .. } => Self::Degraded,
            HealthCounts { .. } => Self::Whole,
        }
    }
}

impl FilterTerm {
    fn parse(text: &str) -> Result<Self, FilterError> {
        let (field, value) =
            text.split_once('=').ok_or_else(|| FilterError::NoTerm(text.to_owned()))?;
        let (field, value) = (field.trim(), value.trim());
        let wrong = |field, wanted| FilterError::Value { field, value: value.to_owned(), wanted };
        let is = |field| match value {
            "true" => Ok(true),
            "false" => Ok(false),
            _ => Err(wrong(field, "true or false")),
        };
        Ok(match field {
            "state" => Self::State(match value {
                "creating" => VolumeState::Creating,
                "available" => VolumeState::Available,
                "in-use" => VolumeState::InUse,
                "reverting" => VolumeState::Reverting,
                _ => return Err(wrong("state", "creating, available, in-use or reverting")),
            }),
            "attached" => Self::Attached(is("attached")?),
            "growing" => Self::Growing(is("growing")?),
            "chunks" => Self::Chunks(match value {
                "whole" => WorstHealth::Whole,
                "degraded" => WorstHealth::Degraded,
                "stuck" => WorstHealth::Stuck,
                _ => return Err(wrong("chunks", "whole, degraded or stuck")),
            }),
            "name" => match value.split_once('*') {
                None => Self::Name(value.to_owned()),
                Some((begin, "")) => Self::NameBegins(begin.to_owned()),
                Some(_) => {
                    return Err(wrong("name", "a name, or a prefix followed by *"));
                }
            },
            other => return Err(FilterError::UnknownField(other.to_owned())),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    fn refused(text: &str) -> String {
        Filter::parse(text).unwrap_err().to_string()
    }

    #[test]
    fn what_is_no_filter_is_refused_with_what_can_be_written() {
        assert!(refused("state").contains("`state` is not a term"));
        assert!(refused("state=in-use chunks=whole").contains("creating, available, in-use or"));
        assert!(refused("colour=blue").contains("unknown field `colour`"));
        assert!(refused("colour=blue").contains("chunks (whole, degraded, stuck"));
        assert!(
            refused("attached=yes").contains("attached cannot be `yes`; expected true or false")
        );
        assert!(refused("name=a*b").contains("a prefix followed by *"));
        assert!(refused("state=in-use AND ").contains("is not a term"));
        assert_eq!(Filter::parse(&"x".repeat(2_000)), Err(FilterError::TooLong));
        assert_eq!(Filter::parse("  "), Ok(Filter::default()));
    }
}

//! What several commands print: failures, revisions, missing zones and watches. It knows no command.

pub(crate) mod consistency;
pub(crate) mod failure;
pub(crate) mod unreachable_zones;
pub(crate) mod watch;

/// A library's result, so that this crate may give it a table view.
#[derive(Debug, serde::Serialize)]
#[serde(transparent)]
pub(crate) struct ViewOf<T>(pub(crate) T);

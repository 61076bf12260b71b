//! How a command says which snapshot it has used, and from when.

use std::fmt;
use std::io::{self, Write};

use ashlar_cli_base::render::{Format, Renderer, date};
use ashlar_client::snapshot_name::short_name;
use ashlar_env::printable;
use ashlar_proto::v1;
use serde::Serialize;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct UsedSnapshot {
    id: String,
    /// What users type for the snapshot.
    name: String,
    local: bool,
    taken_unix_millis: u64,
}

impl From<&v1::Snapshot> for UsedSnapshot {
    fn from(snapshot: &v1::Snapshot) -> Self {
        Self {
            id: snapshot.id.clone(),
            name: short_name(snapshot),
            local: snapshot.local,
            taken_unix_millis: snapshot.taken_unix_millis,
        }
    }
}

impl fmt::Display for UsedSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.local { "local snapshot" } else { "backup" };
        write!(f, "the {kind} {} of {}", self.name, date(self.taken_unix_millis))
    }
}

impl UsedSnapshot {
    /// Names the snapshot on standard error, for a command whose standard output is data or a table.
    pub(crate) fn note(&self, output: &Renderer) {
        if output.format() == Format::Table {
            writeln!(io::stderr(), "using {}", printable::line(&self.to_string())).ok();
        }
    }
}

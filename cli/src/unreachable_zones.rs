//! Zones that did not answer a command about several zones; listed below the output.

use ashlar_proto::v1;
use serde::Serialize;

use crate::failure::Failure;

/// A zone that is missing from the output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct MissingZone {
    pub(crate) zone: String,
    pub(crate) cause: String,
}

impl MissingZone {
    /// A zone whose call ended in this failure.
    pub(crate) fn new(zone: &str, failure: &Failure) -> Self {
        Self { zone: zone.to_owned(), cause: failure.outermost_cause() }
    }

    /// Describes the missing zone.
    pub(crate) fn sentence(&self) -> String {
        format!("zone {} is missing: {}", self.zone, self.cause)
    }
}

/// Adds the zones that are not listed yet.
pub(crate) fn add(listed: &mut Vec<MissingZone>, more: &[v1::UnreachableZone]) {
    for missing in more {
        if listed.iter().all(|known| known.zone != missing.zone) {
            listed.push(MissingZone { zone: missing.zone.clone(), cause: missing.cause.clone() });
        }
    }
}

/// Appends a line for each missing zone to a table.
pub(crate) fn below(table: String, missing: &[MissingZone]) -> String {
    missing.iter().fold(table, |text, zone| format!("{text}\n{}", zone.sentence()))
}

/// Warns on standard error about missing zones.
pub(crate) fn warn(missing: &[v1::UnreachableZone]) {
    let mut zones = Vec::new();
    add(&mut zones, missing);
    for zone in zones {
        crate::failure::warn(&zone.sentence());
    }
}

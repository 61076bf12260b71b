//! The names by which a regional cell knows where its nodes and clients are (docs/use/regional.md).

use alloc::format;
use alloc::string::String;

/// The name of the cell, which is a zone to all calls.
pub const CELL: &str = "regional";
/// Begins the client name of an attachment that another standby may take over.
pub const STANDBY_PREFIX: &str = "standby on ";

const RACK_PREFIX: &str = "zone-";
const IN_ZONE: &str = " in zone ";

/// The rack label of the cell's nodes in a zone.
#[must_use]
pub fn rack_in(zone: &str) -> String {
    format!("{RACK_PREFIX}{zone}")
}

/// The zone that a rack label names.
#[must_use]
pub fn zone_of_rack(rack: &str) -> Option<&str> {
    rack.strip_prefix(RACK_PREFIX).filter(|zone| !zone.is_empty())
}

/// A client name that draws primaries to a zone.
#[must_use]
pub fn client_in(name: &str, zone: &str) -> String {
    format!("{name}{IN_ZONE}{zone}")
}

/// The zone that a client name names.
#[must_use]
pub fn zone_of_client(name: &str) -> Option<&str> {
    name.rsplit_once(IN_ZONE).map(|(_, zone)| zone)
}

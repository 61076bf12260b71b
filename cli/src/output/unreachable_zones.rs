//! Zones that did not answer a command about several zones; listed below the output.

pub(crate) use ashlar_admin::MissingZone;
use ashlar_proto::v1;

/// Adds the zones that are not listed yet.
pub(crate) fn add(listed: &mut Vec<MissingZone>, more: &[v1::UnreachableZone]) {
    for missing in more {
        if listed.iter().all(|known| known.zone != missing.zone) {
            listed.push(MissingZone::reported(missing));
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
        crate::output::failure::warn(&zone.sentence());
    }
}

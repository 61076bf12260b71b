//! Checks `cluster join --cell` before anything is changed.

use super::refusal;
use ashlar_admin::connect::{ZoneClient, client_token};
use ashlar_admin::{Failure, FailureKind};
use ashlar_proto::v1;
use ashlar_types::ZoneId;

/// The zone that gets this cell; `None` if it has it already. Without a name, it is the zone of the members asked.
pub(super) fn zone_of_new(
    control: &ZoneClient,
    zone: Option<ZoneId>,
    cell: ZoneId,
) -> Result<Option<String>, Failure> {
    let region = control.zones()?.with_cells();
    let zone_of = |cell: &str| region.zones.iter().find(|one| one.name == cell).map(v1::Zone::zone);
    let (named, cell) = (zone.map(|zone| zone.to_string()), cell.to_string());
    let zone = named.as_deref().or(zone_of(&region.zone)).unwrap_or_default();
    match zone_of(&cell) {
        _ if zone_of(zone) != Some(zone) => {
            Err(refusal(FailureKind::NotFound, format!("there is no zone {zone}")))
        }
        Some(its) if its == zone => Ok(None),
        Some(its) => {
            Err(refusal(FailureKind::Conflict, format!("the name {cell} belongs to zone {its}")))
        }
        None => {
            let request = v1::RegisterZoneRequest {
                zone: zone.into(),
                other: cell,
                as_cell: true,
                dry_run: true,
                client_token: client_token(),
                ..Default::default()
            };
            if control
                .ask(
                    "get the status",
                    &v1::GetStatusRequest { zone: zone.into(), ..Default::default() },
                )?
                .feature_level
                < 4
            {
                return Err(refusal(FailureKind::Conflict, "cells need feature level 4")
                    .try_next("`ashlar upgrade status`"));
            }
            control.ask("add a cell", &request).map(|_| Some(request.zone))
        }
    }
}

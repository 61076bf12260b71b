//! `ashlar controlplane resume`: ends the hold after a rescue, and lists what then happens.

use ashlar_admin::Failure;
use ashlar_cli_base::connect::{ZoneClient, client_token};
use ashlar_cli_base::render::Show;
use ashlar_proto::v1;
use serde::Serialize;

pub(super) fn run(
    control: &ZoneClient,
    zone: String,
    dry_run: bool,
) -> Result<ResumeView, Failure> {
    let request = v1::ResumeZoneRequest { zone, client_token: client_token(), dry_run };
    let v1::ResumeZoneResponse { was_on_hold, released, revision } =
        control.ask("resume the zone", &request)?;
    Ok(ResumeView { zone: revision.unwrap_or_default().zone, was_on_hold, released, dry_run })
}

#[derive(Debug, Serialize)]
pub(super) struct ResumeView {
    zone: String,
    was_on_hold: bool,
    released: Vec<String>,
    dry_run: bool,
}

impl Show for ResumeView {
    fn table(&self) -> String {
        let zone = &self.zone;
        let first = match (self.was_on_hold, self.dry_run) {
            (false, _) => return format!("zone {zone} is not on hold"),
            (true, true) => format!("dry run: zone {zone} would be resumed"),
            (true, false) => format!("zone {zone} is resumed"),
        };
        match self.released.is_empty() {
            true => format!("{first}; nothing is waiting for that"),
            false => format!("{first}, and then:\n  {}", self.released.join("\n  ")),
        }
    }
}

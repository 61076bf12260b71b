//! `ashlar zone isolate` and `rejoin`. Every zone keeps its own record, so the isolated one need not answer.

use ashlar_admin::Failure;
use ashlar_cli_base::connect::{ZoneClient, block_on};
use ashlar_cli_base::render::{Renderer, Show};
use serde::Serialize;

use crate::commands::throttle::ThrottleTerms;

pub(super) fn isolate(
    control: ZoneClient,
    zone: String,
    terms: &ThrottleTerms,
    output: &Renderer,
) -> Result<(), Failure> {
    let recorded_in = block_on(control.admin().isolate(&zone, terms.of_isolation()))?;
    output.show(&IsolationView { zone, isolated: true, recorded_in, dry_run: terms.dry_run })
}

pub(super) fn rejoin(
    control: ZoneClient,
    zone: String,
    dry_run: bool,
    output: &Renderer,
) -> Result<(), Failure> {
    let recorded_in = block_on(control.admin().rejoin(&zone, dry_run))?;
    output.show(&IsolationView { zone, isolated: false, recorded_in, dry_run })
}

#[derive(Debug, Serialize)]
struct IsolationView {
    zone: String,
    isolated: bool,
    recorded_in: Vec<String>,
    dry_run: bool,
}

impl Show for IsolationView {
    fn table(&self) -> String {
        let zone = &self.zone;
        match (self.isolated, self.dry_run) {
            (true, true) => format!("dry run: zone {zone} would be isolated"),
            (false, true) => format!("dry run: zone {zone} would rejoin the region"),
            (true, false) => format!(
                "zone {zone} is isolated, and its volumes keep working\nnext: `ashlar throttle list` shows when that \
                 expires; `ashlar zone rejoin {zone}` ends it"
            ),
            (false, false) => format!("zone {zone} has rejoined the region"),
        }
    }
}

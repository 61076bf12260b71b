//! `ashlar zone isolate` and `rejoin`. Every zone keeps its own record, so the isolated one need not answer.

use ashlar_proto::v1;
use serde::Serialize;

use crate::connect::{ZoneClient, client_token};
use crate::failure::{Failure, FailureKind};
use crate::render::{Renderer, Show};
use crate::throttle::{ThrottleTerms, ask_all};

pub(super) fn isolate(
    control: ZoneClient,
    zone: String,
    terms: &ThrottleTerms,
    output: &Renderer,
) -> Result<(), Failure> {
    let throttle =
        v1::Throttle { class: "regional".to_owned(), to_zone: zone.clone(), ..Default::default() };
    let view =
        IsolationView { zone, isolated: true, recorded_in: Vec::new(), dry_run: terms.dry_run };
    record(control, view, |at| terms.request(at, throttle.clone()), output)
}

pub(super) fn rejoin(
    control: ZoneClient,
    zone: String,
    dry_run: bool,
    output: &Renderer,
) -> Result<(), Failure> {
    let ids = vec![format!("class=regional,zone={zone}")];
    let request = |zone| v1::ClearThrottlesRequest {
        zone,
        ids: ids.clone(),
        client_token: client_token(),
        dry_run,
    };
    record(
        control,
        IsolationView { zone, isolated: false, recorded_in: Vec::new(), dry_run },
        request,
        output,
    )
}

fn record<R: ashlar_proto::rpc::Rpc>(
    control: ZoneClient,
    mut view: IsolationView,
    request: impl Fn(String) -> R,
    output: &Renderer,
) -> Result<(), Failure> {
    let what = format!(
        "{} the isolation of zone {}",
        if view.isolated { "record" } else { "end" },
        view.zone
    );
    let control = control.nearest_first(None)?;
    if control.zones()?.zones.iter().all(|zone| zone.name != view.zone) {
        return Err(Failure::new(FailureKind::NotFound, what)
            .because("no such zone")
            .try_next("ashlar zone list"));
    }
    for (zone, answer) in ask_all(&control, &what, request)? {
        if answer.is_some() {
            view.recorded_in.push(zone);
        } else if zone != view.zone || !view.isolated {
            return Err(Failure::new(FailureKind::Unavailable, what)
                .because(format!("zone {zone} has not confirmed it; it applies in those that have"))
                .try_next("the same command, when that zone answers"));
        }
    }
    output.show(&view)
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

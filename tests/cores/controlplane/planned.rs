//! Turns for network changes, and the faults of drills.

use super::*;
use ashlar_controlplane_core::state::config::ConfigRecord;
use ashlar_controlplane_core::state::drill::{FAULT_SECONDS_MAX, FaultRecord};
use ashlar_controlplane_core::state::network_turn::TurnRecord;

pub(super) fn setting(key: &str, value: &str) -> ZoneAction {
    let change = ConfigRecord { key: key.into(), value: Some(value.into()), ..Default::default() };
    ZoneAction::SetConfig { token: None, change }
}

#[test]
fn one_host_changes_at_a_time_and_harm_or_silence_stops_the_others() {
    let mut state = Zone::new().state;
    let start = state.clock_millis();
    let mut step = |at, change, lasts: Option<u64>, harm: &str| {
        let next = TurnRecord {
            change,
            until_millis: lasts.map(|it| start + at + it),
            harm: harm.into(),
            ..Default::default()
        };
        state.apply(&ZoneCommand {
            at_millis: start + at,
            action: ZoneAction::StageNetworkChange { token: None, next },
        });
        (state.network_turn().change, state.network_turn().stopped(start + at).is_some())
    };
    assert_eq!(step(0, 1, Some(10), ""), (1, false));
    for (change, lasts) in [(2, Some(10)), (2, None), (0, None)] {
        assert_eq!(step(1, change, lasts, ""), (1, false), "nobody else takes or ends the turn");
    }
    step(2, 1, None, "");
    assert_eq!(step(3, 2, Some(10), ""), (2, false));
    assert_eq!(
        [step(13, 3, Some(10), ""), step(13, 2, None, "")],
        [(2, true); 2],
        "it is too late"
    );
    assert_eq!(step(14, 0, None, ""), (0, false));
    step(15, 3, Some(10), "");
    assert_eq!([step(16, 3, None, "harm"), step(99, 4, Some(10), "")], [(3, true); 2]);
}

#[test]
fn a_fault_holds_only_while_it_is_allowed_and_a_claim_covers_no_later_order() {
    let mut zone = Zone::new();
    let until_millis = zone.state.clock_millis() + 1_000_000;
    let order =
        FaultRecord { process: "node-1".into(), kind: 2, until_millis, ..Default::default() };
    let change =
        |fault: &FaultRecord| ZoneAction::ChangeFault { token: None, fault: fault.clone() };
    let held = |zone: &Zone| zone.state.faults(0).next().cloned();
    zone.apply(change(&order));
    assert_eq!(held(&zone), None);
    zone.apply(setting(FAULT_SECONDS_MAX, "60"));
    let claim = FaultRecord { is_claimed: true, ..held(&zone).unwrap() };
    zone.apply(change(&claim));
    assert!(held(&zone).unwrap().is_claimed);
    zone.apply(change(&order));
    zone.apply(change(&claim));
    assert!(!held(&zone).unwrap().is_claimed);
    assert_eq!(zone.state.faults(until_millis).count(), 0);
}

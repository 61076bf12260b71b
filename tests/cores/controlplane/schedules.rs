//! Copies of schedules, paused kinds of operations, and their maximum age.

use super::planned::setting;
use super::*;
use ashlar_controlplane_core::state::operation::{OperationChange, OperationEvent, OperationStage};
use ashlar_controlplane_core::state::schedule::ScheduleRecord;
use ashlar_controlplane_core::state::schedule::copies::CopyRecord;
use ashlar_controlplane_core::state::throttle::ThrottleRecord;

/// Every step that a worker gets succeeds.
fn run(state: &mut ZoneState, seconds: u64) {
    for at_millis in
        (state.clock_millis() + 1_000..).step_by(1_000).take(seconds.try_into().unwrap())
    {
        for action in state
            .due_by_time(at_millis)
            .into_iter()
            .chain([ZoneAction::MarkReady { volumes: vec![] }])
        {
            state.apply(&ZoneCommand { at_millis, action }).answer.unwrap();
        }
        while let Some(due) = state.next_operation(at_millis, |_| true).cloned() {
            for event in [OperationEvent::Claim, OperationEvent::Done] {
                let change = OperationChange {
                    attempt: due.attempt + 1,
                    ..OperationChange::of(event, due.number)
                };
                state.apply(&ZoneCommand {
                    at_millis,
                    action: ZoneAction::Operate { token: None, change },
                });
            }
        }
    }
}

#[test]
fn a_paused_copy_delays_no_snapshot_piles_nothing_up_and_is_reported() {
    let mut zone = Zone::with_volume();
    zone.apply(ZoneAction::RaiseLevel { to: 4.into() });
    let copy = Some(CopyRecord { to: "far".into(), age_max_millis: 20_000, ..Default::default() });
    let set = Some(ScheduleRecord {
        name: "all".into(),
        interval_millis: 5_000,
        is_default: true,
        copy,
        ..Default::default()
    });
    let expires_millis = zone.state.clock_millis() + 150_000;
    let pause = Some(ThrottleRecord {
        class: "snapshot-copy".into(),
        expires_millis,
        ..Default::default()
    });
    zone.apply(ZoneAction::Schedule { token: None, name: "all".into(), set });
    zone.apply(ZoneAction::Throttle { token: None, clear: vec![], set: pause });
    zone.apply(setting("operations.age_max_seconds.snapshot-copy", "90"));
    let mut after = |seconds| {
        run(&mut zone.state, seconds);
        let (state, now) = (&zone.state, zone.state.clock_millis());
        let schedule = state.schedule("all").unwrap();
        assert_eq!(state.overdue_millis(schedule, now), None);
        let open: Vec<_> =
            state.operations().filter(|one| !one.is_finished()).map(|one| one.stage()).collect();
        (open, state.copy_overdue_millis(schedule, now).is_some())
    };
    assert_eq!(after(80), (vec![OperationStage::Pending], true));
    assert_eq!(after(15), (vec![OperationStage::DeadLetter], true));
    assert_eq!(after(20), (vec![OperationStage::Pending], true), "a redrive renews its age");
    assert_eq!(after(60), (vec![], false));
}

//! Schedules with copies, times of day and local snapshots; paused kinds of operations, and their maximum age.

use super::planned::setting;
use super::*;
use ashlar_controlplane_core::state::layers::{LayerChange, LayerEvent};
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

#[test]
fn a_time_of_day_holds_from_the_first_snapshot_and_after_a_late_one() {
    const HOUR: u64 = 3_600_000;
    let next = |every: u64, created: u64, last: u64| {
        let schedule = ScheduleRecord {
            interval_millis: every * HOUR,
            time_of_day_millis: Some(2 * HOUR),
            succeeded_millis: created * HOUR,
            last_millis: last * HOUR,
            ..Default::default()
        };
        schedule.next_millis() / HOUR
    };
    assert_eq!([next(24, 1, 0), next(24, 3, 0), next(168, 3, 0), next(6, 3, 0)], [2, 26, 26, 8]);
    assert_eq!([next(24, 1, 2), next(168, 1, 2), next(6, 1, 20)], [26, 170, 26]);
    assert_eq!([next(24, 1, 25), next(6, 1, 13)], [26, 14], "after late snapshots");
}

#[test]
fn a_local_schedule_deletes_only_its_own_snapshots_and_none_during_a_revert() {
    let mut zone = Zone::with_volume();
    zone.apply(ZoneAction::RaiseLevel { to: 5.into() });
    let id = volume_id(1);
    let set = Some(ScheduleRecord {
        name: "s".into(),
        volumes: vec![id.to_string()],
        interval_millis: 1_000,
        keep: 2,
        is_local: true,
        ..Default::default()
    });
    zone.apply(ZoneAction::Schedule { token: None, name: "s".into(), set }).answer.unwrap();
    assert_eq!(zone.state.due_by_time(u64::MAX / 2), [], "it needs no worker");
    let mut take = |number, schedule: &str, revert_to| {
        let total_bytes = zone.state.visible_bytes(&[id]);
        for event in [LayerEvent::Begin, LayerEvent::Commit] {
            let change = LayerChange {
                schedule: schedule.into(),
                revert_to,
                total_bytes,
                ..LayerChange::of(event, number)
            };
            zone.apply(ZoneAction::ChangeLayers { token: None, volumes: vec![id], change });
        }
        zone.state.layers(id).unwrap().snapshots.iter().map(|one| one.number).collect::<Vec<_>>()
    };
    take(2, "", None);
    take(3, "other", None);
    take(4, "s", None);
    assert_eq!(take(5, "s", None), [2, 3, 4, 5]);
    assert_eq!(take(6, "s", None), [2, 3, 5, 6]);
    assert_eq!(take(7, "", Some(5)), [2, 3, 5, 6, 7]);
    assert_eq!(take(8, "s", None), [2, 3, 5, 6, 7], "the revert still needs snapshot 5");
}

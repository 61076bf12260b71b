//! The ceilings of a project, its shares of the zone's tables, and its reservation.

use super::*;
use ashlar_controlplane_core::place::ZoneSpace;
use ashlar_controlplane_core::state::modify::VolumeChange;
use ashlar_controlplane_core::state::operation::kinds::SNAPSHOT_CREATE;
use ashlar_controlplane_core::state::operation::{OperationChange, OperationEvent};
use ashlar_controlplane_core::state::projects::{ProjectChange, QuotaRecord, ReservationStep};
use ashlar_controlplane_core::state::schedule::ScheduleRecord;
use ashlar_controlplane_core::state::settings::SettingChange;

/// A zone at this feature level, with the volume `shop.db`.
fn shop(level: u32) -> Zone {
    let mut zone = Zone::new();
    zone.apply(ZoneAction::RaiseLevel { to: level.into() }).answer.unwrap();
    zone.create(None, "shop.db").unwrap();
    zone
}

fn configure(zone: &mut Zone, change: ProjectChange) {
    let project = Some(ProjectChange { name: "shop".into(), ..change });
    let change = SettingChange { project, ..Default::default() };
    zone.apply(ZoneAction::Configure { token: None, change }).answer.unwrap();
}

fn set_quota(zone: &mut Zone, quota: QuotaRecord) {
    configure(zone, ProjectChange { quota: Some(quota), ..Default::default() });
}

fn modify(zone: &mut Zone, change: VolumeChange) -> bool {
    zone.apply(ZoneAction::ModifyVolume { token: None, volume: volume_id(1), change })
        .answer
        .is_ok()
}

/// How many are accepted until one is refused. The checks of [`Zone::apply`] would take too long.
fn fill(zone: &mut Zone, action: impl Fn(u32) -> ZoneAction) -> usize {
    let commands = (0..2_000).map(|number| ZoneCommand { at_millis: 0, action: action(number) });
    commands.take_while(|command| zone.state.apply(command).answer.is_ok()).count()
}

fn schedules(zone: &mut Zone, project: &str) -> usize {
    fill(zone, |number| {
        let name = format!("{project}.{number}");
        let set = Some(ScheduleRecord { name: name.clone(), ..Default::default() });
        ZoneAction::Schedule { token: None, name, set }
    })
}

fn start(text: String) -> ZoneAction {
    let change = OperationChange { kind: SNAPSHOT_CREATE.into(), text, ..Default::default() };
    ZoneAction::Operate { token: None, change }
}

#[test]
fn a_project_gets_half_of_the_schedules_that_others_leave_or_its_quota() {
    let mut zone = shop(4);
    assert_eq!(["shop", "bank"].map(|project| schedules(&mut zone, project)), [128, 64]);
    set_quota(&mut zone, QuotaRecord { schedules: Some(130), ..Default::default() });
    assert_eq!(schedules(&mut zone, "shop"), 130, "those that exist can still be changed");
    assert_eq!(schedules(&mut shop(3), "shop"), 256, "as the previous release applies them");
}

#[test]
fn a_project_leaves_room_for_the_operations_of_others_however_it_names_its_own() {
    let mut zone = shop(4);
    assert_eq!(fill(&mut zone, |number| start(format!("shop.db ({number})"))), 500);
    let id = volume_id(1).to_string();
    for subject in [format!("{id} to elsewhere"), format!("{}-1", id.replace("vol-", "snap-"))] {
        assert!(zone.apply(start(subject)).answer.is_err());
    }
    zone.apply(start("bank.db".into())).answer.unwrap();
}

#[test]
fn projects_take_turns_at_the_workers_and_none_takes_the_last_place() {
    let claim = |zone: &mut Zone| {
        let next = zone.state.next_operation(u64::MAX, |_| true)?.clone();
        let change = OperationChange {
            attempt: 1,
            ..OperationChange::of(OperationEvent::Claim, next.number)
        };
        zone.apply(ZoneAction::Operate { token: None, change }).answer.unwrap();
        next.subject.chars().next()
    };
    let mut zone = shop(4);
    for subject in (0..9).map(|number| format!("shop.{number}")).chain(["bank.db".into()]) {
        zone.apply(start(subject)).answer.unwrap();
    }
    assert_eq!((0..9).filter_map(|_| claim(&mut zone)).collect::<String>(), "sbsssss");
    zone.apply(start("mail.db".into())).answer.unwrap();
    assert_eq!(claim(&mut zone), Some('m'));
}

#[test]
fn no_volume_of_a_project_is_faster_than_its_ceiling() {
    let mut zone = shop(4);
    let iops = |zone: &Zone, volume| zone.state.limits_for_nodes(volume_id(volume)).unwrap().iops;
    set_quota(&mut zone, QuotaRecord { iops: Some(500), ..Default::default() });
    zone.create(None, "shop.new").unwrap();
    zone.create(None, "bank.db").unwrap();
    assert_eq!([1, 2, 3].map(|volume| iops(&zone, volume)), [500, 500, 0]);
    for (own, holds) in [(200, 200), (0, 500), (900, 500)] {
        assert!(modify(&mut zone, VolumeChange { iops: Some(own), ..Default::default() }));
        assert_eq!(iops(&zone, 1), holds);
    }
    set_quota(&mut zone, QuotaRecord::default());
    assert_eq!([1, 2].map(|volume| iops(&zone, volume)), [900, 0]);
}

#[test]
fn no_volume_of_a_project_gets_more_replicas_than_its_ceiling() {
    let mut zone = shop(4);
    set_quota(&mut zone, QuotaRecord { copies: Some(1), ..Default::default() });
    assert!(matches!(zone.create(None, "shop.new"), Err(CommandRefusal::Quota { .. })));
    let changes = [4, 2].map(|copies| VolumeChange { copies: Some(copies), ..Default::default() });
    assert_eq!(changes.map(|change| modify(&mut zone, change)), [false, true]);
}

#[test]
fn a_reservation_has_only_the_throughput_that_was_provisioned() {
    let mut zone = shop(4);
    let mut step = |step: ReservationStep, space_units| {
        let (units, step) = (Some(5), step.into());
        configure(&mut zone, ProjectChange { units, space_units, step, ..Default::default() });
        let (record, told) =
            (zone.state.project("shop").unwrap(), zone.state.limits_for_nodes(volume_id(1)));
        (record.provisioned, told.unwrap().reserved_units, record.is_pending())
    };
    assert_eq!(step(ReservationStep::None, 5), (0, 0, true));
    assert_eq!(step(ReservationStep::Provision, 5), (5, 0, false));
    assert_eq!(step(ReservationStep::None, 0), (5, 0, true));
    assert_eq!(step(ReservationStep::Provision, 5), (5, 0, true), "a step for the earlier wish");
    assert_eq!(step(ReservationStep::Provision, 0), (5, 5, false));
    assert_eq!(step(ReservationStep::None, 3), (5, 2, false));
}

#[test]
fn two_nodes_keep_their_part_of_a_reservation_for_three() {
    let zone = Zone::of((1..=2).map(record));
    let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
    let space = ZoneSpace::of(&zone.state, &zone.seen, &verdicts);
    let before = space.totals().left;
    assert_eq!(before - space.holding(256 << 20).totals().left, 512 << 20);
}

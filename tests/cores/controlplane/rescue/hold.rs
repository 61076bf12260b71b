//! The hold after a rescue.

use super::*;
use ashlar_controlplane_core::state::modify::VolumeChange;
use ashlar_controlplane_core::state::mutes::MuteRecord;
use ashlar_controlplane_core::state::operation::{OperationChange, OperationEvent, OperationWait};
use ashlar_controlplane_core::state::schedule::ScheduleRecord;
use ashlar_controlplane_core::state::settings::SettingChange;

const LATER: u64 = u64::MAX / 2;

pub(super) fn recycle(zone: &mut Zone) {
    let recycle = ZoneAction::RecycleVolume { token: None, volume: volume_id(1), force: false };
    zone.apply(recycle).answer.unwrap();
}

pub(super) fn undelete(zone: &mut Zone) {
    let undelete =
        ZoneAction::UndeleteVolume { token: None, volume: volume_id(1), name: "v".into() };
    zone.apply(undelete).answer.unwrap();
}

pub(super) fn set_copies(zone: &mut Zone, copies: u32) {
    let change = VolumeChange { copies: Some(copies), ..Default::default() };
    zone.apply(ZoneAction::ModifyVolume { token: None, volume: volume_id(1), change });
}

pub(super) fn resume(zone: &mut Zone) {
    let change = SettingChange { resume: true, ..Default::default() };
    zone.apply(ZoneAction::Configure { token: None, change }).answer.unwrap();
    assert!(!zone.state.is_on_hold() && zone.state.held_work(LATER).is_empty());
}

fn heard(level: u32, known: impl FnOnce(&mut Zone)) -> Zone {
    let mut rescued = Rescued::at(level, known, nothing);
    rescued.hear_all();
    rescued.zone
}

fn start(zone: &mut Zone, kind: &str) {
    let (kind, text) = (kind.into(), "v".into());
    let change = OperationChange { kind, text, ..Default::default() };
    zone.apply(ZoneAction::Operate { token: None, change }).answer.unwrap();
}

fn waits(zone: &Zone) -> Vec<Option<OperationWait>> {
    zone.state.pending_operations(LATER).map(|(_, wait)| wait).collect()
}

#[test]
fn the_bin_is_not_emptied_before_the_zone_is_resumed_even_across_an_upgrade() {
    let mut zone = heard(3, recycle);
    zone.apply(ZoneAction::RaiseLevel { to: 4.into() });
    assert_eq!(zone.state.due_by_time(LATER), []);
    assert!(zone.state.held_work(LATER)[0].contains("is purged"));
    resume(&mut zone);
    let purge = ZoneAction::PurgeVolume { token: None, volume: volume_id(1) };
    assert_eq!(zone.state.due_by_time(LATER), [purge]);
}

#[test]
fn a_later_generation_takes_a_volume_out_of_the_bin_without_any_descriptor() {
    let mut rescued = Rescued::at(3, recycle, |zone| {
        undelete(zone);
        zone.attach("a client", false).unwrap();
    });
    rescued.described.clear();
    resume(&mut rescued.zone);
    assert_eq!(rescued.zone.state.due_by_time(LATER), [], "the nodes have not spoken");
    rescued.hear_all();
    let undelete =
        ZoneAction::UndeleteVolume { token: None, volume: volume_id(1), name: "v".into() };
    assert_eq!(rescued.zone.state.due_by_time(LATER), [undelete]);
}

#[test]
fn schedules_wait_and_their_unfinished_snapshots_never_apply_the_old_retention() {
    let mut zone = heard(4, |zone| {
        let (name, volumes) = (String::from("s"), vec![volume_id(1).to_string()]);
        let set = ScheduleRecord { name: name.clone(), volumes, keep: 1, ..Default::default() };
        zone.apply(ZoneAction::Schedule { token: None, name, set: Some(set) }).answer.unwrap();
        zone.apply(ZoneAction::RunSchedules {});
        assert_eq!(waits(zone), [None]);
    });
    assert_eq!(zone.state.due_by_time(LATER), []);
    resume(&mut zone);
    assert_eq!(waits(&zone), []);
    assert_eq!(zone.state.due_by_time(LATER), [ZoneAction::RunSchedules {}]);
}

#[test]
fn an_old_operation_waits_and_a_new_one_on_its_subject_passes_it() {
    let claim = |zone: &mut Zone, attempt| {
        let number = zone.state.operations().next().unwrap().number;
        let change =
            OperationChange { attempt, ..OperationChange::of(OperationEvent::Claim, number) };
        zone.apply(ZoneAction::Operate { token: None, change }).answer != Ok(CommandResult::Done {})
    };
    let mut zone = heard(4, |zone| {
        start(zone, "snapshot-copy");
        assert!(claim(zone, 1));
    });
    start(&mut zone, "snapshot-copy");
    assert_eq!(waits(&zone), [Some(OperationWait::Hold), None]);
    assert_eq!((claim(&mut zone, 2), zone.state.held_work(LATER).len()), (false, 1));
    resume(&mut zone);
    assert!(claim(&mut zone, 2));
}

#[test]
fn an_unfinished_snapshot_is_neither_taken_again_nor_undone() {
    let mut zone = heard(4, |zone| start(zone, "snapshot-create"));
    resume(&mut zone);
    let old = zone.state.operations().next().unwrap().clone();
    assert!(!old.is_finished() && waits(&zone).is_empty(), "it is a dead letter");
    let change = OperationChange::of(OperationEvent::Discard, old.number);
    zone.apply(ZoneAction::Operate { token: None, change }).answer.unwrap();
    assert!(zone.state.operation(old.number).unwrap().is_finished());
}

#[test]
fn an_old_change_to_one_replica_waits() {
    let mut zone = heard(4, |zone| {
        set_copies(zone, 1);
        for index in 0..4 {
            let replica = zone.config(index).secondaries().next().unwrap();
            zone.change(index, ChangeKind::Release { replica }).unwrap();
            zone.change(index, ChangeKind::Retire { replica }).unwrap();
            zone.apply(ZoneAction::Forget { replicas: [(chunk(index), replica)].into() });
        }
    });
    assert_eq!((zone.state.due_for_second_step().count(), zone.state.held_work(0).len()), (0, 1));
    resume(&mut zone);
    assert_eq!(zone.state.due_for_second_step().count(), 1);
}

#[test]
fn an_old_drain_moves_nothing() {
    let mut zone = heard(4, |zone| drop(drain::mark(zone, 1, false).unwrap()));
    zone.run(5_000);
    for index in 0..4 {
        zone.config(index).in_sync.into_iter().for_each(|one| zone.report_working(index, one));
    }
    assert_eq!((zone.plan().moves, zone.state.held_work(0)), (0, vec!["node-1 is drained".into()]));
    resume(&mut zone);
    assert!(zone.plan().moves > 0);
}

#[test]
fn old_mutes_hide_nothing_and_a_zone_that_cannot_be_resumed_is_not_held() {
    let mute = MuteRecord { code: "ZONE_ROOM".into(), expires_millis: LATER, ..Default::default() };
    let zone = heard(3, |zone| drop(zone.apply(ZoneAction::Mute { token: None, mute })));
    assert_eq!((zone.state.mutes(0).count(), zone.state.is_on_hold()), (0, true));
    assert!(!heard(2, nothing).state.is_on_hold());
}

#[test]
fn a_chunk_that_its_nodes_have_erased_or_lost_waits_for_others_until_an_operator_gives_it_up() {
    let give_up = |zone: &mut Zone| zone.seen.inquiry.give_up(volume_id(1));
    for (fenced, agree) in [(&[][..], resume as fn(&mut Zone)), (&[1, 2, 3, 4], give_up)] {
        let mut zone = Zone::with_volume();
        zone.apply(ZoneAction::RaiseLevel { to: 4.into() });
        let mut rescued = Rescued::of(zone, fenced, nothing);
        rescued.newest.clear();
        rescued.hear_all();
        assert!(!rescued.is_settled());
        assert_eq!(rescued.zone.seen.inquiry.vanished_volumes(), [volume_id(1)].into());
        agree(&mut rescued.zone);
        rescued.settle();
        assert!(rescued.is_settled());
    }
}

//! The rules of a revert from the repository, and which undos a revert deletes.

use super::*;
use ashlar_controlplane_core::state::apply::{CommandRefusal, CommandResult};
use ashlar_controlplane_core::state::layers::reverts::{RevertChange, RevertEvent, RevertStart};
use ashlar_controlplane_core::state::layers::{LayerChange, LayerEvent};
use ashlar_controlplane_core::state::operation::{OperationChange, OperationEvent, OperationStage};
use ashlar_controlplane_core::state::rescue::{RescueDeclaration, SettledChunk};

const DAY: u64 = 24 * 3_600_000;

struct RevertedZone(Zone);

impl RevertedZone {
    fn new() -> Self {
        let mut zone = Zone::new();
        balance::fill(&mut zone, 2, 64 * MIB, None);
        let mut zone = Self(zone);
        zone.0.apply(ZoneAction::Detach {
            token: None,
            volume: volume_id(1),
            generation: Generation(0),
            force: true,
        });
        zone
    }

    fn generation(&self) -> u64 {
        self.0.state.volume(volume_id(1)).unwrap().generation.0
    }

    fn start(&self, source: &str) -> RevertStart {
        let (source, subject) = (source.to_owned(), source.to_owned());
        RevertStart { source, subject, parameters: Vec::new(), generation: self.generation() }
    }

    fn change_layers(
        &mut self,
        event: LayerEvent,
        change: &LayerChange,
    ) -> Result<CommandResult, CommandRefusal> {
        let change = LayerChange { event: event.into(), total_bytes: 128 * MIB, ..change.clone() };
        self.0
            .apply(ZoneAction::ChangeLayers { token: None, volumes: vec![volume_id(1)], change })
            .answer
    }

    /// Begins and records a snapshot. Returns the number in the answer.
    fn take(&mut self, change: &LayerChange) -> Result<u64, CommandRefusal> {
        self.change_layers(LayerEvent::Begin, change)?;
        let answer = self.change_layers(LayerEvent::Commit, change)?;
        let CommandResult::Operation { number } = answer else { panic!("{answer:?}") };
        Ok(number)
    }

    /// Begins a revert with the undo `number`, and returns its operation.
    fn begin(&mut self, number: u64) -> u64 {
        let starts_revert = Some(self.start("first"));
        self.take(&LayerChange { number, is_undo: true, starts_revert, ..Default::default() })
            .unwrap()
    }

    fn revert_locally(
        &mut self,
        number: u64,
        to: u64,
        ends_revert: Option<u64>,
    ) -> Result<(), CommandRefusal> {
        self.take(&LayerChange {
            number,
            revert_to: Some(to),
            is_undo: true,
            ends_revert,
            ..Default::default()
        })?;
        let followed = LayerChange::of(LayerEvent::Reverted, self.generation());
        self.change_layers(LayerEvent::Reverted, &followed).map(drop)
    }

    fn step(&mut self, change: RevertChange) -> Result<CommandResult, CommandRefusal> {
        self.0.apply(ZoneAction::ChangeRevert { token: None, volume: volume_id(1), change }).answer
    }

    fn finish(&mut self, operation: u64, generation: u64) -> bool {
        self.step(RevertChange { generation, ..RevertChange::of(RevertEvent::Finish, operation) })
            .is_ok()
    }

    fn operate(&mut self, event: OperationEvent, number: u64) {
        let change = OperationChange::of(event, number);
        self.0.apply(ZoneAction::Operate { token: None, change }).answer.unwrap();
    }

    /// Has a worker claim the operation's step, and report on it.
    fn attempt(&mut self, number: u64, outcome: OperationEvent) {
        let attempt = self.0.state.operation(number).unwrap().attempt + 1;
        for event in [OperationEvent::Claim, outcome] {
            let change = OperationChange { attempt, ..OperationChange::of(event, number) };
            self.0.apply(ZoneAction::Operate { token: None, change }).answer.unwrap();
        }
    }

    fn attaches(&mut self) -> bool {
        let attach = ZoneAction::Attach {
            token: None,
            volume: volume_id(1),
            client_name: "c".into(),
            force: true,
        };
        self.0.apply(attach).answer.is_ok()
    }

    /// Rescues the zone, and settles its chunks as they are.
    fn rescue(&mut self) {
        let left = (1, "127.0.0.1:1".into());
        self.0.state.rescue(&RescueDeclaration { left, ..Default::default() });
        let configs = self.0.state.configs().cloned();
        let chunks = configs.map(|config| SettledChunk { config, at_risk: false }).collect();
        self.0.apply(ZoneAction::Settle { chunks, found: Vec::new() }).answer.unwrap();
        self.0.state.check_settled(volume_id(1)).unwrap();
    }

    fn listed(&self) -> Vec<u64> {
        self.0
            .state
            .layers(volume_id(1))
            .unwrap()
            .snapshots
            .iter()
            .map(|snapshot| snapshot.number)
            .collect()
    }
}

#[test]
fn only_the_last_worker_ends_a_revert_and_until_then_nobody_attaches_or_deletes_the_undo() {
    let mut zone = RevertedZone::new();
    let operation = zone.begin(10);
    assert!(!zone.attaches());
    assert!(
        zone.change_layers(LayerEvent::Delete, &LayerChange::of(LayerEvent::Delete, 10)).is_err()
    );
    assert!(
        zone.take(&LayerChange { number: 11, ..Default::default() }).is_err(),
        "it gets no snapshot"
    );
    assert!(zone.revert_locally(12, 10, Some(operation)).is_err(), "its worker may be writing");
    assert!(zone.step(RevertChange::of(RevertEvent::Attach, operation + 1)).is_err());
    zone.step(RevertChange::of(RevertEvent::Attach, operation)).unwrap();
    let fenced = zone.generation();
    zone.step(RevertChange::of(RevertEvent::Attach, operation)).unwrap();
    assert!(
        zone.step(RevertChange::of(RevertEvent::Abandon, operation)).is_err(),
        "it may be a mixture"
    );
    assert!(!zone.finish(operation, fenced) && !zone.attaches());
    let last = zone.generation();
    assert!(zone.finish(operation, last) && zone.generation() > last, "the end fences the worker");
    assert!(zone.step(RevertChange::of(RevertEvent::Attach, operation)).is_err());
    assert!(
        zone.revert_locally(13, 10, Some(operation)).is_err(),
        "a late roll-back changes nothing"
    );
    assert!(zone.attaches());
}

#[test]
fn a_client_that_has_come_and_gone_since_the_request_stops_the_revert() {
    let mut zone = RevertedZone::new();
    let change =
        LayerChange { number: 10, starts_revert: Some(zone.start("s")), ..Default::default() };
    zone.change_layers(LayerEvent::Begin, &change).unwrap();
    assert!(zone.attaches());
    zone.0.apply(ZoneAction::Detach {
        token: None,
        volume: volume_id(1),
        generation: Generation(0),
        force: true,
    });
    assert!(zone.change_layers(LayerEvent::Commit, &change).is_err());
}

#[test]
fn a_revert_that_is_cancelled_before_any_worker_has_seen_it_is_still_rolled_back() {
    let mut zone = RevertedZone::new();
    let operation = zone.begin(10);
    zone.operate(OperationEvent::Cancel, operation);
    assert_eq!(
        zone.0.state.operation(operation).unwrap().step().map(|step| step.name),
        Some("roll-back")
    );
    assert!(zone.step(RevertChange::of(RevertEvent::Attach, operation)).is_err());
    zone.step(RevertChange::of(RevertEvent::Abandon, operation)).unwrap();
    assert!(zone.listed().is_empty() && zone.attaches());
}

#[test]
fn a_revert_that_replaces_a_dead_letter_keeps_its_undo_and_saves_no_mixture() {
    let mut zone = RevertedZone::new();
    let first = zone.begin(10);
    zone.step(RevertChange::of(RevertEvent::Attach, first)).unwrap();
    let second = |zone: &RevertedZone| RevertChange {
        start: Some(zone.start("second")),
        ..RevertChange::default()
    };
    assert!(zone.step(second(&zone)).is_err(), "the first still runs");
    zone.operate(OperationEvent::Cancel, first);
    zone.attempt(first, OperationEvent::FailForGood);
    assert_eq!(zone.0.state.operation(first).unwrap().stage(), OperationStage::DeadLetter);
    zone.step(second(&zone)).unwrap();
    assert!(zone.0.state.operation(first).unwrap().is_active(), "it has a snapshot to unpin");
    assert!(zone.revert_locally(11, 10, Some(first)).is_err());
    let revert = zone.0.state.repository_revert(volume_id(1)).unwrap().clone();
    assert_eq!((revert.undo, revert.has_written), (Some(10), true));
    zone.operate(OperationEvent::Cancel, revert.operation);
    zone.revert_locally(12, 10, Some(revert.operation)).unwrap();
    assert!(zone.listed() == [10] && zone.attaches());
}

#[test]
fn a_revert_keeps_the_first_undo_of_its_series_and_its_own_target_and_every_other_snapshot() {
    let mut zone = RevertedZone::new();
    zone.take(&LayerChange { number: 5, name: "undo-7".into(), ..Default::default() }).unwrap();
    (10..15).for_each(|number| zone.revert_locally(number, 5, None).unwrap());
    assert_eq!(zone.listed(), [5, 10, 13, 14]);
    zone.revert_locally(15, 13, None).unwrap();
    assert_eq!(zone.listed(), [5, 10, 13, 15]);
    (0..4).for_each(|nth| zone.revert_locally(2 * DAY + nth, 5, None).unwrap());
    assert_eq!(zone.listed(), [5, 2 * DAY, 2 * DAY + 2, 2 * DAY + 3]);
    (0..31).for_each(|nth| {
        _ = zone.take(&LayerChange { number: 3 * DAY + nth, ..Default::default() }).unwrap()
    });
    let full = zone.take(&LayerChange { number: 4 * DAY, ..Default::default() }).unwrap_err();
    assert!(full.to_string().contains("1 of this volume's are undos"), "{full}");
    zone.revert_locally(5 * DAY, 5, None).unwrap();
}

#[test]
fn a_revert_from_before_a_rescue_writes_nothing_and_its_successor_saves_the_present_content() {
    for has_written in [false, true] {
        let mut zone = RevertedZone::new();
        zone.0.apply(ZoneAction::RaiseLevel { to: 5.into() });
        let old = zone.begin(10);
        if has_written {
            zone.step(RevertChange::of(RevertEvent::Attach, old)).unwrap();
        }
        zone.rescue();
        let held = zone.0.state.held_work(0).join("\n");
        assert!(held.contains("changes nothing") && !held.contains("goes on"), "{held}");
        assert!(zone.step(RevertChange::of(RevertEvent::Attach, old)).is_err());
        zone.operate(OperationEvent::Cancel, old);
        assert!(zone.step(RevertChange::of(RevertEvent::Abandon, old)).is_err());
        assert!(zone.revert_locally(11, 10, Some(old)).is_err(), "a roll-back saves nothing");
        assert!(!zone.attaches());
        let new = zone.begin(12);
        zone.step(RevertChange::of(RevertEvent::Attach, new)).unwrap();
        assert_eq!(zone.0.state.repository_revert(volume_id(1)).unwrap().undo, Some(12));
        assert!(zone.finish(new, zone.generation()) && zone.listed() == [10, 12]);
    }
}

#[test]
fn a_revert_saves_an_undo_if_the_one_that_it_replaces_has_neither_saved_one_nor_written() {
    let mut zone = RevertedZone::new();
    let begin = RevertChange { start: Some(zone.start("first")), ..RevertChange::default() };
    let Ok(CommandResult::Operation { number: first }) = zone.step(begin) else { panic!() };
    zone.operate(OperationEvent::Cancel, first);
    zone.attempt(first, OperationEvent::FailForGood);
    assert!(zone.0.state.needs_undo(volume_id(1)));
    zone.begin(10);
    assert_eq!(zone.0.state.repository_revert(volume_id(1)).unwrap().undo, Some(10));
}

#[test]
fn a_local_revert_replaces_that_of_a_command_only_from_feature_level_5() {
    let mut zone = RevertedZone::new();
    zone.take(&LayerChange { number: 5, ..Default::default() }).unwrap();
    let unlisted =
        LayerChange { number: 6, revert_to: Some(5), is_listed: Some(false), ..Default::default() };
    assert!(zone.take(&unlisted).is_err(), "a whole volume would lose its content");
    let client_name = "unfinished `ashlar volume revert".into();
    let attach =
        ZoneAction::Attach { token: None, volume: volume_id(1), client_name, force: false };
    zone.0.apply(attach).answer.unwrap();
    let below = LayerChange { number: 10, revert_to: Some(5), ..Default::default() };
    assert!(zone.take(&below).is_err(), "members of 24d60307 refuse it");
    zone.take(&LayerChange { is_undo: true, is_listed: Some(false), ..below }).unwrap();
    assert!(!zone.0.state.is_reverted_by_command(volume_id(1)) && zone.listed() == [5]);
}

#[test]
fn a_revert_deletes_an_older_undo_only_once_it_may_write() {
    let mut zone = RevertedZone::new();
    zone.take(&LayerChange { number: 5, ..Default::default() }).unwrap();
    (10..13).for_each(|number| zone.revert_locally(number, 5, None).unwrap());
    let refused = zone.begin(13);
    zone.step(RevertChange::of(RevertEvent::Abandon, refused)).unwrap();
    assert_eq!(zone.listed(), [5, 10, 11, 12]);
    let operation = zone.begin(14);
    zone.step(RevertChange::of(RevertEvent::Attach, operation)).unwrap();
    assert_eq!(zone.listed(), [5, 10, 12, 14]);
}

#[test]
fn a_volume_keeps_its_name_while_it_is_reverted() {
    let mut zone = RevertedZone::new();
    zone.begin(1);
    let rename = ZoneAction::RenameVolume { token: None, volume: volume_id(1), name: "w".into() };
    let refusal = zone.0.apply(rename).answer.unwrap_err();
    assert!(matches!(refusal, CommandRefusal::Rename(_)), "{refusal}");
}

//! The leader's rounds for local snapshots and reverts.

use super::*;
use ashlar_controlplane_core::plan::adopt::CloneDoubt;
use ashlar_controlplane_core::plan::layers::{LayerAttempt, LayerRounds};
use ashlar_controlplane_core::state::layers::{LayerChange, LayerRefusal};
use ashlar_controlplane_core::state::rescue::RescueDeclaration;
use ashlar_types::message::layers::{LayerOutcome, LayerReport, LayerStep};

struct LayeredZone {
    zone: Zone,
    rounds: LayerRounds<()>,
}

impl LayeredZone {
    fn new() -> Self {
        let mut zone = Zone::new();
        balance::fill(&mut zone, 2, 64 * MIB, None);
        Self { zone, rounds: LayerRounds::new(1) }
    }

    fn begin(&mut self, number: u64, revert_to: Option<u64>) {
        let (volumes, change) = (
            vec![volume_id(1)],
            LayerChange { number, revert_to, total_bytes: 128 * MIB, ..Default::default() },
        );
        self.zone
            .apply(ZoneAction::ChangeLayers {
                token: None,
                volumes: volumes.clone(),
                change: change.clone(),
            })
            .answer
            .unwrap();
        self.rounds.begin(
            self.zone.now,
            &self.zone.state,
            (),
            LayerAttempt { token: None, volumes, change },
        );
    }

    /// The first chunks answer the orders that are due. Returns what those ask.
    fn answer(&mut self, chunks: u32, outcome: LayerOutcome, lacks: &[u64]) -> Option<LayerStep> {
        let mut step = None;
        for (node, orders) in self.rounds.orders(self.zone.now, &self.zone.state) {
            for order in orders {
                for index in order.chunks.iter().filter(|index| index.0 < chunks) {
                    let report = LayerReport {
                        chunk: self.zone.config(index.0).chunk,
                        round: order.round,
                        outcome,
                        lacks: lacks.into(),
                    };
                    self.rounds.on_report(&self.zone.state, node, &report);
                }
                step = Some(order.step);
            }
        }
        step
    }

    fn round(
        &mut self,
        chunks: u32,
        outcome: LayerOutcome,
        lacks: &[u64],
    ) -> Option<Result<LayerAttempt, LayerRefusal>> {
        self.answer(chunks, outcome, lacks);
        Some(self.rounds.continue_attempts(self.zone.now, &self.zone.state).pop()?.1)
    }

    fn attempt(&mut self, number: u64, revert_to: Option<u64>) -> ZoneAction {
        self.begin(number, revert_to);
        (0..3).find_map(|_| self.round(2, LayerOutcome::Done, &[])).unwrap().unwrap().commit()
    }

    fn keep_up(&mut self, applied: u64, doubt: CloneDoubt) -> Vec<ZoneAction> {
        self.rounds.on_changed();
        self.rounds.keep_up(self.zone.now, (&self.zone.state, applied), doubt)
    }
}

#[test]
fn a_snapshot_needs_one_unbroken_pause_of_all_chunks() {
    let mut it = LayeredZone::new();
    it.begin(5, None);
    assert!(it.round(2, LayerOutcome::Done, &[]).is_none());
    assert!(it.round(1, LayerOutcome::Done, &[]).is_none());
    it.zone.run(600);
    assert_eq!(it.answer(2, LayerOutcome::Done, &[]), None, "neither a second pause nor a freeze");
    it.zone.run(600);
    assert!(matches!(it.round(2, LayerOutcome::Done, &[]), Some(Err(LayerRefusal::Busy(_)))));
    it.begin(6, None);
    (0..2).for_each(|_| assert!(it.round(2, LayerOutcome::Done, &[]).is_none()));
    assert!(matches!(it.round(2, LayerOutcome::Broken, &[]), Some(Err(LayerRefusal::Busy(_)))));
}

#[test]
fn no_name_is_dropped_that_may_yet_be_recorded_or_have_an_unknown_clone() {
    let mut it = LayeredZone::new();
    let commit = it.attempt(5, None);
    it.rounds.on_proposed(&[volume_id(1)], 9);
    it.keep_up(8, CloneDoubt::None);
    assert_eq!(it.answer(2, LayerOutcome::Done, &[]), None);
    it.zone.apply(commit).answer.unwrap();
    for (doubt, upto) in [(CloneDoubt::All, 0), (CloneDoubt::None, 5)] {
        it.keep_up(9, doubt);
        assert_eq!(
            it.answer(2, LayerOutcome::Done, &[]),
            Some(LayerStep::Keep { names: vec![5], upto })
        );
    }
}

#[test]
fn a_revert_needs_the_snapshot_in_all_chunks_and_keeps_clients_out_until_all_have_followed() {
    let mut it = LayeredZone::new();
    let commit = it.attempt(5, None);
    it.zone.apply(commit).answer.unwrap();
    it.begin(6, Some(5));
    assert!(matches!(it.round(2, LayerOutcome::Done, &[5]), Some(Err(LayerRefusal::State(_)))));
    let commit = it.attempt(7, Some(5));
    it.zone.apply(commit).answer.unwrap();
    // Another leader finishes it.
    it.rounds = LayerRounds::new(2);
    it.keep_up(0, CloneDoubt::None);
    for chunks in [1, 2] {
        it.zone.run(300);
        it.answer(chunks, LayerOutcome::Done, &[]);
        it.keep_up(0, CloneDoubt::None).into_iter().for_each(|action| drop(it.zone.apply(action)));
        let attach = ZoneAction::Attach {
            token: None,
            volume: volume_id(1),
            client_name: "c".into(),
            force: true,
        };
        assert_eq!(it.zone.apply(attach).answer.is_ok(), chunks == 2);
    }
}

#[test]
fn each_rescue_has_its_own_end_of_adoption_and_none_while_a_node_is_silent() {
    let mut it = LayeredZone::new();
    it.zone.apply(ZoneAction::RaiseLevel { to: 4.into() });
    for _ in 0..2 {
        let left = (1, "127.0.0.1:1".into());
        it.zone.state.rescue(&RescueDeclaration { left, ..RescueDeclaration::default() });
        it.rounds = LayerRounds::new(1);
        assert_eq!(it.keep_up(0, CloneDoubt::Silent(NodeId(1))), []);
        let [end] = it.keep_up(0, CloneDoubt::None).try_into().unwrap();
        assert_eq!(it.keep_up(0, CloneDoubt::None), [], "it is on its way");
        it.zone.apply(end).answer.unwrap();
        it.rounds = LayerRounds::new(2);
        assert_eq!(it.keep_up(0, CloneDoubt::None), []);
    }
}

#[test]
fn a_flattening_ends_only_after_every_chunk_has_recorded_its_copy() {
    use ashlar_controlplane_core::state::layers::LayerEvent;
    let mut zone = LayeredZone::new();
    let commit = zone.attempt(5, None);
    zone.zone.apply(commit).answer.unwrap();
    let change = LayerChange::of(LayerEvent::Flatten, 0);
    let attempt = LayerAttempt { token: None, volumes: vec![volume_id(1)], change: change.clone() };
    zone.rounds.begin(zone.zone.now, &zone.zone.state, (), attempt);
    assert_eq!(zone.answer(1, LayerOutcome::Done, &[]), Some(LayerStep::Seal {}));
    assert!(zone.round(1, LayerOutcome::Done, &[]).is_none());
    zone.zone.run(300);
    let commit = zone.round(2, LayerOutcome::Done, &[]).unwrap().unwrap().commit();
    assert_eq!(
        commit,
        ZoneAction::ChangeLayers { token: None, volumes: vec![volume_id(1)], change }
    );
}

#[test]
fn a_table_that_missed_the_end_of_a_flattening_has_lost_its_snapshots_but_no_later_ones() {
    use ashlar_types::layers::{BASE_NAME, LayerTable};
    let linked = LayerTable::read(&[], true).unwrap().with_copies();
    let linked = linked.frozen(5, Some(linked.head())).unwrap();
    let after_flattening = |table: &LayerTable| LayerTable::read(&table.block(), false).unwrap();
    assert!(after_flattening(&linked.sealed()).named(5).is_some());

    let salvaged = after_flattening(&linked).keeping(|name| name != BASE_NAME);
    let later = after_flattening(&salvaged.frozen(6, Some(salvaged.head())).unwrap());
    assert_eq!((later.named(5).is_some(), later.named(6).is_some()), (false, true));
}

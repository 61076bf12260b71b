//! Volumes that only the nodes know.

use super::follow::create_restoring;
use super::*;
use ashlar_controlplane_core::plan::adopt::{self, AdoptionConsent, AdoptionObstacle};

const NONE: AdoptionConsent = AdoptionConsent { plain: false, partial: false };

impl Rescued {
    fn adopt(&mut self, consent: AdoptionConsent) -> Result<(), AdoptionObstacle> {
        let Zone { state, seen, .. } = &self.zone;
        let silent = adopt::silent_nodes(state, seen).first().copied();
        let found = adopt::plan_adoption((volume_id(2), consent), silent, state, seen)?;
        self.zone.apply(ZoneAction::AdoptVolumes { found: [found].into() }).answer.unwrap();
        for _ in 0..4 {
            self.follow();
            self.settle();
            (1..=4).for_each(|node| self.answers(node));
        }
        assert_eq!((self.zone.state.unsettled().len(), self.unknown()), (0, 0));
        Ok(())
    }

    fn unknown(&self) -> usize {
        adopt::unknown_volumes(&self.zone.seen).len()
    }
}

#[test]
fn a_volume_is_adopted_with_its_key_its_restore_and_its_replicas() {
    let mut rescued = Rescued::at(4, nothing, create_restoring);
    rescued.hear_all();
    assert_eq!(rescued.unknown(), 1);
    rescued.adopt(NONE).unwrap();
    let state = &rescued.zone.state;
    let (found, kept) = (state.descriptor(volume_id(2)).unwrap(), rescued.described[1].1.clone());
    assert_eq!(found, VolumeDescriptor { generation: found.generation, revision: 0, ..kept });
    for held in &rescued.newest[4..] {
        assert_eq!(state.config(held.chunk).unwrap().in_sync, held.in_sync);
    }
    assert_eq!(state.at_risk(volume_id(2)).count(), 0);
}

#[test]
fn a_volume_without_a_descriptor_is_plain_only_if_the_operator_says_so() {
    let mut rescued = Rescued::at(4, nothing, |zone| drop(zone.create(None, "w")));
    rescued.described.clear();
    rescued.hear_all();
    assert_eq!(rescued.adopt(NONE), Err(AdoptionObstacle::Undescribed));
    rescued.adopt(AdoptionConsent { plain: true, ..NONE }).unwrap();
    assert_eq!(rescued.zone.state.chunk_count(volume_id(2)), 4);
}

#[test]
fn lost_chunks_need_all_nodes_and_the_operator_and_are_then_at_risk() {
    let mut rescued = Rescued::at(4, nothing, |zone| drop(zone.create(None, "w")));
    rescued.newest.pop();
    rescued.follow();
    (1..=3).for_each(|node| rescued.says(node));
    let (partial, missing, chunks) = (AdoptionConsent { partial: true, ..NONE }, 1, 4);
    let silent = AdoptionObstacle::Silent { missing, chunks, node: NodeId(4) };
    assert_eq!(rescued.adopt(partial), Err(silent));
    rescued.hear_all();
    assert_eq!(rescued.adopt(NONE), Err(AdoptionObstacle::Incomplete { missing, chunks }));
    rescued.adopt(partial).unwrap();
    let at_risk = rescued.zone.state.at_risk(volume_id(2)).map(|(chunk, _)| chunk.index.0);
    assert_eq!(at_risk.collect::<Vec<_>>(), [3]);
    let delete = ZoneAction::DeleteVolume { token: None, volume: volume_id(2), force: false };
    rescued.zone.apply(delete).answer.unwrap();
    (1..=4).for_each(|node| rescued.says(node));
    assert_eq!(rescued.unknown(), 0, "what is being erased is not unknown");
}

#[test]
fn a_name_that_was_taken_since_stays_with_its_new_volume() {
    let mut rescued = Rescued::at(4, nothing, |zone| drop(zone.create(None, "w")));
    rescued.described[1].1.name = "v".into();
    rescued.hear_all();
    rescued.adopt(NONE).unwrap();
    let id = |name| rescued.zone.state.find_volume(name).unwrap().id;
    assert_eq!([id("v"), id("v-00000002")], [volume_id(1), volume_id(2)]);
}

#[test]
fn a_volume_too_large_for_one_command_is_not_relied_on_before_it_has_all_its_chunks() {
    let mut rescued = Rescued::at(4, nothing, |zone| drop(zone.create(None, "w")));
    let (last, chunks) = (rescued.newest[7].clone(), adopt::ADOPTED_CHUNKS_MAX + 2);
    let chunk = |index| ChunkId { index: ChunkIndex(index), ..last.chunk };
    rescued.newest.extend((4..chunks).map(|at| ChunkConfig { chunk: chunk(at), ..last.clone() }));
    let size_bytes = u64::from(chunks) * 64 * MIB - MIB;
    rescued.described[1].1.size_bytes = size_bytes;
    rescued.hear_all();
    rescued.adopt(NONE).unwrap();
    let Zone { state, seen, .. } = &rescued.zone;
    assert_eq!(state.grows_to(volume_id(2)), Some(size_bytes));
    assert!(seen.descriptors.check(state, state.volume(volume_id(2)).unwrap()).is_err());
}

#[test]
fn a_clone_without_a_descriptor_keeps_all_older_layers_until_its_chunks_name_its_parent() {
    use ashlar_controlplane_core::plan::adopt::CloneDoubt;
    use ashlar_controlplane_core::state::layers::CloneBase;
    let mut rescued = Rescued::at(5, nothing, |zone| drop(zone.create(None, "w")));
    rescued.described.clear();
    rescued.newest[4..7]
        .iter_mut()
        .for_each(|config| config.blocks = config.layout().linked().encode());
    rescued.hear_all();
    rescued.adopt(AdoptionConsent { plain: true, ..NONE }).unwrap();
    let (zone, parent, clone) = (&mut rescued.zone, volume_id(1), volume_id(2));
    hold::resume(zone);
    let base = zone.state.base_of(clone).unwrap();
    assert_eq!((base.parent(), base.chunks), (None, 3));
    let doubt = CloneDoubt::of(zone.now, &zone.state, &zone.seen);
    assert_eq!(doubt, CloneDoubt::Unlinked(clone));
    assert!(!doubt.covers(&zone.state, clone));

    let base = CloneBase::new(parent, 77, 3);
    zone.apply(ZoneAction::Relink { volume: clone, base }).answer.unwrap();
    assert_eq!(CloneDoubt::of(zone.now, &zone.state, &zone.seen), CloneDoubt::None);
    assert_eq!(zone.state.clones_of(parent).collect::<Vec<_>>(), [clone]);
}

#[test]
fn a_parent_whose_record_is_from_before_its_first_snapshot_is_kept_for_its_relinked_clone() {
    use ashlar_controlplane_core::state::layers::{CloneBase, LayerChange, LayerEvent};
    let (parent, clone) = (volume_id(1), volume_id(2));
    // This leaves the record of a flattened clone.
    let flatten = |zone: &mut Zone| {
        let change = LayerChange::of(LayerEvent::Flatten, 0);
        let action = ZoneAction::ChangeLayers { token: None, volumes: vec![parent], change };
        zone.apply(action).answer.unwrap();
    };
    let mut rescued = Rescued::at(5, flatten, |zone| drop(zone.create(None, "w")));
    rescued.described.clear();
    rescued.newest[4..]
        .iter_mut()
        .for_each(|config| config.blocks = config.layout().linked().encode());
    rescued.hear_all();
    rescued.adopt(AdoptionConsent { plain: true, ..NONE }).unwrap();
    let base = CloneBase::new(parent, 77, 4);
    rescued.zone.apply(ZoneAction::Relink { volume: clone, base }).answer.unwrap();
    assert_eq!(rescued.zone.state.clones_of(parent).collect::<Vec<_>>(), [clone]);
}

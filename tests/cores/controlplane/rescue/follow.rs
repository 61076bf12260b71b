//! The records of volumes follow the nodes.

use super::hold::{recycle, set_copies, undelete};
use super::*;
use ashlar_controlplane_core::liveness::descriptors::OutdatedRecord;
use ashlar_controlplane_core::state::restore::{RestoreChange, RestoreRecord};

fn size(rescued: &Rescued) -> u64 {
    rescued.zone.volume().geometry.size_bytes()
}

fn check(Rescued { zone, .. }: &Rescued) -> Result<(), OutdatedRecord> {
    zone.seen.descriptors.check(&zone.state, &zone.volume())
}

/// To a fifth chunk with one MiB.
fn grow(zone: &mut Zone) {
    zone.grow(None, 257 * MIB).unwrap();
    zone.apply(ZoneAction::FinishGrowth { grown: [(volume_id(1), 257 * MIB)].into() });
}

#[test]
fn a_growth_within_the_last_chunk_returns_and_the_old_size_is_never_relied_on() {
    let mut rescued = Rescued::at(3, grow, |zone| drop(zone.grow(None, 260 * MIB).unwrap()));
    assert_eq!(check(&rescued), Err(OutdatedRecord::Unconfirmed));
    assert!(rescued.zone.seen.inquiry.awaits_descriptors(&rescued.zone.state, NodeId(1)));
    rescued.hear_all();
    assert_eq!(
        (size(&rescued), check(&rescued)),
        (257 * MIB, Err(OutdatedRecord::TooSmall(260 * MIB)))
    );
    let for_nodes =
        |Rescued { zone, .. }: &Rescued| zone.seen.descriptors.for_nodes(&zone.state, volume_id(1));
    assert_eq!(for_nodes(&rescued), None, "theirs is the better one");
    rescued.zone.apply(ZoneAction::RaiseLevel { to: 4.into() });
    rescued.follow();
    assert_eq!((size(&rescued), check(&rescued)), (260 * MIB, Ok(())));
    assert!(for_nodes(&rescued).is_some());
}

#[test]
fn a_growth_by_chunks_returns_with_its_exact_size() {
    let mut rescued = Rescued::at(4, nothing, grow);
    rescued.hear_all();
    rescued.zone.serve(4..5);
    rescued.zone.finish();
    assert_eq!(size(&rescued), 257 * MIB);
}

#[test]
fn an_outdated_descriptor_shrinks_nothing_and_revives_no_client() {
    let known = |zone: &mut Zone| {
        grow(zone);
        zone.grow(None, 260 * MIB).unwrap();
        zone.attach("first", false).unwrap();
        zone.attach("second", true).unwrap();
    };
    let mut rescued = Rescued::at(4, known, nothing);
    let old = &mut rescued.described[0].1;
    (old.size_bytes, old.generation, old.client_name) = (257 * MIB, 1, Some("first".into()));
    let before = rescued.zone.volume();
    rescued.hear_all();
    assert_eq!(rescued.zone.volume(), before);
}

#[test]
fn the_holder_and_the_bin_follow_the_newest_descriptor() {
    let mut rescued = Rescued::at(4, recycle, |zone| {
        undelete(zone);
        zone.attach("a client", false).unwrap();
    });
    let (id, newest) = rescued.described[0].clone();
    rescued.described.push((id, VolumeDescriptor { revision: 8, purge_millis: Some(0), ..newest }));
    rescued.hear_all();
    let volume = rescued.zone.state.find_volume("v").unwrap();
    assert_eq!(volume.attachment.as_ref().unwrap().client_name, "a client");
}

#[test]
fn a_rename_returns_from_the_nodes_and_none_is_made_before_they_have_reported() {
    let rename = |name: &str| ZoneAction::RenameVolume {
        token: None,
        volume: volume_id(1),
        name: name.into(),
    };
    let mut rescued =
        Rescued::at(5, nothing, |zone| drop(zone.apply(rename("new")).answer.unwrap()));
    let refusal = rescued.zone.apply(rename("early")).answer.unwrap_err();
    assert!(refusal.to_string().contains("waiting for replica reports"), "{refusal}");
    rescued.hear_all();
    assert_eq!(rescued.zone.volume().name, "new");
    assert!(rescued.zone.state.find_volume("v").is_none());
}

#[test]
fn what_an_operator_changes_after_the_rescue_stays() {
    let mut rescued = Rescued::at(4, nothing, recycle);
    rescued.follow();
    assert!(rescued.zone.state.find_volume("v").is_none());
    undelete(&mut rescued.zone);
    rescued.hear_all();
    // A node returns late.
    let late = &mut rescued.described[0].1;
    (late.revision, late.generation) = (10, rescued.zone.volume().generation.0);
    rescued.follow();
    assert!(rescued.zone.state.find_volume("v").is_some());
}

#[test]
fn a_descriptor_that_is_older_than_the_record_or_an_undelete_puts_nothing_into_the_bin() {
    let mut older = Rescued::at(4, nothing, recycle);
    older.described[0].1.revision = 5;
    let mut undeleted = Rescued::at(4, recycle, nothing);
    undelete(&mut undeleted.zone);
    for mut rescued in [older, undeleted] {
        rescued.hear_all();
        assert!(rescued.zone.state.find_volume("v").is_some());
    }
}

#[test]
fn the_number_of_replicas_follows_the_chunks_at_the_latest_with_the_upgrade() {
    for level in [3, 4] {
        let mut rescued = Rescued::at(level, nothing, |zone| set_copies(zone, 4));
        rescued.hear_all();
        assert_eq!(rescued.zone.volume().copies_wanted, if level == 4 { 4 } else { 3 });
        rescued.zone.apply(ZoneAction::RaiseLevel { to: 4.into() });
        assert_eq!(rescued.zone.volume().copies_wanted, 4);
    }
}

/// Creates volume 2 from a snapshot, with a key.
pub(super) fn create_restoring(zone: &mut Zone) {
    let ZoneAction::CreateVolume { volume, placement, error_after, .. } = zone.creation("w") else {
        unreachable!()
    };
    let restore = RestoreRecord { source: "s".into(), size_bytes: 200 * MIB, ..Default::default() };
    let key = ashlar_controlplane_core::state::modify::VolumeChange {
        key: "k".into(),
        ..Default::default()
    };
    let create = ZoneAction::CreateLimitedVolume {
        token: None,
        volume,
        name: "w".into(),
        geometry: Geometry::new(200 * MIB + 4_096, 64 * MIB).unwrap(),
        copies_wanted: 3,
        copies_min: 2,
        placement,
        error_after,
        change: Some(key),
        restore: Some(restore),
    };
    zone.apply(create).answer.unwrap();
}

#[test]
fn a_restore_advances_as_its_nodes_or_its_client_say() {
    let volume = volume_id(2);
    for finished in [false, true] {
        let change = RestoreChange { generation: 0, finished };
        let advance =
            |zone: &mut Zone| drop(zone.apply(ZoneAction::AdvanceRestore { volume, change }));
        let mut rescued = Rescued::at(3, create_restoring, advance);
        rescued.follow();
        let prepared = rescued.zone.state.restoring(volume).map(|restore| restore.prepared);
        assert_eq!(prepared, (!finished).then_some(true));
        rescued.zone.seen.descriptors.on_restored(volume);
        rescued.follow();
        assert_eq!(rescued.zone.state.restoring(volume), None);
    }
}

#[test]
fn nodes_bring_back_a_class() {
    let mut rescued = Rescued::at(
        4,
        |_| (),
        |zone| {
            let change = ashlar_controlplane_core::state::modify::VolumeChange {
                class: Some("hdd".into()),
                ..Default::default()
            };
            zone.apply(ZoneAction::ModifyVolume { token: None, volume: volume_id(1), change });
        },
    );
    rescued.hear_all();
    assert_eq!(rescued.zone.state.class_of(volume_id(1)), "hdd");
}

//! Who may use a restoring volume, and what snapshot workers are told.

use super::*;
use ashlar_proto::token::{TokenSigner, TokenVerifier, is_restoring};
use v1::RestoreRole::{Client, Filler, Unspecified};

const SIZE: u64 = 256 * MIB;

impl World {
    fn restoring(seed: u64) -> Self {
        let mut world = Self::settled(seed);
        ask!(world, CreateVolume { name: "v", size_bytes: SIZE, restore_source: "snap" }).unwrap();
        world.pass(1);
        world
    }

    fn attach_as(&mut self, role: v1::RestoreRole) -> Result<v1::AttachVolumeResponse, String> {
        let reply = ask!(self, AttachVolume { volume: "v", client_name: "c", restore_role: role });
        reply.map_err(|error| error.reason_name().to_owned())
    }

    fn report_restore(
        &mut self,
        by: &v1::AttachVolumeResponse,
        absent_bytes: Option<u64>,
    ) -> Result<bool, Reason> {
        let generation = by.map.as_ref().unwrap().generation;
        let reply = ask!(
            self,
            ReportRestore {
                volume: "v",
                generation: generation,
                prepared: true,
                absent_bytes: absent_bytes
            }
        );
        reply.map(|reply| reply.restore.is_some()).map_err(|error| error.reason)
    }

    fn snapshot_volume(&mut self) -> v1::SnapshotVolume {
        ask!(self, GetSnapshotAccess { volumes: ["v".to_owned()] }).unwrap().volumes.remove(0)
    }
}

#[test]
fn a_restoring_volume_admits_only_who_can_fill_it_and_a_client_displaces_the_filler() {
    let mut world = World::restoring(311);
    assert_eq!(world.attach_as(Client).unwrap_err(), "VOLUME_RESTORING", "not prepared");
    let (early, filler) = (world.attach_as(Filler).unwrap(), world.attach_as(Filler).unwrap());
    assert_eq!(world.report_restore(&early, None), Err(Reason::Fenced));
    assert_eq!(
        world.report_restore(&filler, Some(0)),
        Ok(true),
        "an unwritten bitmap finishes nothing"
    );
    world.replace_leader(None);
    assert_eq!(world.attach_as(Unspecified).unwrap_err(), "VOLUME_RESTORING");
    let reader = ask!(world, AttachVolume { volume: "v", read_only: true, restore_role: Client })
        .unwrap_err();
    let growth = ask!(world, GrowVolume { volume: "v", size_bytes: 2 * SIZE }).unwrap_err();
    assert_eq!([reader.reason_name(), growth.reason_name()], ["VOLUME_RESTORING"; 2]);
    let client = world.attach_as(Client).unwrap();
    let map = client.map.as_ref().unwrap();
    assert_eq!(
        (map.geometry.unwrap().size_bytes, map.chunks.len(), is_restoring(&client.token)),
        (SIZE, 5, true)
    );
    assert_eq!(world.attach_as(Filler).unwrap_err(), "VOLUME_IN_USE");
    assert_eq!(world.report_restore(&filler, Some(0)), Err(Reason::Fenced));
    let seen = world.snapshot_volume();
    assert_eq!(
        (seen.size_bytes, seen.stored_bytes, &*seen.restore_source),
        (SIZE, SIZE + 8_192, "snap")
    );
    assert_eq!(world.report_restore(&client, Some(0)), Ok(false));
    let after = ask!(world, GetVolumeMap { volume: "v", token: client.token.clone() }).unwrap();
    assert!(!after.token.is_empty() && !is_restoring(&after.token));
    assert_eq!((after.map.unwrap().chunks.len(), world.snapshot_volume().stored_bytes), (4, SIZE));
    let mut grow = |size: u64| {
        ask!(world, GrowVolume { volume: "v", size_bytes: size })
            .map(drop)
            .map_err(|error| error.reason)
    };
    assert_eq!(
        [SIZE, SIZE + 8_192, 2 * SIZE].map(&mut grow),
        [Ok(()), Err(Reason::UnsupportedSize), Ok(())]
    );
    world.until("the growth", |world| world.snapshot_volume().size_bytes == 2 * SIZE);
}

#[test]
fn a_client_that_does_not_erase_the_header_does_not_finish_the_restore() {
    let mut world = World::restoring(314);
    let filler = world.attach_as(Filler).unwrap();
    world.report_restore(&filler, None).unwrap();
    let generation = world.attach_as(Client).unwrap().map.unwrap().generation;
    let absent_bytes = Some(0_u64);
    let reply = ask!(
        world,
        ReportRestore { volume: "v", generation: generation, absent_bytes: absent_bytes }
    );
    assert!(reply.unwrap().restore.unwrap().waits_for.contains("earlier release"));
}

#[test]
fn a_filler_does_not_keep_a_volume_from_being_deleted_and_it_skips_the_recycle_bin() {
    let mut world = World::restoring(312);
    ask!(world, SetRecycleBin { keep_millis: 60_000_u64 }).unwrap();
    world.attach_as(Filler).unwrap();
    assert_eq!(ask!(world, DeleteVolume { volume: "v" }).unwrap().purge_unix_millis, 0);
}

#[test]
fn snapshot_access_has_a_token_for_the_zone_from_feature_level_3_on() {
    let mut world = World::settled(313);
    world.create("v").unwrap();
    let access = ask!(world, GetSnapshotAccess {}).unwrap();
    let key = TokenVerifier::from_public(&TokenSigner::from_secret(&[7; 32]).public()).unwrap();
    assert_eq!(key.read_snapshot(&access.token), Ok(world.millis / 1_000 + 86_400));
    assert_eq!((access.nodes.len(), access.stores.len(), access.volumes.len()), (4, 4, 1));
    assert_eq!(ask!(world, GetSnapshotAccess { only_last_replica: true }).unwrap().volumes, []);
    let mut old = World::at_lowest_level(313);
    assert_eq!(ask!(old, GetSnapshotAccess {}).unwrap().token, b"");
    let refused = ask!(old, CreateVolume { size_bytes: SIZE, restore_source: "snap" }).unwrap_err();
    assert_eq!(refused.reason, Reason::UnsupportedVersion);
}

#[test]
fn a_rescued_zone_believes_a_client_whose_token_says_that_its_restore_has_finished() {
    let (mut world, mut tokens) = (World::restoring(314), Vec::new());
    world.rescue_without(|world| {
        let filler = world.attach_as(Filler).unwrap();
        world.report_restore(&filler, None).unwrap();
        let client = world.attach_as(Client).unwrap();
        world.report_restore(&client, Some(0)).unwrap();
        let after = ask!(world, GetVolumeMap { volume: "v", token: client.token.clone() }).unwrap();
        tokens = vec![client.token, after.token];
    });
    for (token, source) in tokens.into_iter().zip(["snap", ""]) {
        let renewed = ask!(world, GetVolumeMap { volume: "v", token: token }).unwrap().token;
        world.pass(1);
        assert_eq!(is_restoring(&renewed), !source.is_empty());
        assert_eq!(world.snapshot_volume().restore_source, source);
    }
}

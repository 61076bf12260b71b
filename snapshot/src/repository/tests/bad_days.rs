//! Objects that vanish or rot, uploads that are interrupted, and what changes while a snapshot is taken.

use super::*;
use crate::access::ZoneAccess;
use crate::cut::{CutRequest, GroupCut};
use crate::take::VolumeCutter;
use ashlar_client::control::ControlPlane;
use futures::future::BoxFuture;
use tokio::time::timeout;

fn scheduled(keep: u32) -> v1::CreateSnapshotRequest {
    v1::CreateSnapshotRequest { schedule: "s".to_owned(), keep, ..request(&[0]) }
}

impl World {
    async fn listed(&self) -> Vec<v1::Snapshot> {
        self.other().list(&Default::default(), None).await.unwrap().snapshots
    }

    /// The pack of a segment that a snapshot has first.
    async fn pack(&self, snapshot: &str, segment: u64) -> Path {
        let (volume, entry) = self.repository.find(snapshot).await.unwrap();
        self.repository.manifest(volume, &entry).await.unwrap().packs_of(segment)[0]
            .name
            .path(volume)
    }

    async fn rot(&self, pack: &Path) {
        let mut bytes = self.store.inner.get(pack).await.unwrap().bytes().await.unwrap().to_vec();
        bytes[..16].fill(0x55);
        self.store.inner.put(pack, bytes.into()).await.unwrap();
    }

    async fn assert_restores(&self, snapshot: &v1::Snapshot) {
        let content = self.content(&self.other(), &snapshot.id).await.unwrap();
        assert_eq!(content, self.volumes.at(0, snapshot.taken_unix_millis));
    }

    async fn copy_to(&self, other: &Self, id: &str) {
        let (volume, entry) = self.repository.find(id).await.unwrap();
        let both = [&self.repository, &other.repository];
        crate::copy::copy(both, (volume, &entry), ("copy", 0), &WorkProgress::default())
            .await
            .unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_listed_on_a_missing_pack_and_all_that_share_it_are_marked() {
    // Every fifth block is always marked, so an upload reads the pack of the first, and only inherits the other.
    for block in [20_000, 20_001] {
        lose_the_pack_of(block).await;
    }
}

async fn lose_the_pack_of(block: u64) {
    let world = World::new(2).await;
    world.volumes.write(0, [1, block]);
    let first = world.take().await;
    world.volumes.write(0, [2]);
    world.take().await;
    world.store.inner.delete(&world.pack(&first.id, 1).await).await.unwrap();
    world.volumes.write(0, [3]);
    let strict = v1::CreateSnapshotRequest { recut: false, ..request(&[0]) };
    assert!(matches!(world.run(&strict, "strict", false).await, Err(SnapshotError::Damaged(_))));
    assert_eq!(world.repository.damage_flags().await.unwrap().volumes, [volume(0)]);
    assert_eq!(world.repository.damaged_snapshots(volume(0)).await.unwrap().len(), 2);
    world.run(&strict, "next", false).await.unwrap();
    let listed = world.listed().await;
    world.assert_restores(&listed[2]).await;
    for damaged in &listed[..2] {
        world.purge(damaged).await;
    }
    assert_eq!(world.repository.damaged_snapshots(volume(0)).await.unwrap(), []);
    assert_eq!(world.repository.damage_flags().await.unwrap().volumes, []);
}

#[tokio::test(start_paused = true)]
async fn a_schedule_verifies_round_the_volume_and_replaces_what_has_rotted() {
    let world = World::new(2).await;
    let request = v1::CreateSnapshotRequest { verify_bytes: BLOCK_BYTES, ..scheduled(1) };
    world.volumes.write(0, [1, 20_000, 40_000]);
    let first = world.run(&request, "0", false).await.unwrap().remove(0);
    world.rot(&world.pack(&first, 2).await).await;
    world.run(&request, "1", false).await.unwrap();
    assert_eq!(world.listed().await[0].changed_bytes, 0, "the budget ends before the damage");
    world.run(&request, "2", false).await.unwrap();
    let [only] = &world.listed().await[..] else { panic!("the damaged one has gone too") };
    world.assert_restores(only).await;
}

#[tokio::test(start_paused = true)]
async fn an_upload_is_refused_if_its_parent_is_found_damaged_meanwhile() {
    let world = World::new(2).await;
    world.volumes.write(0, [1, 20_000]);
    let first = world.take().await;
    let pack = world.pack(&first.id, 1).await;
    world.rot(&pack).await;
    world.volumes.write(0, [2]);
    world.volumes.stall(Some(2));
    let verify = async {
        tokio::time::sleep(Duration::from_secs(60)).await;
        let found = DamagedObject { path: pack, problem: "has rotted" };
        world.repository.mark_damage(volume(0), &found).await.unwrap();
    };
    let request = scheduled(1);
    assert!(tokio::join!(world.run(&request, "op", false), verify).0.is_err());
    assert_eq!(world.listed().await.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_copy_mends_a_damaged_snapshot_in_its_place_and_escapes_retention() {
    let (world, offsite) = (World::new(2).await, World::new(3).await);
    let mut ids = Vec::new();
    for owner in ["old", "middle", "new"] {
        world.volumes.write(0, [1, 20_000]);
        ids.extend(world.run(&scheduled(2), owner, false).await.unwrap());
        world.copy_to(&offsite, ids.last().unwrap()).await;
    }
    world.repository.collect(volume(0), crate::unix_millis()).await.unwrap();
    world.rot(&world.pack(&ids[1], 1).await).await;
    for id in &ids[..2] {
        offsite.copy_to(&world, id).await;
    }
    assert_eq!(
        world.listed().await.iter().map(|one| &one.id).collect::<Vec<_>>(),
        Vec::from_iter(&ids)
    );
    world.check().await;
    world.run(&scheduled(1), "next", false).await.unwrap();
    assert_eq!(
        world.listed().await.iter().map(|one| ids.contains(&one.id)).collect::<Vec<_>>(),
        [true, false]
    );
}

#[tokio::test(start_paused = true)]
async fn a_copy_does_not_build_on_what_its_target_has_lost() {
    let (world, offsite) = (World::new(2).await, World::new(3).await);
    world.volumes.write(0, [1, 20_000]);
    let first = world.take().await;
    world.copy_to(&offsite, &first.id).await;
    offsite.store.inner.delete(&offsite.pack(&first.id, 1).await).await.unwrap();
    world.volumes.write(0, [2]);
    let second = world.take().await;
    world.copy_to(&offsite, &second.id).await;
    let content = world.content(&offsite.repository, &second.id).await.unwrap();
    assert_eq!(content, world.volumes.at(0, second.taken_unix_millis));
}

#[tokio::test(start_paused = true)]
async fn a_killed_upload_continues_from_its_checkpoint_which_nobody_sees() {
    let world = World::new(2).await;
    let request = request(&[0]);
    world.volumes.write(0, [1, 2, 20_000, 40_000]);
    world.volumes.stall(Some(40_000));
    assert!(timeout(Duration::from_secs(100), world.run(&request, "op", false)).await.is_err());
    let deleted = v1::ListSnapshotsRequest { deleted: true, ..Default::default() };
    assert_eq!(world.repository.list(&deleted, None).await.unwrap().snapshots, []);
    world.repository.change(volume(0), |catalog| catalog.attempts.clear()).await.unwrap();
    world.repository.collect(volume(0), crate::unix_millis()).await.unwrap();
    world.volumes.stall(None);
    world.volumes.trim(0, 2..3);
    world.run(&request, "op", true).await.unwrap();
    let [only] = &world.listed().await[..] else { panic!("one snapshot") };
    assert_eq!(only.changed_bytes, BLOCK_BYTES, "only the last segment is sent again");
    world.assert_restores(only).await;
    world.purge(only).await;
    assert_eq!(world.data_objects().await, []);
}

#[tokio::test(start_paused = true)]
async fn a_catalog_is_found_behind_expired_versions_and_a_second_one_is_left_alone() {
    let world = World::new(7).await;
    let version = |number: u64| Path::from(format!("volumes/{}/catalog/{number:012}", volume(0)));
    world.volumes.write(0, [1]);
    for _ in 0..3 {
        world.take().await;
    }
    for number in 1..6 {
        world.store.inner.delete(&version(number)).await.unwrap();
    }
    world.take().await;
    assert_eq!(world.listed().await.len(), 4);
    // As an earlier release began it in that case.
    let mut second = Catalog::default();
    second.changes.push(1);
    world.store.inner.put(&version(1), seal(&second).into()).await.unwrap();
    let objects = world.data_objects().await;
    let collected = world.other().collect(volume(0), u64::MAX).await;
    assert!(collected.unwrap_err().to_string().contains("two catalogs"));
    assert!(world.run(&request(&[0]), "op", false).await.is_err());
    assert_eq!(world.data_objects().await, objects);
}

#[tokio::test(start_paused = true)]
async fn damage_in_one_repository_marks_nothing_in_its_copy_and_going_back_in_time_hides_nothing() {
    let (world, copy) = (World::new(2).await, World::new(3).await);
    world.volumes.write(0, [1]);
    let first = world.take().await;
    let of_volume = async |world: &World| -> Vec<_> {
        world
            .store
            .inner
            .list(Some(&"volumes".into()))
            .map_ok(|one| one.location)
            .try_collect()
            .await
            .unwrap()
    };
    let copied = of_volume(&world).await;
    for path in &copied {
        let bytes = world.store.inner.get(path).await.unwrap().bytes().await.unwrap();
        copy.store.inner.put(path, bytes.into()).await.unwrap();
    }
    let found = DamagedObject { path: world.pack(&first.id, 0).await, problem: "is missing there" };
    copy.repository.mark_damage(volume(0), &found).await.unwrap();
    assert_eq!(copy.listed().await[0].damage, "");

    world.take().await;
    for path in of_volume(&world).await {
        match copy.store.inner.get(&path).await {
            Ok(old) => drop(world.store.inner.put(&path, old.bytes().await.unwrap().into()).await),
            Err(_) => world.store.inner.delete(&path).await.unwrap(),
        }
    }
    assert_eq!(world.repository.list(&Default::default(), None).await.unwrap().snapshots, [first]);
}

/// An operator salvages the volume while its cut waits for replicas.
struct SalvagedAtCut<'a>(&'a World);

impl VolumeCutter for SalvagedAtCut<'_> {
    fn cut<'a>(
        &'a self,
        access: &'a ZoneAccess,
        control: Option<&'a ControlPlane>,
        volumes: &'a [CutRequest],
    ) -> BoxFuture<'a, Result<GroupCut, SnapshotError>> {
        Box::pin(async move {
            self.0.save_access(|volumes| volumes[0].chunks_at_risk = vec![0]).await;
            self.0.volumes.cut(access, control, volumes).await
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_across_a_salvage_displaces_no_good_one() {
    let world = World::new(2).await;
    world.volumes.write(0, [1]);
    let good = world.run(&scheduled(1), "good", false).await.unwrap();
    let run = SnapshotRun {
        repository: &world.repository,
        control: None,
        cutter: &SalvagedAtCut(&world),
        request: &scheduled(1),
        owner: "across",
        is_repeated: false,
        is_scheduled: false,
        progress: &WorkProgress::default(),
    };
    assert!(run.take().await.unwrap_err().to_string().contains("may lack acknowledged writes"));
    assert_eq!(world.listed().await.into_iter().map(|one| one.id).collect::<Vec<_>>(), good);
}

#[tokio::test(start_paused = true)]
async fn versions_stay_bounded_and_a_writer_that_slept_through_their_removal_loses_nothing() {
    for request in 0..16 {
        let world = World::new(9).await;
        world.volumes.write(0, [1]);
        let id = world.take().await.id;
        let (sleeper, other) = (world.other(), world.other());
        world.store.fail_at(request, Fault::Pause);
        let pin = sleeper.update(volume(0), |catalog| catalog.pin(&id, "late"));
        let busy = async {
            tokio::time::sleep(Duration::from_secs(5)).await;
            world.store.heal();
            for _ in 0..150 {
                other.touch(volume(0)).await.unwrap();
                other.prune_versions(volume(0)).await;
            }
        };
        tokio::join!(pin, busy).0.unwrap();
        for reader in [&sleeper, &other, &world.other()] {
            assert_eq!(reader.find(&id).await.unwrap().1.snapshot.used_by, ["late"], "{request}");
        }
        let versions = other.children(&format!("volumes/{}/catalog", volume(0)).into()).await;
        assert!(versions.unwrap().len() <= 66);
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_verifies_inherits_no_damage_of_its_target() {
    let (world, far) = (World::new(4).await, World::new(5).await);
    world.volumes.write(0, [1]);
    let first = world.take().await.id;
    world.copy_to(&far, &first).await;
    far.rot(&far.pack(&first, 0).await).await;
    let second = world.take().await.id;
    let ((volume, entry), both) =
        (world.repository.find(&second).await.unwrap(), [&world.repository, &far.repository]);
    crate::copy::copy(both, (volume, &entry), ("copy", 1 << 30), &WorkProgress::default())
        .await
        .unwrap();
    assert_eq!(
        far.content(&far.other(), &second).await.unwrap(),
        world.content(&world.other(), &second).await.unwrap()
    );
}

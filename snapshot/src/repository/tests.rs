//! The repository and the taking of snapshots, on a store that fails and on volumes in memory.

mod bad_days;
mod faults;
mod format;
mod swarm;
mod volumes;

use super::catalog::{AT_ONCE, Catalog};
use super::manifest::PACKS_MAX;
use super::reader::SnapshotReader;
use super::*;
use crate::progress::WorkProgress;
use crate::take::SnapshotRun;
use ashlar_proto::v1::{self, DoubtKind};
use faults::{Fault, FaultyStore};
use futures::TryStreamExt;
use volumes::{Content, Volumes, block, volume};

struct World {
    store: Arc<FaultyStore>,
    repository: Arc<Repository>,
    volumes: Volumes,
}

impl World {
    async fn new(seed: u64) -> Self {
        let store = FaultyStore::new(seed);
        let repository = Arc::new(Repository::over(store.clone(), "test"));
        repository.initialise().await.unwrap();
        let world = Self { store, repository, volumes: Volumes::new(seed) };
        world.save_access(|_| {}).await;
        world
    }

    async fn save_access(&self, change: impl FnOnce(&mut Vec<v1::SnapshotVolume>)) {
        let mut access = volumes::access();
        change(&mut access.volumes);
        self.repository.set(&crate::access::path(&access), &access).await.unwrap();
    }

    /// Another process's handle.
    fn other(&self) -> Arc<Repository> {
        Arc::new(Repository::over(self.store.clone(), "test"))
    }

    async fn run(
        &self,
        request: &v1::CreateSnapshotRequest,
        owner: &str,
        is_repeated: bool,
    ) -> Result<Vec<String>, SnapshotError> {
        let (repository, progress) = (&self.other(), &WorkProgress::default());
        SnapshotRun {
            repository,
            control: None,
            cutter: &self.volumes,
            request,
            owner,
            is_repeated,
            is_scheduled: false,
            progress,
        }
        .take()
        .await
    }

    async fn take(&self) -> v1::Snapshot {
        let id = self
            .run(&request(&[0]), &rand::random::<u64>().to_string(), false)
            .await
            .unwrap()
            .remove(0);
        self.repository.find(&id).await.unwrap().1.snapshot
    }

    async fn content(
        &self,
        repository: &Arc<Repository>,
        id: &str,
    ) -> Result<Content, SnapshotError> {
        let (volume, entry) = repository.find(id).await?;
        let reader = SnapshotReader::open(repository, volume, &entry).await?;
        let mut content = Content::new();
        for range in reader.diff(None, 0, false).await?.ranges {
            for piece in reader::pieces(range.offset..range.offset + range.length, READ_BYTES_MAX) {
                let read = reader.read(piece.clone()).await?.unwrap();
                for (number, data) in (piece.start / BLOCK_BYTES..).zip(read.chunks(BLOCK)) {
                    let stamp = u32::from_le_bytes(data[..4].try_into().unwrap());
                    assert!(data == block(stamp), "block {number} of {id} is torn");
                    content.insert(number, stamp);
                }
            }
        }
        Ok(content)
    }

    /// Every listed snapshot, deleted or not, is its volume at its cut.
    async fn check(&self) {
        for number in 0..2 {
            for entry in self.repository.catalog(volume(number)).await.unwrap().into_snapshots() {
                let content = self.content(&self.repository, &entry.snapshot.id).await.unwrap();
                assert_eq!(content, self.volumes.at(number, entry.snapshot.taken_unix_millis));
            }
        }
    }

    async fn data_objects(&self) -> Vec<object_store::ObjectMeta> {
        let all: Vec<_> = self.store.inner.list(None).try_collect().await.unwrap();
        all.into_iter().filter(|object| object.location.as_ref().contains("/data/")).collect()
    }

    async fn purge(&self, snapshot: &v1::Snapshot) {
        let volume = snapshot.volume_id.parse().unwrap();
        self.repository
            .update(volume, |catalog| catalog.delete(&snapshot.id, AT_ONCE).map(drop))
            .await
            .unwrap();
        self.repository.collect(volume, crate::unix_millis()).await.unwrap();
    }
}

fn request(numbers: &[usize]) -> v1::CreateSnapshotRequest {
    let volumes = numbers.iter().map(|&number| volume(number).to_string()).collect();
    v1::CreateSnapshotRequest { volumes, recut: true, ..Default::default() }
}

#[tokio::test(start_paused = true)]
async fn an_increment_holds_what_changed_and_outlives_its_parent() {
    let world = World::new(1).await;
    world.volumes.write(0, (16_300..16_500).chain(40_000..40_010));
    let first = world.take().await;
    assert_eq!(first.changed_bytes, 210 * BLOCK_BYTES);
    world.volumes.write(0, [16_301, 30_000]);
    world.volumes.trim(0, 40_000..40_010);
    let second = world.take().await;
    assert_eq!(second.changed_bytes, 2 * BLOCK_BYTES);
    let open = async |id| {
        let (volume, entry) = world.repository.find(id).await.unwrap();
        SnapshotReader::open(&world.repository, volume, &entry).await.unwrap()
    };
    let diff = open(&second.id).await.diff(Some(&open(&first.id).await), 0, false).await.unwrap();
    let ranges: Vec<_> =
        diff.ranges.iter().map(|one| (one.offset / 4096, one.length / 4096, one.hole)).collect();
    assert_eq!(ranges, [(16_301, 1, false), (30_000, 1, false), (40_000, 10, true)]);
    world.check().await;
    world.purge(&first).await;
    world.check().await;
    world.purge(&second).await;
    assert_eq!(world.data_objects().await, []);
}

#[tokio::test(start_paused = true)]
async fn packs_stay_few_and_mostly_live() {
    let world = World::new(2).await;
    world.volumes.write(0, 0..300);
    let mut last = world.take().await;
    for round in 0..40 {
        world.volumes.write(0, (0..round * 7).step_by(3).chain([1_000 + round]));
        let next = world.take().await;
        world.purge(&std::mem::replace(&mut last, next)).await;
        assert!(world.data_objects().await.len() <= PACKS_MAX + 1);
    }
    world.volumes.trim(0, 10..300);
    for _ in 0..2 {
        world.volumes.write(0, [0]);
        let next = world.take().await;
        world.purge(&std::mem::replace(&mut last, next)).await;
    }
    world.check().await;
    let (_, entry) = world.repository.find(&last.id).await.unwrap();
    let manifest = world.repository.manifest(volume(0), &entry).await.unwrap();
    let stored: usize =
        world.repository.table(volume(0), &manifest.packs).await.unwrap().stored.iter().sum();
    assert!(stored <= 2 * 50, "{stored} blocks are stored for 50");
}

#[tokio::test(start_paused = true)]
async fn a_purge_frees_a_pack_that_the_next_snapshot_has_mostly_replaced() {
    for (written, trimmed) in [(0..60, 0..0), (0..0, 0..60), (0..30, 30..60)] {
        let world = World::new(2).await;
        world.volumes.write(0, 0..100);
        let (first, objects) = (world.take().await, world.data_objects().await);
        world.volumes.write(0, written);
        world.volumes.trim(0, trimmed);
        world.take().await;
        world.purge(&first).await;
        let left = world.data_objects().await;
        assert!(objects.iter().all(|object| !left.contains(object)), "{left:?}");
        world.check().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_is_whole_or_absent_after_a_failure_at_every_request() {
    for fault in [Fault::Crash, Fault::Refuse, Fault::LoseReply] {
        for step in 0.. {
            let world = World::new(3).await;
            let group = request(&[0, 1]);
            world.volumes.write(0, [1]);
            world.take().await;
            (0..2).for_each(|number| world.volumes.write(number, [2, 20_000]));
            world.store.fail_at(step, fault);
            tokio::select! {
                _ = world.run(&group, "op", false) => {}
                () = world.store.crashed.notified() => {}
            }
            if !world.store.heal() {
                assert!(step > 20);
                break;
            }
            if step % 2 == 0 {
                assert_eq!(world.run(&group, "op", true).await.unwrap().len(), 2);
            } else {
                crate::take::abort(&world.repository, &[volume(0), volume(1)], "op").await.unwrap();
            }
            let mut taken = Vec::new();
            for number in 0..2 {
                world.repository.collect(volume(number), crate::unix_millis()).await.unwrap();
                let catalog = world.repository.catalog(volume(number)).await.unwrap();
                assert_eq!(catalog.attempts, []);
                let own = catalog.entries.iter().filter(|entry| entry.owner == "op");
                taken.push(own.map(|entry| entry.snapshot.taken_unix_millis).collect::<Vec<_>>());
            }
            assert!(taken[0] == taken[1] && taken[0].len() <= 1, "{fault:?} at {step}: {taken:?}");
            world.check().await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_aborted_upload_cannot_publish_and_an_open_one_keeps_its_parent() {
    let world = World::new(4).await;
    world.volumes.write(0, [1]);
    let first = world.take().await;
    let (repository, id) = (&world.repository, volume(0));
    repository
        .update(id, |catalog| catalog.begin(7, "slow", (false, crate::unix_millis())))
        .await
        .unwrap();
    world.purge(&first).await;
    assert!(world.content(repository, &first.id).await.is_ok());
    repository.change(id, |catalog| catalog.abort("slow")).await.unwrap();
    let name = ObjectName { attempt: 7, digest: Digest::default() };
    let late = repository
        .update(id, |catalog| catalog.publish(&v1::Snapshot::default(), name, None))
        .await;
    assert!(late.unwrap_err().to_string().contains("aborted"));
}

#[tokio::test(start_paused = true)]
async fn a_writer_that_paused_after_reading_overwrites_nothing() {
    let world = World::new(5).await;
    let (slow, id) = (world.other(), volume(0));
    let begin = |attempt: u64| {
        move |catalog: &mut Catalog| catalog.begin(attempt, &attempt.to_string(), (false, 1))
    };
    world.store.fail_at(2, Fault::Pause);
    let others = async {
        tokio::time::sleep(Duration::from_secs(10)).await;
        for attempt in 2..5 {
            world.repository.update(id, begin(attempt)).await.unwrap();
        }
    };
    tokio::join!(slow.update(id, begin(1)), others).0.unwrap();
    let attempts = world.other().catalog(id).await.unwrap().attempts;
    assert_eq!(attempts.iter().map(|open| open.id).collect::<Vec<_>>(), [2, 3, 4, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_ignores_conditions_is_refused() {
    let world = World::new(6).await;
    world.store.ignore_conditions();
    assert!(world.other().initialise().await.unwrap_err().to_string().contains("If-None-Match"));
}

#[tokio::test(start_paused = true)]
async fn lost_views_cost_a_recut_that_keeps_its_uploads() {
    let world = World::new(8).await;
    world.volumes.write(0, [1, 20_000, 40_000]);
    world.volumes.lose_views(40_000, 1);
    world.take().await;
    assert_eq!(world.volumes.cuts(), 1, "the second view serves");
    world.volumes.lose_views(40_000, 2);
    let strict = v1::CreateSnapshotRequest { recut: false, full: true, ..request(&[0]) };
    assert!(matches!(world.run(&strict, "strict", false).await, Err(SnapshotError::ViewLost(_))));
    world.volumes.lose_views(40_000, 2);
    let id = world
        .run(&v1::CreateSnapshotRequest { recut: true, ..strict }, "lenient", false)
        .await
        .unwrap();
    assert_eq!(world.repository.find(&id[0]).await.unwrap().1.snapshot.changed_bytes, BLOCK_BYTES);
    world.check().await;
}

#[tokio::test(start_paused = true)]
async fn a_lost_chunk_goes_back_to_the_last_snapshot_and_displaces_no_consistent_one() {
    let world = World::new(9).await;
    let kept = v1::CreateSnapshotRequest { schedule: "s".to_owned(), keep: 1, ..request(&[0]) };
    world.volumes.write(0, [1, 20_000]);
    let good = world.run(&kept, "good", false).await.unwrap().remove(0);
    let taken = world.repository.find(&good).await.unwrap().1.snapshot.taken_unix_millis;
    world.volumes.write(0, [1, 20_000]);
    world.volumes.lose_chunk(20_000);
    assert!(
        world
            .run(&kept, "strict", false)
            .await
            .unwrap_err()
            .to_string()
            .contains("--from-any-committed")
    );
    let any = v1::CreateSnapshotRequest { from_any_committed: true, ..kept };
    for owner in ["first", "second"] {
        let id = world.run(&any, owner, false).await.unwrap().remove(0);
        assert_eq!(
            world.content(&world.repository, &id).await.unwrap(),
            [(1, 3), (20_000, 2)].into()
        );
        let (_, entry) = world.repository.find(&id).await.unwrap();
        let doubts = world.repository.manifest(volume(0), &entry).await.unwrap().doubts;
        assert_eq!((doubts[0].kind(), doubts[0].as_of_unix_millis), (DoubtKind::Missing, taken));
    }
    assert_eq!(world.repository.find("v0@latest").await.unwrap().1.snapshot.id, good);
}

#[tokio::test(start_paused = true)]
async fn a_copy_sends_what_the_other_repository_lacks() {
    let (world, other) = (World::new(10).await, World::new(11).await);
    for (blocks, sent) in [(0..100, 100), (5..7, 2)] {
        world.volumes.write(0, blocks);
        world.volumes.trim(0, 99..100);
        world.volumes.write(0, (sent == 100).then_some(99));
        let id = world.take().await.id;
        let (volume, entry) = world.repository.find(&id).await.unwrap();
        for _ in 0..2 {
            let both = [&world.repository, &other.repository];
            crate::copy::copy(both, (volume, &entry), ("copy", 0), &WorkProgress::default())
                .await
                .unwrap();
        }
        assert_eq!(
            other.repository.find("v0@latest").await.unwrap().1.snapshot.changed_bytes,
            sent * BLOCK_BYTES
        );
        let copied = world.content(&other.repository, &id).await.unwrap();
        assert_eq!(copied, world.volumes.at(0, entry.snapshot.taken_unix_millis));
    }
}

#[tokio::test(start_paused = true)]
async fn a_salvaged_chunk_is_in_doubt_although_its_replicas_agree() {
    let world = World::new(2).await;
    world.save_access(|volumes| volumes[0].chunks_at_risk = vec![1]).await;
    assert!(world.run(&request(&[0]), "strict", false).await.is_err());
    let any = v1::CreateSnapshotRequest { from_any_committed: true, ..request(&[0]) };
    let id = world.run(&any, "any", false).await.unwrap().remove(0);
    let (_, entry) = world.repository.find(&id).await.unwrap();
    let doubts = world.repository.manifest(volume(0), &entry).await.unwrap().doubts;
    assert_eq!(
        (entry.snapshot.grade(), doubts[0].offset),
        (v1::SnapshotGrade::Partial, SEGMENT_BYTES)
    );
}

#[tokio::test(start_paused = true)]
async fn a_run_that_is_dropped_closes_its_attempt() {
    let world = World::new(2).await;
    world.volumes.write(0, [1]);
    world.volumes.lose_views(1, 2);
    let attempts = async || world.repository.catalog(volume(0)).await.unwrap().attempts.len();
    let request = request(&[0]);
    tokio::select! {
        _ = world.run(&request, "dropped", false) => unreachable!("its reads take seconds"),
        () = async { while attempts().await == 0 {} } => {}
    }
    let closed = async { while attempts().await > 0 {} };
    tokio::time::timeout(Duration::from_secs(10), closed).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_shorter_snapshot_keeps_nothing_beyond_its_end() {
    let world = World::new(2).await;
    world.volumes.write(0, [1, 300]);
    let (_, entry) = world.repository.find(&world.take().await.id).await.unwrap();
    let parent = &world.repository.manifest(volume(0), &entry).await.unwrap();
    let unchanged = [crate::cut::CutRequest {
        volume: volume(0),
        parent_basis: Some(parent.basis.clone()),
        parent_size: parent.size,
    }];
    let cut = crate::take::VolumeCutter::cut(&world.volumes, &volumes::access(), None, &unchanged)
        .await
        .unwrap();
    let (repository, source, progress) =
        (&*world.repository, &*cut.volumes[0].source, &WorkProgress::default());
    let (size, chunk_bytes, uploaded) = (1 << 20, SEGMENT_BYTES, upload::Uploaded::default());
    let upload = upload::Upload {
        repository,
        volume: volume(0),
        attempt: 9,
        source,
        size,
        chunk_bytes,
        parent,
        progress,
    };
    upload.run(&uploaded).await.unwrap();
    let table = repository.table(volume(0), &uploaded.manifest(parent, size).packs).await.unwrap();
    assert!(table.place(1).is_some() && table.place(300).is_none());
}

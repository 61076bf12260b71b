//! Uploads, deletions, collectors and restores race on one repository, while requests fail and processes pause or die.

use super::*;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::time::{sleep, timeout};

const ROUNDS: usize = 6;

/// Runs a process until it ends or, in a third of the cases, is killed.
async fn mortal<T>(rng: &mut SmallRng, work: impl Future<Output = T>) -> Option<T> {
    sleep(Duration::from_millis(rng.random_range(0..1_500))).await;
    let life =
        if rng.random_ratio(1, 3) { rng.random_range(0..1_500) } else { u64::from(u32::MAX) };
    timeout(Duration::from_millis(life), work).await.ok()
}

async fn upload(world: &World, mut rng: SmallRng, name: &str) -> usize {
    let mut published = 0;
    for round in 0..ROUNDS {
        for number in 0..2 {
            let near = |rng: &mut SmallRng| {
                rng.random_range(0..3) * 16_384 + 16_370 + rng.random_range(0..30)
            };
            world.volumes.write(
                number,
                (0..rng.random_range(0..20)).map(|_| near(&mut rng)).collect::<Vec<_>>(),
            );
            let start = near(&mut rng);
            world.volumes.trim(number, start..start + rng.random_range(0..20));
            world.volumes.lose_views(near(&mut rng), rng.random_range(0..3));
        }
        let mut request = request([&[0][..], &[1], &[0, 1]].choose(&mut rng).unwrap());
        (request.schedule, request.keep) = (name.to_owned(), rng.random_range(0..3));
        let owner = format!("{name}-{round}");
        // The first run may only be paused when the second starts.
        let mut other = SmallRng::from_rng(&mut rng);
        let second = async {
            sleep(Duration::from_secs(other.random_range(0..4))).await;
            mortal(&mut other, world.run(&request, &owner, true)).await
        };
        let runs: [_; 2] =
            tokio::join!(mortal(&mut rng, world.run(&request, &owner, true)), second).into();
        for outcome in runs.into_iter().flatten() {
            assert!(!matches!(outcome, Err(SnapshotError::Damaged(_))), "{outcome:?}");
            published += usize::from(outcome.is_ok());
        }
    }
    published
}

async fn delete_and_collect(world: &World, mut rng: SmallRng) {
    for _ in 0..ROUNDS * 3 {
        let (repository, volume, nth) =
            (world.other(), volume(rng.random_range(0..2)), rng.random_range(0..6));
        let work = async {
            let delete = |catalog: &mut Catalog| {
                Ok(catalog
                    .entries
                    .get_mut(nth)
                    .map(|entry| entry.snapshot.purge_unix_millis = AT_ONCE))
            };
            repository.update(volume, delete).await?;
            repository.collect(volume, crate::unix_millis()).await
        };
        drop(mortal(&mut rng, work).await);
    }
}

async fn restore(world: &World, mut rng: SmallRng) {
    for _ in 0..ROUNDS {
        sleep(Duration::from_millis(rng.random_range(0..3_000))).await;
        let (repository, number) = (world.other(), rng.random_range(0..2));
        let pin = |catalog: &mut Catalog| {
            let oldest = catalog.clone().into_snapshots().next().map(|entry| entry.snapshot);
            oldest.map(|oldest| catalog.pin(&oldest.id, "restore").map(|()| oldest)).transpose()
        };
        if let Ok(Some(pinned)) = repository.update(volume(number), pin).await {
            sleep(Duration::from_secs(5)).await;
            match world.content(&repository, &pinned.id).await {
                Ok(content) => {
                    assert_eq!(content, world.volumes.at(number, pinned.taken_unix_millis))
                }
                Err(error) => assert!(matches!(error, SnapshotError::Repository(_)), "{error}"),
            }
        }
        drop(repository.change(volume(number), |catalog| catalog.unpin("restore")).await);
    }
}

#[tokio::test(start_paused = true)]
async fn everything_listed_stays_whole_and_nothing_else_stays() {
    let mut published = 0;
    let seeds = ashlar_test_size::sized(25, 2_000_u64);
    for seed in 0..seeds {
        println!("seed {seed}");
        let world = World::new(seed).await;
        world.store.fail_at_random([0.0, 0.002, 0.02][(seed / 3 % 3) as usize]);
        let rng = |actor| SmallRng::seed_from_u64(seed * 8 + actor);
        let (one, other, ..) = tokio::join!(
            upload(&world, rng(0), "one"),
            upload(&world, rng(1), "other"),
            delete_and_collect(&world, rng(2)),
            delete_and_collect(&world, rng(3)),
            restore(&world, rng(4)),
        );
        published += one + other;
        world.store.heal();
        world.check().await;
        for number in 0..2 {
            let purge = |catalog: &mut Catalog| {
                catalog.unpin("restore");
                catalog
                    .entries
                    .iter_mut()
                    .for_each(|entry| entry.snapshot.purge_unix_millis = AT_ONCE);
            };
            world.repository.change(volume(number), purge).await.unwrap();
            world.repository.collect(volume(number), u64::MAX).await.unwrap();
        }
        assert_eq!(world.data_objects().await, []);
    }
    assert!(published as u64 > seeds * 4, "only {published} snapshots were published");
}

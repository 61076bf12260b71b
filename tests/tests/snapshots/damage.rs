//! Objects that expire or rot: nothing builds on them, `health` tells, and a copy mends them.

use super::*;

fn rot(pack: &std::path::Path) {
    let mut bytes = fs::read(pack).unwrap();
    bytes[100..200].fill(0x55);
    fs::write(pack, bytes).unwrap();
}

#[test]
fn a_snapshot_after_packs_and_catalog_versions_have_expired_restores() {
    let cluster = small_zone();
    let db = volume(&cluster, "db", "128MiB");
    fs::remove_file(snapshot_with_pack(&cluster, &db, 64, "first")).unwrap();
    snapshot_with_pack(&cluster, &db, 0, "second");
    let wanted: BTreeMap<_, _> = blocks(0..1, 1).into_iter().chain(blocks(64..65, 1)).collect();
    assert_eq!(versions(&cluster, "snapshot export db@latest"), wanted);
    cluster.await_health("of db is damaged", true);
    json(&cluster, "snapshot delete db@first");
    cluster.await_health("ZONE_SNAPSHOTS", false);
}

#[test]
fn a_catalog_whose_first_versions_have_expired_is_found() {
    let cluster = small_zone();
    snapshot_with_pack(&cluster, &volume(&cluster, "db", "8MiB"), 0, "first");
    let id = listed(&cluster, "db")[0]["volume_id"].as_str().unwrap().to_owned();
    fs::remove_file(cluster.folder().join(format!("snapshots/volumes/{id}/catalog/{:012}", 1)))
        .unwrap();
    let direct = direct(&cluster);
    assert_eq!(versions(&cluster, &format!("snapshot export {direct} db@first")), blocks(0..1, 1));
}

#[test]
fn a_copy_that_comes_back_mends_damage_and_replaces_what_was_purged() {
    let (cluster, offsite) = (small_zone(), tempfile::tempdir().unwrap());
    let pack = snapshot_with_pack(&cluster, &volume(&cluster, "db", "8MiB"), 0, "first");
    let (own, other) = (cluster.folder().join("snapshots"), offsite.path().display());
    let bring_back = || {
        json(
            &cluster,
            &format!("snapshot copy db@first --repository {other} --to {}", own.display()),
        )
    };
    json(&cluster, &format!("snapshot copy db@first {} --to {other}", direct(&cluster)));
    assert_eq!(versions(&cluster, "snapshot export db@first"), blocks(0..1, 1));
    rot(&pack);
    refused(&cluster, "snapshot export db@first -", 1);
    bring_back();
    assert_eq!(versions(&cluster, "snapshot export db@first"), blocks(0..1, 1));
    cluster.await_health("ZONE_SNAPSHOTS", false);

    json(&cluster, "snapshot delete db@first --purge");
    wait::until("the space to be freed", WITHIN, || data_files(&own).is_empty().then_some(()));
    bring_back();
    assert_eq!(versions(&cluster, "snapshot export db@first"), blocks(0..1, 1));
}

#[test]
fn health_tells_of_damage_that_a_read_has_met_and_of_a_schedule_without_a_snapshot() {
    let cluster = small_zone();
    rot(&snapshot_with_pack(&cluster, &volume(&cluster, "db", "8MiB"), 0, "first"));
    refused(&cluster, "snapshot export db@first -", 1);
    cluster.await_health("of db is damaged", true);
    json(&cluster, "snapshot delete db@first --purge");
    cluster.await_health("ZONE_SNAPSHOTS", false);

    take(&cluster, "db --name earlier");
    json(&cluster, "snapshot schedule set daily db --every 1d --keep 1");
    wait::until("its snapshot", WITHIN, || (listed(&cluster, "db").len() == 2).then_some(()));
    json(&cluster, "snapshot delete db@latest");
    cluster.await_health("has no good snapshot", true);
    take(&cluster, "db");
    cluster.await_health("ZONE_SNAPSHOTS", false);
}

#[test]
fn a_schedule_that_verifies_lists_nothing_that_has_rotted() {
    let cluster = small_zone();
    rot(&snapshot_with_pack(&cluster, &volume(&cluster, "db", "8MiB"), 0, "first"));
    json(&cluster, "snapshot schedule set daily db --every 1d --keep 1 --verify 1GiB");
    wait::until("its snapshot", WITHIN, || (listed(&cluster, "db").len() == 2).then_some(()));
    assert_eq!(versions(&cluster, "snapshot export db@latest"), blocks(0..1, 1));
    cluster.await_health("of db is damaged", true);
}

#[test]
fn a_catalog_that_cannot_be_read_fails_a_snapshot_at_once_and_is_a_warning() {
    let cluster = small_zone();
    let id = take(&cluster, "demo")["volume_id"].as_str().unwrap().to_owned();
    let folder = cluster.folder().join(format!("snapshots/volumes/{id}"));
    let versions = fs::read_dir(folder.join("catalog")).unwrap().flatten();
    let last = versions.map(|version| version.path()).max().unwrap();
    fs::write(&last, "rot").unwrap();
    refused(&cluster, "snapshot verify demo@latest", 1);
    cluster.await_health("spare-catalog", true);
    fs::copy(folder.join("spare-catalog"), &last).unwrap();
    json(&cluster, "snapshot verify demo@latest");
    cluster.await_health("ZONE_SNAPSHOTS", false);

    fs::write(last, "").unwrap();
    assert!(!refused(&cluster, "snapshot create demo", 1).contains("redrive"));
    cluster.await_health("out of the repository", true);
    fs::remove_dir_all(folder).unwrap();
    take(&cluster, "demo");
    cluster.await_health("ZONE_SNAPSHOTS", false);
}

#[test]
fn a_clone_that_is_repeated_late_refuses_its_damaged_snapshot() {
    use ashlar_admin::connect::block_on;
    let cluster = small_zone();
    let pack = snapshot_with_pack(&cluster, &volume(&cluster, "db", "8MiB"), 0, "first");
    let (volume, client_token) = ("db".into(), "once".into());
    let request =
        ashlar_proto::v1::CloneVolumeRequest { volume, client_token, ..Default::default() };
    let control = crate::region_calls::client(&cluster);
    // It keeps the clone from its restore.
    cluster.line("throttle set --api GetOperation --rate 0 --for 10m");
    drop(control.ask("clone", &request).unwrap());
    cluster.kill("member-1");
    wait::until("the clone's snapshot", WITHIN, || listed(&cluster, "--deleted").pop());
    cluster.line("throttle clear api=GetOperation");
    rot(&pack);
    cluster.refuses("snapshot verify db@first", "damaged");
    let start = || control.call("clone", WITHIN, &request);
    let end = block_on(ashlar_admin::internal::follow("clone", start, Box::new(|_| ()), |_| false));
    assert!(end.unwrap_err().summary().contains("clone with a new token"));
}

#[test]
fn a_repository_that_has_lost_its_oldest_objects_is_not_ok_once_it_is_accepted() {
    let cluster = small_zone();
    let db = volume(&cluster, "db", "8MiB");
    let pack = snapshot_with_pack(&cluster, &db, 0, "old");
    for expired in [cluster.folder().join("snapshots/repository"), pack] {
        fs::remove_file(expired).unwrap();
    }
    cluster.await_health("accept-repository", true);
    cluster.line("snapshot accept-repository");
    wait::until("health to name the damage", WITHIN, || {
        let said = json(&cluster, "health");
        assert_ne!(said["health"], "ok");
        said.to_string().contains("is damaged").then_some(())
    });
    assert!(listed(&cluster, "db")[0]["damage"].is_string());
}

//! A program manages volumes with `ashlar-admin`, beginning with its example. The tests of commands cover the rest.
#![allow(dead_code, reason = "the test takes the place of the example's `main`")]

use ashlar_admin::{Admin, ErrorReason, FailureKind, v1};
use ashlar_tests::cluster::Cluster;

#[path = "../../../admin/examples/larger_copy.rs"]
mod larger_copy;

#[test]
fn the_example_snapshots_restores_and_grows_and_refusals_are_typed() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    super::json(&cluster, "volume create source --size 16MiB --wait");
    let endpoints = cluster.members().join(",");
    let admin = Admin::new(&endpoints).unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        larger_copy::run(&endpoints, "source", "a").await.unwrap();
        let paged = v1::ListVolumesRequest { page_size: 1, ..Default::default() };
        let volumes = admin.volumes(paged).await.unwrap().volumes;
        for (name, bytes) in [("source", 16 << 20), ("copy", 32 << 20)] {
            let volume = volumes.iter().find(|volume| volume.name == name).unwrap();
            assert_eq!(volume.geometry.unwrap().size_bytes, bytes);
        }
        assert!(!admin.health("a").await.unwrap().checks.is_empty());
        let missing = admin.grow("absent", 4096).await.unwrap_err();
        assert_eq!(missing.exact_reason(), Some(ErrorReason::VolumeNotFound));
        assert_eq!(admin.end_reservation("", None).await.unwrap_err().kind(), FailureKind::Usage);
    });
}

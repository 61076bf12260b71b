//! What takes several steps or zones is one gRPC call, which can be repeated.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::time::Duration;

use ashlar_admin::connect::{ZoneClient, block_on};
use ashlar_admin::internal::follow;
use ashlar_admin::{ErrorReason, Failure, v1};
use ashlar_proto::rpc::Rpc;
use ashlar_tests::cluster::Cluster;
use ashlar_tests::wait;

use crate::snapshots::listed;

const WITHIN: Duration = Duration::from_secs(120);

pub(crate) fn client(cluster: &Cluster) -> ZoneClient {
    ZoneClient::from_addresses(&cluster.members().join(","), WITHIN).unwrap()
}

fn reason<T>(outcome: Result<T, Failure>) -> ErrorReason {
    outcome.err().unwrap().exact_reason().unwrap()
}

fn soon<R: Rpc>(control: &ZoneClient, request: &R) -> R::Reply {
    wait::until_ok("an answer", WITHIN, || control.ask("call", request))
}

#[test]
fn reservations_quotas_and_isolation_reach_every_zone() {
    let cluster =
        Cluster::start_region(&["--zones", "2", "--members", "1", "--nodes", "3", "--no-mount"]);
    let control = &client(&cluster);
    let projects = || {
        ["a", "b"].map(|zone| {
            let get = v1::GetCapacityRequest { zone: zone.into(), project: "shop".into() };
            soon(control, &get).capacity.unwrap().projects.remove(0)
        })
    };
    let reserve = |zone: &str, units, token: &str| v1::ReserveCapacityRequest {
        zone: zone.into(),
        project: "shop".into(),
        units,
        client_token: token.into(),
        ..Default::default()
    };
    // As if the first attempt had reached only one zone.
    soon(control, &reserve("a", 1, "first"));
    soon(control, &reserve("*", 2, "first"));
    assert_eq!(projects().map(|one| one.units), [1, 1]);
    let other = control.ask("call", &reserve("*", 4, "first"));
    assert_eq!(reason(other), ErrorReason::IdempotentParameterMismatch);
    soon(control, &reserve("*", 0, "reset"));
    cluster.line("volume create shop.db --size 4MiB --zone b");
    soon(control, &reserve("*", 2, "second"));
    cluster.line("volume create shop.logs --size 4MiB --zone a");
    soon(control, &reserve("*", 2, "second"));
    soon(control, &reserve("*", 2, "first"));
    assert_eq!(projects().map(|one| one.units), [0, 2]);

    let quota = |volumes| v1::SetQuotaRequest {
        zone: "*".into(),
        project: "shop".into(),
        quota: Some(v1::ProjectQuota { volumes: Some(volumes), ..Default::default() }),
        client_token: format!("quota-{volumes}"),
        dry_run: false,
    };
    soon(control, &quota(7));
    assert_eq!(projects().map(|one| one.quota), [quota(7).quota; 2]);

    cluster.line("dev stop b-member-1");
    let partly = control.ask("call", &quota(8)).unwrap_err();
    assert_eq!(partly.refusal().unwrap().metadata["confirmed_by"], "a");
    let isolate = |zone: &str| v1::SetThrottleRequest {
        zone: "*".into(),
        throttle: Some(v1::Throttle {
            class: "regional".into(),
            to_zone: zone.into(),
            ..Default::default()
        }),
        client_token: "isolate".into(),
        ..Default::default()
    };
    assert_eq!(reason(control.ask("call", &isolate("c"))), ErrorReason::UnknownZone);
    let ids = vec![soon(control, &isolate("b")).throttle.unwrap().id];
    cluster.line("dev start b-member-1");
    assert!(control.zones().unwrap().zones[1].cause.contains("isolated"));
    let (zone, client_token) = ("*".into(), "rejoin".into());
    soon(control, &v1::ClearThrottlesRequest { zone, ids, client_token, dry_run: false });
    soon(control, &quota(8));
    assert_eq!(projects().map(|one| one.quota), [quota(8).quota; 2]);
}

#[test]
fn a_clone_outlives_its_caller_and_a_repeated_call_makes_no_second_one() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    cluster.line("volume create source --size 16MiB --wait");
    let control = client(&cluster);
    let request = |name: &str, token: &str| v1::CloneVolumeRequest {
        volume: "source".into(),
        name: name.into(),
        client_token: token.into(),
        wait: true,
        ..Default::default()
    };
    let clone = |request: v1::CloneVolumeRequest| {
        let start = || control.call("clone", WITHIN, &request);
        block_on(follow("clone", start, Box::new(|_| ()), |_| false))
    };
    clone(v1::CloneVolumeRequest { dry_run: true, ..request("twin", "dry") }).unwrap();
    drop(soon(&control, &request("twin", "once")));
    let get = v1::GetVolumeRequest { volume: "twin".into(), ..Default::default() };
    let id = soon(&control, &get).volume.unwrap().id;
    wait::until("the purge", WITHIN, || {
        (listed(&cluster, "").is_empty() && listed(&cluster, "--deleted").is_empty()).then_some(())
    });
    assert_eq!(clone(request("twin", "once")).unwrap().volume_id, id);
    assert_eq!(reason(clone(request("other", "once"))), ErrorReason::IdempotentParameterMismatch);
    assert_eq!(reason(clone(request("twin", "again"))), ErrorReason::VolumeExists);
    let taken = v1::ListOperationsRequest { kind: "snapshot-create".into(), ..Default::default() };
    assert_eq!(soon(&control, &taken).operations.len(), 1);
    cluster.line("volume delete source");
    assert_eq!(clone(request("twin", "once")).unwrap().volume_id, id);
    assert_eq!(reason(clone(request("twin", "again"))), ErrorReason::VolumeNotFound);
}

#[test]
fn the_snapshot_of_a_clone_that_loses_its_caller_and_its_member_expires() {
    let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    cluster.line("volume create source --size 16MiB --wait");
    let (volume, client_token) = ("source".into(), "once".into());
    let request = v1::CloneVolumeRequest { volume, client_token, ..Default::default() };
    // It keeps the clone from its purge, however quick the snapshot is.
    cluster.line("throttle set --api GetOperation --rate 0 --for 10m");
    drop(soon(&client(&cluster), &request));
    cluster.kill("member-1");
    cluster.line("dev start member-1");
    wait::until("the snapshot", WITHIN, || {
        assert!(listed(&cluster, "").is_empty(), "it would stay for good");
        listed(&cluster, "--deleted").pop()
    });
}

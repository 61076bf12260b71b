//! The manual's row for a client of a project: its ceilings, its shares, and what its watches show.

use ashlar_admin::connect::ZoneClient;
use ashlar_proto::connector::Transport;
use ashlar_proto::deadline::DefaultDeadline;
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use ashlar_tests::cluster::Cluster;
use ashlar_tests::wait;
use tonic::transport::Endpoint;

use super::{SMALL, WITHIN, path, reach_as};

#[test]
fn a_project_stays_below_its_ceilings_and_leaves_room_for_others() {
    let cluster = Cluster::start(&SMALL);
    let reach = reach_as(&cluster, "client/shop/web");
    let shop = |line: &str| format!("--tls-dir {} {line}", path(&cluster, "client-shop-web"));
    let control = ZoneClient::of(cluster.members()).over(reach.clone()).with_timeout(WITHIN);
    let volume = |name: &str| {
        let get = v1::GetVolumeRequest { volume: name.into(), ..Default::default() };
        control.ask("get a volume", &get).unwrap().volume.unwrap()
    };
    cluster.line(&shop("volume create shop.old --size 64MiB --wait"));
    check_watches(&cluster, &reach, &volume("shop.old").id);

    cluster.line("quota set shop --iops 500 --copies 2 --schedules 1");
    cluster.refuses(&shop("volume create shop.db --size 64MiB"), "at most 2 replicas");
    cluster.line(&shop("volume create shop.db --size 64MiB --copies 2 --iops 9000 --wait"));
    cluster.refuses(&shop("volume modify shop.db --copies 3"), "at most 2 replicas");
    assert_eq!(volume("shop.db").limits.unwrap().iops, 500);
    cluster.line(&shop("volume modify shop.db --iops none"));
    assert_eq!(volume("shop.db").limits.unwrap().iops, 500);
    let schedule =
        |name| shop(&format!("snapshot schedule set {name} shop.db --every 24h --keep 1"));
    cluster.line(&schedule("shop.one"));
    cluster.refuses(&schedule("shop.two"), "1 schedules of 1");

    cluster.refuses(&shop("quota clear shop"), "may not do this");
    cluster.line("quota clear shop");
    assert_eq!(volume("shop.db").limits, None);
    wait::until("the event", WITHIN, || {
        cluster.line("events").contains("the quota of project shop is removed").then_some(())
    });
}

/// Deletes the project's volume with this id.
fn check_watches(cluster: &Cluster, shop: &Transport, own: &str) {
    let member = Endpoint::from_shared(format!("http://{}", cluster.members()[0])).unwrap();
    let bank = reach_as(cluster, "client/bank/web");
    let open = async |reach: &Transport| {
        let channel = DefaultDeadline(WITHIN).on(reach.connect(&member).await.unwrap());
        v1::WatchVolumesRequest::default().send(channel).await.map(tonic::Response::into_inner)
    };
    let check = async {
        let mut news = open(shop).await.unwrap();
        while news.message().await.unwrap().unwrap().volumes.is_empty() {}
        cluster.line("volume delete demo --force");
        cluster.line(&format!("volume delete {own}"));
        let mut deleted = Vec::new();
        while deleted.is_empty() {
            deleted = news.message().await.unwrap().unwrap().deleted_volume_ids;
        }
        assert_eq!(deleted, [own]);

        let mut watches = vec![news];
        loop {
            match open(shop).await {
                Ok(watch) => watches.push(watch),
                Err(status) if status.message().contains("project shop has") => break,
                Err(shed) => assert!(shed.message().contains("sheds"), "{shed}"),
            }
            assert!(watches.len() <= 24);
        }
        while open(&bank).await.is_err() {}
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async { tokio::time::timeout(WITHIN, check).await }).unwrap();
}

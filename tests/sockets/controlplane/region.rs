//! Several zones, one member each: any of them answers for all, and none depends on another.

use super::{attach, create, delete, named};
use crate::wait::{awaited, is_quick, repeat_while};
use crate::zone::ZoneCalls;
use crate::zone::{Zone, reason};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_proto::v1::region_service_client::RegionServiceClient;
use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tonic::{Request, Response, Status};

/// Bound for a reply that waited for no zone: far below the one-second timeout for a zone.
const AT_ONCE: Duration = Duration::from_millis(700);

fn in_zone(zone: &str, name: &str) -> v1::CreateVolumeRequest {
    v1::CreateVolumeRequest { zone: zone.into(), ..create(name, &format!("{zone}-{name}")) }
}

fn page(size: u32, token: &str) -> v1::ListVolumesRequest {
    v1::ListVolumesRequest { page_size: size, page_token: token.into(), ..Default::default() }
}

/// A call with a deadline, as all our clients send.
fn within<T>(seconds: u64, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(Duration::from_secs(seconds));
    request
}

fn typed(status: &Status) -> ApiError {
    ApiError::from_status(status).unwrap_or_else(|| panic!("untyped: {status:?}"))
}

async fn make(through: &Zone, zone: &str, name: &str) -> String {
    let made = through.volumes(1).create_volume(in_zone(zone, name)).await.unwrap();
    made.into_inner().volume.unwrap().id
}

/// The reply to a call that needs every zone. A zone that stalls for a second is left out.
async fn of_all<T>(
    call: impl AsyncFn() -> Result<Response<T>, Status>,
) -> Result<Response<T>, Status> {
    repeat_while(Reason::ZoneUnreachable, call).await
}

/// A list to which every zone has contributed.
async fn whole(through: &Zone, page: v1::ListVolumesRequest) -> v1::ListVolumesResponse {
    awaited("a list of all zones", async || {
        let list = through.volumes(1).list_volumes(page.clone()).await.unwrap().into_inner();
        list.unreachable_zones.is_empty().then_some(list)
    })
    .await
}

async fn stop_all(zones: &mut [Zone]) {
    for zone in zones {
        zone.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn volumes_of_every_zone_are_reached_through_any_member() {
    let mut zones = Zone::region(&["a", "b", "c"], 3).await;
    let (a, b, c) = (&zones[0], &zones[1], &zones[2]);
    let in_b = make(a, "b", "vb").await;
    let in_a = make(c, "a", "va").await;
    let watch =
        |volume: &str| v1::WatchVolumesRequest { volume: volume.into(), ..Default::default() };
    let mut news = a.volumes(1).watch_volumes(watch(&in_b)).await.unwrap().into_inner();
    assert_eq!(news.message().await.unwrap().unwrap().revision.unwrap().zone, "b");
    let mut by_name = a.volumes(1).watch_volumes(watch("vb")).await.unwrap().into_inner();
    assert_eq!(by_name.message().await.unwrap().unwrap().volumes[0].id, in_b);
    assert!(in_b.starts_with("vol-b-") && in_a.starts_with("vol-a-"), "{in_a} {in_b}");
    b.available("vb").await;
    assert_eq!(b.status().await.volumes.len(), 1, "it is in its zone and in no other");

    // A mutating call that could be retried elsewhere specifies its zone.
    let unnamed = a.volumes(1).create_volume(create("v", "t")).await;
    assert_eq!(reason(unnamed), Reason::InvalidParameter);
    assert_eq!(reason(a.volumes(1).create_volume(in_zone("x", "v")).await), Reason::UnknownZone);

    let first = whole(c, page(1, "")).await;
    assert_eq!((first.volumes[0].id.clone(), first.next_page_token.clone()), (in_a.clone(), in_a));
    let second = whole(b, page(1, &first.next_page_token)).await;
    assert_eq!((&second.volumes[0].id, second.next_page_token.as_str()), (&in_b, ""));

    let nodes = awaited("the nodes of all zones", async || {
        let list = a.cluster(1).list_nodes(v1::ListNodesRequest::default()).await.unwrap();
        let list = list.into_inner();
        list.unreachable_zones.is_empty().then_some(list.nodes)
    })
    .await;
    let nodes: Vec<_> = nodes.iter().map(|node| (node.zone.clone(), node.id)).collect();
    assert_eq!(nodes.len(), 9, "{nodes:?}");
    assert_eq!((&nodes[0], &nodes[8]), (&("a".into(), 1), &("c".into(), 3)));
    let status = v1::GetStatusRequest { zone: "c".into(), ..Default::default() };
    assert_eq!(a.cluster(1).get_status(status).await.unwrap().into_inner().zone, "c");
    let known = RegionServiceClient::new(a.channel(1)).list_zones(v1::ListZonesRequest {}).await;
    let known = known.unwrap().into_inner();
    assert_eq!((known.zone.as_str(), known.zones.len()), ("a", 3));
    assert_eq!(known.release, env!("CARGO_PKG_VERSION"));
    let here = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis();
    assert!(here.abs_diff(known.now_unix_millis.into()) < 60_000, "{known:?}");
    assert!(known.zones.iter().all(|zone| zone.reachable), "{known:?}");

    // Look it up by name, from an unrelated zone.
    let map = of_all(async || c.volumes(1).attach_volume(attach("vb", "one", false, "t")).await);
    let map = map.await.unwrap().into_inner().map.unwrap();
    assert_eq!((map.generation, map.members), (1, vec![b.address(1)]));
    let busy = of_all(async || a.volumes(1).delete_volume(delete("vb")).await).await;
    assert_eq!(reason(busy), Reason::VolumeInUse);
    let detach = v1::DetachVolumeRequest {
        volume: in_b,
        generation: 1,
        client_token: "detach".into(),
        ..Default::default()
    };
    a.volumes(1).detach_volume(detach).await.unwrap();
    let gone = of_all(async || a.volumes(1).delete_volume(delete("vb")).await).await.unwrap();
    // The name is gone, but a retry of the deletion gets the same reply.
    let again = of_all(async || c.volumes(1).delete_volume(delete("vb")).await).await.unwrap();
    assert_eq!(gone.into_inner().volume_id, again.into_inner().volume_id);
    let gone = of_all(async || c.volumes(1).get_volume(named("vb")).await).await;
    assert_eq!(reason(gone), Reason::VolumeNotFound);
    stop_all(&mut zones).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_that_two_zones_have_is_refused_with_both_ids() {
    let mut zones = Zone::region(&["a", "b"], 3).await;
    let in_a = make(&zones[0], "a", "twin").await;
    let in_b = make(&zones[0], "b", "twin").await;
    let refused = of_all(async || zones[1].volumes(1).delete_volume(delete("twin")).await).await;
    let error = typed(&refused.unwrap_err());
    assert_eq!(error.reason, Reason::VolumeNameAmbiguous);
    assert_eq!(error.metadata["volume_ids"], format!("{in_a}, {in_b}"));
    zones[1].volumes(1).delete_volume(delete(&in_a)).await.unwrap();
    let left = of_all(async || zones[0].volumes(1).get_volume(named("twin")).await).await.unwrap();
    assert_eq!(left.into_inner().volume.unwrap().id, in_b);
    stop_all(&mut zones).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_zone_that_is_off_is_named_and_the_others_go_on() {
    let mut zones = Zone::region(&["a", "b"], 3).await;
    let in_a = make(&zones[0], "a", "va").await;
    let in_b = make(&zones[0], "b", "vb").await;
    zones[1].stop_member(1).await;
    let a = &zones[0];
    let list = awaited("the part of zone a", async || {
        let list = a.volumes(1).list_volumes(page(0, "")).await.unwrap().into_inner();
        (list.unreachable_zones.len() == 1).then_some(list)
    })
    .await;
    assert_eq!((list.volumes.len(), list.volumes[0].id.as_str()), (1, in_a.as_str()));
    assert_eq!(list.unreachable_zones[0].zone, "b");
    let refused = a.volumes(1).get_volume(within(2, named(&in_b))).await.unwrap_err();
    let error = typed(&refused);
    assert_eq!(error.reason, Reason::ZoneUnreachable);
    assert!(error.retry_after.is_some());
    assert!(refused.metadata().contains_key("grpc-retry-pushback-ms"));

    // The name is found, and the reply lists the zones that could not be asked.
    let found = of_all(async || a.volumes(1).get_volume(named("va")).await).await.unwrap();
    let found = found.into_inner();
    assert_eq!(found.volume.unwrap().id, in_a);
    assert_eq!(found.unreachable_zones[0].zone, "b");
    // An irreversible call requires the id while another zone may have the same name.
    let refused = a.volumes(1).delete_volume(delete("va")).await;
    assert_eq!(reason(refused), Reason::ZoneUnreachable);
    a.volumes(1).delete_volume(delete(&in_a)).await.unwrap();
    make(a, "a", "new").await;

    zones[1].start_member(1);
    assert_eq!(whole(&zones[0], page(0, "")).await.volumes.len(), 2, "b is found again");
    stop_all(&mut zones).await;
}

/// A member that accepts connections and never answers.
async fn hanging() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::task::spawn(async move {
        let mut held = Vec::new();
        while let Ok((stream, _)) = listener.accept().await {
            held.push(stream);
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_zone_that_hangs_costs_the_others_nothing() {
    let mut zone = Zone::prepare("a", 1);
    let map = BTreeMap::from([("b".to_owned(), vec![hanging().await])]);
    zone.knows(map);
    zone.go(3).await;
    let in_b = format!("vol-b-{:032x}", 7);
    let in_a = make(&zone, "a", "va").await;

    // Many more calls to the zone than may run or queue. The gateway's timeout is shorter than the callers' deadlines,
    // so its replies arrive before those expire.
    let client = zone.volumes(1);
    let calls: Vec<_> = (0..200)
        .map(|_| {
            let (mut client, ask) = (client.clone(), within(20, named(&in_b)));
            tokio::task::spawn(async move { client.get_volume(ask).await.unwrap_err() })
        })
        .collect();
    while !calls.iter().any(JoinHandle::is_finished) {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    // Meanwhile the local zone answers as usual, apart from host stalls.
    let mut at_once = 0;
    while !calls.iter().all(JoinHandle::is_finished) {
        let asked = Instant::now();
        zone.volumes(1).get_volume(named(&in_a)).await.unwrap();
        at_once += usize::from(asked.elapsed() < AT_ONCE);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(at_once >= 20, "{at_once} answers came at once");
    let mut shed = 0;
    for call in calls {
        let error = typed(&call.await.unwrap());
        assert!(matches!(error.reason, Reason::ZoneShedding | Reason::ZoneUnreachable));
        shed += usize::from(error.reason == Reason::ZoneShedding);
        assert!(error.retry_after.is_some(), "{error:?}");
    }
    // Calls that can neither run nor queue are refused at once. So are those of the 64 queued calls that time out
    // before the breaker opens.
    assert!((200 - 128..=200 - 64).contains(&shed), "{shed}");

    // The breaker is open: new calls do not wait.
    is_quick(AT_ONCE, async || {
        let asked = Instant::now();
        let refused = zone.volumes(1).get_volume(within(3, named(&in_b))).await.unwrap_err();
        let list = zone.volumes(1).list_volumes(page(0, "")).await.unwrap().into_inner();
        let took = asked.elapsed();
        if took < AT_ONCE {
            assert_eq!(typed(&refused).reason, Reason::ZoneUnreachable);
            assert_eq!((list.volumes.len(), list.unreachable_zones.len()), (1, 1));
        }
        took
    })
    .await;
    let known = RegionServiceClient::new(zone.channel(1)).list_zones(v1::ListZonesRequest {}).await;
    let known = known.unwrap().into_inner();
    assert!(!known.zones[1].reachable && known.zones[1].cause.contains("not answered"));
    zone.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_map_sends_no_call_in_circles() {
    let mut zone = Zone::prepare("a", 1);
    zone.knows(BTreeMap::from([("b".to_owned(), vec![zone.address(1)])]));
    zone.go(1).await;
    let in_b = format!("vol-b-{:032x}", 7);
    assert_eq!(reason(zone.volumes(1).get_volume(named(&in_b)).await), Reason::UnknownZone);
    zone.stop().await;
}

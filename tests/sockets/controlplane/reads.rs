//! Freshness of replies, and watches, over real gRPC.

use super::{create, delete, named};
use crate::wait::awaited;
use crate::zone::ZoneCalls;
use crate::zone::{Zone, reason};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use std::time::Duration;
use tonic::{Request, Streaming};

/// Longest wait for a message: bookmarks come every 2 s.
const TOLD_WITHIN: Duration = Duration::from_secs(20);

fn stale(volume: &str) -> v1::GetVolumeRequest {
    v1::GetVolumeRequest { consistency: v1::Consistency::Stale.into(), ..named(volume) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stale_read_needs_no_majority_and_says_how_old_it_may_be() {
    let mut zone = Zone::start(3, 3).await;
    let made = zone.volumes(1).create_volume(create("v", "t")).await.unwrap().into_inner();
    let made = made.revision.unwrap();
    zone.available("v").await;
    let sure = zone.volumes(2).get_volume(named("v")).await.unwrap().into_inner().revision.unwrap();
    assert!(sure.index >= made.index && made.index > 0, "{made:?} {sure:?}");
    assert_eq!((sure.zone.as_str(), sure.behind_millis), ("a", None));
    // The majority that has committed the volume may be the other two members.
    awaited("the volume at member 3", async || {
        let old = zone.volumes(3).get_volume(stale("v")).await.ok()?.into_inner();
        old.revision.filter(|revision| revision.index >= made.index)
    })
    .await;
    for id in [1, 2] {
        zone.stop_member(id).await;
    }
    let why = awaited("a refusal that names a reason", async || {
        let mut asked = Request::new(named("v"));
        asked.set_timeout(Duration::from_secs(2));
        let status = zone.volumes(3).get_volume(asked).await.unwrap_err();
        // The member first has to notice that the leader is gone, or that it has lost its majority if it was the
        // leader. A reply that comes too late gives no reason.
        let why = ApiError::from_status(&status)?.reason;
        (!matches!(why, Reason::DeadlineExceeded | Reason::NotLeader)).then_some(why)
    })
    .await;
    assert_eq!(why, Reason::NoQuorum);
    let old = zone.volumes(3).get_volume(stale("v")).await.unwrap().into_inner();
    let revision = old.revision.unwrap();
    assert_eq!(old.volume.unwrap().name, "v");
    assert!(revision.index >= made.index && revision.behind_millis.is_some(), "{revision:?}");
    // Only a leader knows the state of chunks.
    let list = v1::ListVolumesRequest {
        filter: "chunks=stuck".into(),
        consistency: v1::Consistency::Stale.into(),
        ..Default::default()
    };
    assert_eq!(reason(zone.volumes(3).list_volumes(list).await), Reason::InvalidParameter);
    zone.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lists_are_filtered_page_by_page_and_masked() {
    let mut zone = Zone::start(1, 3).await;
    for name in ["db-1", "web", "db-2", "db-3"] {
        zone.volumes(1).create_volume(create(name, name)).await.unwrap();
    }
    let mut request = v1::ListVolumesRequest {
        page_size: 2,
        filter: "name=db-*".into(),
        read_mask: Some(prost_types::FieldMask { paths: vec!["name".into()] }),
        ..Default::default()
    };
    let mut pages = Vec::new();
    loop {
        let page = zone.volumes(1).list_volumes(request.clone()).await.unwrap().into_inner();
        assert!(page.volumes.iter().all(|volume| volume.id.is_empty()), "it was not asked for");
        pages.push(page.volumes.into_iter().map(|volume| volume.name).collect::<Vec<_>>());
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            break;
        }
    }
    assert_eq!(pages, [vec!["db-1", "db-2"], vec!["db-3"]]);
    request.filter = "colour=blue".into();
    let status = zone.volumes(1).list_volumes(request).await.unwrap_err();
    assert_eq!(ApiError::from_status(&status).unwrap().fields[0].0, "filter");
    zone.stop().await;
}

async fn watch(zone: &Zone, member: u64, from: u64) -> Streaming<v1::WatchVolumesResponse> {
    let request = v1::WatchVolumesRequest { from_revision: from, ..Default::default() };
    zone.volumes(member).watch_volumes(request).await.unwrap().into_inner()
}

/// Reads until `wanted` holds; returns the revision of that message.
async fn until(
    news: &mut Streaming<v1::WatchVolumesResponse>,
    mut wanted: impl FnMut(&v1::WatchVolumesResponse) -> bool,
) -> u64 {
    let mut found = false;
    loop {
        let next = tokio::time::timeout(TOLD_WITHIN, news.message()).await.expect("a message");
        let message = next.unwrap().expect("it goes on");
        found |= wanted(&message);
        if let Some(revision) = message.revision.filter(|_| found) {
            return revision.index;
        }
    }
}

fn tells(name: &str) -> impl Fn(&v1::WatchVolumesResponse) -> bool {
    move |message| message.volumes.iter().any(|volume| volume.name == name)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_goes_on_at_another_leader_and_misses_no_deletion() {
    let mut zone = Zone::start(3, 3).await;
    zone.volumes(1).create_volume(create("one", "1")).await.unwrap();
    let (leader, other, mut news) = awaited("a watch that the leader serves", async || {
        let leader = zone.status().await.leader;
        let other = (1..=3).find(|id| *id != leader).unwrap();
        let news = watch(&zone, other, 0).await;
        (zone.status().await.leader == leader).then_some((leader, other, news))
    })
    .await;
    until(&mut news, tells("one")).await;
    let two = zone.volumes(1).create_volume(create("two", "2")).await.unwrap().into_inner();
    let two = two.volume.unwrap().id;
    let told = until(&mut news, tells("two")).await;
    zone.stop_member(leader).await;
    let ends = async {
        loop {
            match news.message().await {
                Ok(Some(_)) => {}
                Ok(None) => panic!("it ended without a word"),
                Err(status) => break ApiError::from_status(&status).expect("a typed end"),
            }
        }
    };
    let ended = tokio::time::timeout(TOLD_WITHIN, ends).await.expect("an end");
    assert_eq!(ended.reason, Reason::NoQuorum);
    zone.volumes(other).delete_volume(delete("two")).await.unwrap();
    let mut news = watch(&zone, other, told).await;
    until(&mut news, |message| message.deleted_volume_ids.contains(&two)).await;
    drop(news);
    zone.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_from_a_forgotten_revision_is_refused_by_name() {
    let mut zone = Zone::start(1, 3).await;
    zone.volumes(1).create_volume(create("v", "t")).await.unwrap();
    zone.available("v").await;
    // A member does not remember deletions from before its start.
    zone.stop_member(1).await;
    zone.start_member(1);
    zone.status().await;
    let mut news = watch(&zone, 1, 2).await;
    let status = news.message().await.unwrap_err();
    let error = ApiError::from_status(&status).unwrap();
    assert_eq!((error.reason, status.code()), (Reason::RevisionCompacted, tonic::Code::OutOfRange));
    let oldest = error.metadata["oldest"].parse().unwrap();
    until(&mut watch(&zone, 1, oldest).await, tells("v")).await;
    zone.stop().await;
}

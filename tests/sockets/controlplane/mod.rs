//! Members over real gRPC: what clients and nodes can rely on.

mod members;
mod reads;
mod region;
mod still;

use crate::wait::{awaited, is_quick};
use crate::zone::ZoneCalls;
use crate::zone::{Zone, reason};
use ashlar_controlplane::MemberTiming;
use ashlar_proto::convert::NodeMessage;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use std::time::{Duration, Instant};

const MIB: u64 = 1 << 20;

fn create(name: &str, token: &str) -> v1::CreateVolumeRequest {
    v1::CreateVolumeRequest {
        name: name.into(),
        size_bytes: 256 * MIB,
        client_token: token.into(),
        ..Default::default()
    }
}

fn attach(volume: &str, client: &str, force: bool, token: &str) -> v1::AttachVolumeRequest {
    v1::AttachVolumeRequest {
        volume: volume.into(),
        client_name: client.into(),
        force,
        client_token: token.into(),
        ..Default::default()
    }
}

fn delete(volume: &str) -> v1::DeleteVolumeRequest {
    v1::DeleteVolumeRequest {
        volume: volume.into(),
        client_token: format!("delete-{volume}"),
        ..Default::default()
    }
}

fn named(volume: &str) -> v1::GetVolumeRequest {
    v1::GetVolumeRequest { volume: volume.into(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_volume_lives_from_creation_to_erasure_through_any_member() {
    let mut zone = Zone::start(3, 4).await;
    for member in 1..=3 {
        // A newly elected leader places volumes only on nodes that it has heard from.
        zone.until_up(4).await;
        let name = format!("v{member}");
        let made = zone.volumes(member).create_volume(create(&name, &name)).await.unwrap();
        let made = made.into_inner();
        assert_eq!(made.nodes, [1, 2, 3, 4]);
        zone.available(&name).await;
    }
    let page = v1::ListVolumesRequest { page_size: 2, ..Default::default() };
    let first = zone.volumes(2).list_volumes(page).await.unwrap().into_inner();
    assert_eq!(first.volumes.len(), 2);
    let page = v1::ListVolumesRequest {
        page_size: 2,
        page_token: first.next_page_token,
        ..Default::default()
    };
    let second = zone.volumes(1).list_volumes(page).await.unwrap().into_inner();
    assert_eq!((second.volumes.len(), second.next_page_token.as_str()), (1, ""));

    let attached = zone.volumes(3).attach_volume(attach("v1", "one", false, "a")).await.unwrap();
    let map = attached.into_inner().map.unwrap();
    assert_eq!((map.generation, map.chunks.len(), map.nodes.len()), (1, 4, 4));
    assert!(map.chunks.iter().all(|chunk| chunk.generation == 1 && chunk.in_sync.len() == 3));
    let refused = zone.volumes(2).attach_volume(attach("v1", "two", false, "b")).await;
    assert_eq!(reason(refused), Reason::VolumeInUse);
    let forced = zone.volumes(2).attach_volume(attach("v1", "two", true, "c")).await.unwrap();
    assert_eq!(forced.into_inner().map.unwrap().generation, 2);
    assert_eq!(reason(zone.volumes(1).delete_volume(delete("v1")).await), Reason::VolumeInUse);
    let detach = |generation| v1::DetachVolumeRequest {
        volume: "v1".into(),
        generation,
        client_token: format!("detach-{generation}"),
        ..Default::default()
    };
    assert_eq!(reason(zone.volumes(1).detach_volume(detach(1)).await), Reason::Fenced);
    let detached = zone.volumes(1).detach_volume(detach(2)).await.unwrap().into_inner();
    assert_eq!(detached.volume.unwrap().generation, 3);

    for name in ["v1", "v2", "v3"] {
        zone.volumes(2).delete_volume(delete(name)).await.unwrap();
        assert_eq!(reason(zone.volumes(3).get_volume(named(name)).await), Reason::VolumeNotFound);
    }
    zone.until("erased everywhere", |status| status.erasing_replicas == 0).await;
    zone.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_answers_again_and_refuses_another_request() {
    let mut zone = Zone::start(1, 3).await;
    let first = zone.volumes(1).create_volume(create("v", "t")).await.unwrap().into_inner();
    let again = zone.volumes(1).create_volume(create("v", "t")).await.unwrap().into_inner();
    assert_eq!(first.volume.unwrap().id, again.volume.unwrap().id);
    let other = zone.volumes(1).create_volume(create("w", "t")).await;
    assert_eq!(reason(other), Reason::IdempotentParameterMismatch);
    let other = zone.volumes(1).attach_volume(attach("v", "c", false, "t")).await;
    assert_eq!(reason(other), Reason::IdempotentParameterMismatch);
    let one = zone.volumes(1).attach_volume(attach("v", "c", false, "u")).await.unwrap();
    // The client died before the reply arrived, and retries from a new process.
    let two = zone.volumes(1).attach_volume(attach("v", "c again", true, "u")).await.unwrap();
    let generation = |reply: tonic::Response<v1::AttachVolumeResponse>| {
        reply.into_inner().map.unwrap().generation
    };
    assert_eq!((generation(one), generation(two)), (1, 1));
    zone.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_input_gets_a_typed_error_that_names_the_field() {
    let mut zone = Zone::start(1, 3).await;
    let good = create("v", "good");
    for (request, wanted, field) in [
        (
            v1::CreateVolumeRequest { size_bytes: 0, ..good.clone() },
            Reason::UnsupportedSize,
            "size_bytes",
        ),
        (
            v1::CreateVolumeRequest { size_bytes: u64::MAX, ..good.clone() },
            Reason::UnsupportedSize,
            "size_bytes",
        ),
        (
            v1::CreateVolumeRequest { chunk_bytes: 5, ..good.clone() },
            Reason::InvalidParameter,
            "chunk_bytes",
        ),
        (
            // Otherwise the request is valid.
            v1::CreateVolumeRequest { chunk_bytes: 32 << 20, ..good.clone() },
            Reason::InvalidParameter,
            "chunk_bytes",
        ),
        (v1::CreateVolumeRequest { copies: 9, ..good.clone() }, Reason::InvalidParameter, "copies"),
        (
            v1::CreateVolumeRequest { name: "a b".into(), ..good.clone() },
            Reason::InvalidParameter,
            "name",
        ),
        (
            v1::CreateVolumeRequest { name: "vol-x".into(), ..good.clone() },
            Reason::InvalidParameter,
            "name",
        ),
        (
            v1::CreateVolumeRequest { client_token: "x".repeat(65), ..good.clone() },
            Reason::InvalidParameter,
            "client_token",
        ),
        (
            v1::CreateVolumeRequest { client_token: "é".into(), ..good.clone() },
            Reason::InvalidParameter,
            "client_token",
        ),
    ] {
        let status = zone.volumes(1).create_volume(request).await.unwrap_err();
        let error = ApiError::from_status(&status).unwrap();
        assert_eq!((error.reason, error.fields[0].0.as_str()), (wanted, field));
    }
    let foreign = "vol-zzz-00000000000000000000000000000001";
    assert_eq!(reason(zone.volumes(1).get_volume(named(foreign)).await), Reason::UnknownZone);
    assert_eq!(reason(zone.volumes(1).get_volume(named("")).await), Reason::InvalidParameter);
    assert_eq!(reason(zone.volumes(1).get_volume(named("x")).await), Reason::VolumeNotFound);
    let page = v1::ListVolumesRequest { page_token: "?".into(), ..Default::default() };
    assert_eq!(reason(zone.volumes(1).list_volumes(page).await), Reason::InvalidParameter);
    let dry = v1::CreateVolumeRequest { dry_run: true, ..create("dry", "dry") };
    assert!(zone.volumes(1).create_volume(dry).await.unwrap().into_inner().dry_run);
    assert_eq!(reason(zone.volumes(1).get_volume(named("dry")).await), Reason::VolumeNotFound);
    zone.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_volume_that_is_too_large_is_refused_at_once_with_the_room_that_there_is() {
    let mut zone = Zone::start(1, 3).await;
    let huge = v1::CreateVolumeRequest { size_bytes: 1 << 40, ..create("v", "huge") };
    is_quick(Duration::from_millis(500), async || {
        let asked = Instant::now();
        let status = zone.volumes(1).create_volume(huge.clone()).await.unwrap_err();
        let took = asked.elapsed();
        let error = ApiError::from_status(&status).unwrap();
        assert_eq!(error.reason, Reason::InsufficientVolumeCapacity);
        assert!(error.metadata["node-1"].contains("needed for the"), "{error:?}");
        assert!(error.retry_after.is_some() && !error.quotas.is_empty());
        took
    })
    .await;
    zone.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn how_long_requests_wait_is_within_bounds_and_shown_and_part_of_the_call() {
    let mut zone = Zone::start(1, 3).await;
    let with = |error_after_millis, token: &str| v1::CreateVolumeRequest {
        error_after_millis,
        ..create("v", token)
    };
    for millis in [1, 4_999, 86_400_001, u64::MAX] {
        let status = zone.volumes(1).create_volume(with(millis, "bad")).await.unwrap_err();
        let error = ApiError::from_status(&status).unwrap();
        assert_eq!(error.reason, Reason::InvalidParameter);
        assert_eq!(error.fields[0].0, "error_after_millis");
    }
    let made = zone.volumes(1).create_volume(with(5_000, "t")).await.unwrap().into_inner();
    assert_eq!(made.volume.unwrap().error_after_millis, 5_000);
    let shown = zone.volumes(1).get_volume(named("v")).await.unwrap().into_inner();
    assert_eq!(shown.volume.unwrap().error_after_millis, 5_000);
    let other = zone.volumes(1).create_volume(with(6_000, "t")).await;
    assert_eq!(reason(other), Reason::IdempotentParameterMismatch);
    zone.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_zone_outlives_its_leader_and_a_restart_of_all() {
    let mut zone = Zone::start(3, 4).await;
    zone.volumes(1).create_volume(create("kept", "k")).await.unwrap();
    zone.available("kept").await;
    let leader = zone.status().await.leader;
    zone.stop_member(leader).await;
    let other = (1..=3).find(|id| *id != leader).unwrap();
    zone.volumes(other).create_volume(create("after", "l")).await.unwrap();
    zone.start_member(leader);
    // Call through the member that was down: it either forwards the call or has caught up.
    zone.available_through(leader, "after").await;
    for id in 1..=3 {
        zone.stop_member(id).await;
    }
    for id in 1..=3 {
        zone.start_member(id);
    }
    for name in ["kept", "after"] {
        zone.available(name).await;
    }
    let again = zone.volumes(2).create_volume(create("kept", "k")).await.unwrap().into_inner();
    assert_eq!(again.volume.unwrap().name, "kept", "tokens outlive restarts too");
    zone.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_was_away_for_long_takes_over_a_snapshot() {
    let timing = MemberTiming { compact_after_entries: 16, ..MemberTiming::default() };
    let mut zone = Zone::start_with(3, 4, timing).await;
    let leader = zone.status().await.leader;
    let away = (1..=3).find(|id| *id != leader).unwrap();
    zone.stop_member(away).await;
    for number in 0..30 {
        let name = format!("v{number}");
        zone.volumes(leader).create_volume(create(&name, &name)).await.unwrap();
    }
    zone.start_member(away);
    zone.until("it has everything", |status| {
        let member = status.members.iter().find(|member| member.id == away).unwrap();
        member.reachable && member.matched_index >= status.applied_index
    })
    .await;
    // It also restarts from the state that it received.
    zone.stop_member(away).await;
    zone.start_member(away);
    zone.available_through(away, "v29").await;
    zone.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_ports_refuse_loses_its_primaries_within_a_second() {
    is_quick(Duration::from_secs(3), primaries_after_a_death).await;
}

/// Measures how long a node keeps its primaries after its process has ended, in a separate zone.
async fn primaries_after_a_death() -> Duration {
    let mut zone = Zone::start(3, 4).await;
    zone.volumes(1).create_volume(create("v", "t")).await.unwrap();
    zone.available("v").await;
    zone.stop_node(1);
    let started = Instant::now();
    zone.until("it is dead and others took over", |status| {
        let is_dead = |node: &v1::Node| node.state() == v1::NodeState::Dead && node.primaries == 0;
        status.nodes.iter().any(|node| node.id == 1 && is_dead(node))
    })
    .await;
    let pause = started.elapsed();
    let map = v1::GetVolumeMapRequest { volume: "v".into(), ..Default::default() };
    let map = zone.volumes(2).get_volume_map(map).await.unwrap().into_inner().map.unwrap();
    assert!(map.chunks.iter().all(|chunk| chunk.primary.as_ref().unwrap().node != 1));
    zone.stop().await;
    pause
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_attachment_s_token_is_renewed_for_its_bearer_and_for_nobody_after_it() {
    let mut zone = Zone::start(3, 3).await;
    zone.volumes(1).create_volume(create("v", "t")).await.unwrap();
    zone.available("v").await;
    let first = zone.volumes(1).attach_volume(attach("v", "c", false, "a")).await.unwrap();
    let first = first.into_inner().token;
    assert!(first.len() > 64, "signed");
    let renew = |token: &[u8]| v1::GetVolumeMapRequest {
        volume: "v".into(),
        token: token.into(),
        ..Default::default()
    };
    let renewed = zone.volumes(2).get_volume_map(renew(&first)).await.unwrap().into_inner().token;
    // Everything is unchanged except the expiry, which is the last signed field.
    let said = first.len() - 64 - 8;
    assert_eq!(renewed[..said], first[..said]);
    let mut forged = first.clone();
    forged[said] ^= 1;
    let answer = zone.volumes(2).get_volume_map(renew(&forged)).await.unwrap().into_inner();
    assert!(answer.token.is_empty() && answer.map.is_some());
    zone.volumes(3).attach_volume(attach("v", "d", true, "b")).await.unwrap();
    let answer = zone.volumes(2).get_volume_map(renew(&first)).await.unwrap().into_inner();
    assert!(answer.token.is_empty(), "the attachment is over");
    zone.stop().await;
}

/// The error that an attach call gets when it waits until its deadline. On a busy host the deadline may pass before the
/// reply, or before the attachment exists; then the call is retried.
async fn told_at_the_deadline(zone: &Zone, request: v1::AttachVolumeRequest) -> ApiError {
    awaited("an attachment that waits for nodes", async || {
        let mut request = tonic::Request::new(request.clone());
        request.set_timeout(Duration::from_secs(2));
        let status = zone.volumes(1).attach_volume(request).await.unwrap_err();
        let told = ApiError::from_status(&status);
        assert!(told.is_some() || status.code() == tonic::Code::Cancelled, "{status:?}");
        told.filter(|error| !matches!(error.reason, Reason::DeadlineExceeded | Reason::NoQuorum))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_attachment_that_nobody_adopts_says_on_whom_it_waits() {
    let mut zone = Zone::prepare("a", 1).with_scripted_nodes();
    zone.go(3).await;
    zone.volumes(1).create_volume(create("v", "t")).await.unwrap();
    zone.available("v").await;
    zone.script().withhold_reports(true);
    let error = told_at_the_deadline(&zone, attach("v", "c", false, "a")).await;
    assert_eq!(error.reason, Reason::AdoptionPending);
    assert!(error.metadata["blocked_on"].contains("node-2"), "{error:?}");
    let waits = |volume: v1::Volume| volume.attachment.unwrap().waits;
    // After a stall, a leader makes no decisions for a moment.
    let shown = awaited("the volume says so as well", async || {
        let shown = zone.volumes(1).get_volume(named("v")).await.unwrap().into_inner();
        waits(shown.volume.unwrap()).filter(|waits| waits.since_millis >= 1_000)
    })
    .await;
    assert!(shown.cause.contains("confirmed generation 1"), "{shown:?}");
    assert!(shown.blocked_on.contains(&2), "{shown:?}");
    assert!(shown.next_action.contains("--old-client-fenced"), "{shown:?}");
    zone.until("the list says so as well", |status| {
        status.volumes.iter().all(|volume| waits(volume.clone()).is_some())
    })
    .await;
    zone.script().withhold_reports(false);
    let map = zone.volumes(1).attach_volume(attach("v", "c", false, "a")).await.unwrap();
    assert_eq!(map.into_inner().map.unwrap().generation, 1);
    let shown = zone.volumes(1).get_volume(named("v")).await.unwrap().into_inner();
    assert_eq!(waits(shown.volume.unwrap()), None);
    zone.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operators_word_that_the_client_before_is_fenced_ends_the_wait() {
    let mut zone = Zone::prepare("a", 3).with_scripted_nodes();
    zone.go(3).await;
    zone.volumes(1).create_volume(create("v", "t")).await.unwrap();
    zone.available("v").await;
    zone.volumes(1).attach_volume(attach("v", "lost", false, "a")).await.unwrap();
    zone.script().withhold_reports(true);
    let told = told_at_the_deadline(&zone, attach("v", "next", true, "b")).await;
    assert_eq!(told.reason, Reason::AdoptionPending);
    // Repeat the call with the fencing statement, which is invalid without an operator's name.
    let stated = |operator: &str| v1::AttachVolumeRequest {
        old_client_fenced: true,
        operator: operator.into(),
        ..attach("v", "next", true, "b")
    };
    assert_eq!(reason(zone.volumes(1).attach_volume(stated("")).await), Reason::InvalidParameter);
    let map = zone.volumes(1).attach_volume(stated("ada")).await.unwrap().into_inner().map;
    assert_eq!(map.unwrap().generation, 2);
    let shown = zone.volumes(2).get_volume(named("v")).await.unwrap().into_inner();
    let attachment = shown.volume.unwrap().attachment.unwrap();
    assert_eq!((attachment.waits, attachment.old_client_fenced_by.as_str()), (None, "ada"));
    // The statement covered only that attachment: the next one waits, unless the statement is repeated.
    let told = told_at_the_deadline(&zone, attach("v", "third", true, "c")).await;
    assert_eq!(told.reason, Reason::AdoptionPending);
    let anew = v1::AttachVolumeRequest {
        old_client_fenced: true,
        operator: "ada".into(),
        ..attach("v", "fourth", true, "d")
    };
    let map = zone.volumes(1).attach_volume(anew).await.unwrap().into_inner().map;
    assert_eq!(map.unwrap().generation, 4);
    zone.script().withhold_reports(false);
    zone.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_introduce_themselves_wrongly_are_told_why() {
    let mut zone = Zone::start(3, 3).await;
    let good = v1::Registration {
        build: Some(v1::Build::current()),
        version: ashlar_types::message::cluster::CLUSTER_PROTOCOL_VERSION,
        zone: "a".into(),
        node: 7,
        stores: vec![format!("{:032x}", 7)],
        start: 1,
        primary_address: zone.new_address(),
        replication_address: zone.new_address(),
        rack: String::new(),
        ..Default::default()
    };
    let first = zone.status().await.nodes.into_iter().find(|node| node.id == 1).unwrap();
    let taken = v1::Registration { stores: vec![first.store], ..good.clone() };
    for (registration, wanted) in [
        (v1::Registration { version: 9, ..good.clone() }, Reason::UnsupportedVersion),
        (v1::Registration { zone: "b".into(), ..good.clone() }, Reason::InvalidRegistration),
        (v1::Registration { node: 0, ..good.clone() }, Reason::InvalidRegistration),
        (
            v1::Registration { primary_address: "x".into(), ..good.clone() },
            Reason::InvalidRegistration,
        ),
        (taken.clone(), Reason::NodeIdTaken),
    ] {
        // Another member may become leader at any time.
        let told = awaited("a refusal by the leader", async || {
            let leader = zone.status().await.leader;
            let told = zone.refusal_of(leader, registration.clone()).await.reason;
            (!matches!(told, Reason::NotLeader | Reason::NoQuorum)).then_some(told)
        })
        .await;
        assert_eq!(told, wanted);
    }
    let (leader, redirect) = awaited("a pointer to the leader", async || {
        let leader = zone.status().await.leader;
        let follower = (1..=3).find(|id| *id != leader).unwrap();
        let redirect = zone.refusal_of(follower, taken.clone()).await;
        let points = redirect.metadata.get("leader").is_some_and(|id| *id == leader.to_string());
        points.then_some((leader, redirect))
    })
    .await;
    assert_eq!(redirect.reason, Reason::NotLeader);
    assert_eq!(redirect.metadata["leader_address"], zone.address(leader));
    // An invalid first message from a node is refused too.
    assert!(NodeMessage::try_from(&v1::NodeUp { message: None }).is_err());
    zone.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_reflection_and_unknown_services_answer() {
    use tonic_health::pb::HealthCheckRequest;
    use tonic_health::pb::health_client::HealthClient;
    use tonic_reflection::pb::v1::ServerReflectionRequest;
    use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
    use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
    use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

    let mut zone = Zone::start(1, 0).await;
    let channel = zone.channel(1);
    let services = ["Volume", "Cluster", "Region", "Node", "Raft"]
        .map(|service| format!("ashlar.v1.{service}Service"));
    for service in services.iter().cloned().chain([String::new()]) {
        let asked = HealthCheckRequest { service: service.clone() };
        // The member may have just been elected.
        let told = HealthClient::new(channel.clone()).watch(asked).await.unwrap();
        let serves = async {
            let mut told = told.into_inner();
            while told.message().await.unwrap().unwrap().status != 1 {}
        };
        let within = tokio::time::timeout(Duration::from_secs(30), serves).await;
        assert!(within.is_ok(), "{service} does not serve");
    }
    let ask = ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    let mut answers = ServerReflectionClient::new(channel.clone())
        .server_reflection_info(tokio_stream::iter([ask]))
        .await
        .unwrap()
        .into_inner();
    let answer = answers.message().await.unwrap().unwrap().message_response;
    let Some(MessageResponse::ListServicesResponse(list)) = answer else { panic!("{answer:?}") };
    for wanted in services.iter().map(String::as_str).chain(["grpc.health.v1.Health"]) {
        assert!(list.service.iter().any(|service| service.name == wanted), "{wanted}");
    }
    drop(answers);
    zone.stop().await;
}

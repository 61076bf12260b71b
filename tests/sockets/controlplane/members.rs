//! Membership changes over real gRPC: joining, typed refusals, and reporting of lost state.

use crate::wait::repeat_while;
use crate::zone::ZoneCalls;
use crate::zone::{Zone, reason};
use ashlar_controlplane::{MemberSettings, ServerError};
use ashlar_proto::reason::Reason;
use ashlar_proto::v1;
use std::path::PathBuf;

fn add(address: &str) -> v1::AddMemberRequest {
    v1::AddMemberRequest {
        address: address.into(),
        client_token: format!("add-{address}"),
        ..Default::default()
    }
}

fn remove(member: u64) -> v1::RemoveMemberRequest {
    v1::RemoveMemberRequest {
        member,
        client_token: format!("remove-{member}"),
        ..Default::default()
    }
}

/// Adds a member at a new address; returns its configuration.
async fn added(zone: &mut Zone, through: u64) -> MemberSettings {
    let address = zone.new_address();
    let added = zone.cluster(through).add_member(add(&address)).await.unwrap().into_inner();
    assert_eq!(added.address, address);
    zone.note_address(added.member, &address);
    MemberSettings {
        member: added.member,
        data_dir: zone.folder(added.member),
        listen: address,
        peers: Default::default(),
        join: added.join,
        bootstrap: false,
        ..zone.member_settings(1)
    }
}

async fn until_it_votes(zone: &Zone, id: u64) {
    zone.until("the new member votes", |status| {
        let is = |m: &&v1::Member| m.id == id && m.role() == v1::MemberRole::Voter && m.reachable;
        status.members.iter().any(|member| is(&member))
    })
    .await;
}

/// Removes a member. On a busy host the zone may be without a leader for longer than a call's deadline.
async fn removed(
    zone: &Zone,
    through: u64,
    removal: v1::RemoveMemberRequest,
) -> v1::RemoveMemberResponse {
    let call = async || zone.cluster(through).remove_member(removal.clone()).await;
    repeat_while(Reason::NoQuorum, call).await.unwrap().into_inner()
}

fn log_of(config: &MemberSettings) -> PathBuf {
    config.data_dir.join("log")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_is_replaced_and_those_that_are_removed_say_so_and_end() {
    let mut zone = Zone::start(3, 3).await;
    let mut last = 1;
    for old in 1..=3 {
        let config = added(&mut zone, last.max(old)).await;
        let id = config.member;
        zone.run(config);
        until_it_votes(&zone, id).await;
        // Works through any member, including the departing one and the leader.
        removed(&zone, id, remove(old)).await;
        let ended = zone.ended(old).await;
        let text = ended.unwrap_err().to_string();
        assert!(text.contains(&format!("member {old} was removed from zone a")), "{text}");
        last = id;
    }
    zone.until("nodes have found the new members", |status| {
        status.nodes.iter().all(|node| node.state() == v1::NodeState::Up)
    })
    .await;
    let status = zone.status().await;
    assert!(status.members.len() == 3 && status.members.iter().all(|m| m.id > 100));
    // A removed member that returns is refused with a typed reason.
    let again = MemberSettings { bootstrap: false, ..zone.member_settings(1) };
    let old = again.member;
    zone.run(again);
    assert!(matches!(zone.ended(old).await, Err(ServerError::Member(_))));
    zone.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_added_member_starts_again_on_its_folder_and_never_without_it() {
    let mut zone = Zone::start(3, 0).await;
    let config = added(&mut zone, 1).await;
    let id = config.member;
    zone.run(config.clone());
    until_it_votes(&zone, id).await;
    zone.stop_member(id).await;
    zone.run(config.clone());
    until_it_votes(&zone, id).await;
    zone.stop_member(id).await;

    // Only its log is gone: the member itself knows that it has run before.
    std::fs::remove_dir_all(log_of(&config)).unwrap();
    zone.run(config.clone());
    let text = zone.ended(id).await.unwrap_err().to_string();
    assert!(text.contains("must not vote"), "{text}");
    zone.until("it is shown with its lost log entries", |status| {
        let shown = status.members.iter().find(|member| member.id == id);
        shown.is_some_and(|m| m.forgetful.contains("must not vote") && !m.remedy.is_empty())
    })
    .await;
    // Its whole folder is gone: the zone knows that it has run before.
    std::fs::remove_dir_all(&config.data_dir).unwrap();
    zone.run(config.clone());
    match zone.ended(id).await {
        Err(ServerError::Refused(error)) => assert_eq!(error.reason, Reason::MemberRanBefore),
        other => panic!("{other:?}"),
    }
    // A member number that was never assigned.
    let nobody = MemberSettings { member: 9_999, data_dir: zone.folder(9_999), ..config };
    zone.run(nobody);
    match zone.ended(9_999).await {
        Err(ServerError::Refused(error)) => assert_eq!(error.reason, Reason::MemberNotFound),
        other => panic!("{other:?}"),
    }
    zone.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removal_at_risk_is_refused_by_name_and_dry_runs_change_nothing() {
    let mut zone = Zone::start(3, 0).await;
    let leader = zone.status().await.leader;
    let away = (1..=3).find(|id| *id != leader).unwrap();
    let there = (1..=3).find(|id| *id != leader && *id != away).unwrap();
    zone.stop_member(away).await;
    zone.until("it is missed", |status| {
        status.members.iter().any(|member| member.id == away && !member.reachable)
    })
    .await;
    // The member might return shortly, and a new leader restarts that grace period.
    let call = async || zone.cluster(there).remove_member(remove(there)).await;
    assert_eq!(reason(repeat_while(Reason::NoQuorum, call).await), Reason::QuorumAtRisk);
    let dry = v1::RemoveMemberRequest { dry_run: true, ..remove(away) };
    assert!(removed(&zone, there, dry).await.dry_run);
    let nowhere = zone.cluster(there).add_member(add("nowhere")).await;
    assert_eq!(reason(nowhere), Reason::InvalidParameter);
    let list = zone.cluster(there).list_members(v1::ListMembersRequest::default()).await.unwrap();
    assert_eq!(list.into_inner().members.len(), 3);
    zone.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forwarding_header_does_not_exempt_a_change_from_its_token() {
    let mut zone = Zone::start(1, 1).await;
    for header in ["ashlar-forwarded", "ashlar-zone-hop"] {
        let mut request = tonic::Request::new(v1::AddMemberRequest {
            client_token: String::new(),
            ..add("127.0.0.1:1")
        });
        request.metadata_mut().insert(header, "1".parse().unwrap());
        assert_eq!(reason(zone.cluster(1).add_member(request).await), Reason::InvalidParameter);
    }
    zone.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_feature_level_lets_a_node_be_removed_while_a_member_is_down() {
    let mut zone = Zone::start(3, 4).await;
    let leader = zone.status().await.leader;
    let away = (1..=3).find(|id| *id != leader).unwrap();
    let there = (1..=3).find(|id| *id != leader && *id != away).unwrap();
    zone.stop_node(4);
    zone.until("node 4 is dead", |status| {
        status.nodes.iter().any(|node| node.id == 4 && node.state() == v1::NodeState::Dead)
    })
    .await;
    zone.stop_member(away).await;
    let removal =
        v1::RemoveNodeRequest { node: 4, client_token: "remove-4".into(), ..Default::default() };
    // The second call is a retry of the first.
    for _ in 0..2 {
        let call = async || zone.cluster(there).remove_node(removal.clone()).await;
        let removed = repeat_while(Reason::NoQuorum, call).await.unwrap().into_inner();
        assert_eq!((removed.node, removed.dry_run), (4, false));
    }
    assert_eq!(zone.status().await.nodes.len(), 3);
    zone.stop().await;
}

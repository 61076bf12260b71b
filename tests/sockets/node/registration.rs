//! A node and its zone's control plane: it finds the leader, and obeys a refusal.

use crate::wait::until;
use crate::zone::address::free_address;
use crate::zone::scripted_client::{ScriptedClient, filled};
use crate::zone::scripted_control::ScriptedControlPlane;
use crate::zone::{Node, Zone, lone_config};
use ashlar_node::NodeError;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_types::message::data::DataMessage;
use ashlar_types::{BlockRange, ChunkConfig, NodeId};
use std::time::Duration;

#[test]
fn a_node_follows_a_member_that_points_at_the_leader() {
    let leader = ScriptedControlPlane::start();
    let follower = ScriptedControlPlane::follower_of(&leader);
    let folder = tempfile::tempdir().unwrap();
    // The leader is not in the node's list: the node can only reach it by a redirect.
    let mut node = Node::start(lone_config(folder.path(), &[follower.address()]));
    until("the first heartbeat", || leader.heartbeat(NodeId(1)));
    // No peer can have seen an earlier process of this node.
    assert!(leader.registration(NodeId(1)).unwrap().start.0 > 1_700_000_000);
    let heartbeat = leader.heartbeat(NodeId(1)).unwrap();
    assert!(heartbeat.stores[0].capacity_bytes >= 255 << 20, "{heartbeat:?}");
    node.stop().unwrap();
}

#[test]
fn a_node_finds_the_member_that_answers_and_a_control_plane_that_comes_back() {
    let folder = tempfile::tempdir().unwrap();
    let gone = free_address();
    let first = ScriptedControlPlane::start();
    let second = ScriptedControlPlane::start();
    let members = [gone, first.address(), second.address()];
    let mut node = Node::start(lone_config(folder.path(), &members));
    until("a registration", || {
        first.registration(NodeId(1)).or_else(|| second.registration(NodeId(1)))
    });
    let (used, other) =
        if first.registration(NodeId(1)).is_some() { (first, second) } else { (second, first) };
    drop(used);
    until("a registration with the other", || other.registration(NodeId(1)));
    node.stop().unwrap();
}

#[test]
fn a_leader_that_was_replaced_is_not_listened_to() {
    let folder = tempfile::tempdir().unwrap();
    let (one, two) = (ScriptedControlPlane::start(), ScriptedControlPlane::start());
    one.speak_for(5);
    two.speak_for(5);
    let members = [one.address(), two.address()];
    let mut node = Node::start(lone_config(folder.path(), &members));
    until("a heartbeat", || one.heartbeat(NodeId(1)).or_else(|| two.heartbeat(NodeId(1))));
    let (leader, former) = if one.heartbeat(NodeId(1)).is_some() { (one, two) } else { (two, one) };
    former.speak_for(4);
    let before = former.calls();
    drop(leader);
    until("two tries", || (former.calls() >= before + 2).then_some(()));
    assert_eq!(former.heartbeat(NodeId(1)), None, "it speaks for term 4");
    former.speak_for(6);
    until("a heartbeat", || former.heartbeat(NodeId(1)));
    node.stop().unwrap();
}

#[test]
fn a_node_whose_number_is_taken_ends_and_says_so() {
    let control = ScriptedControlPlane::start();
    control.refuse(ApiError::new(Reason::NodeIdTaken, "node-1 is bound to another store"));
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::start(lone_config(folder.path(), &[control.address()]));
    match node.join() {
        Err(NodeError::Refused(refusal)) => assert_eq!(refusal.reason, Reason::NodeIdTaken),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_node_whose_original_runs_elsewhere_ends_although_it_serves() {
    let folder = tempfile::tempdir().unwrap();
    let (one, two) = (ScriptedControlPlane::start(), ScriptedControlPlane::start());
    let mut node = Node::start(lone_config(folder.path(), &[one.address(), two.address()]));
    until("a heartbeat", || one.heartbeat(NodeId(1)).or_else(|| two.heartbeat(NodeId(1))));
    let (leader, next) = if one.heartbeat(NodeId(1)).is_some() { (one, two) } else { (two, one) };
    let refusal = ApiError::new(Reason::NodeIdTaken, "node-1 runs already");
    next.refuse(refusal.with("address", "10.1.0.11:7000"));
    drop(leader);
    let ended = node.join();
    assert!(ended.as_ref().is_err_and(NodeError::is_copy), "{ended:?}");
}

#[test]
fn a_node_whose_store_is_revoked_ends_although_it_serves_and_never_opens_it_again() {
    let folder = tempfile::tempdir().unwrap();
    let (one, two) = (ScriptedControlPlane::start(), ScriptedControlPlane::start());
    let settings = lone_config(folder.path(), &[one.address(), two.address()]);
    let mut node = Node::start(settings.clone());
    let known = until("a registration", || {
        one.registration(NodeId(1)).or_else(|| two.registration(NodeId(1)))
    });
    let (leader, next) =
        if one.registration(NodeId(1)).is_some() { (one, two) } else { (two, one) };
    let refusal = ApiError::new(Reason::StoreRevoked, "a salvage went on without it");
    next.refuse(refusal.with("store", known.stores[0].to_string()));
    drop(leader);
    match node.join() {
        Err(NodeError::Refused(refusal)) => assert_eq!(refusal.reason, Reason::StoreRevoked),
        other => panic!("{other:?}"),
    }
    // It must stop before any call: a sole in-sync replica would serve as soon as it starts.
    let asked = next.calls();
    match Node::start(settings.clone()).join() {
        Err(NodeError::Revoked { folder }) => {
            assert_eq!(*folder, *settings.stores[0].display().to_string())
        }
        other => panic!("{other:?}"),
    }
    assert_eq!(next.calls(), asked);
    // With an empty folder it has a new store.
    std::fs::remove_dir_all(&settings.stores[0]).unwrap();
    let control = ScriptedControlPlane::start();
    let settings = lone_config(folder.path(), &[control.address()]);
    let mut node = Node::start(settings);
    let anew = until("a registration", || control.registration(NodeId(1)));
    assert_ne!(anew.stores, known.stores);
    node.stop().unwrap();
}

#[test]
fn an_address_in_use_and_a_foreign_store_are_refused_by_name() {
    let control = ScriptedControlPlane::start();
    let folder = tempfile::tempdir().unwrap();
    let settings = lone_config(folder.path(), &[control.address()]);
    let holder = std::net::TcpListener::bind(settings.replication_address).unwrap();
    match Node::start(settings.clone()).join() {
        Err(NodeError::Listen { address, network: "replication", .. }) => {
            assert_eq!(address, settings.replication_address);
        }
        other => panic!("{other:?}"),
    }
    drop(holder);
    let mut other = settings.clone();
    other.node = NodeId(2);
    match Node::start(other).join() {
        Err(NodeError::Store { cause: ashlar_node::store::OpenError::Foreign { .. }, .. }) => {}
        other => panic!("{other:?}"),
    }
}

/// A node with a sole in-sync replica that holds one byte.
fn alone_in_sync() -> (Zone, ChunkConfig) {
    let zone = Zone::under_script_with(1, "hears_first_seconds = 60");
    let mut config = zone.in_sync(0, 1, &[1]);
    (config.copies_wanted, config.copies_min) = (1, 1);
    zone.configure(&config);
    zone.client(1).must_write(1, filled(0, 1, 7));
    (zone, config)
}

/// Restarts node 1 under a control plane that accepts its call but does not answer; a connected client requests the
/// byte.
fn reader_before_the_first_word(zone: &Zone, config: &ChunkConfig) -> ScriptedClient {
    let asked = zone.control().calls();
    zone.control().be_silent(true);
    zone.start_node(1);
    until("the node to ask", || (zone.control().calls() > asked).then_some(()));
    let mut client = zone.client(1);
    client.send_read(config.epoch.0, BlockRange::new(0, 1));
    client
}

#[test]
fn who_was_alone_in_sync_lets_nobody_in_before_the_control_plane_has_spoken() {
    let (zone, config) = alone_in_sync();
    zone.stop_node(1);
    let mut client = reader_before_the_first_word(&zone, &config);
    client.stream.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    let error = client.stream.peek(&mut [0]).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock, "the node has sent nothing: {error}");
    client.stream.set_read_timeout(Some(crate::wait::TIMEOUT)).unwrap();
    zone.control().be_silent(false);
    match client.message() {
        DataMessage::ReadDone { .. } => {}
        other => panic!("the read was not answered: {other:?}"),
    }
}

#[test]
fn who_was_alone_in_sync_and_is_revoked_while_it_was_down_serves_nobody() {
    let (zone, config) = alone_in_sync();
    let store = zone.registration(1).stores[0];
    zone.stop_node(1);
    let refusal = ApiError::new(Reason::StoreRevoked, "a salvage went on without it");
    zone.control().refuse(refusal.with("store", store.to_string()));
    let mut client = reader_before_the_first_word(&zone, &config);
    zone.control().be_silent(false);
    assert!(client.receive().is_none(), "a client of before was answered");
    let ended = zone.take_node(1).join();
    assert!(matches!(ended, Err(NodeError::Refused(_))), "{ended:?}");
}

#[test]
fn a_node_saves_the_stamp_of_a_decision_before_it_acknowledges_a_write_under_it() {
    let zone = Zone::under_script_with(1, "");
    let mut config = ChunkConfig { copies_wanted: 1, copies_min: 1, ..zone.in_sync(0, 1, &[1]) };
    zone.configure(&config);
    let mut client = zone.client(1);
    let stamp_file = zone.config(1).data_dir.join("zone.toml");
    // Decisions follow each other faster than the stamp is saved in the background.
    for epoch in 2..6 {
        config.epoch = ashlar_types::Epoch(epoch);
        zone.control().set_clock(epoch);
        zone.configure(&config);
        client.must_write(epoch, filled(0, 1, 7));
        let saved = std::fs::read_to_string(&stamp_file).unwrap();
        assert!(saved.contains(&format!("clock_millis = {epoch}\n")), "epoch {epoch}: {saved}");
    }
}

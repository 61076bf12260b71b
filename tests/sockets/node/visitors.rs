//! Connections to a node's ports: invalid ones are rejected and use no resources.

use crate::apart::in_own_process;
use crate::wait::until;
use crate::zone::scripted_client::{ScriptedClient, as_client, as_node, filled, hello, zone_signs};
use crate::zone::{Zone, chunk};
use ashlar_proto::frame::Frame;
use ashlar_proto::token::{Grant, Rights, TokenSigner};
use ashlar_types::message::data::{
    DATA_PROTOCOL_VERSION, DataMessage, HelloRefusal, HelloReply, HelloRole,
    INSPECT_PROTOCOL_VERSION, Lane, Network, Refusal, RequestFence, TokenRefusal,
};
use ashlar_types::{
    BlockRange, ChunkId, Generation, NodeId, RequestId, SessionId, StartNumber, StoreId, VolumeId,
};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::io::Write;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Resident memory of this process, nodes included, in bytes.
fn resident() -> usize {
    let text = std::fs::read_to_string("/proc/self/statm").unwrap();
    text.split(' ').nth(1).unwrap().parse::<usize>().unwrap() * 4096
}

/// A header with a correct checksum and wrong lengths.
fn four_gigabytes() -> Vec<u8> {
    let mut header = vec![0x41, 0x48, 0x4C, 0x4D, 17, 0, 0, 0];
    header.extend_from_slice(&[0xFF; 8]);
    header.extend_from_slice(&[0; 4]);
    header.extend_from_slice(&crc32c::crc32c(&header).to_le_bytes());
    header
}

fn ports(zone: &Zone) -> [SocketAddr; 2] {
    [zone.config(1).primary_address, zone.config(1).replication_address]
}

#[test]
fn garbage_closes_the_connection_and_the_next_client_is_served() {
    if !in_own_process() {
        return;
    }
    let zone = Zone::under_script(2);
    zone.configure(&zone.in_sync(0, 1, &[1, 2]));
    let before = resident();
    let junk: Vec<u8> = (0..100_000_u32).map(|i| i.to_le_bytes()[0] ^ 0x5A).collect();
    for round in 0..50 {
        for address in ports(&zone) {
            for bytes in [&junk[..], &four_gigabytes()[..]] {
                // Both before and after a hello.
                let mut client = ScriptedClient::connect(address);
                // The node may close before it has read everything.
                client.stream.write_all(bytes).ok();
                assert_eq!(client.receive(), None, "round {round}");
                let mut client = ScriptedClient::connect(address);
                let network = if address == zone.config(1).primary_address {
                    Network::Primary
                } else {
                    Network::Replication
                };
                let reply = client.greet(&hello(as_node(40, network)));
                assert!(matches!(reply, HelloReply::Welcome { .. }));
                client.stream.write_all(bytes).ok();
                assert_eq!(client.receive(), None, "round {round}");
            }
        }
    }
    let grown = resident().saturating_sub(before);
    assert!(grown < 32 << 20, "memory grew by {grown} bytes");
    let mut client = zone.client(1);
    client.must_write(1, filled(0, 1, 3));
    assert_eq!(client.must_read(1, BlockRange::new(0, 1)), [3]);
}

#[test]
fn a_hello_is_refused_by_the_name_of_what_is_wrong() {
    let zone = Zone::under_script(1);
    let [primary, replication] = ports(&zone);
    let refused = |address, hello| match ScriptedClient::connect(address).greet(&hello) {
        HelloReply::Refused(refusal) => refusal,
        HelloReply::Welcome { .. } => panic!("let in"),
    };
    let mut newer = hello(as_client(1));
    newer.version = INSPECT_PROTOCOL_VERSION + 1;
    let (ours, theirs) = (DATA_PROTOCOL_VERSION, newer.version);
    let version = HelloRefusal::Version { ours, theirs };
    assert_eq!(refused(primary, newer.clone()), version);
    assert_eq!(refused(replication, newer), version);
    let mut foreign = hello(as_client(1));
    foreign.zone = "other".parse().unwrap();
    assert_eq!(refused(primary, foreign), HelloRefusal::Zone);
    assert_eq!(refused(replication, hello(as_client(1))), HelloRefusal::Network);
    // Peers that claim the other network, this node's own number, no store, or more stores than any node has.
    let with_stores = |count: u128| {
        let stores = (1..=count).map(StoreId).collect();
        HelloRole::Node {
            node: NodeId(9),
            stores,
            start: StartNumber(1),
            network: Network::Primary,
            lane: Lane::Data,
        }
    };
    let (other, own) = (as_node(9, Network::Replication), as_node(1, Network::Primary));
    for absurd in [other, own, with_stores(0), with_stores(65)] {
        let mut peer = ScriptedClient::connect(primary);
        peer.send(&Frame::Hello(hello(absurd)));
        assert_eq!(peer.receive(), None);
    }
}

#[test]
fn a_client_is_admitted_by_the_token_of_its_attachment_alone() {
    let zone = Zone::under_script(1);
    drop(zone.client(1));
    let address = zone.config(1).primary_address;
    let refused = |token: Vec<u8>| {
        let HelloRole::Client { volume, generation, session, .. } = as_client(1) else { panic!() };
        let role = HelloRole::Client { volume, generation, session, token };
        match ScriptedClient::connect(address).greet(&hello(role)) {
            HelloReply::Refused(HelloRefusal::Token(refusal)) => Some(refusal),
            HelloReply::Refused(other) => panic!("{other}"),
            HelloReply::Welcome { .. } => None,
        }
    };
    let of = |generation, expires| Grant {
        volume: chunk(0).volume,
        generation: Generation(generation),
        rights: Rights::ReadWrite,
        expires,
    };
    assert_eq!(refused(Vec::new()), Some(TokenRefusal::Missing));
    assert_eq!(refused(vec![7; 40]), Some(TokenRefusal::Malformed));
    let foreign = TokenSigner::from_secret(&[8; 32]).sign(&of(1, u64::MAX));
    assert_eq!(refused(foreign), Some(TokenRefusal::Signature));
    assert_eq!(refused(zone_signs().sign(&of(2, u64::MAX))), Some(TokenRefusal::OtherAttachment));
    // Once admitted, a client may reconnect with an expired token.
    assert_eq!(refused(zone_signs().sign(&of(1, 1))), None);
}

#[test]
fn an_attachment_may_ask_for_its_own_volume_and_no_more_than_its_token_says() {
    let zone = Zone::under_script(2);
    zone.configure(&zone.in_sync(0, 1, &[1, 2]));
    let [primary, _] = ports(&zone);
    let volume = chunk(0).volume;
    let may_read = || {
        let mut client = ScriptedClient::connect(primary);
        let (generation, session) = (Generation(1), SessionId(client.session));
        let grant = Grant { volume, generation, rights: Rights::Read, expires: u64::MAX };
        let token = zone_signs().sign(&grant);
        let role = HelloRole::Client { volume, generation, session, token };
        let reply = client.greet(&hello(role));
        assert!(matches!(reply, HelloReply::Welcome { .. }), "{reply:?}");
        client
    };
    drop(zone.client(1));
    assert_eq!(may_read().must_read(1, BlockRange::new(0, 1)), [0]);
    let mut writes = may_read();
    writes.send_write(1, filled(0, 1, 1));
    assert_eq!(writes.receive(), None, "it may read only");
    let elsewhere = ChunkId { volume: VolumeId { uuid: 99, ..volume }, ..chunk(0) };
    for wrong in 0..3 {
        let mut client = may_read();
        let own = client.stamp(0, 1);
        let stamp = [
            RequestFence { chunk: elsewhere, ..own },
            RequestFence { generation: Generation(2), ..own },
            RequestFence { session: own.session.next(), ..own },
        ][wrong];
        let (id, range) = (RequestId(1), BlockRange::new(0, 1));
        client.send(&Frame::Message(DataMessage::Read { id, stamp, range }));
        assert_eq!(client.receive(), None, "{stamp:?}");
    }
}

#[test]
fn a_client_that_speaks_as_a_node_is_shut_out() {
    let zone = Zone::under_script(1);
    let mut client = zone.client(1);
    client.send(&Frame::Message(DataMessage::Beat {
        number: 1,
        adopted: vec![],
        short_of_space: vec![],
        has_control: false,
        behind_millis: 0,
    }));
    assert_eq!(client.receive(), None);
    let mut client = zone.client(1);
    client.send(&Frame::Hello(hello(as_client(2))));
    assert_eq!(client.receive(), None);
}

#[test]
fn a_number_in_use_twice_ends_the_connection() {
    let zone = Zone::under_script(2);
    let mut config = zone.in_sync(0, 1, &[1, 2]);
    config.copies_min = 3;
    zone.control().commit(&config);
    let mut client = zone.client(1);
    until("the node to know the chunk", || {
        zone.control().report(config.primary.node, config.chunk)
    });
    // The write waits for a third replica, so it stays unanswered.
    let id = client.send_write(1, filled(0, 1, 1));
    let stamp = client.stamp(0, 1);
    client.send(&Frame::Message(DataMessage::Write { id, stamp, data: filled(0, 1, 1) }));
    assert_eq!(client.receive(), None);
}

#[test]
fn a_client_that_does_not_read_costs_bounded_memory_and_delays_nobody() {
    if !in_own_process() {
        return;
    }
    let zone = Zone::under_script(2);
    zone.configure(&zone.in_sync(0, 1, &[1, 2]));
    let mut client = zone.client(1);
    for first in (0..1024).step_by(256) {
        client.must_write(1, filled(first, 256, 5));
    }
    let before = resident();
    let mut greedy = ScriptedClient::open_as(ports(&zone)[0], Generation::READER, 1);
    // 900 MiB of answers, none of which is read.
    for number in 0..900_u32 {
        greedy.send_read(1, BlockRange::new(number % 4 * 256, 256));
    }
    // Fewer on a slow disk: a client that reads nothing for 5 s is disconnected.
    let began = Instant::now();
    for number in (0..200_u8).take_while(|_| began.elapsed() < Duration::from_secs(1)) {
        client.must_write(1, filled(0, 1, number));
        assert_eq!(client.must_read(1, BlockRange::new(0, 1)), [number]);
    }
    let grown = resident().saturating_sub(before);
    assert!(grown < 160 << 20, "memory grew by {grown} bytes");
    // Once it reads, it gets all of them.
    for _ in 0..900 {
        assert!(matches!(greedy.message(), DataMessage::ReadDone { .. }));
    }
}

#[test]
fn too_many_requests_at_once_are_refused_one_by_one() {
    let zone = Zone::under_script(2);
    let mut config = zone.in_sync(0, 1, &[1, 2]);
    config.copies_min = 3;
    zone.control().commit(&config);
    until("the node to know the chunk", || {
        zone.control().report(config.primary.node, config.chunk)
    });
    let mut client = zone.client(1);
    for _ in 0..1_025 {
        client.send_write(1, filled(0, 1, 1));
    }
    match client.message() {
        DataMessage::Refused { refusal: Refusal::BadRequest, id } => assert_eq!(id.0, 1_025),
        other => panic!("{other:?}"),
    }
}

#[test]
fn connections_beyond_their_number_are_refused_by_name_until_others_end() {
    if !in_own_process() {
        return;
    }
    // Both ends of each connection are file descriptors of this process.
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, most, most).unwrap();
    let zone = Zone::under_script(1);
    let [primary, replication] = ports(&zone);
    let mut open = vec![ScriptedClient::open(primary)];
    let refusal = loop {
        let mut client = ScriptedClient::connect(primary);
        match client.greet(&hello(as_client(1))) {
            HelloReply::Welcome { .. } => open.push(client),
            HelloReply::Refused(refusal) => break refusal,
        }
        assert!(open.len() <= 1_024, "more connections than a node has room for");
    };
    assert_eq!((open.len(), refusal), (1_024, HelloRefusal::Full));
    let other =
        ScriptedClient::connect(replication).greet(&hello(as_node(9, Network::Replication)));
    assert!(matches!(other, HelloReply::Welcome { .. }), "it has its own places: {other:?}");
    drop(open);
    until("a place", || {
        let reply = ScriptedClient::connect(primary).greet(&hello(as_client(1)));
        matches!(reply, HelloReply::Welcome { .. }).then_some(())
    });
}

fn refusal(answer: DataMessage) -> Refusal {
    match answer {
        DataMessage::Refused { refusal, .. } => refusal,
        _ => panic!("it was served"),
    }
}

#[test]
fn a_session_number_is_served_once_and_a_superseded_process_never_again() {
    let zone = Zone::under_script(2);
    let config = zone.in_sync(0, 1, &[1, 2]);
    zone.configure(&config);
    drop(zone.client(1));
    let open = |session| ScriptedClient::open_as(ports(&zone)[0], Generation(1), session);
    let is_shut_out = |mut client: ScriptedClient| {
        assert_eq!(refusal(client.write(1, filled(0, 1, 9))), Refusal::SessionEnded);
    };
    let mut original = open(1 << 32);
    is_shut_out(open(1 << 32));
    original.must_write(1, filled(0, 1, 1));
    // A hello is enough, and also ends a write that is in flight.
    zone.stop_node(2);
    original.send_write(1, filled(0, 1, 2));
    original.send(&Frame::Message(DataMessage::FindConfig { id: RequestId(99), chunk: chunk(0) }));
    assert!(matches!(original.message(), DataMessage::ConfigIs { .. }));
    drop(open(u64::MAX));
    zone.start_node(2);
    assert_eq!(refusal(original.message()), Refusal::SessionEnded);
    is_shut_out(original);
    zone.stop_node(1);
    zone.start_node(1);
    until("the node to listen", || std::net::TcpStream::connect(ports(&zone)[0]).ok());
    is_shut_out(open((1 << 32) + 1));
}

#[test]
fn a_read_that_no_frame_can_answer_is_refused() {
    let zone = Zone::under_script(2);
    zone.configure(&zone.in_sync(0, 1, &[1, 2]));
    let mut client = zone.client(1);
    client.send_read(1, BlockRange::new(0, 257));
    assert_eq!(refusal(client.message()), Refusal::BadRequest);
}

#[test]
fn many_clients_that_do_not_read_share_one_budget_and_starve_nobody() {
    if !in_own_process() {
        return;
    }
    let zone = Zone::under_script(2);
    zone.configure(&zone.in_sync(0, 1, &[1, 2]));
    let mut client = zone.client(1);
    // In two writes, so that each answer is assembled in memory of its own.
    for first in [0, 128] {
        client.must_write(1, filled(first, 128, 5));
    }
    let (before, all) = (resident(), BlockRange::new(0, 256));
    let open = |_| ScriptedClient::open_as(ports(&zone)[0], Generation::READER, 1);
    let mut greedy: Vec<_> = (0..24).map(open).collect();
    for reader in &mut greedy {
        (0..40).for_each(|_| _ = reader.send_read(1, all));
    }
    for _ in 0..10 {
        assert_eq!(client.must_read(1, all), [5; 256]);
        let grown = resident().saturating_sub(before) >> 20;
        assert!(grown < 256, "memory grew by {grown} MiB");
    }
}

//! Tests the core against the model, and checks that deliberately broken variants fail.

use super::checker::{User, read, write};
use crate::zone::client::{CHUNKS, ModelZone, config};
use ashlar_client_core::testing::TICK;
use ashlar_client_core::{
    ClientEffect, ClientInput, ClientOutbox, Content, Fence, Io, OpError, OpId, WaitPolicy,
};
use ashlar_types::message::data::{DataMessage, NotReady, Refusal};
use ashlar_types::{BLOCK_SIZE, ChunkConfig, Generation, Geometry, NodeId, SessionId, Time};
use std::time::Duration;

/// Which rule of the core is disabled.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Broken {
    Nothing,
    OverlapOrder,
    ZeroingOrder,
}

fn run(seed: u64, broken: Broken) -> ModelZone {
    let mut zone = ModelZone::new(seed, WaitPolicy::Wait);
    match broken {
        Broken::Nothing => {}
        Broken::OverlapOrder => zone.core.break_overlap_order(),
        Broken::ZeroingOrder => zone.core.break_zeroing_order(),
    }
    // Make short zeroings run in steps like long ones, with one or two parts per step.
    let parts_max = usize::try_from(seed % 3).unwrap();
    if broken != Broken::OverlapOrder && parts_max > 0 {
        zone.core.set_zero_step(parts_max, BLOCK_SIZE as u64);
    }
    let mut user = User::new();
    for _ in 0..3_000 {
        if user.open_count() < 24 && zone.rng.chance(40) {
            user.submit(&mut zone);
        }
        zone.step();
        user.take_answers(&mut zone);
    }
    zone.calm = true;
    // Silently dropped replies need one reset of the silent connection.
    for _ in 0..40_000 {
        if user.is_done() {
            break;
        }
        zone.step();
        user.take_answers(&mut zone);
    }
    assert!(user.is_done(), "requests are stuck: {:?}", zone.core.status());
    assert!(user.errors.is_empty(), "errors reached the user: {:?}", user.errors);
    assert!(user.reads > 50);
    assert!(zone.core.is_idle());
    user.check_end(&zone);
    zone
}

#[test]
fn no_acknowledged_write_is_lost_or_undone_whatever_the_nodes_do() {
    for seed in 0..60 {
        run(seed, Broken::Nothing);
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    assert_eq!(run(7, Broken::Nothing).sent, run(7, Broken::Nothing).sent);
}

#[test]
#[should_panic(expected = "cell")]
fn without_the_order_of_overlapping_writes_a_resend_undoes_a_later_write() {
    for seed in 0..60 {
        run(seed, Broken::OverlapOrder);
    }
}

#[test]
#[should_panic(expected = "cell")]
fn a_long_zeroing_that_holds_nothing_back_undoes_a_later_write() {
    for seed in 0..60 {
        run(seed, Broken::ZeroingOrder);
    }
}

/// Waits for one message to one node.
pub(super) fn first_sent(zone: &mut ModelZone) -> (NodeId, SessionId, DataMessage) {
    let mut out = ClientOutbox::new();
    let submit = ClientInput::Submit { op: OpId(1), request: write(0, 9) };
    zone.core.handle(zone.now, submit, &mut out);
    let configs = (0..CHUNKS).map(config).collect();
    zone.core.handle(zone.now, ClientInput::Map { configs }, &mut out);
    let links: Vec<_> = out
        .drain(..)
        .filter_map(|e| match e {
            ClientEffect::Connect { node, session } => Some((node, session)),
            _ => None,
        })
        .collect();
    for (node, session) in links {
        zone.core.handle(zone.now, ClientInput::LinkUp { node, session }, &mut out);
    }
    out.into_iter()
        .find_map(|e| match e {
            ClientEffect::Send { node, session, message: message @ DataMessage::Write { .. } } => {
                Some((node, session, message))
            }
            _ => None,
        })
        .expect("the write is sent once the link is up")
}

pub(super) fn write_id(message: &DataMessage) -> ashlar_types::RequestId {
    match message {
        DataMessage::Write { id, .. } => *id,
        _ => panic!("not a write"),
    }
}

pub(super) fn results(out: &ClientOutbox) -> Vec<Result<Content, OpError>> {
    out.iter()
        .filter_map(|e| match e {
            ClientEffect::Complete { result, .. } => Some(result.clone()),
            _ => None,
        })
        .collect()
}

#[test]
fn a_newer_generation_ends_everything_for_good() {
    let mut zone = ModelZone::new(1, WaitPolicy::Wait);
    let (node, session, message) = first_sent(&mut zone);
    let mut out = ClientOutbox::new();
    zone.core.handle(zone.now, ClientInput::Submit { op: OpId(2), request: Io::Flush }, &mut out);
    let refusal = Refusal::WrongGeneration { current: Generation(4) };
    let message = DataMessage::Refused { id: write_id(&message), refusal };
    zone.core.handle(zone.now, ClientInput::Message { node, session, message }, &mut out);
    let fence = Fence::Generation { current: Generation(4), ours: Generation(3) };
    assert_eq!(results(&out), vec![Err(OpError::Fenced(fence)); 2]);
    assert!(out.iter().any(|e| matches!(e, ClientEffect::Disconnect { .. })));
    out.clear();
    zone.core.handle(zone.now, ClientInput::Submit { op: OpId(3), request: read(0) }, &mut out);
    assert_eq!(results(&out), [Err(OpError::Fenced(fence))]);
    assert_eq!(zone.core.next_wake(zone.now), None);
}

#[test]
fn a_configuration_of_a_newer_generation_fences_too() {
    let mut zone = ModelZone::new(1, WaitPolicy::Wait);
    first_sent(&mut zone);
    let mut newer = config(1);
    newer.generation = Generation(9);
    newer.epoch = newer.epoch.next();
    let mut out = ClientOutbox::new();
    zone.core.handle(zone.now, ClientInput::Map { configs: vec![newer] }, &mut out);
    assert!(matches!(results(&out)[..], [Err(OpError::Fenced(Fence::Generation { .. }))]));
}

#[test]
fn an_answer_on_an_ended_connection_means_nothing() {
    let mut zone = ModelZone::new(1, WaitPolicy::Wait);
    let (node, session, message) = first_sent(&mut zone);
    let mut out = ClientOutbox::new();
    zone.core.handle(zone.now, ClientInput::LinkDown { node, session }, &mut out);
    let late = DataMessage::WriteDone { id: write_id(&message) };
    zone.core.handle(zone.now, ClientInput::Message { node, session, message: late }, &mut out);
    assert!(results(&out).is_empty());
}

#[test]
fn an_answer_of_the_wrong_kind_ends_the_connection_and_the_request_is_sent_again() {
    let mut zone = ModelZone::new(1, WaitPolicy::Wait);
    let (node, session, message) = first_sent(&mut zone);
    let data = ashlar_types::BlockData::holes(ashlar_types::BlockRange::new(0, 1));
    let wrong = DataMessage::ReadDone { id: write_id(&message), data };
    let mut out = ClientOutbox::new();
    zone.core.handle(zone.now, ClientInput::Message { node, session, message: wrong }, &mut out);
    assert!(results(&out).is_empty());
    assert!(
        out.iter()
            .any(|e| matches!(e, ClientEffect::Disconnect { session: s, .. } if *s == session))
    );
    zone.now = zone.now + Duration::from_secs(3);
    zone.core.handle(zone.now, ClientInput::Tick, &mut out);
    assert!(out.iter().any(
        |e| matches!(e, ClientEffect::Connect { node: n, session: s } if *n == node && *s > session)
    ));
}

#[test]
fn silence_makes_the_client_ask_members_and_the_control_plane() {
    let mut zone = ModelZone::new(1, WaitPolicy::Wait);
    first_sent(&mut zone);
    let mut out = ClientOutbox::new();
    let mut asked = (false, false);
    for _ in 0..80 {
        zone.now = zone.now + Duration::from_millis(10);
        zone.core.handle(zone.now, ClientInput::Tick, &mut out);
        for effect in out.drain(..) {
            let early = zone.now.since(Time::from_millis(1)) < Duration::from_millis(500);
            match effect {
                ClientEffect::Send { message: DataMessage::FindConfig { .. }, .. }
                | ClientEffect::Connect { .. } => {
                    assert!(!early, "asked before 500 ms of silence");
                    asked.0 = true;
                }
                ClientEffect::RefreshMap => asked.1 = true,
                _ => {}
            }
        }
    }
    assert_eq!(asked, (true, true));
}

#[test]
fn under_the_policy_of_an_error_after_a_time_requests_end_then_and_keep_their_place() {
    let policy = WaitPolicy::EioAfter(Duration::from_secs(2));
    let mut zone = ModelZone::new(1, policy);
    let (node, session, message) = first_sent(&mut zone);
    let mut out = ClientOutbox::new();
    zone.now = zone.now + Duration::from_secs(3);
    zone.core.handle(zone.now, ClientInput::Tick, &mut out);
    assert_eq!(results(&out), [Err(OpError::TimedOut)]);
    out.clear();
    zone.core.handle(zone.now, ClientInput::Submit { op: OpId(2), request: write(0, 2) }, &mut out);
    let sends = |out: &ClientOutbox| {
        out.iter()
            .filter(|e| matches!(e, ClientEffect::Send { message: DataMessage::Write { .. }, .. }))
            .count()
    };
    assert_eq!(sends(&out), 0, "the first write is still in flight");
    let done = DataMessage::WriteDone { id: write_id(&message) };
    zone.core.handle(zone.now, ClientInput::Message { node, session, message: done }, &mut out);
    assert_eq!((sends(&out), results(&out).len()), (1, 0));
}

#[test]
fn a_chunk_is_asked_about_again_after_one_that_nobody_waited_for_any_more() {
    let mut zone = ModelZone::new(1, WaitPolicy::EioAfter(Duration::from_secs(2)));
    let (node, session, message) = first_sent(&mut zone);
    let mut out = ClientOutbox::new();
    zone.now = zone.now + Duration::from_secs(3);
    zone.core.handle(zone.now, ClientInput::Tick, &mut out);
    assert_eq!(results(&out), [Err(OpError::TimedOut)]);
    let refused = DataMessage::Refused { id: write_id(&message), refusal: Refusal::UnknownChunk };
    zone.core.handle(zone.now, ClientInput::Message { node, session, message: refused }, &mut out);
    zone.now = zone.now + TICK;
    zone.core.handle(zone.now, ClientInput::Tick, &mut out);
    zone.core.handle(zone.now, ClientInput::MapFailed, &mut out);
    out.clear();
    zone.core.handle(zone.now, ClientInput::Submit { op: OpId(2), request: write(0, 2) }, &mut out);
    zone.core.handle(zone.now, ClientInput::LinkDown { node, session }, &mut out);
    for _ in 0..100 {
        zone.now = zone.now + TICK;
        zone.core.handle(zone.now, ClientInput::Tick, &mut out);
    }
    assert!(
        out.iter().any(|effect| matches!(effect, ClientEffect::RefreshMap)),
        "the map is not refreshed"
    );
}

#[test]
fn requests_that_cannot_be_are_refused_with_the_reason() {
    let mut zone = ModelZone::new(1, WaitPolicy::Wait);
    let end = zone.core.geometry().size_bytes();
    for request in [
        Io::Read { offset: end, len: 1 },
        Io::Read { offset: u64::MAX, len: u32::MAX },
        Io::Write { offset: end - 1, data: bytes::Bytes::from_static(b"ab") },
        Io::Write { offset: 0, data: bytes::Bytes::new() },
        Io::Zero { offset: u64::MAX, len: 2 },
        Io::Zero { offset: 0, len: 0 },
    ] {
        let mut out = ClientOutbox::new();
        zone.core.handle(zone.now, ClientInput::Submit { op: OpId(5), request }, &mut out);
        assert!(matches!(results(&out)[..], [Err(OpError::Range(_))]));
    }
    assert!(zone.core.is_idle());
}

#[test]
fn requests_in_flight_stay_within_the_bound_of_a_connection() {
    let mut zone = ModelZone::new(1, WaitPolicy::Wait);
    zone.calm = true;
    first_sent(&mut zone);
    let mut out = ClientOutbox::new();
    let mut op = 10;
    while zone.core.has_room() {
        op += 1;
        zone.core.handle(
            zone.now,
            ClientInput::Submit { op: OpId(op), request: read(0) },
            &mut out,
        );
    }
    assert!(op > 3_000);
    let reads = out
        .iter()
        .filter(|e| matches!(e, ClientEffect::Send { message: DataMessage::Read { .. }, .. }));
    assert!(reads.count() <= ashlar_types::limit::REQUESTS_PER_CONNECTION_MAX);
    zone.core.check();
}

#[test]
fn an_answer_to_a_number_that_was_retired_means_nothing() {
    let mut zone = ModelZone::new(1, WaitPolicy::Wait);
    let (node, session, message) = first_sent(&mut zone);
    let mut newer = config(0);
    newer.epoch = newer.epoch.next();
    let mut out = ClientOutbox::new();
    // The same primary in a newer epoch: requests stay in flight and are not resent.
    zone.core.handle(zone.now, ClientInput::Map { configs: vec![newer] }, &mut out);
    assert!(!out.iter().any(|e| matches!(e, ClientEffect::Send { .. })));
    let refusal = Refusal::WrongEpoch(Box::new(config(0)));
    let refused = DataMessage::Refused { id: write_id(&message), refusal };
    zone.core.handle(zone.now, ClientInput::Message { node, session, message: refused }, &mut out);
    let again = out.drain(..).find_map(|e| match e {
        ClientEffect::Send { message: message @ DataMessage::Write { .. }, .. } => Some(message),
        _ => None,
    });
    let again = again.expect("sent again at once under the epoch that is known by now");
    let late = DataMessage::WriteDone { id: write_id(&message) };
    zone.core.handle(zone.now, ClientInput::Message { node, session, message: late }, &mut out);
    assert!(results(&out).is_empty(), "the first number was retired");
    let done = DataMessage::WriteDone { id: write_id(&again) };
    zone.core.handle(zone.now, ClientInput::Message { node, session, message: done }, &mut out);
    assert_eq!(results(&out), [Ok(Content::default())]);
}

#[test]
fn a_request_that_is_refused_for_now_is_sent_again_ever_more_rarely() {
    let mut zone = ModelZone::new(1, WaitPolicy::Wait);
    let (node, session, mut message) = first_sent(&mut zone);
    let (end, mut tries) = (zone.now + Duration::from_secs(10), 0);
    while zone.now < end {
        let refusal = Refusal::NotReady(NotReady::OpeningTerm);
        let refused = DataMessage::Refused { id: write_id(&message), refusal };
        let mut out = ClientOutbox::new();
        zone.core.handle(
            zone.now,
            ClientInput::Message { node, session, message: refused },
            &mut out,
        );
        message = loop {
            let sent = out.drain(..).find_map(|effect| match effect {
                ClientEffect::Send { message: message @ DataMessage::Write { .. }, .. } => {
                    Some(message)
                }
                _ => None,
            });
            if let Some(again) = sent {
                break again;
            }
            zone.now = zone.now + TICK;
            zone.core.handle(zone.now, ClientInput::Tick, &mut out);
        };
        tries += 1;
    }
    // A random wait of at most half a second: about forty attempts.
    assert!((20..100).contains(&tries), "{tries} times in ten seconds");
}

#[test]
fn a_node_that_was_asked_in_vain_is_down_until_it_answers() {
    let mut zone = ModelZone::new(1, WaitPolicy::Wait);
    let (primary, session, _) = first_sent(&mut zone);
    let mut out = ClientOutbox::new();
    zone.core.handle(zone.now, ClientInput::LinkDown { node: primary, session }, &mut out);
    let end = zone.now + Duration::from_secs(10);
    let (node, session) = loop {
        let asked = out.drain(..).find_map(|effect| match effect {
            ClientEffect::Send { node, session, .. } if node != primary => Some((node, session)),
            _ => None,
        });
        if let Some(asked) = asked {
            break asked;
        }
        assert!(zone.now < end, "no other node is asked who the primary is");
        zone.now = zone.now + TICK;
        zone.core.handle(zone.now, ClientInput::Tick, &mut out);
    };
    zone.core.handle(zone.now, ClientInput::LinkDown { node, session }, &mut out);
    assert!(zone.core.status().nodes_down.contains(&node), "{:?}", zone.core.status());
}

#[test]
fn an_older_configuration_never_replaces_a_newer_one() {
    let mut zone = ModelZone::new(1, WaitPolicy::Wait);
    first_sent(&mut zone);
    let mut newer = config(1);
    newer.epoch = newer.epoch.next();
    let mut foreign = newer.clone();
    foreign.chunk.volume.uuid += 1;
    foreign.epoch = foreign.epoch.next();
    let mut broken = newer.clone();
    broken.epoch = broken.epoch.next();
    broken.in_sync.clear();
    let older = config(1);
    let mut out = ClientOutbox::new();
    let configs = vec![newer.clone(), foreign, broken, older];
    zone.core.handle(zone.now, ClientInput::Map { configs }, &mut out);
    assert!(zone.core.configs().any(|known| *known == newer));
    assert_eq!(zone.core.configs().count(), CHUNKS as usize);
}

/// The task saves the map when its version changes.
#[test]
fn the_version_of_the_map_changes_only_with_a_newer_configuration() {
    let mut zone = ModelZone::new(1, WaitPolicy::Wait);
    first_sent(&mut zone);
    let newer = ChunkConfig { epoch: config(1).epoch.next(), ..config(1) };
    let changes_version = |config| {
        let (before, configs) = (zone.core.map_version(), vec![config]);
        zone.core.handle(zone.now, ClientInput::Map { configs }, &mut ClientOutbox::new());
        zone.core.map_version() != before
    };
    assert_eq!([config(1), newer.clone(), newer].map(changes_version), [false, true, false]);
}

#[test]
fn a_node_that_takes_the_connection_and_says_nothing_is_asked_about_elsewhere() {
    let mut zone = ModelZone::new(1, WaitPolicy::Wait);
    let mut out = ClientOutbox::new();
    let configs = (0..CHUNKS).map(config).collect();
    zone.core.handle(zone.now, ClientInput::Map { configs }, &mut out);
    let read = ClientInput::Submit { op: OpId(1), request: read(0) };
    zone.core.handle(zone.now, read, &mut out);
    let dialled = |out: &ClientOutbox| {
        out.iter().filter(|e| matches!(e, ClientEffect::Connect { .. })).count()
    };
    assert_eq!(dialled(&out), 1, "the primary alone");
    for _ in 0..70 {
        zone.now = zone.now + Duration::from_millis(10);
        zone.core.handle(zone.now, ClientInput::Tick, &mut out);
    }
    assert_eq!(dialled(&out), 3, "the other holders too");
    assert!(out.iter().any(|e| matches!(e, ClientEffect::RefreshMap)));
}

#[test]
fn a_volume_that_grows_takes_requests_up_to_its_new_end_and_never_fewer_than_before() {
    let mut zone = ModelZone::new(1, WaitPolicy::Wait);
    let (node, session, message) = first_sent(&mut zone);
    let (end, known) = (u64::from(CHUNKS * 16), zone.core.geometry());
    let beyond = |zone: &mut ModelZone, op: u64| {
        let mut out = ClientOutbox::new();
        zone.core.handle(
            zone.now,
            ClientInput::Submit { op: OpId(op), request: write(end, 2) },
            &mut out,
        );
        results(&out)
    };
    let grow = |zone: &mut ModelZone, size_bytes: u64, chunk_bytes: u64| {
        let geometry = Geometry::new(size_bytes, chunk_bytes).unwrap();
        zone.core.handle(zone.now, ClientInput::Grow { geometry }, &mut ClientOutbox::new());
    };
    assert!(matches!(beyond(&mut zone, 2)[..], [Err(OpError::Range(_))]));
    // A map that lists a chunk beyond the known size does not grow the volume.
    let newer = config(CHUNKS);
    let map = ClientInput::Map { configs: vec![newer.clone()] };
    zone.core.handle(zone.now, map.clone(), &mut ClientOutbox::new());
    assert!(matches!(beyond(&mut zone, 3)[..], [Err(OpError::Range(_))]));
    let size = known.size_bytes();
    grow(&mut zone, size - 4096, known.chunk_bytes());
    grow(&mut zone, 2 * size, 2 * known.chunk_bytes());
    assert_eq!(zone.core.geometry(), known, "smaller, or of other chunks");
    grow(&mut zone, size + known.chunk_bytes(), known.chunk_bytes());
    zone.core.handle(zone.now, map, &mut ClientOutbox::new());
    assert!(zone.core.configs().any(|config| *config == newer));
    assert!(beyond(&mut zone, 4).is_empty(), "it is on its way");
    grow(&mut zone, size, known.chunk_bytes());
    assert!(beyond(&mut zone, 5).is_empty(), "what was told late takes nothing back");
    // Requests that were in flight complete normally.
    let done = DataMessage::WriteDone { id: write_id(&message) };
    let mut out = ClientOutbox::new();
    zone.core.handle(zone.now, ClientInput::Message { node, session, message: done }, &mut out);
    assert_eq!(results(&out), [Ok(Content::default())]);
}

#[test]
fn a_superseded_process_is_fenced_by_the_answer_to_any_request() {
    let mut zone = ModelZone::new(1, WaitPolicy::Wait);
    let (node, session, _) = first_sent(&mut zone);
    let id = ashlar_types::RequestId(u64::MAX);
    let message = DataMessage::Refused { id, refusal: Refusal::SessionEnded };
    zone.core.handle(
        zone.now,
        ClientInput::Message { node, session, message },
        &mut ClientOutbox::new(),
    );
    assert_eq!(zone.core.fenced(), Some(Fence::Session));
}

#[test]
fn a_throttled_request_is_not_stuck_sent_again_or_timed_out() {
    let mut zone = ModelZone::new(1, WaitPolicy::EioAfter(Duration::from_secs(2)));
    let (node, session, _) = first_sent(&mut zone);
    let mut out = ClientOutbox::new();
    for _ in 0..300 {
        zone.now = zone.now + Duration::from_millis(200);
        zone.core.handle(zone.now, ClientInput::Tick, &mut out);
        let message = ashlar_types::message::load::THROTTLED;
        zone.core.handle(zone.now, ClientInput::Message { node, session, message }, &mut out);
    }
    assert!(out.is_empty() && zone.core.status().doubtful_chunks.is_empty(), "{out:?}");
    zone.core.handle(zone.now + Duration::from_secs(2), ClientInput::Tick, &mut out);
    assert_eq!(results(&out), [Err(OpError::TimedOut)]);
}

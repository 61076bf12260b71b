//! Hostile bytes for the two data networks: malformed frames, hellos from unknown peers, and messages from unknown
//! peers and clients after a valid hello.
//!
//! No case impersonates an existing node: the networks between nodes are trusted so far.

use super::kinds::{After, Kind, ReplyCheck, TargetSocket, World};
use super::rng::Rng;
use ashlar_proto::frame::{Frame, FrameQueue, HEADER_BYTES, next_frame, push_frame};
use ashlar_types::message::cut::CUT_PROTOCOL_VERSION;
use ashlar_types::message::data::{
    DATA_PROTOCOL_VERSION, DataMessage, Hello, HelloRefusal, HelloReply, HelloRole,
    INSTALLATION_PROTOCOL_VERSION, Lane, Network, RequestFence,
};
use ashlar_types::{
    BlockRange, ChunkId, ChunkIndex, Epoch, Generation, Lsn, NodeId, RequestId, SessionId,
    StartNumber, StoreId, Term, VolumeId,
};
use bytes::BytesMut;
use std::io::IoSlice;

const MAGIC: u32 = 0x4D4C_4841;
const BODY_MAX: u32 = 256 << 10;
const DATA_MAX: u32 = 1 << 20;

fn kind(
    name: &'static str,
    (target, after): (TargetSocket, After),
    make: fn(&mut Rng, &World) -> Vec<u8>,
    check: ReplyCheck,
) -> Kind {
    Kind { name, target, after, make, check }
}

pub(crate) fn kinds() -> Vec<Kind> {
    let mut kinds = no_frames();
    kinds.extend(wrong_bodies());
    kinds.extend(hellos());
    kinds.extend(behind_hellos());
    kinds
}

/// A header whose own checksum is right.
fn header(magic: u32, kind: u8, body_len: u32, data_len: u32, body_crc: u32) -> Vec<u8> {
    let mut bytes = magic.to_le_bytes().to_vec();
    bytes.extend([kind, 0, 0, 0]);
    for word in [body_len, data_len, body_crc] {
        bytes.extend(word.to_le_bytes());
    }
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

/// A frame that is valid except for its body.
fn framed(kind: u8, body: &[u8]) -> Vec<u8> {
    let len = u32::try_from(body.len()).unwrap();
    [header(MAGIC, kind, len, 0, crc32c::crc32c(body)).as_slice(), body].concat()
}

fn encoded(frame: &Frame) -> Vec<u8> {
    let mut queue = FrameQueue::default();
    push_frame(frame, &mut queue);
    if let Frame::Hello(Hello { role: HelloRole::Node { .. }, .. }) = frame {
        // It has no installation yet, so it gets past the handshake.
        queue.push_head(|out| out.extend([0; 16]));
    }
    let mut slices = [IoSlice::new(&[]); 4];
    let used = queue.io_slices(&mut slices);
    slices[..used].iter().flat_map(|slice| slice.to_vec()).collect()
}

const DATA_WAITS: (TargetSocket, After) = (TargetSocket::Data, After::Waits);

fn no_frames() -> Vec<Kind> {
    let waits = DATA_WAITS;
    vec![
        kind("frame: garbage", waits, |rng, _| rng.bytes(4_096), nothing),
        kind(
            "frame: wrong magic",
            waits,
            |rng, _| header(MAGIC ^ (1 << rng.below(32)), 1, 0, 0, 0),
            nothing,
        ),
        kind(
            "frame: damaged header",
            waits,
            |rng, _| {
                let mut bytes = header(MAGIC, 1, 64, 0, 0);
                bytes[5 + rng.below(HEADER_BYTES - 5)] ^= 1 << rng.below(8);
                bytes
            },
            nothing,
        ),
        kind(
            "frame: body above the limit",
            waits,
            |rng, _| header(MAGIC, rng.byte(), BODY_MAX + 1 + rng.word() / 2, 0, 0),
            nothing,
        ),
        kind(
            "frame: data above the limit, or no blocks",
            waits,
            |rng, _| {
                let len = rng.one(&[DATA_MAX + 4_096, 4_095, u32::MAX, 1]);
                header(MAGIC, rng.byte(), 0, len, 0)
            },
            nothing,
        ),
    ]
}

fn wrong_bodies() -> Vec<Kind> {
    let waits = DATA_WAITS;
    let ends = (TargetSocket::Data, After::EndsAndReads);
    vec![
        kind("frame: empty body", waits, |rng, _| framed(rng.byte(), &[]), nothing),
        kind(
            "frame: damaged body",
            waits,
            |rng, _| {
                let mut bytes = framed(1, &rng.bytes(64));
                let at = HEADER_BYTES + rng.below(64);
                bytes[at] ^= 1 << rng.below(8);
                bytes
            },
            nothing,
        ),
        kind(
            "frame: less than it says",
            ends,
            |rng, _| {
                let count = rng.below(8_000);
                [header(MAGIC, rng.byte(), BODY_MAX, DATA_MAX, 0), rng.bytes(count)].concat()
            },
            nothing,
        ),
        kind(
            "frame: holes without end",
            waits,
            |rng, _| {
                let count = u32::MAX - rng.word() % 1_000;
                let id = rng.any().to_le_bytes();
                let range = [0_u32.to_le_bytes(), count.to_le_bytes()].concat();
                framed(19, &[id.as_slice(), &range, &[0]].concat())
            },
            nothing,
        ),
        kind(
            "frame: a body of any kind without a hello",
            waits,
            |rng, _| {
                let count = rng.below(512);
                framed(2 + rng.byte() % 60, &rng.bytes(count))
            },
            nothing,
        ),
    ]
}

/// A client's hello with a token for the unused volume.
fn client(rng: &mut Rng, world: &World) -> Hello {
    let role = HelloRole::Client {
        volume: world.bait.volume,
        generation: world.bait.generation,
        session: SessionId(1 + rng.any() / 2),
        token: world.bait.token.clone(),
    };
    Hello { version: DATA_PROTOCOL_VERSION, zone: world.zone, role }
}

/// An unknown node.
fn stranger(rng: &mut Rng, world: &World, lane: Lane) -> Hello {
    let role = HelloRole::Node {
        node: NodeId(4_000 + rng.word() / 2),
        stores: vec![StoreId(u128::from(rng.any()))],
        start: StartNumber(1 + rng.any() / 2),
        network: Network::Replication,
        lane,
    };
    Hello { version: INSTALLATION_PROTOCOL_VERSION, zone: world.zone, role }
}

fn hellos() -> Vec<Kind> {
    let ends = (TargetSocket::Primary, After::EndsAndReads);
    vec![
        kind(
            "hello: newer version",
            ends,
            |rng, world| {
                let version = CUT_PROTOCOL_VERSION + 1 + u16::from(rng.byte());
                encoded(&Frame::Hello(Hello { version, ..client(rng, world) }))
            },
            |answer| refused(answer, |refusal| matches!(refusal, HelloRefusal::Version { .. })),
        ),
        kind(
            "hello: foreign zone",
            ends,
            |rng, world| {
                let zone = rng.one(&["b", "z", "else"]).parse().unwrap();
                encoded(&Frame::Hello(Hello { zone, ..client(rng, world) }))
            },
            |answer| refused(answer, |refusal| refusal == HelloRefusal::Zone),
        ),
        kind(
            "hello: forged token",
            ends,
            |rng, world| {
                let mut hello = client(rng, world);
                if let HelloRole::Client { token, .. } = &mut hello.role {
                    let at = rng.below(token.len());
                    token[at] ^= 1 << rng.below(8);
                }
                encoded(&Frame::Hello(hello))
            },
            |answer| refused(answer, |refusal| matches!(refusal, HelloRefusal::Token(_))),
        ),
        kind(
            "hello: a client on the nodes' network",
            (TargetSocket::Replication, After::EndsAndReads),
            |rng, world| encoded(&Frame::Hello(client(rng, world))),
            |answer| refused(answer, |refusal| refusal == HelloRefusal::Network),
        ),
        kind(
            "hello: cut short or altered",
            (TargetSocket::Primary, After::EndsAndReads),
            |rng, world| {
                let mut body = encoded(&Frame::Hello(client(rng, world))).split_off(HEADER_BYTES);
                let at = rng.below(body.len());
                body[at] = rng.byte();
                body.truncate(1 + rng.below(2 * body.len()));
                framed(1, &body)
            },
            frames,
        ),
        kind(
            "hello: again and again",
            (TargetSocket::Replication, After::Waits),
            |rng, world| {
                encoded(&Frame::Hello(stranger(rng, world, Lane::Data))).repeat(2 + rng.below(64))
            },
            frames,
        ),
    ]
}

fn behind_hellos() -> Vec<Kind> {
    vec![
        kind(
            "client: requests with any fields",
            (TargetSocket::Primary, After::EndsAndReads),
            |rng, world| {
                let mut bytes = encoded(&Frame::Hello(client(rng, world)));
                for _ in 0..1 + rng.below(16) {
                    bytes.extend(encoded(&Frame::Message(asked(rng, world))));
                }
                bytes
            },
            frames,
        ),
        kind(
            "client: says what nodes say",
            (TargetSocket::Primary, After::Waits),
            |rng, world| {
                let hello = encoded(&Frame::Hello(client(rng, world)));
                let said = said(rng, world);
                [hello, encoded(&Frame::Message(said))].concat()
            },
            frames,
        ),
        kind(
            "stranger: messages with any fields",
            (TargetSocket::Replication, After::EndsAndReads),
            |rng, world| {
                let mut bytes = encoded(&Frame::Hello(stranger(rng, world, Lane::Data)));
                for _ in 0..1 + rng.below(16) {
                    bytes.extend(encoded(&Frame::Message(said(rng, world))));
                }
                bytes
            },
            frames,
        ),
        kind(
            "stranger: a large frame that is cut short",
            (TargetSocket::Replication, After::EndsAndReads),
            |rng, world| {
                let hello = encoded(&Frame::Hello(stranger(rng, world, Lane::Data)));
                let (data_len, count) = (DATA_MAX >> rng.below(5), rng.below(8_000));
                [hello, header(MAGIC, rng.byte(), 0, data_len, 0), rng.bytes(count)].concat()
            },
            frames,
        ),
        kind(
            "stranger: bodies of any kind",
            (TargetSocket::Replication, After::EndsAndReads),
            |rng, world| {
                let lane = rng.one(&[Lane::Data, Lane::Beats]);
                let mut bytes = encoded(&Frame::Hello(stranger(rng, world, lane)));
                let count = rng.below(256);
                bytes.extend(framed(16 + rng.byte() % 40, &rng.bytes(count)));
                bytes
            },
            frames,
        ),
    ]
}

fn chunk(rng: &mut Rng, world: &World) -> ChunkId {
    let volume = match rng.below(2) {
        0 => world.bait.volume,
        _ => VolumeId { uuid: u128::from(rng.any()), ..world.bait.volume },
    };
    ChunkId { volume, index: ChunkIndex(rng.one(&[0, 1, 1 << 16, u32::MAX])) }
}

fn range(rng: &mut Rng) -> BlockRange {
    let edges = [0, 1, 255, 256, 16_383, 16_384, 16_385, u32::MAX - 1, u32::MAX];
    BlockRange { first: rng.one(&edges), count: rng.one(&edges) }
}

/// Client requests for things that do not exist.
fn asked(rng: &mut Rng, world: &World) -> DataMessage {
    let (id, chunk) = (RequestId(rng.any()), chunk(rng, world));
    let stamp = RequestFence {
        chunk,
        epoch: Epoch(rng.any() >> rng.below(64)),
        generation: Generation(rng.any() >> rng.below(64)),
        session: SessionId(rng.any()),
    };
    match rng.below(3) {
        0 => DataMessage::Read { id, stamp, range: range(rng) },
        1 => DataMessage::Inspect { id, stamp, range: range(rng) },
        _ => DataMessage::FindConfig { id, chunk },
    }
}

/// Messages that a node may send.
fn said(rng: &mut Rng, world: &World) -> DataMessage {
    let (chunk, range) = (chunk(rng, world), range(rng));
    let (epoch, start) = (Epoch(rng.any() >> rng.below(64)), StartNumber(rng.any()));
    let term = Term { elected: Epoch(rng.any() >> rng.below(64)), start };
    let lsn = Lsn { term, counter: rng.any() >> rng.below(64) };
    match rng.below(6) {
        0 => DataMessage::Fetch { chunk, epoch, term, range },
        1 => DataMessage::Committed { chunk, epoch, lsn },
        2 => DataMessage::OpenTerm { chunk, epoch, term, base: lsn, overwrite: vec![range; 8] },
        3 => DataMessage::Recall { chunk, epoch, at: lsn, range },
        4 => DataMessage::CopyAck { chunk, term, learner_start: start, number: rng.any() },
        _ => DataMessage::Confirm { chunk, epoch, term, round: rng.any() },
    }
}

fn nothing(answer: &[u8]) -> Result<(), String> {
    answer.is_empty().then_some(()).ok_or(format!("{} bytes of an answer", answer.len()))
}

/// Complete frames, and perhaps the beginning of one more.
fn frames(answer: &[u8]) -> Result<(), String> {
    let mut input = BytesMut::from(answer);
    loop {
        match next_frame(&mut input) {
            Ok(Some(_)) => {}
            Ok(None) => return Ok(()),
            Err(error) => return Err(format!("the answer is no frame: {error}")),
        }
    }
}

fn refused(answer: &[u8], wanted: fn(HelloRefusal) -> bool) -> Result<(), String> {
    match next_frame(&mut BytesMut::from(answer)) {
        Ok(Some(Frame::HelloReply(HelloReply::Refused(refusal)))) if wanted(refusal) => Ok(()),
        other => Err(format!("{other:?} instead of a refusal")),
    }
}

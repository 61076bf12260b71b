//! Frames survive encoding and decoding; anything else is refused.

use super::*;
use ashlar_types::blocks::{BlockChecksums, BlockRange};
use ashlar_types::epoch::{ControlTerm, Epoch, Generation, Lsn, SessionId, StartNumber, Term};
use ashlar_types::id::{ChunkId, ChunkIndex, NodeId, RequestId, StoreId, VolumeId};
use ashlar_types::message::cluster::{ControlDown, ControlUp, Heartbeat, Order, Relayed};
use ashlar_types::message::data::{
    HelloRole, Lane, Network, NotReady, PeerRefusal, Refusal, RequestFence,
};
use ashlar_types::message::history_table::HistoryTable;
use std::io::Read;

fn chunk() -> ChunkId {
    ChunkId { volume: VolumeId { zone: "a".parse().unwrap(), uuid: 7 }, index: ChunkIndex(3) }
}

fn content_of(blocks: u8) -> BlockData {
    let mut data = BytesMut::new();
    let mut sums = Vec::new();
    for i in 0..blocks {
        let block = [i; BLOCK_SIZE];
        sums.push(crc32c::crc32c(&block));
        data.extend_from_slice(&block);
    }
    BlockData {
        range: BlockRange::new(9, u32::from(blocks)),
        sums: BlockChecksums::Full(sums.into()),
        data: data.freeze(),
    }
}

fn some_frames() -> Vec<Frame> {
    let lsn = Lsn { term: Term { elected: Epoch(4), start: StartNumber(2) }, counter: 11 };
    let range = BlockRange::new(3, 4_096);
    let (generation, session) = (Generation(2), SessionId(1));
    let stamp = RequestFence { chunk: chunk(), epoch: Epoch(5), generation, session };
    vec![
        Frame::Hello(Hello {
            version: 1,
            zone: "a".parse().unwrap(),
            role: HelloRole::Node {
                node: NodeId(1),
                stores: vec![StoreId(9), StoreId(10)],
                start: StartNumber(3),
                network: Network::Replication,
                lane: Lane::Beats,
            },
        }),
        Frame::Message(DataMessage::Write { id: RequestId(1), stamp, data: content_of(2) }),
        Frame::Message(DataMessage::BlockStatus { id: RequestId(2), stamp, range }),
        Frame::Message(DataMessage::BlockStatusReply {
            id: RequestId(2),
            range,
            written: vec![BlockRange::new(3, 1), BlockRange::new(7, 90)],
        }),
        Frame::Message(DataMessage::Inspect { id: RequestId(3), stamp, range }),
        Frame::Message(DataMessage::Inspected { id: RequestId(3), at: lsn, data: content_of(3) }),
        Frame::Message(DataMessage::Refused {
            id: RequestId(3),
            refusal: Refusal::NotReady(NotReady::Uncommitted),
        }),
        Frame::Message(DataMessage::Refused {
            id: RequestId(1),
            refusal: Refusal::WrongGeneration { current: Generation(3) },
        }),
        Frame::Message(DataMessage::Mirror {
            chunk: chunk(),
            epoch: Epoch(5),
            lsn,
            committed: Lsn::ZERO,
            data: BlockData::holes(BlockRange::new(0, 9_000)),
        }),
        Frame::Message(DataMessage::PeerRefused { chunk: chunk(), refusal: PeerRefusal::Gap(lsn) }),
        Frame::Message(DataMessage::PeerRefused {
            chunk: chunk(),
            refusal: PeerRefusal::Damaged(BlockRange::new(3, 4)),
        }),
        Frame::Message(DataMessage::Recall {
            chunk: chunk(),
            epoch: Epoch(5),
            at: lsn,
            range: BlockRange::new(3, 1),
        }),
        Frame::Message(DataMessage::Recalled { chunk: chunk(), at: lsn, data: content_of(1) }),
        Frame::Message(DataMessage::Compare {
            chunk: chunk(),
            epoch: Epoch(5),
            at: lsn,
            range: BlockRange::new(3, 64),
            digest: 1 << 40,
        }),
        relay_of(ControlUp::Heartbeat(Heartbeat::default())),
        Frame::Message(DataMessage::Relayed {
            order: Box::new(Order {
                term: ControlTerm(3),
                message: ControlDown::AskToFollow(vec![(chunk(), Epoch(5))]),
            }),
        }),
    ]
}

fn relay_of(message: ControlUp) -> Frame {
    Frame::Message(DataMessage::Relay { store: StoreId(9), message: Box::new(message) })
}

/// A node relays messages of others, but never a message that is itself a relay.
#[test]
fn a_relay_within_a_relay_is_no_frame() {
    let empty = || Box::new(ControlUp::Replicas(vec![]));
    let within = Relayed { node: NodeId(1), store: StoreId(9), start: None, message: empty() };
    let up =
        DataMessage::Relay { store: StoreId(9), message: Box::new(ControlUp::Relayed(within)) };
    let message = Box::new(ControlDown::Configs(vec![]));
    let relay = ControlDown::Relay { to: NodeId(1), message };
    let order = Box::new(Order { term: ControlTerm(3), message: relay });
    for message in [up, DataMessage::Relayed { order }] {
        let mut bytes = encoded(&[Frame::Message(message)]);
        assert_eq!(next_frame(&mut bytes), Err(FrameError::Relayed));
    }
}

fn encoded(frames: &[Frame]) -> BytesMut {
    let mut queue = FrameQueue::default();
    frames.iter().for_each(|frame| push_frame(frame, &mut queue));
    let total = queue.waiting_bytes();
    let mut bytes = BytesMut::new();
    while !queue.is_empty() {
        let mut slices = [std::io::IoSlice::new(&[]); 4];
        let used = queue.io_slices(&mut slices);
        let written: Vec<u8> =
            slices[..used].iter().flat_map(|s| s.iter().copied()).take(100).collect();
        bytes.extend_from_slice(&written);
        queue.advance(written.len());
    }
    assert_eq!(bytes.len(), total);
    bytes
}

#[test]
fn frames_survive_any_cutting_of_the_stream() {
    let frames = some_frames();
    let bytes = encoded(&frames);
    for step in [1, 7, 4096, bytes.len()] {
        let mut input = BytesMut::new();
        let mut seen = Vec::new();
        for piece in bytes.chunks(step) {
            input.extend_from_slice(piece);
            while let Some(frame) = next_frame(&mut input).unwrap() {
                seen.push(frame);
            }
        }
        assert_eq!(seen, frames);
    }
}

#[test]
fn every_flipped_byte_is_noticed() {
    let bytes = encoded(&some_frames()[1..2]);
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 0x10;
        let outcome = next_frame(&mut damaged);
        assert!(outcome.is_err(), "byte {at}: {outcome:?}");
    }
}

#[test]
fn a_length_of_four_gigabytes_is_refused_without_room_for_it() {
    let mut bytes = BytesMut::new();
    let mut head = Vec::new();
    MAGIC.put(&mut head);
    head.extend_from_slice(&[17, 0, 0, 0]);
    u32::MAX.put(&mut head);
    u32::MAX.put(&mut head);
    0_u32.put(&mut head);
    crc32c::crc32c(&head).put(&mut head);
    bytes.extend_from_slice(&head);
    assert!(matches!(next_frame(&mut bytes), Err(FrameError::TooLarge { .. })));
    assert!(bytes.capacity() < 4096);
}

#[test]
fn holes_without_end_are_taken_without_a_walk_over_them() {
    // If the code iterated over the holes, ten of these would take a good part of an hour.
    for count in u32::MAX - 9..=u32::MAX {
        let data = BlockData::holes(BlockRange::new(0, count));
        assert_eq!(verified(data.clone()), Ok(data));
    }
}

/// The frames in `bytes`, read at most `step` bytes at a time, and the number of bytes appended to the shared buffer.
fn received(mut bytes: &[u8], step: usize) -> Result<(Vec<Frame>, usize), FrameError> {
    let mut input = FrameInput::new(BytesMut::new(), 128 << 10, |len| vec![0xee; len]);
    let (mut frames, mut appended) = (Vec::new(), 0);
    while !bytes.is_empty() {
        let some = &bytes[..step.min(bytes.len())];
        let append = |buffer: &mut BytesMut| {
            let count = some.len().min(buffer.capacity() - buffer.len());
            buffer.extend_from_slice(&some[..count]);
            appended += count;
            Ok(count)
        };
        let count = input.read(append, |places| (&*some).read_vectored(places)).unwrap();
        assert!(count > 0, "it would be taken for the end of the connection");
        bytes = &bytes[count..];
        while let Some(frame) = input.next_frame()? {
            frames.push(frame);
        }
    }
    Ok((frames, appended))
}

fn read_done(blocks: u8) -> Frame {
    Frame::Message(DataMessage::ReadDone { id: RequestId(1), data: content_of(blocks) })
}

#[test]
fn small_and_large_frames_arrive_whole_however_they_are_cut() {
    let sized = [16, 1, 255, 255, 15, 17, 16, 16, 2].map(read_done);
    let frames = [some_frames(), sized.to_vec(), some_frames(), vec![read_done(16)]].concat();
    let bytes = encoded(&frames);
    for step in [1, 23, 1_000, 4_096, 65_536, 70_001, usize::MAX] {
        assert!(received(&bytes, step).unwrap().0 == frames, "{step}");
    }
}

#[test]
fn of_large_frames_in_a_row_only_the_first_read_passes_the_shared_buffer() {
    let bytes = encoded(&[16, 255, 16, 16, 100].map(read_done));
    assert_eq!(received(&bytes, usize::MAX).unwrap().1, 128 << 10);
}

#[test]
fn damage_to_a_large_frame_is_noticed_wherever_it_is() {
    let whole = encoded(&[read_done(40)]);
    let damaged = |at: usize| {
        let mut bytes = whole.to_vec();
        bytes[at] ^= 1;
        received(&bytes, 10_000).unwrap_err()
    };
    assert_eq!(damaged(9), FrameError::HeaderChecksum);
    assert_eq!(damaged(HEADER_BYTES + 3), FrameError::BodyChecksum);
    assert_eq!(damaged(1_000), FrameError::DataChecksum { block: 9 });
    assert_eq!(damaged(whole.len() - 1), FrameError::DataChecksum { block: 48 });
}

/// Sends a message of a cut through a queue, and returns its bytes.
fn cut_bytes(body: CutBody) -> (CutMessage, Vec<u8>) {
    let cut = ashlar_types::message::cut::CutId(5);
    let message = CutMessage { node: NodeId(2), connection: 3, id: RequestId(4), cut, body };
    let (mut queue, mut bytes) = (FrameQueue::default(), Vec::new());
    push_cut_message(&message, &mut queue);
    queue.write(|slices| std::io::Write::write_vectored(&mut bytes, slices)).unwrap();
    (message, bytes)
}

fn any_frame(bytes: &[u8]) -> Result<Option<AnyFrame>, FrameError> {
    FrameInput::new(bytes.into(), 1_024, |bytes| vec![0; bytes]).next_any_frame()
}

#[test]
fn the_bytes_of_a_cut_stay_as_they_are_and_its_blocks_are_verified() {
    let (_, bytes) = cut_bytes(CutBody::List { chunk: chunk(), from: 6 });
    let text: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(text, include_str!("cut.fixture").trim());
    assert_eq!(next_frame(&mut bytes[..].into()), Err(FrameError::Kind(55)));
    let (message, mut bytes) = cut_bytes(CutBody::Content { data: content_of(2) });
    assert_eq!(any_frame(&bytes), Ok(Some(AnyFrame::Cut(Box::new(message)))));
    *bytes.last_mut().unwrap() ^= 1;
    assert_eq!(any_frame(&bytes), Err(FrameError::DataChecksum { block: 10 }));
    let (_, short) =
        cut_bytes(CutBody::Content { data: BlockData { data: Bytes::new(), ..content_of(2) } });
    assert!(matches!(any_frame(&short), Err(FrameError::Content(_))));
}

#[test]
fn an_extended_frame_carries_a_released_message_and_its_history_table() {
    let released = DataMessage::PeerRefused { chunk: chunk(), refusal: PeerRefusal::NotHeld };
    let mut message = PeerMessage::from(released);
    let table = HistoryTable { salvaged: Some(Epoch(4)), ..HistoryTable::default() };
    message.history_table = Some(Box::new(table));
    let (mut queue, mut bytes) = (FrameQueue::default(), Vec::new());
    push_extended(&message, &mut queue);
    queue.write(|slices| std::io::Write::write_vectored(&mut bytes, slices)).unwrap();
    assert_eq!(any_frame(&bytes), Ok(Some(AnyFrame::Extended(Box::new(message)))));
    assert_eq!(next_frame(&mut bytes[..].into()), Err(FrameError::Kind(59)));

    let body = &bytes[HEADER_BYTES..];
    let decoded = |body: &[u8]| message::decode_any(message::EXTENDED, body, Bytes::new());
    assert!(decoded(body).is_ok());
    assert!((0..body.len()).all(|length| decoded(&body[..length]).is_err()));
    let others = (0..=u8::MAX).map(|kind| decoded(&[&[kind], &body[1..]].concat()));
    assert!(others.filter(Result::is_ok).count() < 3, "the inner kind is not checked");
}

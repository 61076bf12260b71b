//! Individual replicas as a comparing client sees them: a bit flip in one replica shows up there and in no other.

use crate::wait::until;
use crate::zone::scripted_client::{ScriptedClient, filled, zone_signs};
use crate::zone::{Zone, chunk};
use ashlar_proto::frame::Frame;
use ashlar_proto::token::{Grant, Rights};
use ashlar_types::message::data::{
    DataMessage, Hello, HelloReply, HelloRole, INSPECT_PROTOCOL_VERSION, Refusal, RequestFence,
};
use ashlar_types::{BLOCK_SIZE, BlockData, BlockRange, Epoch, Generation, SessionId};
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;

const MARK: u8 = 7;
/// This many blocks, written at once, go to their place in the data file and are dropped from memory.
const BLOCKS: u32 = 64;
const SLOT_BYTES: u64 = 1 << 20;
const SESSION: SessionId = SessionId(1);

/// A client that compares replicas.
fn reader(zone: &Zone, node: u32) -> ScriptedClient {
    // By then the node knows the zone's key.
    drop(zone.client(node));
    let (volume, generation) = (chunk(0).volume, Generation::READER);
    let grant = Grant { volume, generation, rights: Rights::Read, expires: u64::MAX };
    let token = zone_signs().sign(&grant);
    let role = HelloRole::Client { volume, generation, session: SESSION, token };
    let mut client = ScriptedClient::connect(zone.config(node).primary_address);
    let reply = client.greet(&Hello { version: INSPECT_PROTOCOL_VERSION, zone: volume.zone, role });
    assert!(matches!(reply, HelloReply::Welcome { .. }), "{reply:?}");
    client
}

/// A node's content of a range, once the node knows that all of it is committed.
fn inspect(client: &mut ScriptedClient, range: BlockRange) -> Result<BlockData, Refusal> {
    let (generation, session) = (Generation::READER, SESSION);
    let stamp = RequestFence { chunk: chunk(0), epoch: Epoch(1), generation, session };
    until("a replica at rest", || {
        let id = client.next_id();
        client.send(&Frame::Message(DataMessage::Inspect { id, stamp, range }));
        match client.message() {
            DataMessage::Inspected { data, .. } => Some(Ok(data)),
            DataMessage::Refused { refusal: Refusal::NotReady(_), .. } => None,
            DataMessage::Refused { refusal, .. } => Some(Err(refusal)),
            other => panic!("{other:?}"),
        }
    })
}

/// Where the written blocks begin in a data file, if they are there: at the start of a slot.
fn place(data: &File) -> Option<u64> {
    let slots = data.metadata().unwrap().len() / SLOT_BYTES;
    let mut content = [0; BLOCK_SIZE];
    (0..slots).map(|slot| slot * SLOT_BYTES).find(|at| {
        data.read_exact_at(&mut content, *at).unwrap();
        content == [MARK; BLOCK_SIZE]
    })
}

#[test]
fn a_bit_that_flips_in_one_replica_shows_there_and_stays() {
    // Without a scrub, which would repair it.
    let zone = Zone::under_script_with(3, "scrub_bytes_per_second = 0");
    zone.configure(&zone.in_sync(0, 1, &[1, 2, 3]));
    let all = filled(0, BLOCKS, MARK);
    let data = zone.store(2).join("data");
    let data = OpenOptions::new().read(true).write(true).open(data).unwrap();
    let mut writer = zone.client(1);
    // A newly created store may have kept them in its journal.
    let first = until("the blocks to be at their place", || {
        writer.must_write(1, all.clone());
        place(&data)
    });
    let flipped = first + 5 * BLOCK_SIZE as u64 + 100;
    data.write_all_at(&[MARK ^ 1], flipped).unwrap();
    for node in [1, 3] {
        assert_eq!(inspect(&mut reader(&zone, node), all.range), Ok(all.clone()));
    }
    let mut damaged = reader(&zone, 2);
    assert_eq!(inspect(&mut damaged, all.range), Err(Refusal::Unreadable(all.range)));
    for block in all.range.pieces(1) {
        let expected = match block.first {
            5 => Err(Refusal::Unreadable(block)),
            _ => Ok(filled(block.first, 1, MARK)),
        };
        assert_eq!(inspect(&mut damaged, block), expected);
    }
    let mut byte = [0];
    data.read_exact_at(&mut byte, flipped).unwrap();
    assert_eq!(byte, [MARK ^ 1], "who asks changes nothing");
}

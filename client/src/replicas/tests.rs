//! Tests the comparison against scripted nodes.

use super::*;
use ashlar_env::task::spawn_named;
use ashlar_proto::frame::push_frame;
use ashlar_types::message::data::{DATA_PROTOCOL_VERSION, HelloReply};
use ashlar_types::{
    BlockData, ChunkId, ChunkIndex, Epoch, Generation, Incarnation, Lsn, StartNumber, StoreId,
    VolumeId,
};
use tokio::net::TcpListener;

/// Two requests for each replica.
const BLOCKS: u32 = 2 * INSPECT_BLOCKS_MAX;

/// Three replicas, of nodes 1 to 3.
fn config() -> ChunkConfig {
    let replica = |node| ReplicaId {
        node: NodeId(node),
        store: StoreId(u128::from(node)),
        incarnation: Incarnation(1),
    };
    let volume = VolumeId { zone: "a".parse().unwrap(), uuid: 1 };
    ChunkConfig {
        chunk: ChunkId { volume, index: ChunkIndex(4) },
        blocks: BLOCKS,
        epoch: Epoch(1),
        elected: Epoch(1),
        generation: Generation(1),
        primary: replica(1),
        in_sync: [1, 2, 3].map(replica).to_vec(),
        learners: vec![],
        stale: vec![],
        copies_wanted: 3,
        copies_min: 2,
    }
}

/// Starts a node that answers each frame with one frame.
async fn serve(mut answer: impl FnMut(Frame) -> Frame + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    drop(spawn_named("test-node", async move {
        // A panic here would end all tests of this program, and the other side may hang up at any time.
        let Ok((stream, _)) = listener.accept().await else { return };
        let (mut stream, mut input) = (DataStream::from(stream), BytesMut::new());
        while read_some(&mut stream, &mut input).await.is_ok() {
            let mut queue = FrameQueue::default();
            while let Ok(Some(frame)) = next_frame(&mut input) {
                push_frame(&answer(frame), &mut queue);
            }
            stream.write_all(&mut queue).await.ok();
        }
    }));
    address
}

/// A node that answers requests for ranges like this.
async fn showing(
    node: u32,
    mut show: impl FnMut(BlockRange) -> Result<(Lsn, BlockData), Refusal> + Send + 'static,
) -> SocketAddr {
    let welcome = HelloReply::Welcome {
        version: DATA_PROTOCOL_VERSION,
        node: NodeId(node),
        stores: vec![StoreId(u128::from(node))],
        start: StartNumber(1),
    };
    serve(move |frame| match frame {
        Frame::Message(DataMessage::Inspect { id, range, .. }) => {
            Frame::Message(match show(range) {
                Ok((at, data)) => DataMessage::Inspected { id, at, data },
                Err(refusal) => DataMessage::Refused { id, refusal },
            })
        }
        _hello => Frame::HelloReply(welcome.clone()),
    })
    .await
}

fn holes(range: BlockRange) -> Result<(Lsn, BlockData), Refusal> {
    Ok((Lsn::ZERO, BlockData::holes(range)))
}

/// Compares the chunk on nodes 1 to 3 at these addresses.
async fn compared(
    config: &ChunkConfig,
    addresses: [SocketAddr; 3],
) -> Result<Vec<Difference>, CompareError> {
    let identity = ClientIdentity {
        transport: ashlar_proto::connector::transport(),
        version: INSPECT_PROTOCOL_VERSION,
        volume: config.chunk.volume,
        generation: Generation::READER,
        token: vec![],
    };
    let addresses = (1..).map(NodeId).zip(addresses).collect();
    compare_chunk(config, &addresses, &identity, Instant::now() + ANSWER_WITHIN).await
}

#[tokio::test]
async fn a_damaged_block_is_found_in_its_replica() {
    let mut is_busy = true;
    let busy = move |range| {
        let was_busy = std::mem::replace(&mut is_busy, false);
        if was_busy { Err(Refusal::NotReady(NotReady::QueueFull)) } else { holes(range) }
    };
    let damaged = |range: BlockRange| {
        if range.contains(70) { Err(Refusal::Unreadable(range)) } else { holes(range) }
    };
    let addresses = [showing(1, holes).await, showing(2, busy).await, showing(3, damaged).await];
    let found = compared(&config(), addresses).await.unwrap();
    let (range, node) = (BlockRange::new(70, 1), NodeId(3));
    assert_eq!(found, [Difference { chunk: 4, range, node, flaw: Flaw::Damaged }]);
}

#[tokio::test]
async fn an_earlier_release_is_not_compared() {
    let older = serve(|_hello| {
        let (ours, theirs) = (DATA_PROTOCOL_VERSION, INSPECT_PROTOCOL_VERSION);
        Frame::HelloReply(HelloReply::Refused(HelloRefusal::Version { ours, theirs }))
    });
    let addresses = [showing(1, holes).await, showing(2, holes).await, older.await];
    let error = compared(&config(), addresses).await.unwrap_err();
    assert!(matches!(error, CompareError::Release { node: NodeId(3), .. }), "{error}");
}

#[tokio::test]
async fn what_changes_or_lacks_copies_is_not_compared() {
    let later = |range| Ok((Lsn::ZERO.next(), BlockData::holes(range)));
    let addresses = [showing(1, holes).await, showing(2, later).await, showing(3, holes).await];
    let error = compared(&config(), addresses).await.unwrap_err();
    assert!(error.to_string().contains("different positions"), "{error}");
    let mut few = config();
    few.in_sync.pop();
    let error = compared(&few, addresses).await.unwrap_err();
    assert_eq!(error.to_string(), "chunk 4: 2 of 3 replicas are in sync");
}

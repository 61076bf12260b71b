//! Nodes that do what real ones cannot be made to do: they send heartbeats but withhold their reports, and they show
//! the test which sessions and blocks they received. They share one content, and check neither tokens nor epochs.

use super::stub_core::{self, registration};
use ashlar_node::NodeSettings;
use ashlar_proto::connector::TcpConnector;
use ashlar_proto::frame::{Frame, FrameQueue, next_frame, push_frame, push_message};
use ashlar_types::message::data::{
    DATA_PROTOCOL_VERSION, DataMessage, HelloReply, HelloRole, Refusal,
};
use ashlar_types::{BLOCK_SIZE, BlockChecksums, BlockData, NodeId, StartNumber, StoreId};
use bytes::{Bytes, BytesMut};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// State shared by the scripted nodes of a zone.
pub(crate) struct NodeScript {
    /// What each reports of its store.
    pub(super) capacity_bytes: u64,
    withholds: AtomicBool,
    pub(crate) heard: Mutex<Heard>,
}

/// What clients have sent.
#[derive(Default)]
pub(crate) struct Heard {
    /// Checksum and bytes, by chunk and block.
    pub(crate) blocks: BTreeMap<(u32, u32), (u32, Bytes)>,
    /// Sessions seen, in order.
    pub(crate) sessions: BTreeMap<NodeId, Vec<u64>>,
}

impl NodeScript {
    pub(super) fn new(capacity_bytes: u64) -> Self {
        Self { capacity_bytes, withholds: AtomicBool::new(false), heard: Mutex::default() }
    }

    /// Nodes keep sending heartbeats but report nothing, until this is switched off.
    pub(crate) fn withhold_reports(&self, withhold: bool) {
        self.withholds.store(withhold, Ordering::SeqCst);
    }

    pub(super) fn withholds_reports(&self) -> bool {
        self.withholds.load(Ordering::SeqCst)
    }
}

/// Runs a node until `shutdown`.
pub(super) fn run_until(settings: &NodeSettings, script: &Arc<NodeScript>, shutdown: impl Future) {
    let node = settings.node;
    let addresses = [settings.primary_address, settings.replication_address];
    let registration = registration((settings.zone, node.0), 1, addresses.map(|at| at.to_string()));
    let (network, folder) = (Arc::new(TcpConnector), &settings.data_dir);
    std::fs::create_dir_all(folder).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let primary = TcpListener::bind(settings.primary_address).await.unwrap();
        let _replication = TcpListener::bind(settings.replication_address).await.unwrap();
        let clients = async {
            loop {
                tokio::spawn(serve(node, Arc::clone(script), primary.accept().await.unwrap().0));
            }
        };
        tokio::select! {
            refused = stub_core::run(registration, &settings.control, network, folder, script) => {
                panic!("{node} was refused: {refused}")
            }
            () = clients => {}
            _ = shutdown => {}
        }
    });
}

async fn serve(node: NodeId, script: Arc<NodeScript>, mut stream: TcpStream) {
    stream.set_nodelay(true).ok();
    let mut input = BytesMut::new();
    let mut queue = FrameQueue::default();
    let mut out = BytesMut::new();
    loop {
        while let Some(frame) = next_frame(&mut input).unwrap() {
            match frame {
                Frame::Hello(hello) => {
                    if let HelloRole::Client { session, .. } = hello.role {
                        script
                            .heard
                            .lock()
                            .unwrap()
                            .sessions
                            .entry(node)
                            .or_default()
                            .push(session.0);
                    }
                    let welcome = HelloReply::Welcome {
                        version: DATA_PROTOCOL_VERSION,
                        node,
                        stores: vec![StoreId(u128::from(node.0))],
                        start: StartNumber(1),
                    };
                    push_frame(&Frame::HelloReply(welcome), &mut queue);
                }
                Frame::Message(message) => {
                    let answer = script.heard.lock().unwrap().answer(message);
                    push_message(&answer, &mut queue);
                }
                Frame::HelloReply(_) => panic!("a client answers no hello"),
            }
        }
        while !queue.is_empty() {
            let mut slices = [std::io::IoSlice::new(&[]); 16];
            let used = queue.io_slices(&mut slices);
            slices[..used].iter().for_each(|slice| out.extend_from_slice(slice));
            let len = slices[..used].iter().map(|slice| slice.len()).sum();
            queue.advance(len);
        }
        if stream.write_all_buf(&mut out).await.is_err() {
            return;
        }
        if matches!(stream.read_buf(&mut input).await, Ok(0) | Err(_)) {
            return;
        }
    }
}

impl Heard {
    fn answer(&mut self, message: DataMessage) -> DataMessage {
        match message {
            DataMessage::Read { id, stamp, range } => {
                let chunk = stamp.chunk.index.0;
                let blocks: Vec<_> =
                    range.blocks().map(|block| self.blocks.get(&(chunk, block))).collect();
                let sums = blocks.iter().map(|found| found.map(|(sum, _)| *sum)).collect();
                let data: Vec<u8> = blocks.iter().flatten().flat_map(|(_, b)| b.to_vec()).collect();
                let data = Bytes::from(data);
                DataMessage::ReadDone {
                    id,
                    data: BlockData { range, sums: BlockChecksums::Mixed(sums), data },
                }
            }
            DataMessage::Write { id, stamp, data } => {
                for (block, content) in data.iter() {
                    let place = (stamp.chunk.index.0, block);
                    match content {
                        Some((sum, bytes)) => {
                            assert_eq!(bytes.len(), BLOCK_SIZE);
                            self.blocks.insert(place, (sum, bytes));
                        }
                        None => drop(self.blocks.remove(&place)),
                    }
                }
                DataMessage::WriteDone { id }
            }
            // A client asks when a reply is late, as on a loaded host.
            DataMessage::FindConfig { id, .. } => {
                DataMessage::Refused { id, refusal: Refusal::UnknownChunk }
            }
            other => panic!("a client sent {other:?}"),
        }
    }
}

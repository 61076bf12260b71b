//! Nodes that do what real ones cannot be made to do: they send heartbeats but withhold their reports, and they show
//! the test which sessions and blocks they received. They share one content, and check neither tokens nor epochs.

use super::CAPACITY_BYTES;
use super::members::channel;
use ashlar_node::NodeSettings;
use ashlar_proto::frame::{Frame, FrameQueue, next_frame, push_frame, push_message};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_proto::v1::node_service_client::NodeServiceClient;
use ashlar_types::message::data::{DATA_PROTOCOL_VERSION, DataMessage, HelloReply, HelloRole};
use ashlar_types::{BLOCK_SIZE, BlockChecksums, BlockData, NodeId, StartNumber, StoreId};
use bytes::{Bytes, BytesMut};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// State shared by the scripted nodes of a zone.
#[derive(Default)]
pub(crate) struct NodeScript {
    hush: AtomicBool,
    pub(crate) heard: Mutex<Heard>,
}

/// What clients have sent.
#[derive(Default)]
pub(crate) struct Heard {
    /// Checksum and bytes, by chunk and block.
    pub(crate) blocks: BTreeMap<(u32, u32), (u32, Bytes)>,
    /// Sessions seen, in order.
    pub(crate) sessions: Vec<u64>,
}

impl NodeScript {
    /// Nodes keep sending heartbeats but report nothing, until this is switched off.
    pub(crate) fn hush(&self, hush: bool) {
        self.hush.store(hush, Ordering::SeqCst);
    }
}

/// Runs a node until `shutdown`.
pub(super) fn run_until(settings: &NodeSettings, script: &Arc<NodeScript>, shutdown: impl Future) {
    let node = settings.node;
    let registration = v1::Registration {
        version: ashlar_types::message::cluster::CLUSTER_PROTOCOL_VERSION,
        zone: settings.zone.to_string(),
        node: node.0,
        stores: vec![StoreId(u128::from(node.0)).to_string()],
        start: 1,
        primary_address: settings.primary_address.to_string(),
        replication_address: settings.replication_address.to_string(),
        rack: String::new(),
    };
    let members = settings.control.iter().map(|at| at.replace("http://", "")).collect();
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
            () = live(registration, members, &script.hush) => {}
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
                        script.heard.lock().unwrap().sessions.push(session.0);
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
            other => panic!("a client sent {other:?}"),
        }
    }
}

/// A node's main loop: finds the leader, stays connected to it, then finds the next one.
async fn live(registration: v1::Registration, members: Vec<String>, hush: &AtomicBool) {
    let mut next = 0;
    let mut members = members;
    let mut target = members[0].clone();
    loop {
        match session(&registration, &target, hush, &mut members).await {
            Some(leader) => target = leader,
            None => {
                next += 1;
                target = members[next % members.len()].clone();
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

/// Runs one stream; returns the leader's address if redirected.
async fn session(
    registration: &v1::Registration,
    member: &str,
    hush: &AtomicBool,
    members: &mut Vec<String>,
) -> Option<String> {
    let (sender, messages) = mpsc::channel(64);
    let hello = v1::node_up::Message::Registration(registration.clone());
    sender.send(v1::NodeUp { message: Some(hello) }).await.ok()?;
    let mut client = NodeServiceClient::new(channel(member));
    let mut stream = client.session(ReceiverStream::new(messages)).await.ok()?.into_inner();
    let mut beat = tokio::time::interval(Duration::from_millis(300));
    let mut known: BTreeMap<(String, u32), v1::ReplicaReport> = BTreeMap::new();
    let mut due = false;
    let store = |id: &String| v1::Store {
        id: id.clone(),
        capacity_bytes: CAPACITY_BYTES,
        ..Default::default()
    };
    let stores: Vec<v1::Store> = registration.stores.iter().map(store).collect();
    loop {
        tokio::select! {
            _ = beat.tick() => {
                let heartbeat = v1::Heartbeat {
                    stores: stores.clone(),
                    ..Default::default()
                };
                let message = Some(v1::node_up::Message::Heartbeat(heartbeat));
                sender.send(v1::NodeUp { message }).await.ok()?;
            }
            message = stream.message() => match message {
                Ok(Some(v1::NodeDown {
                    message: Some(v1::node_down::Message::Members(list)), ..
                })) => {
                    *members = list.addresses;
                }
                Ok(Some(down)) => due |= adopt(registration.node, down, &mut known),
                Ok(None) => return None,
                Err(status) => {
                    let error = ApiError::from_status(&status)?;
                    return error.metadata.get("leader_address").cloned();
                }
            },
        }
        if due && !hush.load(Ordering::SeqCst) {
            due = false;
            let reports = v1::ReplicaReports { reports: known.values().cloned().collect() };
            let message = Some(v1::node_up::Message::Replicas(reports));
            sender.send(v1::NodeUp { message }).await.ok()?;
        }
    }
}

/// Handles a message from the control plane; true if there is something to report.
fn adopt(
    me: u32,
    down: v1::NodeDown,
    known: &mut BTreeMap<(String, u32), v1::ReplicaReport>,
) -> bool {
    let key = |chunk: &v1::ChunkId| (chunk.volume.clone(), chunk.index);
    match down.message {
        Some(v1::node_down::Message::Configs(list)) => {
            for config in list.configs {
                let chunk = config.chunk.clone().unwrap();
                let all = config.in_sync.iter().chain(&config.learners);
                let stale = config.stale.iter().filter_map(|stale| stale.replica.as_ref());
                let Some(mine) = all.chain(stale).find(|replica| replica.node == me) else {
                    continue;
                };
                let state = match &config.primary {
                    Some(primary) if primary == mine => v1::ReplicaState::Serving,
                    _ if config.in_sync.contains(mine) => v1::ReplicaState::Following,
                    _ => v1::ReplicaState::Stale,
                };
                let report = v1::ReplicaReport {
                    chunk: Some(chunk.clone()),
                    replica: Some(mine.clone()),
                    adopted: config.epoch,
                    generation: config.generation,
                    state: state.into(),
                    blocks_done: 0,
                };
                known.insert(key(&chunk), report);
            }
            true
        }
        Some(v1::node_down::Message::Erase(list)) => {
            for erase in list.replicas {
                let chunk = erase.chunk.unwrap();
                let report = v1::ReplicaReport {
                    chunk: Some(chunk.clone()),
                    replica: erase.replica,
                    state: v1::ReplicaState::Gone.into(),
                    ..Default::default()
                };
                known.insert(key(&chunk), report);
            }
            true
        }
        _ => false,
    }
}

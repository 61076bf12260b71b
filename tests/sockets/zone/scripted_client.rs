//! A data-path client that sends what the test specifies, one frame at a time.

use super::chunk;
use crate::wait::{TIMEOUT, until};
use ashlar_proto::frame::{Frame, FrameQueue, next_frame, push_frame};
use ashlar_proto::token::{Grant, Rights, TokenSigner};
use ashlar_types::message::data::{
    DATA_PROTOCOL_VERSION, DataMessage, Hello, HelloRefusal, HelloReply, HelloRole, Lane, Network,
    RequestFence, TokenRefusal,
};
use ashlar_types::{
    BLOCK_SIZE, BlockChecksums, BlockData, BlockRange, Epoch, Generation, NodeId, RequestId,
    SessionId, StartNumber, StoreId,
};
use bytes::BytesMut;
use std::io::{IoSlice, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};

/// A node serves each session number once.
static SESSIONS: AtomicU64 = AtomicU64::new(1);

pub(crate) struct ScriptedClient {
    pub(crate) stream: TcpStream,
    input: BytesMut,
    last: u64,
    pub(crate) session: u64,
    generation: Generation,
}

pub(crate) fn hello(role: HelloRole) -> Hello {
    Hello { version: DATA_PROTOCOL_VERSION, zone: "t".parse().unwrap(), role }
}

/// The zone's key.
pub(crate) fn zone_signs() -> TokenSigner {
    TokenSigner::from_secret(&[7; 32])
}

pub(crate) fn as_client(session: u64) -> HelloRole {
    let (volume, generation, session) = (chunk(0).volume, Generation(1), SessionId(session));
    let grant = Grant { volume, generation, rights: Rights::ReadWrite, expires: u64::MAX };
    HelloRole::Client { volume, generation, session, token: zone_signs().sign(&grant) }
}

pub(crate) fn as_node(node: u32, network: Network) -> HelloRole {
    HelloRole::Node {
        node: NodeId(node),
        stores: vec![StoreId(1)],
        start: StartNumber(1),
        network,
        lane: Lane::Data,
    }
}

/// One block full of `byte`.
pub(crate) fn filled(first: u32, count: u32, byte: u8) -> BlockData {
    let data = vec![byte; count as usize * BLOCK_SIZE];
    let sums = data.chunks(BLOCK_SIZE).map(crc32c::crc32c).collect();
    BlockData {
        range: BlockRange::new(first, count),
        sums: BlockChecksums::Full(sums),
        data: bytes::Bytes::from(data),
    }
}

impl ScriptedClient {
    pub(crate) fn open(address: SocketAddr) -> Self {
        until("the node to know the zone's key", || {
            let mut client = Self::connect(address);
            match client.greet(&hello(as_client(client.session))) {
                HelloReply::Welcome { .. } => Some(client),
                HelloReply::Refused(HelloRefusal::Token(TokenRefusal::NoKey)) => None,
                HelloReply::Refused(refusal) => panic!("refused: {refusal}"),
            }
        })
    }

    /// A connection of any attachment, or of a reader. The node must know the zone's key.
    pub(crate) fn open_as(address: SocketAddr, generation: Generation, session: u64) -> Self {
        let mut client = Self { generation, session, ..Self::connect(address) };
        let (volume, session) = (chunk(0).volume, SessionId(session));
        let grant = Grant { volume, generation, rights: Rights::ReadWrite, expires: u64::MAX };
        let token = zone_signs().sign(&grant);
        let reply = client.greet(&hello(HelloRole::Client { volume, generation, session, token }));
        assert!(matches!(reply, HelloReply::Welcome { .. }), "{reply:?}");
        client
    }

    pub(crate) fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(TIMEOUT)).unwrap();
        Self {
            stream,
            input: BytesMut::new(),
            last: 0,
            generation: Generation(1),
            session: SESSIONS.fetch_add(1, Ordering::Relaxed),
        }
    }

    pub(crate) fn greet(&mut self, hello: &Hello) -> HelloReply {
        self.send(&Frame::Hello(hello.clone()));
        match self.receive() {
            Some(Frame::HelloReply(reply)) => reply,
            other => panic!("no answer to a hello: {other:?}"),
        }
    }

    pub(crate) fn send(&mut self, frame: &Frame) {
        let mut queue = FrameQueue::default();
        push_frame(frame, &mut queue);
        while !queue.is_empty() {
            let mut slices = [IoSlice::new(&[]); 8];
            let used = queue.io_slices(&mut slices);
            let count = self.stream.write_vectored(&slices[..used]).unwrap();
            queue.advance(count);
        }
    }

    /// The next frame; `None` when the node has closed the connection.
    pub(crate) fn receive(&mut self) -> Option<Frame> {
        let mut bytes = [0; 64 << 10];
        loop {
            if let Some(frame) = next_frame(&mut self.input).unwrap() {
                return Some(frame);
            }
            match self.stream.read(&mut bytes) {
                Ok(0) => return None,
                Ok(count) => self.input.extend_from_slice(&bytes[..count]),
                Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return None,
                Err(error) => panic!("{error}"),
            }
        }
    }

    pub(crate) fn message(&mut self) -> DataMessage {
        match self.receive() {
            Some(Frame::Message(message)) => message,
            other => panic!("no message: {other:?}"),
        }
    }

    pub(crate) fn stamp(&self, index: u32, epoch: u64) -> RequestFence {
        RequestFence {
            chunk: chunk(index),
            epoch: Epoch(epoch),
            generation: self.generation,
            session: SessionId(self.session),
        }
    }

    pub(crate) fn next_id(&mut self) -> RequestId {
        self.last += 1;
        RequestId(self.last)
    }

    pub(crate) fn send_write(&mut self, epoch: u64, data: BlockData) -> RequestId {
        let (id, stamp) = (self.next_id(), self.stamp(0, epoch));
        self.send(&Frame::Message(DataMessage::Write { id, stamp, data }));
        id
    }

    pub(crate) fn write(&mut self, epoch: u64, data: BlockData) -> DataMessage {
        self.send_write(epoch, data);
        self.message()
    }

    pub(crate) fn must_write(&mut self, epoch: u64, data: BlockData) {
        match self.write(epoch, data) {
            DataMessage::WriteDone { .. } => {}
            other => panic!("the write was not acknowledged: {other:?}"),
        }
    }

    /// Begins a write of a chunk; [`Self::must_finish`] waits for it.
    pub(crate) fn write_to(&mut self, index: u32, epoch: u64, data: BlockData) -> RequestId {
        let (id, stamp) = (self.next_id(), self.stamp(index, epoch));
        self.send(&Frame::Message(DataMessage::Write { id, stamp, data }));
        id
    }

    pub(crate) fn must_finish(&mut self, id: RequestId) {
        match self.message() {
            DataMessage::WriteDone { id: done } if done == id => {}
            other => panic!("the write was not acknowledged: {other:?}"),
        }
    }

    pub(crate) fn must_write_to(&mut self, index: u32, epoch: u64, data: BlockData) {
        let id = self.write_to(index, epoch, data);
        self.must_finish(id);
    }

    pub(crate) fn send_read(&mut self, epoch: u64, range: BlockRange) -> RequestId {
        let (id, stamp) = (self.next_id(), self.stamp(0, epoch));
        self.send(&Frame::Message(DataMessage::Read { id, stamp, range }));
        id
    }

    /// The first byte of each block; zero for holes.
    pub(crate) fn must_read(&mut self, epoch: u64, range: BlockRange) -> Vec<u8> {
        self.send_read(epoch, range);
        match self.message() {
            DataMessage::ReadDone { data, .. } => {
                data.iter().map(|(_, content)| content.map_or(0, |(_, bytes)| bytes[0])).collect()
            }
            other => panic!("the read was not answered: {other:?}"),
        }
    }
}

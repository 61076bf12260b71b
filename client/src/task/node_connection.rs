//! The connection to one node, from dialling to its end. The volume's task reads and writes it itself.

use crate::connection::{self, ClientIdentity, ConnectError, READ_BYTES};
use ashlar_client_core::ClientInput;
use ashlar_env::disk::RecycledBuf;
use ashlar_proto::frame::{Frame, FrameInput, FrameQueue};
use ashlar_proto::link::DataStream;
use ashlar_types::{NodeId, SessionId};
use bytes::BytesMut;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

/// A connection is read no further in a turn once it has delivered this much, so that other inputs and tasks
/// get theirs. Small in tests.
const TURN_BYTES: usize = if cfg!(test) { 8 << 10 } else { 512 << 10 };

type PendingDial =
    Pin<Box<dyn Future<Output = Result<(DataStream, BytesMut), ConnectError>> + Send>>;

/// One connection, dialled or up. Dropping it ends the connection.
pub(super) struct NodeConnection {
    node: NodeId,
    pub(super) session: SessionId,
    pub(super) queue: FrameQueue,
    /// The reads in flight whose holes stand for the base of a clone, each with the first byte of its chunk.
    pub(super) over_base: std::collections::HashMap<ashlar_types::RequestId, u64>,
    stage: ConnectionStage,
    /// The socket's buffer is full: nothing is written until it is writable.
    blocked: bool,
    /// Woken when [`Self::receive`] has work.
    waker: Waker,
}

#[expect(clippy::large_enum_variant, reason = "it is the large one nearly all the time")]
enum ConnectionStage {
    Dialling(PendingDial),
    Up(DataStream, FrameInput<RecycledBuf>),
}

impl NodeConnection {
    /// Begins to dial with the first [`Self::receive`].
    pub(super) fn new(
        (node, session): (NodeId, SessionId),
        address: Option<SocketAddr>,
        identity: ClientIdentity,
        waker: Waker,
    ) -> Self {
        let stage = ConnectionStage::Dialling(Box::pin(connection::connect(
            node, session, address, identity,
        )));
        Self {
            node,
            session,
            queue: FrameQueue::default(),
            over_base: Default::default(),
            stage,
            blocked: false,
            waker,
        }
    }

    /// Adds what has happened to the inputs for the core. Returns whether a blocked [`Self::flush`] can continue.
    ///
    /// # Errors
    /// If the connection has ended. The inputs added before are valid.
    pub(super) fn receive(&mut self, inputs: &mut Vec<ClientInput>) -> Result<bool, ConnectError> {
        let (node, session) = (self.node, self.session);
        let context = &mut Context::from_waker(&self.waker);
        if let ConnectionStage::Dialling(handshake) = &mut self.stage
            && let Poll::Ready(connected) = handshake.as_mut().poll(context)
        {
            let (stream, arrived) = connected?;
            let input = FrameInput::new(arrived, READ_BYTES, RecycledBuf::new);
            self.stage = ConnectionStage::Up(stream, input);
            inputs.push(ClientInput::LinkUp { node, session });
        }
        let ConnectionStage::Up(stream, input) = &mut self.stage else { return Ok(false) };
        let mut bytes = 0;
        loop {
            while let Some(frame) = input.next_frame()? {
                let Frame::Message(message) = frame else { return Err(ConnectError::NoHello) };
                inputs.push(ClientInput::Message { node, session, message });
            }
            if bytes >= TURN_BYTES {
                // Has the runtime wake this connection once the other tasks have run. The first poll queues the waker,
                // and dropping the future does not take it back.
                let _pending = pin!(tokio::task::yield_now()).poll(context);
                break;
            }
            if !stream.protection.has_unread() && stream.tcp.poll_read_ready(context)?.is_pending()
            {
                break;
            }
            match stream.try_read(input) {
                Ok(0) => return Err(ConnectError::Closed),
                Ok(count) => bytes += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error.into()),
            }
        }
        let is_writable = self.blocked && stream.tcp.poll_write_ready(context)?.is_ready();
        self.blocked &= !is_writable;
        Ok(is_writable)
    }

    /// Whether it may stay open under the present credentials.
    pub(super) fn holds(&mut self) -> bool {
        if let ConnectionStage::Up(stream, _) = &mut self.stage {
            stream.protection.holds()
        } else {
            true
        }
    }

    /// Writes as much as the socket accepts.
    ///
    /// # Errors
    /// If the connection has ended.
    pub(super) fn flush(&mut self) -> io::Result<()> {
        if let ConnectionStage::Up(stream, _) = &mut self.stage
            && !self.blocked
            && !stream.try_write(&mut self.queue)?
        {
            self.blocked = true;
            // `receive` has the socket announce when it is writable.
            self.waker.wake_by_ref();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::wake_list::WakeList;
    use super::*;
    use ashlar_proto::frame::push_message;
    use ashlar_types::RequestId;
    use ashlar_types::message::data::DataMessage;
    use futures::FutureExt;
    use std::future::poll_fn;
    use std::io::Write;

    #[tokio::test]
    async fn a_connection_with_much_to_read_lets_others_run_and_then_continues() {
        const MESSAGES: u64 = 1_000;
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let ((mut far, _), mut replies) = (listener.accept().unwrap(), FrameQueue::default());
        for id in (0..MESSAGES).map(RequestId) {
            push_message(&DataMessage::WriteDone { id }, &mut replies);
        }
        assert!(replies.waiting_bytes() > 2 * TURN_BYTES);
        assert!(replies.write(|slices| far.write_vectored(slices)).unwrap());
        stream.readable().await.unwrap();

        let (woken, node) = (WakeList::new(), NodeId(1));
        let mut connection = NodeConnection {
            over_base: Default::default(),
            node,
            session: SessionId(1),
            queue: FrameQueue::default(),
            stage: ConnectionStage::Up(
                stream.into(),
                FrameInput::new(BytesMut::new(), 1_024, RecycledBuf::new),
            ),
            blocked: false,
            waker: woken.waker(node),
        };
        let (mut inputs, mut nodes) = (Vec::new(), Vec::new());
        while (inputs.len() as u64) < MESSAGES {
            poll_fn(|context| woken.poll_take(context, &mut nodes)).await;
            let before = inputs.len();
            connection.receive(&mut inputs).unwrap();
            assert!(((inputs.len() - before) as u64) < MESSAGES, "one turn has read everything");
            let at_once = poll_fn(|context| woken.poll_take(context, &mut nodes)).now_or_never();
            assert!(at_once.is_none(), "it has its next turn before other inputs have theirs");
        }
    }
}

//! A worker's connection for one node: to that node, or to a peer that relays. Requests are sent in order, several at
//! a time. It never reconnects (`links.rs` does).

use ashlar_env::rng::{Rng, SecureRng};
use ashlar_env::task::spawn_named;
use ashlar_proto::connector::transport;
use ashlar_proto::frame::{
    AnyFrame, Frame, FrameError, FrameInput, FrameQueue, push_cut_message, push_frame,
};
use ashlar_proto::link::DataStream;
use ashlar_proto::token::RelayKey;
use ashlar_types::message::cut::{CUT_REQUESTS_MAX, CutBody, CutId, CutMessage, CutRefusal};
use ashlar_types::message::data::{Hello, HelloRefusal, HelloReply};
use ashlar_types::{NodeId, RequestId};
use bytes::BytesMut;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use thiserror::Error;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// Requests that wait to be sent: more than a group has volumes.
const QUEUED_MAX: usize = 1_024;
/// Buffer space for each read of the socket.
const READ_BYTES: usize = 64 << 10;
/// How long a dropped connection stays open, so that its last requests arrive.
const LINGER: Duration = Duration::from_secs(2);

/// Why a node has not served a request.
#[derive(Debug, Error)]
pub(super) enum NodeCallError {
    #[error("{0}")]
    Refused(CutRefusal),
    #[error("rejected: {0}")]
    Rejected(HelloRefusal),
    #[error("it does not answer")]
    Silent,
    #[error("the connection was closed")]
    Closed,
    #[error("unexpected frame")]
    Unexpected,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// A recent attempt to connect has failed for this reason.
    #[error("{0}")]
    Unreachable(String),
}

type QueuedCutCall = (CutId, CutBody, oneshot::Sender<CutBody>);

#[derive(Debug)]
pub(super) struct WorkerConnection {
    /// The node that serves the requests.
    pub(super) node: NodeId,
    pub(super) is_relayed: bool,
    calls: mpsc::Sender<QueuedCutCall>,
    broken: CancellationToken,
    /// Reads that were answered.
    contents: AtomicU64,
}

impl WorkerConnection {
    /// Connects to `dialled` at its address, for requests to `node`. With a key they are sealed.
    pub(super) async fn open(
        (dialled, address): (NodeId, SocketAddr),
        hello: &Hello,
        node: NodeId,
        key: Option<RelayKey>,
    ) -> Result<Self, NodeCallError> {
        let stream = DataStream::dial(&*transport(), (hello.zone, dialled), address, None).await?;
        let input = FrameInput::new(BytesMut::new(), READ_BYTES, |bytes| vec![0; bytes]);
        let mut socket = WorkerSocket { stream, input, output: FrameQueue::default() };
        push_frame(&Frame::Hello(hello.clone()), &mut socket.output);
        match socket.next_frame().await? {
            AnyFrame::Frame(Frame::HelloReply(HelloReply::Welcome { node, .. }))
                if node == dialled => {}
            AnyFrame::Frame(Frame::HelloReply(HelloReply::Refused(why))) => {
                return Err(NodeCallError::Rejected(why));
            }
            _other => return Err(NodeCallError::Unexpected),
        }
        let ((calls, queued), broken) = (mpsc::channel(QUEUED_MAX), CancellationToken::new());
        let ended = broken.clone();
        drop(spawn_named("cut-connection", async move {
            if let Some(Err(error)) =
                ended.run_until_cancelled(socket.serve(node, key, queued)).await
            {
                tracing::debug!(%node, %error, "a snapshot's connection has ended");
            }
        }));
        let connection =
            Self { node, is_relayed: node != dialled, calls, broken, contents: 0.into() };
        if connection.is_relayed {
            connection.call(CutId::default(), CutBody::Renew).await?;
        }
        Ok(connection)
    }

    pub(super) fn is_open(&self) -> bool {
        !self.calls.is_closed() && !self.broken.is_cancelled()
    }

    /// Sends a request without waiting for its answer. It may be lost.
    pub(super) fn tell(&self, cut: CutId, body: CutBody) {
        self.calls.try_send((cut, body, oneshot::channel().0)).ok();
    }

    pub(super) async fn call(&self, cut: CutId, body: CutBody) -> Result<CutBody, NodeCallError> {
        let (answer, answered) = oneshot::channel();
        self.calls.send((cut, body, answer)).await.map_err(|_| NodeCallError::Closed)?;
        match answered.await.map_err(|_| NodeCallError::Closed)? {
            CutBody::Refused { refusal } => Err(NodeCallError::Refused(refusal)),
            body => Ok(body),
        }
    }

    /// Closes the connection if the answer is late: a relay may have lost it. Under a low ceiling many reads wait for
    /// each other, so none is late while content arrives.
    pub(super) async fn call_within(
        &self,
        within: Duration,
        cut: CutId,
        body: CutBody,
    ) -> Result<CutBody, NodeCallError> {
        let mut call = std::pin::pin!(self.call(cut, body));
        loop {
            let before = self.contents.load(Ordering::Relaxed);
            if let Ok(answer) = timeout(within, &mut call).await {
                if matches!(answer, Ok(CutBody::Content { .. })) {
                    self.contents.fetch_add(1, Ordering::Relaxed);
                }
                return answer;
            }
            if self.contents.load(Ordering::Relaxed) == before {
                self.broken.cancel();
                return Err(NodeCallError::Silent);
            }
        }
    }
}

/// The message, if it is from `node`. Any peer of the dialled node can send one into this connection.
fn reply_of(node: NodeId, key: Option<RelayKey>, message: CutMessage) -> Option<CutMessage> {
    let is_of_relay = message.body == CutBody::Refused { refusal: CutRefusal::Unreachable };
    match key {
        Some(key) if !is_of_relay => key.open_cut(&message),
        _ => (message.node == node).then_some(message),
    }
}

struct WorkerSocket {
    stream: DataStream,
    input: FrameInput<Vec<u8>>,
    output: FrameQueue,
}

impl WorkerSocket {
    /// Sends what is queued until a frame has arrived. May be cancelled.
    async fn next_frame(&mut self) -> Result<AnyFrame, NodeCallError> {
        let stream = &mut self.stream;
        loop {
            let is_sent = stream.try_write(&mut self.output)?;
            if let Some(frame) = self.input.next_any_frame()? {
                return Ok(frame);
            }
            match stream.try_read(&mut self.input) {
                Ok(0) => return Err(NodeCallError::Closed),
                Ok(_) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => tokio::select! {
                    ready = stream.tcp.readable() => ready?,
                    ready = stream.tcp.writable(), if !is_sent => ready?,
                },
                Err(error) => return Err(error.into()),
            }
        }
    }

    async fn serve(
        mut self,
        node: NodeId,
        key: Option<RelayKey>,
        mut queued: mpsc::Receiver<QueuedCutCall>,
    ) -> Result<(), NodeCallError> {
        // A relay must not answer with a reply that it has kept from another connection.
        let (mut unanswered, mut id) = (BTreeMap::new(), RequestId(SecureRng.next_u64() >> 1));
        let mut is_dropped = false;
        while !is_dropped || !unanswered.is_empty() {
            let has_room = !is_dropped && unanswered.len() < CUT_REQUESTS_MAX;
            tokio::select! {
                biased;
                call = queued.recv(), if has_room => match call {
                    Some((cut, body, answer)) => {
                        id.0 += 1;
                        unanswered.insert(id, answer);
                        let request = CutMessage { node, connection: 0, id, cut, body };
                        let sealed = key.map(|key| key.seal_cut(&request));
                        push_cut_message(&sealed.unwrap_or(request), &mut self.output);
                    }
                    None => is_dropped = true,
                },
                frame = self.next_frame() => {
                    let AnyFrame::Cut(message) = frame? else { return Err(NodeCallError::Unexpected) };
                    let Some(message) = reply_of(node, key, *message) else { continue };
                    // Its caller may have stopped waiting.
                    unanswered.remove(&message.id).map(|answer| answer.send(message.body));
                }
                () = sleep(LINGER), if !has_room => if queued.is_closed() {
                    return Err(NodeCallError::Silent);
                },
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_takes_replies_only_from_the_node_that_it_has_asked() {
        let (node, key) = (NodeId(1), RelayKey([7; 32]));
        let done = CutMessage {
            node,
            connection: 0,
            id: RequestId(1),
            cut: CutId(1),
            body: CutBody::Done,
        };
        assert_eq!(reply_of(NodeId(2), None, done.clone()), None);
        assert_eq!(reply_of(node, Some(key), done.clone()), None);
        assert_eq!(reply_of(node, Some(key), key.seal_cut(&done)), Some(done));
    }
}

//! Streams of storage nodes, as `ashlar/v1/node.proto` describes them.

use crate::machine::MemberHandle;
use crate::member::{MemberInput, NODE_QUEUE, NodeDetails, SessionKey};
use crate::pipeline::CallContext;
use crate::pipeline::meter::ZoneIo;
use crate::region::Gateway;
use ashlar_env::task::spawn_named;
use ashlar_proto::convert::NodeMessage;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_tls::Subject;
use ashlar_types::message::cluster::Registration;
use futures::StreamExt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

/// How long a node may take to register.
const REGISTER_WITHIN: Duration = Duration::from_secs(5);

/// Accepts streams.
#[derive(Debug)]
pub(crate) struct NodeReceiver {
    pub(crate) member: MemberHandle,
    pub(crate) stop: CancellationToken,
    pub(crate) gateway: Gateway,
}

#[tonic::async_trait]
impl v1::node_service_server::NodeService for NodeReceiver {
    type SessionStream = Pin<Box<dyn Stream<Item = Result<v1::NodeDown, Status>> + Send>>;

    async fn session(
        &self,
        request: Request<Streaming<v1::NodeUp>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let (context, mut stream) =
            (CallContext::of(&request, Duration::ZERO), request.into_inner());
        let (registration, details) = tokio::select! {
            first = tokio::time::timeout(REGISTER_WITHIN, introduction(&mut stream)) => {
                first.unwrap_or_else(|_| Err(silent()))?
            }
            () = self.stop.cancelled() => return Err(stopping()),
        };
        self.gateway.pipeline().check_claim(
            "Session",
            &context,
            &Subject::node(registration.zone, registration.node.0),
        )?;
        let (sender, messages) = mpsc::channel(NODE_QUEUE);
        let session = self.member.node_opened(registration, details, sender).await?;
        let (member, stop, io) =
            (self.member.clone(), self.stop.clone(), Arc::clone(&self.gateway.own().io));
        // A member that is stalled, or is writing its state before exit, does not close the stream itself, but the node
        // must find the next leader.
        let left = self.stop.child_token();
        let (told_left, stopped) = (left.clone().cancelled_owned(), self.stop.clone());
        let task = spawn_named("node-stream", async move {
            tokio::select! {
                () = listen(&mut stream, session, &member, &io) => {}
                () = stop.cancelled() => {}
                () = member.wait_until_stalled() => {
                    tracing::warn!("node stream closed: this member is stalled");
                    left.cancel();
                }
            }
            member.of_node(MemberInput::NodeClosed { session }).await;
        });
        drop(task);
        let messages = ReceiverStream::new(messages);
        let messages = messages.map(|order| {
            order.map(|(order, stamp, limited)| v1::NodeDown { stamp, limited, ..(&order).into() })
        });
        let last = std::iter::once_with(move || stopped.is_cancelled().then(|| Err(stopping())));
        let messages = messages.take_until(told_left).chain(futures::stream::iter(last.flatten()));
        Ok(Response::new(Box::pin(messages)))
    }
}

async fn introduction(
    stream: &mut Streaming<v1::NodeUp>,
) -> Result<(Registration, NodeDetails), Status> {
    let wrong = |text: String| ApiError::new(Reason::InvalidRegistration, text).to_status();
    let first = stream.message().await?;
    let first = first.ok_or_else(|| wrong("the stream ended before a registration".into()))?;
    let Some(v1::node_up::Message::Registration(wire)) = &first.message else {
        return Err(wrong("the first message must be a registration".into()));
    };
    let registration = Registration::try_from(wire).map_err(|error| wrong(error.to_string()))?;
    Ok((registration, wire.into()))
}

/// Passes on the messages of a node until the stream ends or a message is malformed.
async fn listen(
    stream: &mut Streaming<v1::NodeUp>,
    session: SessionKey,
    member: &MemberHandle,
    io: &ZoneIo,
) {
    let mut reported = None;
    loop {
        let mut wire = match stream.message().await {
            Ok(Some(wire)) => wire,
            Ok(None) => return,
            Err(status) => {
                tracing::debug!(%status, "node stream failed");
                return;
            }
        };
        if let Some(v1::node_up::Message::Heartbeat(beat)) = &mut wire.message {
            if let Some(totals) = beat.io {
                io.add(reported.replace(totals).unwrap_or(totals), totals);
            }
            if let Some(survey) = beat.survey.take() {
                member.of_node(MemberInput::NodeSurveyed { session, survey }).await;
            }
        }
        let message = match NodeMessage::try_from(&wire) {
            Ok(NodeMessage::Up(message)) => message,
            Ok(NodeMessage::Registration(_)) => {
                tracing::warn!("node stream closed: the node registered twice");
                return;
            }
            Err(error) => {
                tracing::warn!(%error, "node stream closed: malformed message from the node");
                return;
            }
        };
        // No report may be lost, so block while the member is busy. Closing the stream would make the node report
        // everything again.
        if !member.of_node(MemberInput::NodeSaid { session, message }).await {
            return;
        }
    }
}

/// A retryable error, since the node's host may only have stalled. An "invalid registration" error would make the node
/// exit.
fn silent() -> Status {
    let text = format!("no registration within {} s", REGISTER_WITHIN.as_secs());
    ApiError::new(Reason::DeadlineExceeded, text).into()
}

fn stopping() -> Status {
    ApiError::new(Reason::ShuttingDown, "this member is shutting down; connect to another one")
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_takes_long_to_register_is_not_refused_for_good() {
        let refusal = ApiError::from_status(&silent()).unwrap();
        assert!(!refusal.reason.is_permanent_node_refusal(), "{refusal:?}");
    }
}

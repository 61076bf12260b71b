//! Raft's messages between members: one outgoing stream to each peer, any number of incoming ones.
//!
//! Messages are opaque here. They may be lost, when a queue is full or a connection breaks; order
//! within a stream is kept. A large message (a snapshot) is sent in pieces.

use crate::machine::MemberHandle;
use crate::member::MemberInput;
use crate::pipeline::CallContext;
use crate::region::Gateway;
use ashlar_env::rng::Rng;
use ashlar_proto::connector::Connector;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1::raft_service_client::RaftServiceClient;
use ashlar_proto::v1::{ExchangeSummary, MessagePart, RaftEnvelope};
use ashlar_proto::{GRPC_MESSAGE_BYTES_MAX, v1};
use ashlar_tls::Subject;
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use ashlar_types::{InstallationId, ZoneId};
use ashlar_zone_raft::{EncodedMessage, PAYLOAD_VERSION};
use bytes::{Bytes, BytesMut};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status, Streaming};

/// Envelopes queued per connection.
const ENVELOPES_IN_FLIGHT: usize = 32;
/// Longer messages are sent in pieces of this size.
const PART_BYTES: usize = 512 << 10;
/// Limits of one envelope, in messages and in bytes.
const ENVELOPE_MESSAGES_MAX: usize = 64;
/// Maximum size of a split message: a snapshot of the largest possible zone. A million chunks of five replicas take
/// about 300 MB, and the erase orders for as many deleted chunks 600 MB.
const MESSAGE_BYTES_MAX: u64 = 1 << 30;
/// How often a peer is sent the address of this member; the first time at once.
const HELLO_EVERY: Duration = Duration::from_secs(2);
/// Timeout for connecting to a peer.
const CONNECT_WITHIN: Duration = Duration::from_millis(500);
/// Reconnect backoff. The maximum is below an election timeout: a returning member must be heard from before others
/// start an election.
const RECONNECT: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(50), max: Duration::from_millis(500) };

/// The two members of a connection.
#[derive(Clone, Debug)]
pub(crate) struct MemberPair {
    pub(crate) zone: ZoneId,
    pub(crate) me: u64,
    pub(crate) peer: u64,
    /// `ip:port` of this member; empty if it does not know it.
    pub(crate) address: String,
}

impl MemberPair {
    fn envelope(&self) -> RaftEnvelope {
        RaftEnvelope {
            version: PAYLOAD_VERSION,
            zone: self.zone.to_string(),
            from: self.me,
            to: self.peer,
            ..RaftEnvelope::default()
        }
    }
}

/// Sends to one peer until the queue ends.
pub(crate) async fn send(
    pair: MemberPair,
    (reach, endpoint): (Arc<dyn Connector>, Endpoint),
    mut messages: mpsc::Receiver<EncodedMessage>,
    member: MemberHandle,
    mut rng: impl Rng,
) {
    let mut backoff = Backoff::new(RECONNECT);
    while !messages.is_closed() {
        let connected = tokio::time::timeout(CONNECT_WITHIN, reach.connect(&endpoint)).await;
        if let Ok(Ok(channel)) = connected {
            let started = std::time::Instant::now();
            match stream(&pair, &member, channel, &mut messages).await {
                ConnectionEnd::NothingToSend => return,
                ConnectionEnd::Removed => {
                    member.input(MemberInput::ToldRemoved);
                }
                ConnectionEnd::Broken => {}
            }
            // Reset the backoff after a long-lived connection.
            if started.elapsed() > RECONNECT.max {
                backoff.reset();
            }
        }
        member.peer_unreachable(pair.peer);
        tokio::time::sleep(backoff.next_wait(rng.next_u64())).await;
        // Messages queued meanwhile are outdated; Raft retransmits what is needed.
        while messages.try_recv().is_ok() {}
    }
}

/// How a connection ended.
enum ConnectionEnd {
    /// The queue is closed.
    NothingToSend,
    /// The peer says that this member was removed.
    Removed,
    /// Try another one.
    Broken,
}

/// Sends over one connection.
async fn stream(
    pair: &MemberPair,
    member: &MemberHandle,
    channel: Channel,
    messages: &mut mpsc::Receiver<EncodedMessage>,
) -> ConnectionEnd {
    let (sender, envelopes) = mpsc::channel(ENVELOPES_IN_FLIGHT);
    let mut client =
        RaftServiceClient::new(channel).max_encoding_message_size(GRPC_MESSAGE_BYTES_MAX);
    // Queued first, so that the peer knows what this process runs before it counts it as present.
    let hello = || RaftEnvelope {
        address: pair.address.clone(),
        build: Some(v1::Build::current()),
        crashes: member.members().poison.own_notes.clone(),
        file_config: Some(v1::ConfigValues { values: member.members().file_config.clone() }),
        ..pair.envelope()
    };
    sender.try_send(hello()).ok();
    let member = member.clone();
    let exchange = client.exchange(ReceiverStream::new(envelopes).map(move |envelope| {
        let installation = member.members().installation.map(|id| id.to_string());
        RaftEnvelope { installation: installation.unwrap_or_default(), ..envelope }
    }));
    tokio::pin!(exchange);
    let (mut batch, mut last_note) = (Vec::new(), ashlar_env::crash::last_note());
    // The peer gets this member's address before there is any message: a removed member may never
    // send one.
    let mut idle = tokio::time::interval(HELLO_EVERY);
    idle.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            ended = &mut exchange => {
                if let Err(status) = ended {
                    tracing::debug!(peer = pair.peer, %status, "Raft stream to a member ended");
                    if is_removed(pair.me, &status) {
                        return ConnectionEnd::Removed;
                    }
                }
                return ConnectionEnd::Broken;
            }
            Ok(()) = last_note.changed() => {
                let mut last = hello();
                last.crashes.push(last_note.borrow().clone());
                // The peer answers when it has read the stream to its end.
                drop(tokio::join!(async move { sender.send(last).await.is_ok() }, exchange));
                return ConnectionEnd::NothingToSend;
            }
            _ = idle.tick() => {
                // If the queue is full, other envelopes are already in flight.
                sender.try_send(hello()).ok();
            }
            count = messages.recv_many(&mut batch, ENVELOPE_MESSAGES_MAX) => {
                if count == 0 {
                    return ConnectionEnd::NothingToSend;
                }
                for envelope in pack(pair, batch.drain(..)) {
                    let sent = tokio::select! {
                        sent = sender.send(envelope) => sent.is_ok(),
                        ended = &mut exchange => {
                            let removed = ended.is_err_and(|status| is_removed(pair.me, &status));
                            return if removed { ConnectionEnd::Removed } else { ConnectionEnd::Broken };
                        }
                    };
                    if !sent {
                        return ConnectionEnd::Broken;
                    }
                }
            }
        }
    }
}

/// Whether a peer refuses this member because it was removed.
fn is_removed(me: u64, status: &Status) -> bool {
    ApiError::from_status(status).is_some_and(|error| {
        error.reason == Reason::MemberRemoved
            && error.metadata.get("member") == Some(&me.to_string())
    })
}

/// Packs small messages into one envelope and splits large ones.
fn pack(pair: &MemberPair, messages: impl Iterator<Item = EncodedMessage>) -> Vec<RaftEnvelope> {
    let mut envelopes = Vec::new();
    let mut whole = pair.envelope();
    let mut whole_bytes = 0;
    for message in messages {
        let len: usize = message.0.iter().map(Bytes::len).sum();
        if whole_bytes + len > PART_BYTES && !whole.messages.is_empty() {
            envelopes.push(std::mem::replace(&mut whole, pair.envelope()));
            whole_bytes = 0;
        }
        if len <= PART_BYTES {
            whole_bytes += len;
            whole.messages.push(message.into_bytes());
            continue;
        }
        let total = len as u64;
        if total > MESSAGE_BYTES_MAX {
            // Raft keeps regenerating this message, and the peer never catches up.
            tracing::error!(
                peer = pair.peer,
                bytes = total,
                "a snapshot is too large for a member"
            );
            continue;
        }
        let mut offset = 0;
        for mut rest in message.0 {
            while !rest.is_empty() {
                let data = rest.split_to(PART_BYTES.min(rest.len()));
                let part = MessagePart { offset, total, data };
                offset += part.data.len() as u64;
                envelopes.push(RaftEnvelope { part: Some(part), ..pair.envelope() });
            }
        }
    }
    if !whole.messages.is_empty() {
        envelopes.push(whole);
    }
    envelopes
}

/// Assembles the pieces of a large message.
#[derive(Debug, Default)]
struct Reassembler {
    bytes: BytesMut,
}

impl Reassembler {
    /// Adds a piece. Returns the message after the last one.
    fn take(&mut self, part: &MessagePart) -> Result<Option<Bytes>, Status> {
        if part.offset == 0 {
            self.bytes.clear();
        }
        let expected = self.bytes.len() as u64;
        let end = expected + part.data.len() as u64;
        if part.offset != expected || end > part.total || part.total > MESSAGE_BYTES_MAX {
            let text = "malformed Raft message: its pieces are out of sequence";
            return Err(ApiError::new(Reason::InvalidParameter, text).into());
        }
        self.bytes.extend_from_slice(&part.data);
        Ok((end == part.total).then(|| self.bytes.split().freeze()))
    }
}

/// Receives from other members.
#[derive(Debug)]
pub(crate) struct RaftReceiver {
    pub(crate) zone: ZoneId,
    pub(crate) me: u64,
    pub(crate) member: MemberHandle,
    pub(crate) stop: CancellationToken,
    pub(crate) gateway: Gateway,
}

impl RaftReceiver {
    fn check(&self, envelope: &RaftEnvelope) -> Result<(), Status> {
        if envelope.version != PAYLOAD_VERSION {
            let text = format!(
                "Raft payload version {} is not supported; this member supports {PAYLOAD_VERSION}",
                envelope.version
            );
            return Err(ApiError::new(Reason::UnsupportedVersion, text).into());
        }
        let members = self.member.members();
        let from = envelope.from;
        let ours = envelope.zone == self.zone.to_string();
        if ours && members.removed.contains(&from) {
            let text = format!(
                "member {from} was removed from zone {}; its number is never reused",
                self.zone
            );
            let error = ApiError::new(Reason::MemberRemoved, text);
            return Err(error.with("member", from.to_string()).into());
        }
        let known = from != self.me && members.admits(from);
        if envelope.zone != self.zone.to_string() || envelope.to != self.me || !known {
            let text = format!(
                "this is member {} of zone {}; the message is from member {} to member {} of zone \
                 {:?}",
                self.me, self.zone, envelope.from, envelope.to, envelope.zone
            );
            return Err(ApiError::new(Reason::InvalidParameter, text).into());
        }
        Ok(())
    }

    /// Notes what the sender runs, and refuses another installation: its log would overwrite this zone's.
    fn identify(&self, envelope: &RaftEnvelope) -> Result<(), Status> {
        let (members, peer) = (self.member.members(), envelope.from);
        let both = InstallationId::parse(&envelope.installation).zip(members.installation);
        let foreign = both.filter(|(theirs, ours)| theirs != ours);
        if envelope.messages.is_empty()
            && envelope.part.is_none()
            && members.addresses.contains_key(&peer)
        {
            let build = v1::Build::reported(envelope.build.as_ref());
            self.member.input(MemberInput::PeerRuns { peer, build, is_foreign: foreign.is_some() });
            if let Some(v1::ConfigValues { values }) =
                envelope.file_config.clone().filter(|_| foreign.is_none())
            {
                self.member.input(MemberInput::PeerConfig { peer, file: values });
                self.member
                    .input(MemberInput::PeerCrashed { peer, notes: envelope.crashes.clone() });
            }
        }
        let Some((theirs, ours)) = foreign else { return Ok(()) };
        let text =
            format!("member {peer} belongs to installation {theirs}, member {} to {ours}", self.me);
        tracing::warn!(error = %text, "refused a member");
        Err(ApiError::new(Reason::InvalidParameter, text).into())
    }

    async fn receive(&self, request: Request<Streaming<RaftEnvelope>>) -> Result<u64, Status> {
        let (context, mut stream) =
            (CallContext::of(&request, Duration::ZERO), request.into_inner());
        let mut sender = None;
        let mut accepted = 0;
        let mut assembly = Reassembler::default();
        while let Some(envelope) = stream.message().await? {
            if sender.replace(envelope.from) != Some(envelope.from) {
                self.gateway.pipeline().check_claim(
                    "Exchange",
                    &context,
                    &Subject::member(self.zone, envelope.from),
                )?;
            }
            self.check(&envelope)?;
            self.identify(&envelope)?;
            let peer = envelope.from;
            if !envelope.address.is_empty()
                && ashlar_env::address::is_host_and_port(&envelope.address)
                && !self.member.members().addresses.contains_key(&peer)
            {
                self.member.input(MemberInput::PeerAt { peer, address: envelope.address });
            }
            let put_together =
                envelope.part.as_ref().map(|part| assembly.take(part)).transpose()?;
            for bytes in envelope.messages.into_iter().chain(put_together.flatten()) {
                // Dropped if the member's queue is full: Raft retransmits.
                accepted += u64::from(self.member.raft(peer, bytes));
            }
        }
        Ok(accepted)
    }
}

#[tonic::async_trait]
impl v1::raft_service_server::RaftService for RaftReceiver {
    async fn exchange(
        &self,
        request: Request<Streaming<RaftEnvelope>>,
    ) -> Result<Response<ExchangeSummary>, Status> {
        let stopped = || ApiError::new(Reason::ShuttingDown, "this member is shutting down").into();
        tokio::select! {
            received = self.receive(request) => {
                received.map(|messages| Response::new(ExchangeSummary { messages }))
            }
            () = self.stop.cancelled() => Err(stopped()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair() -> MemberPair {
        MemberPair { zone: "a".parse().unwrap(), me: 1, peer: 2, address: String::new() }
    }

    #[test]
    fn large_messages_survive_being_taken_apart_between_small_ones() {
        let large = Bytes::from((0..=255).cycle().take(PART_BYTES * 2 + 7).collect::<Vec<u8>>());
        let small = |text| EncodedMessage::from(Bytes::from_static(text));
        let sent = vec![
            small(b"one"),
            EncodedMessage([Bytes::from_static(b"head"), large]),
            small(b"two"),
        ];
        let mut received = Vec::new();
        let mut assembly = Reassembler::default();
        for envelope in pack(&pair(), sent.clone().into_iter()) {
            received.extend(envelope.messages);
            if let Some(part) = &envelope.part {
                received.extend(assembly.take(part).unwrap());
            }
        }
        received.sort_by_key(Bytes::len);
        let mut sent: Vec<Bytes> = sent.into_iter().map(EncodedMessage::into_bytes).collect();
        sent.sort_by_key(Bytes::len);
        assert_eq!(received, sent);
    }

    #[test]
    fn pieces_that_do_not_follow_or_claim_too_much_are_refused() {
        let part = |offset, total, len: usize| MessagePart {
            offset,
            total,
            data: Bytes::from(vec![0; len]),
        };
        let mut assembly = Reassembler::default();
        assert!(assembly.take(&part(5, 10, 5)).is_err());
        assert!(assembly.take(&part(0, 10, 4)).unwrap().is_none());
        assert!(assembly.take(&part(5, 10, 5)).is_err());
        assert!(assembly.take(&part(0, 3, 4)).is_err());
        assert!(assembly.take(&part(0, u64::MAX, 4)).is_err());
    }
}

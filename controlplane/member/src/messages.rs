//! What a member and its shell exchange: inputs and outputs. None of it is a wire format.

use crate::ids::{CallId, SessionKey};
use crate::methods::Request;
use crate::reports::processes::NodeDetails;
use crate::view::maps::MemberReply;
use crate::view::published::PublishedZone;
use crate::zone::members::MemberAddresses;
use ashlar_controlplane_core::admission::caller::CallerId;
use ashlar_controlplane_core::liveness::observe::ProbeResult;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::message::cluster::{ControlDown, ControlUp, Registration};
use ashlar_types::message::data::Network;
use ashlar_types::message::layers::{LayerOrder, LayerReport};
use ashlar_types::message::load::IoLimit;
use ashlar_types::{ControlTerm, NodeId, Time};
use bytes::Bytes;
use std::sync::Arc;

/// Everything that can happen to a member.
#[derive(Clone, Debug, PartialEq)]
pub enum MemberInput {
    /// [`crate::TICK_MILLIS`] have passed. Must be regular: after a gap, a leader waits for heartbeats before it
    /// declares nodes dead.
    Tick,
    /// Bytes from another member.
    Raft {
        /// The member.
        peer: u64,
        /// The bytes of the peer's [`MemberOutput::Raft`].
        bytes: Bytes,
    },
    /// Another member reports its address.
    PeerAt {
        /// The member.
        peer: u64,
        /// `ip:port` of its services.
        address: String,
    },
    /// Another member reports what it runs.
    PeerRuns {
        /// The member.
        peer: u64,
        /// Its build.
        build: v1::Build,
        /// It belongs to another installation, so its messages are refused.
        is_foreign: bool,
    },
    /// Another member reports which of the zone's settings its file has.
    PeerConfig {
        /// The member.
        peer: u64,
        /// The values.
        file: ashlar_controlplane_core::state::config::ConfigMap,
    },
    /// Another member reports its crashes.
    PeerCrashed {
        /// The member.
        peer: u64,
        /// The lines of its file.
        notes: Vec<String>,
    },
    /// These cells have not taken this one's directory, each for its cause.
    CellsBehind(Vec<String>),
    /// These zones are not known to have all revocations.
    ZonesBehind(Vec<String>),
    /// A peer refuses this member because it was removed.
    ToldRemoved,
    /// The connection to another member is interrupted.
    PeerUnreachable {
        /// The member.
        peer: u64,
    },
    /// A client calls.
    Call {
        /// Comes back in [`MemberOutput::Answer`], exactly once.
        call: CallId,
        /// Who it is.
        caller: CallerId,
        /// What it asks for.
        request: Request,
        /// When the caller stops waiting.
        deadline: Time,
    },
    /// A client is watching the zone. Must be repeated every few seconds while it does.
    Watched,
    /// A node opened its stream and registered.
    NodeIntroduced {
        /// The stream.
        session: SessionKey,
        /// What is committed of the registration.
        registration: Registration,
        /// The rest of it.
        details: NodeDetails,
    },
    /// The same for a node of this build that has nothing more to tell.
    NodeOpened {
        /// The stream.
        session: SessionKey,
        /// The node's words.
        registration: Registration,
    },
    /// A message from a node.
    NodeSaid {
        /// The stream.
        session: SessionKey,
        /// What.
        message: ControlUp,
    },
    /// What a node has measured.
    NodeSurveyed {
        /// The stream.
        session: SessionKey,
        /// What.
        survey: Box<v1::NodeSurvey>,
    },
    /// What a node's replicas take of its stores.
    NodeSized {
        /// The stream.
        session: SessionKey,
        /// For each store.
        sizes: Vec<v1::StoreSizes>,
    },
    /// A node has panicked, and is about to end.
    NodeCrashed {
        /// Its stream.
        session: SessionKey,
        /// The lines of its file.
        notes: Vec<String>,
    },
    /// A node says that it waits for a processor.
    NodeStarved {
        /// Its stream.
        session: SessionKey,
    },
    /// A node says how much of its time it has lately waited for a processor.
    NodeCpuWait {
        /// Its stream.
        session: SessionKey,
        /// The share of its time.
        percent: u32,
    },
    /// Descriptors of volumes that a node has kept.
    NodeDescribed {
        /// The stream.
        session: SessionKey,
        /// Some of them.
        kept: Vec<v1::KeptDescriptor>,
    },
    /// Answers of a node about layers.
    LayerReports {
        /// The stream.
        session: SessionKey,
        /// The answers.
        reports: Vec<LayerReport>,
    },
    /// The answer for the loss that the zone must survive.
    Survival(Box<v1::SurvivalSummary>),
    /// The free capacity of the queue to a node, in messages.
    NodeRoom {
        /// The stream.
        session: SessionKey,
        /// The room.
        messages: usize,
    },
    /// A stream ended, closed by either side.
    NodeClosed {
        /// The stream.
        session: SessionKey,
    },
    /// A connection probe finished.
    Probed {
        /// The node.
        node: NodeId,
        /// Over which network.
        network: Network,
        /// How.
        result: ProbeResult,
    },
}

/// Everything that a member outputs.
#[derive(Clone, Debug, PartialEq)]
pub enum MemberOutput {
    /// Bytes for another member; may be lost, must not be reordered.
    Raft {
        /// The member.
        to: u64,
        /// What.
        bytes: Bytes,
    },
    /// The reply to a call.
    Answer {
        /// The call.
        call: CallId,
        /// The answer.
        result: Box<Result<MemberReply, ApiError>>,
    },
    /// A message for a node. If it cannot be delivered in order, close the stream.
    Node {
        /// The stream.
        session: SessionKey,
        /// Term of the leader that sends it.
        term: ControlTerm,
        /// What.
        message: ControlDown,
    },
    /// Limits of volumes for a node, delivered like [`Self::Node`] and in order with it.
    VolumeLimits {
        /// The stream.
        session: SessionKey,
        /// Term of the leader that sends them.
        term: ControlTerm,
        /// The present limits of some volumes.
        limits: Vec<(ashlar_types::VolumeId, IoLimit)>,
    },
    /// Descriptors of volumes that a node is to keep, delivered likewise.
    Descriptors {
        /// The stream.
        session: SessionKey,
        /// Term of the leader that sends them.
        term: ControlTerm,
        /// Those of some volumes.
        kept: Vec<v1::KeptDescriptor>,
    },
    /// Orders about layers, delivered likewise.
    LayerOrders {
        /// The stream.
        session: SessionKey,
        /// Term of the leader that sends them.
        term: ControlTerm,
        /// The orders.
        orders: Vec<LayerOrder>,
    },
    /// End a node's stream with this error. [`MemberInput::NodeClosed`] need not follow.
    CloseNode {
        /// The stream.
        session: SessionKey,
        /// Why.
        error: ApiError,
    },
    /// Try to connect and report the result by [`MemberInput::Probed`].
    Probe {
        /// The node.
        node: NodeId,
        /// Over which network.
        network: Network,
        /// `ip:port`.
        address: String,
    },
    /// The addresses of members have changed, or are known for the first time.
    Members(MemberAddresses),
    /// The state that watchers get now; `None`: nobody watches, or this member is not the leader.
    Published(Option<Arc<PublishedZone>>),
    /// The leader has changed.
    Leader {
        /// The leader, as far as known.
        leader: Option<u64>,
        /// This member leads and answers calls.
        serving: bool,
    },
}

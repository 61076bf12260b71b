//! Timed events of the control plane.

use crate::net::SimHost;
use ashlar_controlplane::member::{CallId, Reply, Request, SessionKey};
use ashlar_proto::reason::ApiError;
use ashlar_types::message::cluster::{ControlUp, Order};
use ashlar_types::message::data::Network;
use ashlar_types::{NodeId, Time};
use bytes::Bytes;

/// Events of the control plane.
#[derive(Debug)]
pub(crate) enum ControlPlaneEvent {
    Start {
        member: u64,
    },
    Tick {
        member: u64,
        life: u64,
    },
    Raft {
        from: u64,
        to: u64,
        life: u64,
        bytes: Bytes,
    },
    Open {
        node: NodeId,
        life: u64,
    },
    Up {
        session: SessionKey,
        member: u64,
        message: ControlUp,
    },
    Down {
        session: SessionKey,
        node: NodeId,
        order: Order,
    },
    /// What a stream carries besides orders.
    Extra {
        session: SessionKey,
        node: NodeId,
        inputs: Vec<ashlar_node_core::NodeInput>,
    },
    LayerReports {
        session: SessionKey,
        member: u64,
        reports: Vec<ashlar_types::message::layers::LayerReport>,
    },
    Close {
        session: SessionKey,
        leader: Option<u64>,
    },
    /// A stream has closed: the member is notified.
    Gone {
        session: SessionKey,
        member: u64,
        life: u64,
    },
    /// A stream has closed: the node is notified.
    Lost {
        node: NodeId,
        life: u64,
    },
    /// The ping timeout of a stream: it ends if one of its ends still does not respond.
    Missed {
        session: SessionKey,
    },
    Call {
        call: CallId,
        member: u64,
        life: u64,
        request: Request,
        deadline: Time,
    },
    Probed {
        member: u64,
        life: u64,
        node: NodeId,
        network: Network,
    },
    CallEnds {
        call: CallId,
    },
    /// A caller of a flood has waited as it was told.
    FloodCall {
        caller: u64,
    },
    /// The next step of replacing a member is due.
    Replace {
        turn: usize,
    },
    /// An operator rescues the zone with the only surviving member.
    Rescue {
        left: u64,
    },
    /// The operator ends the hold of the rescued zone.
    Resume,
    /// A peer tells a member that it was removed.
    Notified {
        member: u64,
        life: u64,
    },
    Answered {
        call: CallId,
        result: Box<Result<Reply, ApiError>>,
    },
}

impl ControlPlaneEvent {
    /// The process that handles it, if that can be paused.
    pub(crate) const fn host(&self) -> Option<SimHost> {
        match self {
            Self::Tick { member, .. }
            | Self::Probed { member, .. }
            | Self::Gone { member, .. }
            | Self::Call { member, .. } => Some(SimHost::Member(*member)),
            Self::Raft { to, .. } => Some(SimHost::Member(*to)),
            Self::Notified { member, .. } => Some(SimHost::Member(*member)),
            Self::Open { node, .. } | Self::Down { node, .. } | Self::Extra { node, .. } | Self::Lost { node, .. } => {
                Some(SimHost::Node(*node))
            }
            Self::Up { member, .. } | Self::LayerReports { member, .. } => Some(SimHost::Member(*member)),
            Self::Start { .. }
            | Self::Close { .. }
            | Self::Missed { .. }
            | Self::FloodCall { .. }
            | Self::Replace { .. }
            | Self::Rescue { .. }
            | Self::Resume
            // Handled by the caller's host, which `calls.rs` looks up.
            | Self::CallEnds { .. }
            | Self::Answered { .. } => None,
        }
    }
}

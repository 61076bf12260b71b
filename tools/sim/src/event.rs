//! Timed events of a simulated zone.

use crate::control::ControlPlaneEvent;
use crate::faults::SimFault;
use crate::net::{SimHost, SimWire};
use crate::snapshot::SnapshotEvent;
use ashlar_node_core::{ConnectionId, JournalSeq, ReadTicket};
use ashlar_types::message::data::{DataMessage, Network};
use ashlar_types::message::peer::PeerMessage;
use ashlar_types::{
    BlockData, BlockRange, ChunkId, NodeId, SessionId, StoreId, Term, Time, VolumeId,
};

/// An event.
#[derive(Debug)]
pub(crate) enum SimEvent {
    NodeTick {
        node: NodeId,
        life: u64,
    },
    Start {
        node: NodeId,
    },
    Dial {
        from: NodeId,
        to: NodeId,
        network: Network,
        life: u64,
    },
    LinkLost {
        wire: SimWire,
        life: u64,
    },
    Deliver {
        wire: SimWire,
        connection: u64,
        message: PeerMessage,
    },
    Arrived {
        wire: SimWire,
        connection: u64,
        message: PeerMessage,
    },
    Report {
        wire: SimWire,
        connection: u64,
        report: Box<ashlar_node_core::NodeInput>,
    },
    Synced {
        node: NodeId,
        life: u64,
        store: StoreId,
        seq: JournalSeq,
    },
    BlocksRead {
        node: NodeId,
        life: u64,
        store: StoreId,
        ticket: ReadTicket,
        chunk: ChunkId,
        range: BlockRange,
        /// The same blocks in lower layers.
        below: Vec<BlockRange>,
        status_only: bool,
    },
    /// The answer to a slow read. `asked` has the chunk and the term in which it was asked for.
    ReadLate {
        node: NodeId,
        life: u64,
        ticket: ReadTicket,
        content: Option<BlockData>,
        asked: (ChunkId, Term),
    },
    ClientDial {
        client: usize,
        process: u64,
        node: NodeId,
        session: SessionId,
        since: Time,
    },
    ClientLinkLost {
        client: usize,
        node: NodeId,
        session: SessionId,
    },
    ClientGone {
        node: NodeId,
        life: u64,
        connection: ConnectionId,
        volume: VolumeId,
    },
    ClientTick {
        client: usize,
        process: u64,
    },
    Work {
        client: usize,
        process: u64,
    },
    Observe,
    Observed {
        node: NodeId,
        life: u64,
        message: DataMessage,
    },
    ObserverTold {
        message: DataMessage,
    },
    FormerWrites,
    FormerHeard {
        node: NodeId,
        life: u64,
        message: DataMessage,
    },
    AttachAgain,
    SalvageAgain,
    DrainAgain {
        node: NodeId,
    },
    GrowAgain,
    LimitAgain,
    PassingAgain {
        name: String,
    },
    RenewAgain,
    GivenUp {
        wire: SimWire,
        connection: u64,
    },
    Snapshot(SnapshotEvent),
    Control(ControlPlaneEvent),
    Fault(SimFault),
    Resume {
        host: SimHost,
        number: u64,
    },
}

impl SimEvent {
    /// The process that handles it, if that can be paused.
    pub(crate) fn host(&self) -> Option<SimHost> {
        match self {
            Self::NodeTick { node, .. }
            | Self::Synced { node, .. }
            | Self::BlocksRead { node, .. }
            | Self::ReadLate { node, .. }
            | Self::ClientGone { node, .. }
            | Self::Observed { node, .. }
            | Self::Snapshot(SnapshotEvent::Input { node, .. })
            | Self::FormerHeard { node, .. } => Some(SimHost::Node(*node)),
            Self::Dial { from, .. } => Some(SimHost::Node(*from)),
            Self::LinkLost { wire, .. } => Some(wire.from),
            Self::Deliver { wire, .. } | Self::Arrived { wire, .. } | Self::Report { wire, .. } => {
                Some(wire.to)
            }
            Self::ClientDial { client, .. }
            | Self::ClientLinkLost { client, .. }
            | Self::ClientTick { client, .. }
            | Self::Work { client, .. } => Some(SimHost::Client(*client)),
            Self::Control(event) => event.host(),
            Self::Start { .. }
            | Self::Observe
            | Self::Snapshot(_)
            | Self::ObserverTold { .. }
            | Self::FormerWrites
            | Self::AttachAgain
            | Self::SalvageAgain
            | Self::DrainAgain { .. }
            | Self::GrowAgain
            | Self::LimitAgain
            | Self::PassingAgain { .. }
            | Self::RenewAgain
            | Self::GivenUp { .. }
            | Self::Fault(_)
            | Self::Resume { .. } => None,
        }
    }

    /// Whether it is a timer of a process.
    pub(crate) const fn is_tick(&self) -> bool {
        matches!(
            self,
            Self::NodeTick { .. }
                | Self::ClientTick { .. }
                | Self::Control(ControlPlaneEvent::Tick { .. })
        )
    }
}

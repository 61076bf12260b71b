//! Seals what the core sends through a relay, and lets it see only what was sealed for it (design.md section 16).
//!
//! Like TLS, this is below the core, which takes a relayed message to be from whom it names.

use super::to_control::ToControl;
use crate::attach_tokens::AttachTokens;
use crate::identity::ZoneIdentity;
use ashlar_node_core::{Endpoint, NodeIdentity, NodeInput, SnapshotInput};
use ashlar_proto::frame::{FrameQueue, push_sealed};
use ashlar_types::StoreId;
use ashlar_types::level::Feature;
use ashlar_types::message::cluster::{ControlUp, Relayed};
use ashlar_types::message::cut::{CutBody, CutMessage, RELAYED_BLOCKS_MAX};
use ashlar_types::message::data::DataMessage;
use ashlar_types::message::sealed::SealedRelay;
use std::sync::Arc;

/// Whether a peer passes this on in the name of somebody else, or wants it passed on.
pub(super) fn is_relayed(input: &NodeInput) -> bool {
    match input {
        NodeInput::Sealed { .. } => true,
        NodeInput::Frame { message, .. } => matches!(message, DataMessage::Relayed { .. }),
        NodeInput::Snapshot(SnapshotInput::Message { from: Endpoint::Peer(..), message }) => {
            message.body.is_request()
        }
        _of_its_sender => false,
    }
}

#[derive(Debug)]
pub(super) struct Sealing {
    pub(super) me: NodeIdentity,
    pub(super) zone: Arc<ZoneIdentity>,
    pub(super) keys: Arc<AttachTokens>,
}

impl Sealing {
    pub(super) fn is_required(&self) -> bool {
        self.zone.level().allows(Feature::DistrustedPeers)
    }

    /// What the core gets of an input that [`is_relayed`].
    pub(super) fn open(&self, input: NodeInput, control: &mut ToControl) -> Option<NodeInput> {
        match input {
            NodeInput::Sealed { node, network, sealed: SealedRelay::Order { bytes } } => {
                let order = Box::new(self.keys.relay_key()?.open_order(&bytes.0)?);
                let message = DataMessage::Relayed { order };
                Some(NodeInput::Frame { from: Endpoint::Peer(node, network), message })
            }
            NodeInput::Sealed { node, sealed, .. } => {
                control.enqueue_sealed(node, sealed);
                None
            }
            plain if !self.is_required() => Some(plain),
            NodeInput::Snapshot(SnapshotInput::Message { from, message }) => {
                let message = Box::new(self.keys.relay_key()?.for_cuts().open_cut(&message)?);
                match message.body {
                    // Its reply would end the connection to the relay.
                    CutBody::Read { range, .. } if range.count > RELAYED_BLOCKS_MAX => None,
                    _ => Some(NodeInput::Snapshot(SnapshotInput::Message { from, message })),
                }
            }
            _unsealed => None,
        }
    }

    /// Queues a message for the control plane, if this node has its key.
    pub(super) fn push_up(&self, store: StoreId, message: Box<ControlUp>, queue: &mut FrameQueue) {
        let Some(key) = self.keys.relay_key() else { return };
        let is_heartbeat = matches!(*message, ControlUp::Heartbeat(_));
        let (node, start) = (self.me.node, Some(self.me.start));
        let bytes = key.seal_up(Relayed { node, store, start, message });
        match is_heartbeat {
            true => push_sealed(&SealedRelay::Heartbeat { bytes }, queue),
            false => push_sealed(&SealedRelay::Report { bytes }, queue),
        }
    }

    /// Seals a reply that goes back through a relay.
    pub(super) fn cut_for(&self, to: Endpoint, message: CutMessage) -> CutMessage {
        let is_relayed = matches!(to, Endpoint::Peer(..)) && !message.body.is_request();
        match self.keys.relay_key().filter(|_| is_relayed && self.is_required()) {
            Some(key) => key.for_cuts().seal_cut(&message),
            None => message,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_proto::token::RelayKey;
    use ashlar_proto::v1::ZoneStamp;
    use ashlar_types::message::cluster::{ControlDown, Order};
    use ashlar_types::message::cut::CutId;
    use ashlar_types::message::data::Network;
    use ashlar_types::{ControlTerm, NodeId, RequestId, StartNumber};

    const ZONE: RelayKey = RelayKey([7; 32]);

    #[tokio::test]
    async fn from_level_4_the_core_gets_only_what_was_sealed_for_this_node() {
        let folder = tempfile::tempdir().unwrap();
        let me = NodeIdentity {
            zone: "a".parse().unwrap(),
            node: NodeId(1),
            start: StartNumber(1),
            nonce: Default::default(),
        };
        let keys = Arc::new(AttachTokens::load(folder.path()));
        let sealing = Sealing { me, zone: Arc::default(), keys };
        let mut control = ToControl::new(std::task::Waker::noop().clone());
        let mut open = |input: NodeInput| {
            if is_relayed(&input) { sealing.open(input, &mut control) } else { Some(input) }
        };
        let (node, network) = (NodeId(2), Network::Primary);
        let from = Endpoint::Peer(node, network);
        let order = Order { term: ControlTerm(1), message: ControlDown::Erase(Vec::new()) };
        let (id, cut, body) = (RequestId(1), CutId(1), CutBody::Renew);
        let request = CutMessage { node: me.node, connection: 7, id, cut, body };
        let of_cut =
            |it| NodeInput::Snapshot(SnapshotInput::Message { from, message: Box::new(it) });
        let message = DataMessage::Relayed { order: Box::new(order.clone()) };
        let plain = [NodeInput::Frame { from, message }, of_cut(request.clone())];
        let sealed_with = |key: RelayKey| {
            let sealed = SealedRelay::Order { bytes: key.seal_order(&order) };
            [NodeInput::Sealed { node, network, sealed }, of_cut(key.for_cuts().seal_cut(&request))]
        };
        assert_eq!(plain.clone().map(&mut open), plain.clone().map(Some));

        let own = ZONE.of_node(me.node);
        sealing.zone.on_stamp(ZoneStamp { feature_level: 4, ..Default::default() });
        sealing.keys.learn_relay_key(own).await;
        for forged in [plain.clone(), sealed_with(ZONE.of_node(node)), sealed_with(own.for_cuts())]
        {
            assert_eq!(forged.map(&mut open), [None, None]);
        }
        assert_eq!(sealed_with(own).map(&mut open), plain.map(Some));
        let reply = CutMessage { body: CutBody::Done, ..request };
        assert_eq!(own.for_cuts().open_cut(&sealing.cut_for(from, reply.clone())), Some(reply));
    }
}

//! The first client says that it runs on the host of a node, and asks for replicas there.

use super::attached::FIRST;
use crate::faults::SimFault;
use crate::world::{SimEvent, World};
use ashlar_controlplane::member::Request;
use ashlar_proto::v1;
use ashlar_types::NodeId;
use std::time::Duration;

const POLL_EVERY: Duration = Duration::from_secs(5);

impl World {
    /// Polls as a real client does for this long, and then measures what has followed it.
    pub(crate) fn poll_beside(&mut self, node: NodeId, length: Duration) {
        let known = &self.clients[FIRST];
        let (volume, generation) = (known.volume, known.client.generation());
        let Some(length) = length.checked_sub(POLL_EVERY) else {
            let local = self
                .control
                .configs()
                .filter(|it| it.chunk.volume == volume && it.primary.node == node);
            return local.for_each(|_| self.tally.note("local primaries"));
        };
        self.control.find_leader();
        self.call(Request::GetVolume(v1::GetVolumeRequest {
            volume: volume.to_string(),
            attached_generation: generation.0,
            attached_locality: Some(v1::ClientLocality {
                nodes: vec![node.0],
                wants_replicas: true,
            }),
            ..Default::default()
        }));
        self.schedule_in(POLL_EVERY, SimEvent::Fault(SimFault::ShareHost { node, length }));
    }
}

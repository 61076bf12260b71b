//! The map of a volume as a client sees it, and how it is read from the control plane's answers.

use crate::error::ControlError;
use ashlar_client_core::WaitPolicy;
use ashlar_proto::convert::ConvertError;
use ashlar_proto::v1;
use ashlar_types::message::cluster::PeerAddress;
use ashlar_types::{ChunkConfig, Generation, Geometry, NodeId, VolumeId};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

/// Everything a client needs to find a volume's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeMap {
    /// The volume.
    pub volume: VolumeId,
    /// Its name; may be empty.
    pub name: String,
    /// Volume size and chunk size.
    pub geometry: Geometry,
    /// How to handle a request that is blocked for a long time, unless the attachment overrides it.
    pub policy: WaitPolicy,
    /// Generation of the attachment, as carried by the configurations; [`Generation::READER`] for a reader.
    pub generation: Generation,
    /// Configuration of every chunk.
    pub configs: Vec<ChunkConfig>,
    /// Addresses of nodes on the primary network.
    pub addresses: BTreeMap<NodeId, SocketAddr>,
    /// `ip:port` of the control-plane members; empty if not reported.
    pub members: Vec<String>,
}

/// An attachment as returned by the control plane.
#[derive(Clone, Debug)]
pub struct Attached {
    /// The map under the new generation.
    pub map: VolumeMap,
    /// Signed right to use the volume.
    pub token: Vec<u8>,
}

/// The local snapshot that a reader sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotPin {
    /// The snapshot's number, which is unique within its volume.
    pub(crate) number: u64,
    /// The size of the volume when the snapshot was taken.
    pub(crate) size_bytes: u64,
}

impl SnapshotPin {
    /// Takes from a map what the volume has gained since the snapshot.
    pub(crate) fn confine(self, mut map: VolumeMap) -> Result<VolumeMap, ControlError> {
        let geometry = Geometry::new(self.size_bytes, map.geometry.chunk_bytes());
        map.geometry = geometry.map_err(|_| ConvertError::Missing("snapshot.size_bytes"))?;
        let chunks = map.geometry.chunk_count();
        map.configs.retain(|config| config.chunk.index.0 < chunks);
        Ok(map)
    }
}

/// The policy of a volume whose requests time out after this many milliseconds; 0: never.
pub(crate) const fn policy(error_after_millis: u64) -> WaitPolicy {
    match error_after_millis {
        0 => WaitPolicy::Wait,
        millis => WaitPolicy::EioAfter(Duration::from_millis(millis)),
    }
}

pub(super) fn read_map(wire: &v1::VolumeMap) -> Result<VolumeMap, ControlError> {
    let volume = wire.volume.as_ref().ok_or(ConvertError::Missing("map.volume"))?;
    let geometry = wire.geometry.as_ref().ok_or(ConvertError::Missing("map.geometry"))?;
    let configs = wire.chunks.iter().map(TryInto::try_into).collect::<Result<_, _>>()?;
    let mut addresses = BTreeMap::new();
    for node in &wire.nodes {
        let peer: PeerAddress = node.try_into()?;
        // One malformed address must not cut the client off from all other nodes.
        match peer.primary_address.parse() {
            Ok(address) => {
                addresses.insert(peer.node, address);
            }
            Err(error) => tracing::warn!(node = %peer.node, %error, "address of a node"),
        }
    }
    Ok(VolumeMap {
        volume: volume.id.parse()?,
        name: volume.name.clone(),
        geometry: geometry.try_into()?,
        policy: policy(volume.error_after_millis),
        generation: Generation(wire.generation),
        configs,
        addresses,
        members: wire.members.clone(),
    })
}

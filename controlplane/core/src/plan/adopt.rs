//! Decides whether a volume that only nodes know can be adopted, and as what (`state/rescue/adopt.rs`).
//!
//! Unless the operator says so, none is adopted that could then pass for whole or for plain without being it.

use crate::liveness::observe::Observations;
use crate::liveness::unknown::UnknownChunk;
use crate::state::ZoneState;
use crate::state::command::StoreLocation;
use crate::state::layers::LayerRecord;
use crate::state::rescue::adopt::FoundVolume;
use crate::state::rescue::descriptor::VolumeDescriptor;
use alloc::collections::{BTreeMap, BTreeSet};
use ashlar_types::limit::CHUNK_BYTES_MIN;
use ashlar_types::{BLOCK_SIZE, Geometry, NodeId, Time, VolumeId};
use thiserror::Error;

/// Most chunks that one command adopts: up to 700 bytes each. The rest of a larger volume returns like a missed growth.
pub const ADOPTED_CHUNKS_MAX: u32 = 2_048;

/// What an operator states about a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AdoptionConsent {
    /// It is neither encrypted nor being restored, in case no node has its descriptor.
    pub plain: bool,
    /// Chunks that no node has may begin again empty.
    pub partial: bool,
}

/// Why a volume is not adopted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum AdoptionObstacle {
    /// No node has reported it.
    #[error("no node has reported such a volume")]
    NotReported,
    /// Chunks are missing, and a node may have them.
    #[error(
        "{missing} of its {chunks} chunks are missing, and {node} may have them; start it, or \
         remove it"
    )]
    Silent {
        /// How many.
        missing: u32,
        /// Of how many.
        chunks: u32,
        /// A node that has not reported.
        node: NodeId,
    },
    /// Chunks are missing for good.
    #[error(
        "no node has {missing} of its {chunks} chunks, as after a deletion; adopt it by id with \
         --partial, to save the rest or to delete it"
    )]
    Incomplete {
        /// How many.
        missing: u32,
        /// Of how many.
        chunks: u32,
    },
    /// Its nodes ran an earlier release.
    #[error(
        "no node has its descriptor, so its key and its restore would be lost; if it had neither, \
         or to delete it, adopt it by id with --plain"
    )]
    Undescribed,
    /// No volume has such chunks.
    #[error("its chunks and its descriptor do not agree on its size")]
    Contradictory,
}

/// The volumes that nodes hold and the zone does not know, the newest first: it has the best right to its name.
pub fn unknown_volumes(seen: &Observations) -> impl ExactSizeIterator<Item = VolumeId> {
    seen.inquiry.unknown.0.keys().rev().copied()
}

/// What nodes have kept of an unknown volume besides its chunks.
#[must_use]
pub fn descriptor_of(id: VolumeId, seen: &Observations) -> Option<&VolumeDescriptor> {
    seen.descriptors.get(id)
}

/// The nodes that may hold replicas which they have not reported.
#[must_use]
pub fn silent_nodes(state: &ZoneState, seen: &Observations) -> BTreeSet<NodeId> {
    seen.inquiry.silent_nodes(state)
}

/// Whether more will be known in a moment.
#[must_use]
pub fn awaits_reports(now: Time, state: &ZoneState, seen: &Observations) -> bool {
    let is_near =
        |node| seen.is_awaited(now, node) || seen.node(node).is_some_and(|it| it.connected);
    let mut nodes = state.nodes().map(|record| record.node);
    state.rescued().is_some() && nodes.any(|node| is_near(node) && seen.inquiry.awaits_answer(node))
}

/// Which volumes may have linked clones that the zone has forgotten. Neither they nor their layers may be erased.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CloneDoubt {
    /// The zone knows all clones.
    None,
    /// This node has not reported, and may hold all of a clone from before the rescue.
    Silent(NodeId),
    /// Adoption is not over.
    All,
    /// This clone was adopted without a descriptor, and its chunks have not named their parent.
    Unlinked(VolumeId),
}

impl CloneDoubt {
    /// What a leader knows now.
    #[must_use]
    pub fn of(now: Time, state: &ZoneState, seen: &Observations) -> Self {
        if state.is_on_hold() || unknown_volumes(seen).len() > 0 || awaits_reports(now, state, seen)
        {
            return Self::All;
        }
        let silent = state.is_adopting().then(|| silent_nodes(state, seen).pop_first());
        let unlinked = || state.clone_without_parent().map(Self::Unlinked);
        silent.flatten().map(Self::Silent).or_else(unlinked).unwrap_or(Self::None)
    }

    /// Whether it concerns this volume.
    #[must_use]
    pub fn covers(self, state: &ZoneState, id: VolumeId) -> bool {
        let both = || state.volume(id).zip(state.rescued());
        match self {
            Self::None => false,
            // The chunks tell whether it is still a clone; its record may be from before it was flattened.
            Self::Unlinked(_) if state.volume_configs(id).any(|it| it.layout().has_base()) => false,
            Self::Silent(_) | Self::Unlinked(_) => {
                both().is_some_and(|(it, rescue)| it.created_millis <= rescue.at_millis)
            }
            Self::All => true,
        }
    }
}

/// What adopts a volume. `silent` is the first of [`silent_nodes`].
///
/// # Errors
/// See [`AdoptionObstacle`].
pub fn plan_adoption(
    (id, consent): (VolumeId, AdoptionConsent),
    silent: Option<NodeId>,
    state: &ZoneState,
    seen: &Observations,
) -> Result<FoundVolume, AdoptionObstacle> {
    let held = seen.inquiry.unknown.0.get(&id).ok_or(AdoptionObstacle::NotReported)?;
    let configs = || held.values().filter_map(|chunk| chunk.config.as_ref());
    let mut descriptor = match seen.descriptors.get(id) {
        Some(found) => found.clone(),
        None if !consent.plain => return Err(AdoptionObstacle::Undescribed),
        None => {
            let chunk_bytes = configs()
                .next()
                .map(|it| u64::from(it.layout().visible_blocks()) * BLOCK_SIZE as u64);
            let chunk_bytes = chunk_bytes.unwrap_or(CHUNK_BYTES_MIN);
            let layers = LayerRecord::from_widths(configs());
            VolumeDescriptor { chunk_bytes, layers, created_millis: u64::MAX, ..Default::default() }
        }
    };
    let geometry = geometry(&descriptor, held).ok_or(AdoptionObstacle::Contradictory)?;
    let chunks = geometry.chunk_count();
    let missing = chunks - configs().map(|_| 1).sum::<u32>();
    match silent {
        _ if missing == 0 => {}
        Some(node) => return Err(AdoptionObstacle::Silent { missing, chunks, node }),
        None if !consent.partial => return Err(AdoptionObstacle::Incomplete { missing, chunks }),
        // Its client may have read what is lost.
        None => (descriptor.generation, descriptor.client_name) = (state.floor().0, None),
    }
    // A volume grows only once it is restored.
    descriptor.restore.take_if(|_| geometry.size_bytes() != descriptor.size_bytes);
    let most_bytes = u64::from(ADOPTED_CHUNKS_MAX) * geometry.chunk_bytes();
    (descriptor.size_bytes, descriptor.growing_to_bytes) =
        (geometry.size_bytes().min(most_bytes), 0);
    let configs = configs().filter(|it| it.chunk.index.0 < ADOPTED_CHUNKS_MAX).cloned().collect();
    let replicas = held.values().flat_map(|chunk| &chunk.replicas).copied();
    let replica = replicas.min_by_key(|replica| state.is_store_gone(*replica));
    let place = StoreLocation::of(replica.ok_or(AdoptionObstacle::NotReported)?);
    Ok(FoundVolume { id, descriptor, configs, place })
}

/// The described size, or whole chunks if nodes hold more than that.
fn geometry(descriptor: &VolumeDescriptor, held: &BTreeMap<u32, UnknownChunk>) -> Option<Geometry> {
    let described = descriptor.geometry(descriptor.size_bytes).map_or(0, Geometry::chunk_count);
    let chunks = described.max(held.keys().next_back()? + 1);
    let whole = descriptor.geometry(u64::from(chunks).checked_mul(descriptor.chunk_bytes)?);
    let geometry = descriptor.geometry_with(chunks).or(whole)?;
    let mut configs = held.values().filter_map(|chunk| chunk.config.as_ref());
    configs
        .all(|config| config.layout().visible_blocks() == geometry.chunk_blocks())
        .then_some(geometry)
}

//! Finds the volumes with replicas on a drill's target nodes, and checks that they tolerate its faults.

use std::collections::{BTreeMap, BTreeSet};

use ashlar_proto::v1;
use serde::Serialize;

use super::rules::{Rules, name_of};
use crate::region::api::NodesByRole;

/// Maximum number of volumes inspected before a drill: each costs a call to the control plane.
const VOLUMES_MAX: usize = 1_000;

/// Maximum number of offsets per volume that are read during a drill.
const PLACES_MAX: usize = 16;

/// Chunk counts of a watched volume, by how the drill may affect them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct WatchedVolume {
    /// Its name; its id if it has none.
    pub name: String,
    /// All its chunks.
    pub chunks: usize,
    /// Those with a replica on a node that may be targeted.
    pub chunks_there: usize,
    /// Those whose primary is such a node.
    pub primaries_there: usize,
}

/// The offsets at which a watched volume is read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReadOffsets {
    /// Id of the volume.
    pub(crate) id: String,
    /// Its name; its id if it has none.
    pub(crate) name: String,
    /// Offsets in bytes, one for each node that is a primary.
    pub(crate) offsets: Vec<u64>,
}

/// Inventory of a zone's volumes before a drill.
#[derive(Clone, Debug, Default)]
pub(crate) struct VolumeInventory {
    pub(crate) watched: Vec<WatchedVolume>,
    pub(crate) places: Vec<ReadOffsets>,
    /// Other volumes with replicas on nodes that may be targeted.
    pub(crate) others_there: usize,
    /// Ids of the volumes that have none there.
    pub(crate) apart: BTreeSet<String>,
    /// Volumes that were not inspected.
    pub(crate) unknown: usize,
}

/// Ids of the volumes to inspect, watched ones first. The others are irrelevant if no node is targeted.
pub(crate) fn to_look_at<'a>(status: &'a v1::GetStatusResponse, rules: &Rules) -> Vec<&'a str> {
    let (watched, others): (Vec<&str>, Vec<&str>) = status
        .volumes
        .iter()
        .map(|volume| volume.id.as_str())
        .partition(|id| rules.watched.contains(*id));
    let others = if rules.nodes.is_empty() { Vec::new() } else { others };
    watched.into_iter().chain(others).take(VOLUMES_MAX).collect()
}

impl VolumeInventory {
    /// Inspects the volumes whose chunks are known, by id. Up to `away` of the target nodes are down at once.
    ///
    /// # Errors
    /// Names the writes that would stop, as the end of a sentence that begins with the scenario.
    pub(crate) fn new(
        status: &v1::GetStatusResponse,
        known: &BTreeMap<&str, Vec<NodesByRole>>,
        rules: &Rules,
        away: usize,
    ) -> Result<Self, String> {
        let mut inventory = Self::default();
        for volume in &status.volumes {
            let Some(chunks) = known.get(volume.id.as_str()) else {
                if rules.nodes.is_empty() {
                    inventory.apart.insert(volume.id.clone());
                } else {
                    inventory.unknown += 1;
                }
                continue;
            };
            check_copies(volume, chunks, rules, away)?;
            let chunks_there = chunks.iter().filter(|chunk| copies_there(chunk, rules) > 0).count();
            if chunks_there == 0 {
                inventory.apart.insert(volume.id.clone());
            }
            if rules.watched.contains(&volume.id) {
                inventory.watched.push(WatchedVolume {
                    name: name_of(volume).to_owned(),
                    chunks: chunks.len(),
                    chunks_there,
                    primaries_there: chunks
                        .iter()
                        .filter(|chunk| rules.nodes.contains(&chunk.primary))
                        .count(),
                });
                inventory.places.push(places(volume, chunks, rules));
            } else if chunks_there > 0 {
                inventory.others_there += 1;
            }
        }
        Ok(inventory)
    }
}

/// In-sync replicas of a chunk on nodes that may be targeted.
fn copies_there(chunk: &NodesByRole, rules: &Rules) -> usize {
    chunk.nodes().filter(|node| rules.nodes.contains(node)).count()
}

/// Whether every chunk keeps as many replicas as its writes need.
fn check_copies(
    volume: &v1::Volume,
    chunks: &[NodesByRole],
    rules: &Rules,
    away: usize,
) -> Result<(), String> {
    for (index, chunk) in chunks.iter().enumerate() {
        let lost = copies_there(chunk, rules).min(away);
        let (left, needed) = (chunk.nodes().count() - lost, chunk.copies_min);
        if lost > 0 && left < needed {
            let name = name_of(volume);
            return Err(format!(
                "would leave {left} of the {needed} replicas that writes to volume {name} need (chunk \
                 {index})"
            ));
        }
    }
    Ok(())
}

/// One offset per primary, target nodes first.
fn places(volume: &v1::Volume, chunks: &[NodesByRole], rules: &Rules) -> ReadOffsets {
    let chunk_bytes = volume.geometry.unwrap_or_default().chunk_bytes;
    let mut first = BTreeMap::new();
    for (chunk, index) in chunks.iter().zip(0_u64..) {
        let key = (!rules.nodes.contains(&chunk.primary), chunk.primary);
        first.entry(key).or_insert(index * chunk_bytes);
    }
    let offsets = first.into_values().take(PLACES_MAX).collect();
    ReadOffsets { id: volume.id.clone(), name: name_of(volume).to_owned(), offsets }
}

#[cfg(test)]
mod tests {
    use super::super::rules::tests::{rules, zone};
    use super::*;

    fn chunk(primary: u32, secondaries: &[u32], copies_min: usize) -> NodesByRole {
        NodesByRole { primary, secondaries: secondaries.to_vec(), copies_min }
    }

    /// A zone whose volume `demo` has chunks of 64 KiB on all nodes, and `db` a single one.
    fn inventory(db: NodesByRole, rules: &Rules, away: usize) -> Result<VolumeInventory, String> {
        let mut zone = zone();
        let geometry = v1::Geometry { size_bytes: 5 << 16, chunk_bytes: 1 << 16 };
        zone.volumes[0].geometry = Some(geometry);
        let demo = [(3, [2, 4]), (3, [2, 1]), (1, [2, 3]), (2, [3, 4]), (1, [4, 3])];
        let demo = demo.map(|(primary, secondaries)| chunk(primary, &secondaries, 2)).to_vec();
        let known = BTreeMap::from([("vol-a-1", demo), ("vol-a-2", vec![db])]);
        VolumeInventory::new(&zone, &known, rules, away)
    }

    #[test]
    fn volumes_with_copies_on_the_nodes_of_the_drill_are_told_from_others() {
        let found = inventory(chunk(2, &[3, 4], 2), &rules(), 1).unwrap();
        let demo = WatchedVolume {
            name: "demo".to_owned(),
            chunks: 5,
            chunks_there: 3,
            primaries_there: 2,
        };
        assert_eq!(found.watched, [demo]);
        // Node 1 comes first, and each primary once.
        assert_eq!(found.places[0].offsets, [2 << 16, 3 << 16, 0]);
        assert_eq!(found.apart, BTreeSet::from(["vol-a-2".to_owned()]));
        assert_eq!((found.others_there, found.unknown), (0, 1));
        let found = inventory(chunk(2, &[1, 4], 2), &rules(), 1).unwrap();
        assert_eq!((found.others_there, found.apart.len()), (1, 0));
    }

    #[test]
    fn a_scenario_that_would_stop_writes_is_refused_with_the_volume() {
        let single = inventory(chunk(1, &[], 1), &rules(), 1).unwrap_err();
        let text = "would leave 0 of the 1 replicas that writes to volume db need (chunk 0)";
        assert_eq!(single, text);
        let two = Rules { nodes: BTreeSet::from([1, 2]), ..rules() };
        assert!(inventory(chunk(3, &[4], 1), &two, 1).is_ok(), "one at a time");
        let both = inventory(chunk(3, &[4], 1), &two, 2).unwrap_err();
        assert!(both.contains("1 of the 2 replicas") && both.contains("demo"), "{both}");
    }

    #[test]
    fn a_drill_on_members_concerns_no_volume() {
        let members = Rules { nodes: BTreeSet::new(), ..rules() };
        let zone = zone();
        assert_eq!(to_look_at(&zone, &members), ["vol-a-1"]);
        assert_eq!(to_look_at(&zone, &rules()).len(), 3);
        let found = inventory(chunk(1, &[], 1), &members, 0).unwrap();
        assert_eq!((found.apart.len(), found.unknown), (3, 0));
    }
}

//! `ashlar volume status`: which nodes hold each chunk of a volume, and its state.

use ashlar_admin::Failure;
use ashlar_cli_base::connect::ZoneClient;
use ashlar_cli_base::render::{Show, columns};
use ashlar_proto::v1;
use serde::Serialize;

use crate::output::consistency::{self, ReadOptions};
use crate::output::failure;

/// The chunks of a volume, according to their newest committed configurations.
#[derive(Debug, Serialize)]
pub(super) struct VolumeStatusView {
    volume_id: String,
    generation: u64,
    chunks: Vec<ChunkView>,
}

#[derive(Debug, Serialize)]
struct ChunkView {
    index: u32,
    /// `whole`, `degraded`, or `below-minimum`, which blocks writes.
    state: &'static str,
    /// It was salvaged, and may lack writes acknowledged after this epoch.
    complete_to: Option<u64>,
    epoch: u64,
    primary: String,
    in_sync: Vec<String>,
    learners: Vec<String>,
    stale: Vec<String>,
}

/// Reads the volume's map from the zone.
///
/// # Errors
/// If the control plane rejects the call.
pub(super) fn read(
    zone: &ZoneClient,
    volume: &str,
    options: ReadOptions,
) -> Result<VolumeStatusView, Failure> {
    let answer = zone.ask(
        &format!("show the chunks of volume {volume}"),
        &v1::GetVolumeMapRequest {
            volume: volume.to_owned(),
            consistency: options.consistency(),
            ..Default::default()
        },
    )?;
    consistency::views(&answer.revision);
    let map = answer.map.unwrap_or_default();
    // A configuration does not show that its replicas cannot be reached.
    if let Some(v1::Volume { id, chunks: Some(counts), state, .. }) = &map.volume
        && counts.stuck > 0
        && *state != i32::from(v1::VolumeState::Creating)
    {
        let v1::ChunkCounts { stuck, total, .. } = counts;
        failure::warn(&format!(
            "chunks that take no writes now, whatever their state below: {stuck} of {total}; see `ashlar volume health {id}`"
        ));
    }
    Ok(VolumeStatusView::from(map))
}

impl From<v1::VolumeMap> for VolumeStatusView {
    fn from(map: v1::VolumeMap) -> Self {
        let volume = map.volume.unwrap_or_default();
        let mut chunks: Vec<ChunkView> = map.chunks.iter().map(ChunkView::from).collect();
        for chunk in &mut chunks {
            let risk = volume.at_risk.iter().find(|risk| risk.index == chunk.index);
            chunk.complete_to = risk.map(|risk| risk.complete_to);
        }
        Self { volume_id: volume.id, generation: map.generation, chunks }
    }
}

impl From<&v1::ChunkConfig> for ChunkView {
    fn from(config: &v1::ChunkConfig) -> Self {
        let in_sync = u32::try_from(config.in_sync.len()).unwrap_or(u32::MAX);
        let state = if in_sync < config.copies_min {
            "below-minimum"
        } else if in_sync < config.copies_wanted {
            "degraded"
        } else {
            "whole"
        };
        let names = |replicas: &[v1::ReplicaId]| replicas.iter().map(node_name).collect();
        let stale: Vec<v1::ReplicaId> =
            config.stale.iter().filter_map(|stale| stale.replica.clone()).collect();
        Self {
            index: config.chunk.as_ref().map_or(0, |chunk| chunk.index),
            state,
            complete_to: None,
            epoch: config.epoch,
            primary: config.primary.as_ref().map_or_else(|| "-".to_owned(), node_name),
            in_sync: names(&config.in_sync),
            learners: names(&config.learners),
            stale: names(&stale),
        }
    }
}

fn node_name(replica: &v1::ReplicaId) -> String {
    format!("node-{}", replica.node)
}

impl Show for VolumeStatusView {
    fn table(&self) -> String {
        let list = |names: &[String]| match names {
            [] => "-".to_owned(),
            names => names.join(" "),
        };
        columns(
            ["CHUNK", "STATE", "EPOCH", "PRIMARY", "IN SYNC", "LEARNERS", "STALE", "AT RISK"],
            self.chunks.iter().map(|chunk| {
                [
                    chunk.index.to_string(),
                    chunk.state.to_owned(),
                    chunk.epoch.to_string(),
                    chunk.primary.clone(),
                    list(&chunk.in_sync),
                    list(&chunk.learners),
                    list(&chunk.stale),
                    chunk
                        .complete_to
                        .map_or_else(|| "-".to_owned(), |epoch| format!("since epoch {epoch}")),
                ]
            }),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_below_its_minimum_says_so() {
        let replica = |node| v1::ReplicaId { node, ..Default::default() };
        let config = |in_sync: &[u32]| v1::ChunkConfig {
            primary: Some(replica(1)),
            in_sync: in_sync.iter().map(|node| replica(*node)).collect(),
            stale: vec![v1::StaleReplica { replica: Some(replica(9)), ..Default::default() }],
            copies_wanted: 3,
            copies_min: 2,
            ..Default::default()
        };
        assert_eq!(ChunkView::from(&config(&[1, 2, 3])).state, "whole");
        assert_eq!(ChunkView::from(&config(&[1, 2])).state, "degraded");
        let alone = ChunkView::from(&config(&[1]));
        assert_eq!((alone.state, alone.stale), ("below-minimum", vec!["node-9".to_owned()]));
    }
}

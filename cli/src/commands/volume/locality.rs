//! Shows how much of a volume is on the host of its client.

use ashlar_cli_base::duration;
use ashlar_proto::v1;
use serde::Serialize;

#[derive(Debug, Serialize)]
pub(super) struct LocalityView {
    nodes: Vec<String>,
    wants_replicas: bool,
    primaries: u32,
    replicas: u32,
    begins_in_millis: u64,
}

impl From<&v1::VolumeLocality> for LocalityView {
    fn from(locality: &v1::VolumeLocality) -> Self {
        let v1::VolumeLocality { client, primaries, replicas, begins_in_millis } = locality.clone();
        let v1::ClientLocality { nodes, wants_replicas } = client.unwrap_or_default();
        let nodes = nodes.iter().map(|node| format!("node-{node}")).collect();
        Self { nodes, wants_replicas, primaries, replicas, begins_in_millis }
    }
}

impl LocalityView {
    pub(super) fn row(&self, chunks: u32) -> [String; 2] {
        let Self { nodes, primaries, replicas, .. } = self;
        let wanted = if self.wants_replicas { "replica" } else { "primary" };
        let counts = format!(
            "{} has {replicas} of {chunks} chunks, and leads {primaries}",
            nodes.join(" with ")
        );
        let state = match self.begins_in_millis {
            _ if nodes.is_empty() => "the client's host has no node".to_owned(),
            0 if self.wants_replicas && *replicas < chunks => {
                format!("{counts}; more follow while it is healthy and has room")
            }
            0 if primaries < replicas => format!(
                "{counts}; more follow once no replica is missing or moving, and it has been healthy for a minute"
            ),
            0 => counts,
            millis => format!("{counts}; they follow in {}", duration::age(millis)),
        };
        ["locality".to_owned(), format!("{wanted}: {state}")]
    }
}

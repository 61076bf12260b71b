//! Describes an operator's limit on rebuilds. Shared by `status`, `health` and `remirror`.

use super::words::counted;
use ashlar_proto::v1;
use ashlar_types::ByteSize;
use serde::Serialize;

/// Maximum closed nodes listed by name.
const NAMED_MAX: usize = 5;

/// Printable view of a limit.
#[derive(Debug, Serialize)]
pub struct LimitView {
    /// Per node; null if the zone decides.
    searches_per_second: Option<u32>,
    /// Across all nodes; null if unlimited.
    copy_bytes_per_second: Option<u64>,
    closed_nodes: Vec<String>,
}

impl From<&v1::RemirrorLimit> for LimitView {
    fn from(limit: &v1::RemirrorLimit) -> Self {
        Self {
            searches_per_second: limit.searches_per_second,
            copy_bytes_per_second: Some(limit.copy_bytes_per_second).filter(|rate| *rate > 0),
            closed_nodes: limit.closed_nodes.iter().map(|node| format!("node-{node}")).collect(),
        }
    }
}

impl LimitView {
    /// How to clear a limit.
    pub const REMEDY: &str = "clear it with `ashlar remirror limit --clear`";

    /// The zone's limit, if any.
    pub fn of(status: &v1::GetStatusResponse) -> Option<Self> {
        status.remirror_budget.as_ref()?.limit.as_ref().map(Self::from)
    }

    /// Describes the limit.
    pub fn words(&self) -> String {
        let searches = self.searches_per_second.map(|searches| match searches {
            0 => "searches for space are paused".to_owned(),
            _ => format!(
                "each node starts at most {} per second",
                counted(searches, "search", "searches")
            ),
        });
        let rate = self.copy_bytes_per_second;
        let rate = rate.map(|rate| format!("the zone copies at most {}/s", ByteSize(rate)));
        let closed = match self.closed_nodes.len() {
            0 => None,
            1..=NAMED_MAX => Some(self.closed_nodes.join(", ")),
            many => Some(format!("{many} nodes")),
        };
        let closed = closed.map(|nodes| format!("no new replicas go to {nodes}"));
        let parts: Vec<String> = [searches, rate, closed].into_iter().flatten().collect();
        format!("limited by an operator: {}", parts.join("; "))
    }

    /// Describes the limit and how to clear it.
    pub fn sentence(&self) -> String {
        format!("{}; {}", self.words(), Self::REMEDY)
    }
}

//! Describes pairs of nodes that cannot reach each other. Shared by `status`, `health` and `doctor`.

use ashlar_proto::v1;
use serde::Serialize;

/// Maximum pairs named.
const NAMED_MAX: usize = 5;

/// Nodes that are up, but cannot reach each other on either network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct PartitionedPairs(Vec<[String; 2]>);

impl PartitionedPairs {
    /// What an operator can do.
    pub const NEXT_ACTION: &str = "check the firewalls and routes between them";

    /// Those in a zone's status.
    pub fn of(status: &v1::GetStatusResponse) -> Self {
        let names =
            |pair: &v1::PartitionedPair| [pair.node, pair.peer].map(|id| format!("node-{id}"));
        Self(status.partitioned_pairs.iter().map(names).collect())
    }

    /// Whether no pair is partitioned.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The problem in one line, if there is one.
    pub fn finding(&self) -> Option<String> {
        let named: Vec<String> =
            self.0.iter().take(NAMED_MAX).map(|pair| pair.join(" and ")).collect();
        let more = if self.0.len() > NAMED_MAX { ", and more" } else { "" };
        (!self.is_empty())
            .then(|| format!("nodes cannot reach each other: {}{more}", named.join(", ")))
    }

    /// Like `finding`, with the suggested action.
    pub fn sentence(&self) -> Option<String> {
        self.finding().map(|found| format!("{found}; next: {}", Self::NEXT_ACTION))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_pairs_are_named() {
        let finding = |last: u32| {
            let partitioned_pairs =
                (2..=last).map(|peer| v1::PartitionedPair { node: 1, peer }).collect();
            PartitionedPairs::of(&v1::GetStatusResponse { partitioned_pairs, ..Default::default() })
                .finding()
        };
        assert_eq!(finding(1), None);
        assert_eq!(finding(2).unwrap(), "nodes cannot reach each other: node-1 and node-2");
        assert!(finding(9).unwrap().ends_with("node-1 and node-6, and more"));
    }
}

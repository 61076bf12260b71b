//! Describes how rebalancing moves a node's replicas (decisions/0014).

use ashlar_cli_base::render::counted;
use ashlar_proto::v1;
use serde::Serialize;

/// Replicas of a node that rebalancing moves.
#[derive(Debug, Serialize)]
pub(crate) struct BalanceView {
    /// Replicas being filled on this node now.
    coming: u32,
    /// Replicas being replaced on another node now.
    leaving: u32,
    /// Replicas still to be moved here, estimated.
    due_in: u32,
    /// Replicas still to be moved away, estimated.
    due_out: u32,
}

impl From<&v1::Balance> for BalanceView {
    fn from(balance: &v1::Balance) -> Self {
        let v1::Balance { coming, leaving, due_in, due_out } = *balance;
        Self { coming, leaving, due_in, due_out }
    }
}

impl BalanceView {
    /// The progress as a sentence.
    pub(super) fn sentence(&self, node: &str) -> String {
        let Self { coming, leaving, due_in, due_out } = self;
        let parts = [
            (*coming, counted(*coming, "moving in", "moving in")),
            (*leaving, counted(*leaving, "moving out", "moving out")),
            (*due_in, format!("about {}", counted(*due_in, "more to move in", "more to move in"))),
            (
                *due_out,
                format!("about {}", counted(*due_out, "more to move out", "more to move out")),
            ),
        ];
        let said = parts.into_iter().filter(|(count, _)| *count > 0).map(|(_, words)| words);
        let said: Vec<String> = said.collect();
        format!("rebalancing replicas on {node}: {}", said.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_moves_is_said() {
        let balance = v1::Balance { coming: 2, due_in: 9, ..Default::default() };
        let said = BalanceView::from(&balance).sentence("node-5");
        let words = "2 moving in, about 9 more to move in";
        assert_eq!(said, format!("rebalancing replicas on node-5: {words}"));
    }
}

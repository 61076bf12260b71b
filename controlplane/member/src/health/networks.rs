//! Describes slow or lossy networks: which one, at which node, how badly, since when, and what to do. Shared by
//! `status`, `health` and `doctor`.

use ashlar_proto::v1;
use ashlar_types::limit::{LOSSY_PERMILLE, SLOW_ROUND_TRIP_MILLIS};
use serde::Serialize;

use super::words::age;

/// Maximum networks listed; the rest are only counted.
const NAMED_MAX: usize = 5;

/// A network that is up, but slow or lossy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PoorNetworkView {
    /// `primary` or `replication`.
    network: &'static str,
    /// The affected node; `None` for all nodes.
    node: Option<String>,
    /// 0: it is not slow.
    round_trip_millis: u32,
    /// 0: it is not lossy.
    lost_permille: u32,
    since_millis: u32,
    /// What an operator can do.
    next_action: &'static str,
}

impl From<&v1::PoorNetwork> for PoorNetworkView {
    fn from(poor: &v1::PoorNetwork) -> Self {
        let node = (poor.node != 0).then(|| format!("node-{}", poor.node));
        let (network, next_action) = match (poor.network(), node.is_some()) {
            (v1::Network::Replication, true) => (
                "replication",
                "check its cable, interface and switch port, and whether its host is overloaded",
            ),
            (v1::Network::Primary | v1::Network::Unspecified, true) => (
                "primary",
                "check its cable, interface and switch port, and whether its host is overloaded; if this \
                 persists, drain it (`ashlar node drain`)",
            ),
            (v1::Network::Replication, false) => {
                ("replication", "check its switches, and other traffic on it")
            }
            (v1::Network::Primary | v1::Network::Unspecified, false) => {
                ("primary", "check its switches, and other traffic on it")
            }
        };
        Self {
            network,
            node,
            round_trip_millis: poor.round_trip_millis,
            lost_permille: poor.lost_permille,
            since_millis: poor.since_millis,
            next_action,
        }
    }
}

impl PoorNetworkView {
    /// All slow or lossy networks in a zone's status.
    pub fn all(status: &v1::GetStatusResponse) -> Vec<Self> {
        status.poor_networks.iter().map(Self::from).collect()
    }

    /// What an operator can do.
    pub fn next_action(&self) -> &'static str {
        self.next_action
    }

    /// The problem in one line.
    fn found(&self) -> String {
        let (trip, lost) = (self.round_trip_millis, self.lost_permille);
        let what = match (trip > 0, lost > 0) {
            (true, true) => "slow and lossy",
            (false, true) => "lossy",
            (_, false) => "slow",
        };
        let mut how = Vec::new();
        if trip > 0 {
            how.push(format!("round trip {trip} ms (limit {SLOW_ROUND_TRIP_MILLIS} ms)"));
        }
        if lost > 0 {
            let (whole, tenths, limit) = (lost / 10, lost % 10, LOSSY_PERMILLE / 10);
            how.push(format!("{whole}.{tenths} % of packets lost (limit {limit} %)"));
        }
        format!(
            "{} network {what} at {}: {}, for {}",
            self.network,
            self.node.as_deref().unwrap_or("all nodes"),
            how.join(", "),
            age(self.since_millis.into())
        )
    }

    /// One line per network, up to the limit.
    pub fn findings(all: &[Self]) -> Vec<String> {
        lines(all, Self::found)
    }

    /// Like `findings`, with the suggested action.
    pub fn sentences(all: &[Self]) -> Vec<String> {
        lines(all, |one| format!("{}; next: {}", one.found(), one.next_action))
    }
}

fn lines(all: &[PoorNetworkView], line: impl Fn(&PoorNetworkView) -> String) -> Vec<String> {
    let mut lines: Vec<String> = all.iter().take(NAMED_MAX).map(line).collect();
    if all.len() > NAMED_MAX {
        // A node may have two poor networks.
        lines.push(format!("more slow or lossy networks: {}", all.len() - NAMED_MAX));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sentences(poor: &[v1::PoorNetwork]) -> Vec<String> {
        let status = v1::GetStatusResponse { poor_networks: poor.to_vec(), ..Default::default() };
        PoorNetworkView::sentences(&PoorNetworkView::all(&status))
    }

    #[test]
    fn the_problem_comes_first_and_then_what_to_do() {
        let slow = |lost_permille, since_millis| v1::PoorNetwork {
            network: v1::Network::Primary.into(),
            node: 3,
            round_trip_millis: 512,
            lost_permille,
            since_millis,
        };
        let said = sentences(&[slow(0, 40_900)]);
        let begin = "primary network slow at node-3: round trip 512 ms (limit 50 ms), for 40 s; \
                     next: check its cable";
        assert!(said.len() == 1 && said[0].starts_with(begin), "{said:?}");
        let said = sentences(&[slow(25, 600_000)]);
        let begin = "primary network slow and lossy at node-3: round trip 512 ms (limit 50 ms), \
                     2.5 % of packets lost (limit 1 %), for 10 min; next: ";
        assert!(said[0].starts_with(begin), "{said:?}");
    }

    #[test]
    fn a_hundred_equal_nodes_are_one_line_and_many_others_are_counted() {
        let lossy = |node| v1::PoorNetwork {
            network: v1::Network::Replication.into(),
            node,
            lost_permille: 10,
            since_millis: 15_000,
            ..Default::default()
        };
        assert_eq!(
            sentences(&[lossy(0)]),
            ["replication network lossy at all nodes: 1.0 % of packets lost (limit 1 %), for \
              15 s; next: check its switches, and other traffic on it"]
        );
        let many: Vec<_> = (1..=40).map(lossy).collect();
        let said = sentences(&many);
        assert_eq!(said.len(), 6);
        assert_eq!(said[5], "more slow or lossy networks: 35");
    }
}

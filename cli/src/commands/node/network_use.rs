//! Network throughput of nodes relative to their ceilings, for nodes that know their bandwidth.

use ashlar_cli_base::render::columns;
use ashlar_cli_base::size;
use ashlar_proto::v1;
use serde::Serialize;

/// Data that a node sends over one network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
struct NetworkUseView {
    /// In the last whole second.
    bytes_per_second: u64,
    /// The ceiling, in bytes per second.
    ceiling_bytes_per_second: u64,
}

impl From<v1::NetworkUse> for NetworkUseView {
    fn from(used: v1::NetworkUse) -> Self {
        let v1::NetworkUse { bytes_per_second, ceiling_bytes_per_second } = used;
        Self { bytes_per_second, ceiling_bytes_per_second }
    }
}

impl NetworkUseView {
    fn percent(&self) -> u64 {
        let part = self.bytes_per_second.saturating_mul(100);
        part.checked_div(self.ceiling_bytes_per_second).unwrap_or(0)
    }
}

/// A node's usage of each network whose bandwidth it knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) struct NetworkUses {
    primary: Option<NetworkUseView>,
    replication: Option<NetworkUseView>,
}

impl NetworkUses {
    /// `None` if the node knows neither bandwidth.
    pub(super) fn of(node: &v1::Node) -> Option<Self> {
        let primary = node.primary_use.map(NetworkUseView::from);
        let replication = node.replication_use.map(NetworkUseView::from);
        (primary.is_some() || replication.is_some()).then_some(Self { primary, replication })
    }

    /// A row for each network.
    pub(super) fn table(&self) -> String {
        let row = |(name, used): (&str, Option<NetworkUseView>)| {
            let used = used?;
            Some([
                name.to_owned(),
                format!("{}/s", size::show(used.bytes_per_second)),
                format!("{}/s", size::show(used.ceiling_bytes_per_second)),
                format!("{} %", used.percent()),
            ])
        };
        let all = [("primary", self.primary), ("replication", self.replication)];
        columns(["NETWORK", "DATA SENT", "CEILING", "USED"], all.into_iter().filter_map(row))
    }
}

/// For each network, the node closest to its ceiling.
pub(crate) fn busiest(nodes: &[v1::Node]) -> Vec<String> {
    let most = |network: &str, of: fn(&v1::Node) -> Option<v1::NetworkUse>| {
        let all = nodes.iter().filter_map(|node| Some((NetworkUseView::from(of(node)?), node.id)));
        let (used, node) = all.max_by_key(|(used, node)| (used.percent(), *node))?;
        Some(format!(
            "busiest on the {network} network: node-{node} sends {}/s, {} % of its ceiling",
            size::show(used.bytes_per_second),
            used.percent()
        ))
    };
    let both =
        [most("primary", |node| node.primary_use), most("replication", |n| n.replication_use)];
    both.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u32, mib: u64) -> v1::Node {
        let used =
            v1::NetworkUse { bytes_per_second: mib << 20, ceiling_bytes_per_second: 80 << 20 };
        v1::Node { id, replication_use: Some(used), ..Default::default() }
    }

    #[test]
    fn the_busiest_node_of_each_network_is_named_that_has_a_ceiling() {
        let nodes = [node(1, 20), node(2, 40), v1::Node { id: 3, ..Default::default() }];
        let said = "busiest on the replication network: node-2 sends 40 MiB/s, 50 % of its ceiling";
        assert_eq!(busiest(&nodes), [said]);
        assert!(busiest(&nodes[2..]).is_empty());
        assert_eq!(NetworkUses::of(&nodes[2]), None);
        let table = NetworkUses::of(&nodes[0]).unwrap().table();
        assert!(table.contains("replication") && table.contains("25 %"), "{table}");
        assert!(!table.contains("primary"), "{table}");
    }
}

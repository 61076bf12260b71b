//! Lets commands take a host where they take a node.

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::completion;
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show};
use ashlar_types::regional::zone_of_rack;
use serde::Serialize;
use std::collections::BTreeSet;

use super::{NodeSelector, NodeView};
use crate::output::consistency::ReadOptions;

/// Arguments that select a node, or all nodes of a host.
#[derive(Debug, clap::Args)]
pub(super) struct NodeOrHost {
    /// Node name as in `node list` (node-1), zone-qualified name (a-node-1), or number.
    #[arg(add = completion::nodes(), required_unless_present = "host")]
    node: Option<String>,
    /// All nodes with this host label.
    #[arg(long, value_name = "LABEL", conflicts_with = "node")]
    host: Option<String>,
    /// Its zone, if several zones have such a node or host.
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
}

impl NodeOrHost {
    /// At least one node; `verb` is for the error message.
    pub(super) fn find(&self, verb: &str, global: &GlobalArgs) -> Result<Vec<NodeView>, Failure> {
        let (node, mut zone) = (self.node.clone().unwrap_or_default(), self.zone.clone());
        match &self.host {
            Some(host) => nodes_of(host, &mut zone, global),
            None => {
                Ok(vec![NodeSelector { node, zone }.find(verb, ReadOptions::default(), global)?])
            }
        }
    }

    /// Prints the result for the node, or those for the host as a list.
    pub(super) fn show<T: Show + Serialize>(
        &self,
        nodes: Vec<T>,
        output: &Renderer,
    ) -> Result<(), Failure> {
        match &self.host {
            Some(_) => output.show(&HostResults { nodes }),
            None => nodes.iter().try_for_each(|node| output.show(node)),
        }
    }
}

#[derive(Debug, Serialize)]
struct HostResults<T> {
    nodes: Vec<T>,
}

impl<T: Show + Serialize> Show for HostResults<T> {
    fn table(&self) -> String {
        self.nodes.iter().map(Show::table).collect::<Vec<_>>().join("\n")
    }
}

/// The nodes of a host, which decides the zone if none is given.
pub(crate) fn nodes_of(
    host: &str,
    zone: &mut Option<String>,
    global: &GlobalArgs,
) -> Result<Vec<NodeView>, Failure> {
    let mut nodes = super::list(zone.clone(), ReadOptions::default(), global)?.nodes;
    nodes.retain(|node| !node.host.is_empty() && node.host == host);
    let zones: BTreeSet<_> =
        nodes.iter().map(|node| (&node.zone, zone_of_rack(&node.rack))).collect();
    let failure = |kind, why| Err(Failure::new(kind, format!("find host {host}")).because(why));
    match zones.len() {
        0 => failure(FailureKind::NotFound, "no node has this host label; see `ashlar node list`"),
        1 => {
            *zone = nodes.first().map(|node| node.zone.clone());
            Ok(nodes)
        }
        _ => failure(
            FailureKind::Usage,
            "several zones have such a host; choose one with --zone, or name its nodes",
        ),
    }
}

/// All nodes on the hosts of these.
pub(super) fn beside(named: &[NodeView], global: &GlobalArgs) -> Result<Vec<NodeView>, Failure> {
    let zone = named.first().map(|node| node.zone.clone());
    let mut nodes = super::list(zone, ReadOptions::default(), global)?.nodes;
    nodes.retain(|node| {
        named.iter().any(|one| {
            let is_sibling = !one.host.is_empty()
                && one.host == node.host
                && zone_of_rack(&one.rack) == zone_of_rack(&node.rack);
            one.zone == node.zone && (one.number == node.number || is_sibling)
        })
    });
    Ok(nodes)
}

//! Finds the nodes on this host, so that the zone can bring a volume's primaries here.

use ashlar_proto::v1;
use ashlar_types::NodeId;
use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

/// What follows a client that shares its host with a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Locality {
    /// Nothing: the volume's primaries stay spread over the zone.
    None,
    /// The primary of each chunk that has a replica on this host. No data moves.
    #[default]
    Primary,
    /// Also a replica of each other chunk, as far as there is room.
    Replica,
}

impl fmt::Display for Locality {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Primary => "primary",
            Self::Replica => "replica",
        })
    }
}

impl FromStr for Locality {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "none" => Ok(Self::None),
            // A variable may be set, but empty.
            "primary" | "" => Ok(Self::Primary),
            "replica" => Ok(Self::Replica),
            _ => Err("the locality is none, primary or replica"),
        }
    }
}

impl Locality {
    pub(crate) fn report(self, nodes: &BTreeMap<NodeId, SocketAddr>) -> v1::ClientLocality {
        let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
        let own = interfaces.filter_map(|interface| {
            let address = interface.address?;
            let v4 = address.as_sockaddr_in().map(|v4| IpAddr::from(v4.ip()));
            v4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
        });
        self.report_at(&own.collect::<Vec<_>>(), nodes)
    }

    fn report_at(self, own: &[IpAddr], all: &BTreeMap<NodeId, SocketAddr>) -> v1::ClientLocality {
        let local = all.iter().filter(|(_, at)| at.ip().is_loopback() || own.contains(&at.ip()));
        let nodes: Vec<u32> = local.map(|(node, _)| node.0).collect();
        // In a zone of one host no node is nearer than another, and all must stay balanced.
        match self == Self::None || nodes.len() == all.len() {
            true => v1::ClientLocality::default(),
            false => v1::ClientLocality { nodes, wants_replicas: self == Self::Replica },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_of_this_host_are_named_unless_they_are_all() {
        let at = |node: u8| SocketAddr::from(([10, 0, 0, node / 2], node.into()));
        let nodes = (1..=3).map(|node| (NodeId(node.into()), at(node))).collect();
        let own = [at(2).ip(), at(1).ip()];
        assert_eq!(Locality::Primary.report_at(&own[..1], &nodes).nodes, [2, 3]);
        assert!(Locality::None.report_at(&own[..1], &nodes).nodes.is_empty());
        assert_eq!(Locality::Replica.report_at(&own, &nodes), v1::ClientLocality::default());
    }
}

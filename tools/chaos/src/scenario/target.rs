//! Roles that a step targets.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer};

use crate::region::backends::{ProcessRole, RunningRegion};

/// A role, resolved at injection time. Node roles refer to the first chunk of the run's volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultTarget {
    /// The node with the primary replica.
    Primary,
    /// The first other node with an up-to-date replica.
    Secondary,
    /// The second such node.
    OtherSecondary,
    /// The control-plane leader.
    Leader,
    /// Every member.
    Members,
    /// Every node.
    Nodes,
    /// Some of the nodes, drawn from the seed of the run: the same ones in all its steps.
    SomeNodes(NodeFraction),
    /// The node with this number.
    Node(u32),
    /// The member with this number.
    Member(u64),
    /// The attach daemon of the side load `file-system`.
    Client,
}

/// The size of a subset of the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeFraction {
    /// A fixed number.
    Count(u32),
    /// One in this many, and at least one.
    OneIn(u32),
}

impl NodeFraction {
    /// Their number in a zone with this many nodes.
    pub(crate) fn of(self, nodes: usize) -> usize {
        let number = |number: u32| usize::try_from(number).unwrap_or(usize::MAX);
        match self {
            Self::Count(count) => number(count).min(nodes),
            Self::OneIn(parts) => (nodes / number(parts).max(1)).max(1).min(nodes),
        }
    }

    fn read(text: &str) -> Option<Self> {
        let (part, number): (fn(u32) -> Self, &str) = match text.strip_prefix("1/") {
            Some(parts) => (Self::OneIn, parts),
            None => (Self::Count, text),
        };
        number.parse::<u32>().ok().filter(|number| *number > 0).map(part)
    }
}

impl fmt::Display for NodeFraction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count(count) => write!(f, "{count}"),
            Self::OneIn(parts) => write!(f, "1/{parts}"),
        }
    }
}

impl FaultTarget {
    /// Whether it is known only at injection time.
    pub(crate) const fn is_role(self) -> bool {
        matches!(
            self,
            Self::Primary | Self::Secondary | Self::OtherSecondary | Self::Leader | Self::Client
        )
    }

    /// Whether a zone has it: small ones lack some.
    pub(super) fn is_in(self, region: &RunningRegion, zone: &str) -> bool {
        let (mut nodes, mut members) = (region.nodes(zone), region.members(zone));
        match self {
            Self::Primary | Self::Nodes | Self::SomeNodes(_) => nodes.count() > 0,
            Self::Client => true,
            Self::Secondary => nodes.count() > 1,
            Self::OtherSecondary => nodes.count() > 2,
            Self::Leader | Self::Members => members.count() > 0,
            Self::Node(number) => nodes.any(|node| node.role == ProcessRole::Node(number)),
            Self::Member(number) => members
                .any(|one| matches!(one.role, ProcessRole::Member { id, .. } if id == number)),
        }
    }
}

impl fmt::Display for FaultTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Primary => f.write_str("primary"),
            Self::Secondary => f.write_str("secondary"),
            Self::OtherSecondary => f.write_str("other-secondary"),
            Self::Leader => f.write_str("leader"),
            Self::Members => f.write_str("members"),
            Self::Client => f.write_str("client"),
            Self::Nodes => f.write_str("nodes"),
            Self::SomeNodes(part) => write!(f, "nodes:{part}"),
            Self::Node(id) => write!(f, "node:{id}"),
            Self::Member(id) => write!(f, "member:{id}"),
        }
    }
}

impl FromStr for FaultTarget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let roles = [
            Self::Primary,
            Self::Secondary,
            Self::OtherSecondary,
            Self::Leader,
            Self::Members,
            Self::Nodes,
            Self::Client,
        ];
        let role = roles.into_iter().find(|role| role.to_string() == text);
        let numbered = || match text.split_once(':')? {
            ("node", id) => id.parse().ok().map(Self::Node),
            ("member", id) => id.parse().ok().map(Self::Member),
            ("nodes", part) => NodeFraction::read(part).map(Self::SomeNodes),
            _ => None,
        };
        role.or_else(numbered).ok_or_else(|| {
            let roles = roles.map(|role| role.to_string()).join(", ");
            format!(
                "`{text}` is not a target; expected one of {roles}, node:2, member:2, nodes:3 or \
                 nodes:1/3"
            )
        })
    }
}

impl<'de> Deserialize<'de> for FaultTarget {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_of_the_nodes_are_a_number_or_a_part_of_them() {
        for (text, of_ten) in
            [("nodes:3", 3), ("nodes:1/3", 3), ("nodes:12", 10), ("nodes:1/11", 1)]
        {
            let target: FaultTarget = text.parse().unwrap();
            let FaultTarget::SomeNodes(part) = target else { panic!("{text}: {target:?}") };
            assert_eq!((target.to_string().as_str(), part.of(10)), (text, of_ten));
            assert_eq!(part.of(0), 0);
        }
        for wrong in ["nodes:", "nodes:0", "nodes:1/0", "nodes:2/3"] {
            assert!(wrong.parse::<FaultTarget>().is_err(), "{wrong}");
        }
    }
}

//! The addresses of the pod's host on the primary and the replication network. They may change at any time.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use ashlar_admin::{Failure, FailureKind};

use super::StoragePod;
use crate::api::{list_at, text_at};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HostAddresses {
    pub(super) primary: IpAddr,
    /// With one network, this is the primary address.
    pub(super) replication: IpAddr,
}

/// A network in CIDR notation, such as `10.2.0.0/24`.
#[derive(Clone, Copy, Debug)]
pub struct Subnet {
    base: IpAddr,
    prefix_bits: u32,
}

/// The bits of an address from the top, and how many it has.
fn bits_of(address: IpAddr) -> (u128, u32) {
    match address {
        IpAddr::V4(address) => (u128::from(address.to_bits()) << 96, 32),
        IpAddr::V6(address) => (address.to_bits(), 128),
    }
}

impl FromStr for Subnet {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = text.split_once('/').and_then(|(base, prefix)| {
            Some(Self { base: base.parse().ok()?, prefix_bits: prefix.parse().ok()? })
        });
        let fits = |subnet: &Self| (1..=bits_of(subnet.base).1).contains(&subnet.prefix_bits);
        parsed.filter(fits).ok_or("write a network such as 10.2.0.0/24")
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.base, self.prefix_bits)
    }
}

impl Subnet {
    /// The host's first address in this network. The kernel lists later ones, such as a floating address, after it.
    fn own_address(self) -> Result<IpAddr, Failure> {
        let is_inside = |address: &IpAddr| {
            address.is_ipv4() == self.base.is_ipv4()
                && (bits_of(*address).0 ^ bits_of(self.base).0).leading_zeros() >= self.prefix_bits
        };
        let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
        let mut addresses = interfaces.filter_map(|interface| {
            let address = interface.address?;
            let v6 = || Some(IpAddr::V6(address.as_sockaddr_in6()?.ip()));
            address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip())).or_else(v6)
        });
        addresses.find(is_inside).ok_or_else(|| {
            Failure::new(FailureKind::Usage, "find the host's address")
                .because(format!("none of its addresses is in the network {self}"))
                .try_next("correct the value cluster.primaryNetwork or cluster.replicationNetwork")
        })
    }
}

impl StoragePod {
    pub(super) fn find_addresses(&self) -> Result<HostAddresses, Failure> {
        let primary = self
            .options
            .primary_network
            .map_or_else(|| self.internal_address(), Subnet::own_address)?;
        let replication =
            self.options.replication_network.map_or(Ok(primary), Subnet::own_address)?;
        Ok(HostAddresses { primary, replication })
    }

    /// The pod's own `status.hostIP` is not used, because a container keeps the value from its start.
    fn internal_address(&self) -> Result<IpAddr, Failure> {
        let node = self.api.get(&format!("/api/v1/nodes/{}", self.host))?;
        let mut internal = list_at(&node, "/status/addresses")
            .filter(|address| text_at(address, "/type") == "InternalIP");
        internal.find_map(|address| text_at(address, "/address").parse().ok()).ok_or_else(|| {
            Failure::new(FailureKind::Usage, "find the host's address")
                .because(format!("the Kubernetes node {} has no InternalIP", self.host))
                .try_next("name the network in the value cluster.primaryNetwork")
        })
    }
}

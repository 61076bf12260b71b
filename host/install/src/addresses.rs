//! The addresses and the number that a new host gets.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use ashlar_admin::{Failure, FailureKind};
use ashlar_env::address::{is_private, resolve};
use ashlar_proto::v1;

use super::{MEMBER_PORT, refusal};

/// Resolves `HOST` or `HOST:PORT`.
pub(super) fn of_member(text: &str) -> Result<SocketAddr, Failure> {
    let found = resolve(text).or_else(|_| resolve(&with_port(text, MEMBER_PORT)));
    found.map_err(|_| {
        refusal(FailureKind::Usage, format!("{text:?} is no token, address or known host"))
    })
}

pub(super) fn with_port(host: &str, port: u16) -> String {
    host.parse::<IpAddr>()
        .map_or_else(|_| format!("{host}:{port}"), |ip| SocketAddr::new(ip, port).to_string())
}

pub(super) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// The address from which this host reaches another. No packet is sent.
pub(super) fn towards(other: SocketAddr) -> Result<IpAddr, Failure> {
    let any: IpAddr =
        if other.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let own = UdpSocket::bind((any, 0))
        .and_then(|socket| socket.connect(other).and_then(|()| socket.local_addr()));
    own.map(|own| own.ip())
        .map_err(|error| refusal(FailureKind::Unavailable, format!("{other}: {error}")))
}

pub(super) fn only_private() -> Result<IpAddr, Failure> {
    let all = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let all =
        all.filter_map(|interface| Some(IpAddr::V4(interface.address?.as_sockaddr_in()?.ip())));
    match all.filter(|ip| is_private(*ip) && !ip.is_loopback()).collect::<Vec<_>>()[..] {
        [only] => Ok(only),
        ref all => Err(refusal(FailureKind::Usage, format!("its private addresses are {all:?}"))
            .try_next("choose one with --address")),
    }
}

/// The last byte of the address if that number is free, so that hosts which join at once do not choose the same.
pub(super) fn node_number(own: IpAddr, nodes: &[v1::Node]) -> Result<u32, Failure> {
    let is_here = |node: &&v1::Node| {
        node.primary_address.parse::<SocketAddr>().is_ok_and(|at| at.ip() == own)
    };
    let free = |number: &u32| *number > 0 && nodes.iter().all(|node| node.id != *number);
    let [.., last] = match own {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    };
    match nodes.iter().find(is_here) {
        Some(node) if node.state() == v1::NodeState::Up => {
            Err(refusal(FailureKind::Conflict, format!("node-{} already runs at {own}", node.id)))
        }
        // The host was installed anew, and replaces its node.
        Some(node) => Ok(node.id),
        None => Ok((u32::from(last)..).step_by(256).find(free).unwrap_or(0)),
    }
}

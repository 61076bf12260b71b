//! The addresses and the number that a new host gets.

mod ipv6;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};

use ashlar_admin::{Failure, FailureKind};
use ashlar_env::address::{is_private, resolve};
use ashlar_proto::v1;

use super::files::at;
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

/// The listeners of a host's only node on the primary and the replication network. With one address they differ by port.
pub(super) fn of_node(primary: &str, replication: Option<&str>) -> [String; 2] {
    let replication = replication
        .filter(|other| *other != primary)
        .map_or((primary, 7001), |other| (other, 7000));
    [(primary, 7000), replication].map(|(host, port)| with_port(host, port))
}

pub(super) fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// The lasting address from which this host reaches another. No packet is sent.
pub(super) fn towards(other: SocketAddr) -> Result<IpAddr, Failure> {
    let any: IpAddr =
        if other.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let own = UdpSocket::bind((any, 0))
        .and_then(|socket| socket.connect(other).and_then(|()| socket.local_addr()));
    let own =
        own.map_err(|error| refusal(FailureKind::Unavailable, format!("{other}: {error}")))?;
    let IpAddr::V6(chosen) = own.ip() else { return Ok(own.ip()) };
    ipv6::stable_for(chosen).map(IpAddr::V6).ok_or_else(|| {
        refusal(FailureKind::Usage, format!("its address {chosen} is temporary"))
            .try_next("give the host a stable address, and choose it with --address")
    })
}

/// The only private IPv4 address of this host. Without any, its only stable IPv6 address.
pub(super) fn only_private() -> Result<IpAddr, Failure> {
    let all = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let all =
        all.filter_map(|interface| Some(IpAddr::V4(interface.address?.as_sockaddr_in()?.ip())));
    let mut found: Vec<IpAddr> = all.filter(|ip| is_private(*ip) && !ip.is_loopback()).collect();
    if found.is_empty() {
        found.extend(ipv6::stable_addresses().map(IpAddr::V6));
    }
    match found[..] {
        [only] => Ok(only),
        ref all => Err(refusal(FailureKind::Usage, format!("its suitable addresses are {all:?}"))
            .try_next("choose one with --address")),
    }
}

/// The last byte of the address if that number is free, so that hosts which join at once do not choose the same.
pub(super) fn free_number(own: IpAddr, is_taken: impl Fn(u32) -> bool) -> u32 {
    let [.., last] = match own {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().octets(),
        IpAddr::V6(ip) => ip.octets(),
    };
    (u32::from(last)..).step_by(256).find(|number| *number > 0 && !is_taken(*number)).unwrap_or(0)
}

/// The number of the only node of a host.
pub(super) fn node_number(own: IpAddr, nodes: &[v1::Node]) -> Result<u32, Failure> {
    let is_here = |node: &&v1::Node| {
        node.primary_address.parse::<SocketAddr>().is_ok_and(|at| at.ip() == own)
    };
    match nodes.iter().find(is_here) {
        Some(node) if node.state() == v1::NodeState::Up => {
            Err(refusal(FailureKind::Conflict, format!("node-{} already runs at {own}", node.id)))
        }
        // The host was installed anew, and replaces its node.
        Some(node) => Ok(node.id),
        None => Ok(free_number(own, |number| nodes.iter().any(|node| node.id == number))),
    }
}

/// Checks that a node can listen at this `host:port`, and that others would reach it there.
pub(super) fn check_free(address: &str) -> Result<(), Failure> {
    let listener = resolve(address).and_then(TcpListener::bind).map_err(|error| {
        at(address)(error)
            .try_next("give an address of this host (`ip address`) on which that port is free")
    })?;
    // Debian maps a host's own name to 127.0.1.1.
    if listener
        .local_addr()
        .is_ok_and(|found| found.ip().is_loopback() && found.to_string() != *address)
    {
        return Err(refusal(FailureKind::Usage, format!("{address} is a loopback address here"))
            .try_next("correct /etc/hosts, or give the address"));
    }
    Ok(())
}

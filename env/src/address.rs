//! Addresses as operators write them, and which count as private, so that unencrypted services may listen on them.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};

/// Whether the text has the form `ip:port` or `name:port`. Nothing is looked up.
#[must_use]
pub fn is_host_and_port(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let is_name = |(host, port): (&str, &str)| {
        host.len() <= 253
            && host.split('.').all(is_label)
            && host.contains(|letter: char| letter.is_ascii_alphabetic())
            && port.parse::<u16>().is_ok()
    };
    text.parse::<SocketAddr>().is_ok() || text.rsplit_once(':').is_some_and(is_name)
}

/// The address of this host that `ip:port` or `name:port` means. It may wait for a name server.
///
/// # Errors
/// It is malformed or unknown. Or only `/etc/hosts` knows it, as Debian's 127.0.1.1, which no other host can reach.
pub fn resolve(text: &str) -> io::Result<SocketAddr> {
    if !is_host_and_port(text) {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{text:?} is not of the form host:port"),
        ));
    }
    let may_be_local = text.parse::<SocketAddr>().is_ok() || text.starts_with("localhost:");
    let all =
        text.to_socket_addrs().map_err(|error| io::Error::other(format!("{text}: {error}")))?;
    all.filter(|address| may_be_local || !address.ip().is_loopback())
        .min_by_key(SocketAddr::is_ipv6)
        .ok_or_else(|| {
            io::Error::other(format!("{text} leads only to loopback here: correct /etc/hosts"))
        })
}

/// Whether an address is reachable only from this host or a private network (design.md section 2).
#[must_use]
pub const fn is_private(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_loopback() || ip.is_private() || ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_addresses_need_a_port() {
        assert!(
            ["a.example:1", "10.0.0.1:1", "[::1]:1", "host_1:7100"]
                .into_iter()
                .all(is_host_and_port)
        );
        assert!(
            !["a", "10.0.0.1", "10.0.0.256:1", "a b:1", "a:70000", ":1", "http://a:1", "a\n:1"]
                .into_iter()
                .any(is_host_and_port)
        );
        assert_eq!(resolve("localhost:7").unwrap().to_string(), "127.0.0.1:7");
    }

    #[test]
    fn all_addresses_of_a_host_are_not_private() {
        for private in ["127.0.0.1", "10.1.2.3", "192.168.0.1", "::1", "fd00::1"] {
            assert!(is_private(private.parse().unwrap()), "{private}");
        }
        for public in ["0.0.0.0", "8.8.8.8", "::", "2001:db8::1"] {
            assert!(!is_private(public.parse().unwrap()), "{public}");
        }
    }
}

//! The veth pair between a process and one of its networks, with packet loss and rate limits.
//!
//! Packets are dropped on ingress, so that the sender does not notice, and queued on egress. So each direction is
//! impaired at one end of the pair. The far end is in the switch's namespace.

use super::namespace;
use crate::region::faults::{Direction, Packets};

/// Distinguishes a fault's qdisc from one that the user has set up.
const HANDLE: &str = "c405:";

/// Longest queueing delay on a rate-limited link. Packets that would wait longer are dropped.
const WAITS_MAX: &str = "200ms";

/// Minimum burst: two packets, or a large one would never pass.
const BURST_BYTES_MIN: u32 = 3_028;

/// Bytes per 2 ms at 1 Mbit/s. Fast links need a larger burst, as timers are not exact.
const BURST_BYTES_PER_MBIT: u32 = 250;

/// A network interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    /// The namespace that it is in.
    pub namespace: String,
    /// Its name there.
    pub name: String,
}

/// Both ends of a veth pair.
#[derive(Clone, Debug)]
pub(super) struct VethPair {
    /// At the process.
    pub(super) own: Interface,
    /// At the switch.
    pub(super) far: Interface,
    /// Unique within the switch, and outlives the interfaces.
    pub(super) name: String,
}

impl VethPair {
    /// The ingress interface for this direction.
    fn arrivals(&self, way: Direction) -> Vec<&Interface> {
        match way {
            Direction::Both => vec![&self.own, &self.far],
            Direction::In => vec![&self.own],
            Direction::Out => vec![&self.far],
        }
    }

    /// The egress interface for this direction.
    fn departures(&self, way: Direction) -> Vec<&Interface> {
        match way {
            Direction::Both => self.arrivals(Direction::Both),
            Direction::In => self.arrivals(Direction::Out),
            Direction::Out => self.arrivals(Direction::In),
        }
    }

    /// Table of the rule that drops packets.
    fn table(&self) -> String {
        format!(
            "ashlar_chaos_loss_{}",
            self.name.replace(|c: char| !c.is_ascii_alphanumeric(), "_")
        )
    }

    /// Randomly drops `percent` percent of these packets.
    pub(super) fn lose(&self, way: Direction, percent: u8, only: Packets) -> anyhow::Result<()> {
        let lose = |end: &Interface| end.lose(&self.table(), &self.lost_at(end, percent, only));
        self.arrivals(way).into_iter().try_for_each(lose)
    }

    /// The `nft` match for the packets to drop at one end.
    fn lost_at(&self, end: &Interface, percent: u8, only: Packets) -> String {
        let address = if *end == self.own { "saddr" } else { "daddr" };
        let conditions = [
            only.peer.map(|peer| format!("ip {address} {peer}")),
            only.above.map(|bytes| format!("meta length > {bytes}")),
            only.port.map(|port| format!("tcp dport {port}")),
            (percent < 100).then(|| format!("numgen random mod 100 < {percent}")),
        ];
        conditions.into_iter().flatten().collect::<Vec<_>>().join(" ")
    }

    /// Whether a packet was dropped.
    pub(super) fn has_lost(&self, way: Direction) -> anyhow::Result<bool> {
        any(&self.arrivals(way), |end| end.has_dropped("netdev", &self.table()))
    }

    /// Removes the packet loss.
    pub(super) fn remove_packet_loss(&self, way: Direction) -> anyhow::Result<()> {
        self.arrivals(way).into_iter().try_for_each(|end| end.delete_table("netdev", &self.table()))
    }

    /// Limits the rate to `mbit` Mbit/s.
    pub(super) fn slow_down(&self, way: Direction, mbit: u32) -> anyhow::Result<()> {
        self.departures(way).into_iter().try_for_each(|end| end.slow_down(mbit))
    }

    /// Whether a packet was throttled.
    pub(super) fn has_slowed(&self, way: Direction) -> anyhow::Result<bool> {
        any(&self.departures(way), Interface::has_slowed)
    }

    /// Removes the rate limit.
    pub(super) fn remove_rate_limit(&self, way: Direction) -> anyhow::Result<()> {
        self.departures(way).into_iter().try_for_each(Interface::remove_rate_limit)
    }
}

fn any(
    ends: &[&Interface],
    has: impl Fn(&Interface) -> anyhow::Result<bool>,
) -> anyhow::Result<bool> {
    for end in ends {
        if has(end)? {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Interface {
    pub(super) fn is_gone(&self) -> bool {
        !namespace::exists(&self.namespace)
    }

    /// Runs `nft` in the interface's namespace.
    pub(super) fn filter(&self, arguments: &[&str], rules: &str) -> anyhow::Result<String> {
        namespace::run(&self.namespace, &[&["nft"], arguments].concat(), rules)
    }

    fn lose(&self, table: &str, packets: &str) -> anyhow::Result<()> {
        let name = &self.name;
        let rules = format!(
            "table netdev {table} {{ chain lose {{ type filter hook ingress device \"{name}\" \
             priority 0; {packets} counter drop; }}; }}"
        );
        self.filter(&["-f", "-"], &rules).map(drop)
    }

    /// Whether the rule in an `nft` table has dropped a packet.
    pub(super) fn has_dropped(&self, family: &str, table: &str) -> anyhow::Result<bool> {
        let shown = self.filter(&["list", "table", family, table], "")?;
        Ok(number_after(&shown, "counter packets ") > 0)
    }

    /// Deletes an `nft` table in the interface's namespace, if it exists.
    pub(super) fn delete_table(&self, family: &str, table: &str) -> anyhow::Result<()> {
        if self.is_gone() {
            return Ok(());
        }
        // Without the first line, it would fail if there is no such table.
        let rules = format!("table {family} {table} {{ }}\ndelete table {family} {table}\n");
        self.filter(&["-f", "-"], &rules).map(drop)
    }

    fn slow_down(&self, mbit: u32) -> anyhow::Result<()> {
        let rate = format!("{mbit}mbit");
        let burst = mbit.saturating_mul(BURST_BYTES_PER_MBIT).max(BURST_BYTES_MIN).to_string();
        let queue = ["tbf", "rate", &rate, "burst", &burst, "latency", WAITS_MAX];
        self.queue("add", &[&["root", "handle", HANDLE], &queue[..]].concat()).map(drop)
    }

    fn has_slowed(&self) -> anyhow::Result<bool> {
        Ok(number_after(&self.queue("show", &[])?, "overlimits ") > 0)
    }

    fn remove_rate_limit(&self) -> anyhow::Result<()> {
        // List the qdiscs of all interfaces, since this one may be gone.
        let queues = || namespace::run(&self.namespace, &["tc", "qdisc", "show"], "");
        if self.is_gone() || !queues()?.contains(&format!("tbf {HANDLE} dev {} root", self.name)) {
            return Ok(());
        }
        self.queue("del", &["root"]).map(drop)
    }

    /// Shows or changes the egress qdisc.
    fn queue(&self, what: &str, how: &[&str]) -> anyhow::Result<String> {
        let tool = ["tc", "-s", "qdisc", what, "dev", &self.name];
        namespace::run(&self.namespace, &[&tool[..], how].concat(), "")
    }
}

/// The number after these words; 0 if there is none.
fn number_after(text: &str, words: &str) -> u64 {
    let rest = text.split_once(words).map_or("", |(_, rest)| rest);
    let digits = rest.split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default();
    digits.parse().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_direction_is_hurt_at_its_own_end() {
        let end = |name: &str| Interface { namespace: "a".to_owned(), name: name.to_owned() };
        let cable =
            VethPair { own: end("primary"), far: end("p-node-1"), name: "p-node-1".to_owned() };
        let names = |ends: Vec<&Interface>| -> Vec<String> {
            ends.into_iter().map(|end| end.name.clone()).collect()
        };
        assert_eq!(names(cable.arrivals(Direction::In)), ["primary"]);
        assert_eq!(names(cable.departures(Direction::In)), ["p-node-1"]);
        assert_eq!(names(cable.departures(Direction::Out)), ["primary"]);
        assert_eq!(cable.arrivals(Direction::Both).len(), 2);
        assert_eq!(cable.table(), "ashlar_chaos_loss_p_node_1");
        let only = Packets { peer: "10.1.1.2".parse().ok(), above: Some(900), port: None };
        assert_eq!(cable.lost_at(&cable.own, 100, only), "ip saddr 10.1.1.2 meta length > 900");
        assert!(cable.lost_at(&cable.far, 100, only).starts_with("ip daddr 10.1.1.2 "));
        assert_eq!(cable.lost_at(&cable.far, 5, Packets::default()), "numgen random mod 100 < 5");
    }

    #[test]
    fn counters_are_read_from_what_the_tools_say() {
        let rule = "numgen random mod 100 < 10 counter packets 19 bytes 28256 drop";
        assert_eq!(number_after(rule, "counter packets "), 19);
        let queue = "qdisc tbf c405: root refcnt 3 rate 10Mbit burst 3027b lat 200ms \n \
                     Sent 436628 bytes 408 pkt (dropped 0, overlimits 515 requeues 0) \n";
        assert_eq!(number_after(queue, "overlimits "), 515);
        assert_eq!(number_after("qdisc noqueue 0: root refcnt 2", "overlimits "), 0);
    }

    #[test]
    fn a_cable_that_is_gone_needs_no_healing() {
        let end = || Interface { namespace: "no-such-namespace".to_owned(), name: String::new() };
        let cable = VethPair { own: end(), far: end(), name: String::new() };
        cable.remove_packet_loss(Direction::Both).unwrap();
        cable.remove_rate_limit(Direction::Both).unwrap();
    }
}

//! A port: the attachment of a process's network namespace to one network, and the faults injected there.
//!
//! A cut takes the interface down, or filters one direction. `veth.rs` adds loss and rate limits, and `delay.rs` adds
//! latency.

use anyhow::bail;

use super::delay::{Delay, Delays, InboundPackets};
use super::namespace;
use super::veth::VethPair;
use crate::region::faults::{Direction, Fault, FaultNetwork};

/// One process's interface on one network.
#[derive(Clone, Debug)]
pub(super) struct Port {
    pub(super) network: FaultNetwork,
    pub(super) cable: VethPair,
}

impl Port {
    pub(super) fn inject(&self, fault: Fault, delays: &Delays) -> anyhow::Result<()> {
        match fault {
            Fault::Cut { way: Direction::Both, .. } => self.link(&["set", "down"]).map(drop),
            Fault::Cut { way, .. } => self.filter(way),
            Fault::Loss { way, percent, only, .. } => self.cable.lose(way, percent, only),
            Fault::Rate { way, mbit, .. } => self.cable.slow_down(way, mbit),
            Fault::Delay { millis, percent, .. } => {
                delays.begin(&self.arrivals(), Delay { millis, percent })
            }
            other => bail!("{other:?} is not a network fault"),
        }
    }

    pub(super) fn has_taken_effect(&self, fault: Fault, delays: &Delays) -> anyhow::Result<bool> {
        match fault {
            Fault::Cut { way: Direction::Both, .. } => Ok(!is_up(&self.link(&["show"])?)),
            Fault::Cut { way, .. } => self.cable.own.has_dropped("inet", &self.table(way)),
            Fault::Loss { way, .. } => self.cable.has_lost(way),
            Fault::Rate { way, .. } => self.cable.has_slowed(way),
            Fault::Delay { .. } => Ok(delays.has_taken_effect(&self.arrivals())),
            other => bail!("{other:?} is not a network fault"),
        }
    }

    pub(super) fn heal(&self, fault: Fault, delays: &Delays) -> anyhow::Result<()> {
        match fault {
            Fault::Cut { .. } if self.cable.own.is_gone() => Ok(()),
            Fault::Cut { way: Direction::Both, .. } => self.link(&["set", "up"]).map(drop),
            Fault::Cut { way, .. } => self.cable.own.delete_table("inet", &self.table(way)),
            Fault::Loss { way, .. } => self.cable.remove_packet_loss(way),
            Fault::Rate { way, .. } => self.cable.remove_rate_limit(way),
            Fault::Delay { .. } => delays.end(&self.arrivals()),
            other => bail!("{other:?} is not a network fault"),
        }
    }

    fn arrivals(&self) -> InboundPackets {
        InboundPackets::new(&self.cable.own, self.network)
    }

    /// Shows or changes the interface of the process.
    fn link(&self, what: &[&str]) -> anyhow::Result<String> {
        let own = &self.cable.own;
        namespace::run(
            &own.namespace,
            &[&["ip", "-o", "link"], what, &["dev", &own.name]].concat(),
            "",
        )
    }

    /// Table of the rule that cuts one direction.
    fn table(&self, way: Direction) -> String {
        let way = if way == Direction::In { "in" } else { "out" };
        format!("ashlar_chaos_{}_{way}", self.network.name())
    }

    /// Cuts one direction.
    fn filter(&self, way: Direction) -> anyhow::Result<()> {
        let (table, name) = (self.table(way), &self.cable.own.name);
        let (hook, interface) =
            if way == Direction::In { ("input", "iifname") } else { ("output", "oifname") };
        let rules = format!(
            "table inet {table} {{ chain cut {{ type filter hook {hook} priority 0; {interface} \
             \"{name}\" counter drop; }}; }}"
        );
        self.cable.own.filter(&["-f", "-"], &rules).map(drop)
    }
}

/// Whether `ip -o link show` reports the interface as up.
fn is_up(shown: &str) -> bool {
    let flags = shown.split_once('<').and_then(|(_, rest)| rest.split_once('>'));
    flags.is_some_and(|(flags, _)| flags.split(',').any(|flag| flag == "UP"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interface_is_on_if_its_flags_say_so() {
        assert!(is_up("2: primary@if3: <BROADCAST,MULTICAST,UP,LOWER_UP> mtu 1500 state UP"));
        assert!(!is_up("2: primary@if3: <BROADCAST,MULTICAST> mtu 1500 state DOWN"));
        assert!(!is_up("2: primary@if3: <NO-CARRIER,LOWER_UP> mtu 1500"));
    }
}

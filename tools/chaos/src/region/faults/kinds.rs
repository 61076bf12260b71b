//! Process faults as plain values, with their display names.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::ClockJump;

/// One of the two networks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultNetwork {
    /// For clients, mirroring and control.
    Primary,
    /// For traffic between nodes.
    Replication,
}

impl FaultNetwork {
    /// Its name, which is also that of the interfaces and of the networks in `docker-compose.yml`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Replication => "replication",
        }
    }
}

/// Direction of a fault, as seen from the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Direction {
    /// Both directions.
    #[default]
    Both,
    /// Incoming packets.
    In,
    /// Outgoing packets.
    Out,
}

impl Direction {
    /// Whether the two directions overlap.
    pub(crate) fn meets(self, other: Self) -> bool {
        self == other || self == Self::Both || other == Self::Both
    }

    /// What the process does with these packets.
    fn verb(self) -> &'static str {
        match self {
            Self::Both => "sends and receives",
            Self::In => "receives",
            Self::Out => "sends",
        }
    }
}

/// Which packets are dropped.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Packets {
    /// Only those from and to this address.
    pub peer: Option<IpAddr>,
    /// Only those larger than this many bytes.
    pub above: Option<u16>,
    /// Only those to this TCP port, as with a firewall: connections in the other direction still work.
    pub port: Option<u16>,
}

impl fmt::Display for Packets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(bytes) = self.above {
            write!(f, ", in packets above {bytes} bytes")?;
        }
        if let Some(port) = self.port {
            write!(f, ", to port {port}")?;
        }
        self.peer.map_or(Ok(()), |peer| write!(f, ", with {peer}"))
    }
}

/// A disk fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskFault {
    /// Stalled: writes and syncs block.
    Stall,
    /// No free space.
    Full,
    /// All I/O fails.
    Error,
    /// The disk and its process lose power: unflushed writes are lost or torn.
    PowerCut,
    /// Single bits of its content have changed.
    FlippedBits,
    /// Its node is stopped, and finds the disk empty at the next start.
    Replaced,
    /// Its node starts with another node's store.
    Foreign,
}

impl DiskFault {
    /// Whether its process is killed, and stays down until the fault ends.
    pub(crate) const fn keeps_process_down(self) -> bool {
        matches!(self, Self::PowerCut | Self::Replaced)
    }
}

/// A resource that a process can run out of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Resource {
    /// File descriptors.
    Descriptors,
    /// Memory.
    Memory,
}

/// A limit that an operator sets on rebuilding replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OperatorLimit {
    /// Every node of the process's zone may start this many searches per second.
    Searches(u32),
    /// The node gets no new replicas.
    Closed,
}

/// Half of a host's cores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CoreHalf {
    /// Those with the lower numbers.
    Lower,
    /// The others.
    Upper,
}

/// A kind of process fault, with its parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// Killed, and not restarted.
    Kill,
    /// Stopped gracefully, and not restarted.
    Stop,
    /// Suspended.
    Pause,
    /// Cut off from a network.
    Cut {
        /// The network.
        network: FaultNetwork,
        /// The direction.
        way: Direction,
        /// Its address on that network, restored on healing.
        address: IpAddr,
    },
    /// On a network with packet loss.
    Loss {
        /// The network.
        network: FaultNetwork,
        /// The direction.
        way: Direction,
        /// Percentage of packets lost.
        percent: u8,
        /// Only packets that match this filter.
        #[serde(default)]
        only: Packets,
    },
    /// On a slow network.
    Rate {
        /// The network.
        network: FaultNetwork,
        /// The direction.
        way: Direction,
        /// Rate limit per direction, in Mbit/s.
        mbit: u32,
    },
    /// On a network with added latency.
    Delay {
        /// The network.
        network: FaultNetwork,
        /// The added latency.
        millis: u32,
        /// Percentage of packets delayed; the others overtake them.
        percent: u8,
    },
    /// On a faulty disk.
    Disk(DiskFault),
    /// Limited to its current usage of a resource.
    Limit {
        /// The resource.
        resource: Resource,
        /// The previous soft limit, restored on healing; `None` if it had none.
        before: Option<u64>,
    },
    /// With a wall clock that is off by this much.
    Clock(ClockJump),
    /// With a clock that is this many percent fast; negative means slow.
    Drift(i8),
    /// Running another release.
    OtherRelease,
    /// Limited by an operator.
    Operator(OperatorLimit),
    /// Short of CPU.
    Cpu {
        /// Its quota, in percent of one core.
        percent: u8,
        /// Its id at the injection, which names the cgroup that is created for it.
        pid: i32,
    },
    /// Confined to half of the cores.
    Cores(CoreHalf),
    /// The run's attach daemon is paused.
    Client {
        /// Whether it is killed at the end. It cannot be kept down: its holder restarts it at once.
        is_killed: bool,
        /// Its process id.
        paused: i32,
    },
}

impl Fault {
    /// Whether it asks the process to stop gracefully.
    pub(super) const fn stops_process(self) -> bool {
        matches!(self, Self::Stop | Self::Drift(_) | Self::OtherRelease)
    }

    /// Whether a process may exit because of it, and be restarted by its supervisor. A node must outlive a full disk.
    pub(super) const fn may_crash_process(self, is_member: bool) -> bool {
        match self {
            Self::Disk(DiskFault::Full) => is_member,
            _ => matches!(
                self,
                Self::Limit { .. } | Self::Disk(DiskFault::Error | DiskFault::Foreign)
            ),
        }
    }
}

/// A fault of a process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessFault {
    /// Name of the process.
    pub process: String,
    /// The fault.
    pub fault: Fault,
}

impl ProcessFault {
    /// Whether both are the same to the backend, so that healing one would heal the other.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        let same = match (self.fault, other.fault) {
            (Fault::Kill | Fault::Stop, Fault::Kill | Fault::Stop)
            | (Fault::Pause, Fault::Pause)
            | (Fault::Cpu { .. }, Fault::Cpu { .. })
            | (Fault::Client { .. }, Fault::Client { .. })
            | (Fault::Clock(_), Fault::Clock(_))
            // Another release may not support drift.
            | (Fault::Drift(_) | Fault::OtherRelease, Fault::Drift(_) | Fault::OtherRelease)
            // Nothing can be written or deleted on a stalled disk.
            | (Fault::Disk(_), Fault::Disk(_)) => true,
            (Fault::Kill | Fault::Stop, Fault::Disk(fault))
            | (Fault::Disk(fault), Fault::Kill | Fault::Stop) => fault.keeps_process_down(),
            (Fault::Cut { network, way, .. }, Fault::Cut { network: other, way: back, .. }) => {
                network == other && way == back
            }
            (Fault::Loss { network, way, .. }, Fault::Loss { network: other, way: back, .. })
            | (Fault::Rate { network, way, .. }, Fault::Rate { network: other, way: back, .. }) => {
                network == other && way.meets(back)
            }
            (Fault::Delay { network, .. }, Fault::Delay { network: other, .. }) => network == other,
            (Fault::Limit { resource, .. }, Fault::Limit { resource: other, .. }) => {
                resource == other
            }
            _ => false,
        };
        same && self.process == other.process
    }
}

impl fmt::Display for ProcessFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let process = &self.process;
        match self.fault {
            Fault::Kill | Fault::Client { is_killed: true, .. } => write!(f, "kill {process}"),
            Fault::Stop => write!(f, "stop {process}"),
            Fault::Cpu { percent, .. } => write!(f, "limit {process} to {percent} % of a core"),
            Fault::Cores(_) => write!(f, "confine {process} to half of the cores"),
            Fault::Pause | Fault::Client { .. } => write!(f, "pause {process}"),
            Fault::Cut { network, way, .. } => {
                let way = match way {
                    Direction::Both => "",
                    Direction::In => " (it only sends)",
                    Direction::Out => " (it only receives)",
                };
                write!(f, "cut {process} off the {} network{way}", network.name())
            }
            Fault::Loss { network, way, percent, only } => {
                let (does, network) = (way.verb(), network.name());
                write!(
                    f,
                    "drop {percent} % of what {process} {does} on the {network} network{only}"
                )
            }
            Fault::Rate { network, way, mbit } => {
                let (does, network) = (way.verb(), network.name());
                write!(f, "limit what {process} {does} on the {network} network to {mbit} Mbit/s")
            }
            Fault::Delay { network, millis, percent } => {
                let part = if percent < 100 { format!("{percent} % of ") } else { String::new() };
                let network = network.name();
                write!(
                    f,
                    "delay {part}what {process} receives on the {network} network by {millis} ms"
                )
            }
            Fault::Disk(DiskFault::Stall) => write!(f, "stall the disk of {process}"),
            Fault::Disk(DiskFault::Full) => write!(f, "fill the disk of {process}"),
            Fault::Disk(DiskFault::Error) => write!(f, "fail the disk of {process}"),
            Fault::Disk(DiskFault::PowerCut) => write!(f, "cut the power of {process}"),
            Fault::Disk(DiskFault::FlippedBits) => write!(f, "flip bits on the disk of {process}"),
            Fault::Disk(DiskFault::Replaced) => write!(f, "give {process} an empty disk"),
            Fault::Disk(DiskFault::Foreign) => write!(f, "give {process} the disk of another node"),
            Fault::Limit { resource: Resource::Descriptors, .. } => {
                write!(f, "exhaust the file descriptors of {process}")
            }
            Fault::Limit { resource: Resource::Memory, .. } => {
                write!(f, "exhaust the memory of {process}")
            }
            Fault::Clock(jump) => write!(f, "shift the clock of {process} by {jump}"),
            Fault::Drift(percent) => {
                write!(f, "let the clock of {process} drift by {percent:+} %")
            }
            Fault::OtherRelease => write!(f, "run {process} as the other release"),
            Fault::Operator(OperatorLimit::Searches(0)) => {
                write!(f, "pause searches in the zone of {process}")
            }
            Fault::Operator(OperatorLimit::Searches(rate)) => {
                write!(f, "allow {rate} searches a second in the zone of {process}")
            }
            Fault::Operator(OperatorLimit::Closed) => write!(f, "close {process} to new replicas"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kill(process: &str) -> ProcessFault {
        ProcessFault { process: process.to_owned(), fault: Fault::Kill }
    }

    #[test]
    fn cuts_are_alike_if_they_cut_the_same_network_the_same_way() {
        let cut = |network, way| {
            let fault = Fault::Cut { network, way, address: "10.1.1.1".parse().unwrap() };
            ProcessFault { fault, ..kill("node-1") }
        };
        let one = cut(FaultNetwork::Primary, Direction::In);
        assert!(one.is_like(&one.clone()));
        assert!(!one.is_like(&cut(FaultNetwork::Primary, Direction::Out)));
        assert!(!one.is_like(&cut(FaultNetwork::Replication, Direction::In)));
        assert!(!one.is_like(&kill("node-1")) && !kill("node-1").is_like(&kill("node-2")));
    }

    #[test]
    fn a_disk_has_one_fault_at_a_time() {
        let injury = |fault| ProcessFault { fault: Fault::Disk(fault), ..kill("node-1") };
        assert!(injury(DiskFault::Stall).is_like(&injury(DiskFault::Full)));
        assert!(!injury(DiskFault::Error).is_like(&kill("node-1")));
        assert_eq!(injury(DiskFault::Stall).to_string(), "stall the disk of node-1");
    }

    #[test]
    fn one_direction_of_a_network_has_one_loss_and_one_rate_at_a_time() {
        let injury = |fault| ProcessFault { fault, ..kill("node-1") };
        let network = FaultNetwork::Primary;
        let loss =
            |way| injury(Fault::Loss { network, way, percent: 10, only: Packets::default() });
        let rate = |way| injury(Fault::Rate { network, way, mbit: 5 });
        assert!(loss(Direction::Both).is_like(&loss(Direction::In)));
        assert!(rate(Direction::Out).is_like(&rate(Direction::Both)));
        assert!(!loss(Direction::In).is_like(&loss(Direction::Out)));
        assert!(!loss(Direction::In).is_like(&rate(Direction::In)));
        let text = "drop 10 % of what node-1 receives on the primary network";
        assert_eq!(loss(Direction::In).to_string(), text);
        let text = "limit what node-1 sends and receives on the primary network to 5 Mbit/s";
        assert_eq!(rate(Direction::Both).to_string(), text);
    }

    #[test]
    fn packets_are_late_once_however_many_of_them() {
        let late = |network, percent| ProcessFault {
            fault: Fault::Delay { network, millis: 40, percent },
            ..kill("node-1")
        };
        assert!(late(FaultNetwork::Primary, 100).is_like(&late(FaultNetwork::Primary, 20)));
        assert!(!late(FaultNetwork::Primary, 100).is_like(&late(FaultNetwork::Replication, 100)));
        let text = "delay what node-1 receives on the primary network by 40 ms";
        assert_eq!(late(FaultNetwork::Primary, 100).to_string(), text);
        let text = "delay 20 % of what node-1 receives on the primary network by 40 ms";
        assert_eq!(late(FaultNetwork::Primary, 20).to_string(), text);
    }
}

//! Running regions to inject faults into: their processes, and the backends that inject the faults.

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::region::faults::{FaultNetwork, ProcessFault};

pub(crate) mod client;
mod clock;
pub(crate) mod command;
pub mod compose;
pub(crate) mod cpu;
mod delay;
mod disk;
#[cfg(test)]
pub(crate) mod fake;
pub mod installed;
mod limits;
pub mod local;
mod namespace;
mod operator;
mod port;
pub mod release;
mod start;
mod veth;

pub use clock::ClockControl;
pub use disk::{FaultyDisk, serve_disk};
pub(crate) use operator::WithOperator;
pub use release::Release;
pub use veth::Interface;

/// Kinds of regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackendKind {
    /// The containers of `docker-compose.yml`.
    Compose,
    /// `ashlar dev --netns`: processes with networks of their own.
    Netns,
    /// `ashlar dev`: processes that share the loopback network.
    Processes,
    /// Installed hosts, whose processes suffer faults on order. Only for drills.
    Installed,
}

impl fmt::Display for BackendKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Compose => "compose",
            Self::Netns => "netns",
            Self::Processes => "processes",
            Self::Installed => "installed",
        })
    }
}

/// Prerequisites of some faults. On request, `ashlar dev` gives processes their own disks, clocks and releases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Capabilities {
    /// A disk for each process.
    Disks,
    /// A wall clock for each process.
    Clocks,
    /// Access to the processes' network namespaces and limits. For containers, this needs root on their host.
    Access,
    /// Another release that each process can run.
    Releases,
    /// A cgroup for each process.
    CpuQuota,
    /// Mounts on this host.
    Mounts,
}

impl Capabilities {
    /// Capabilities that a soak may use. Excludes releases: other scenarios may prevent a downgrade (CHANGELOG.md).
    pub(crate) const OF_SOAKS: [Self; 3] = [Self::Disks, Self::Clocks, Self::Access];
}

impl fmt::Display for Capabilities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Disks => "disks",
            Self::Clocks => "clocks",
            Self::Access => "access to network namespaces and limits",
            Self::Releases => "releases",
            Self::CpuQuota => "CPU quotas",
            Self::Mounts => "mounts",
        })
    }
}

/// Injects faults into the processes of a region. All calls block.
pub trait Backend: fmt::Debug + Send + Sync {
    /// Tells this region from others that may use the same state file; empty if there can be none.
    fn identity(&self) -> &str {
        ""
    }

    /// Whether the process runs and is not suspended.
    ///
    /// # Errors
    /// If there is no such process, or a tool fails.
    fn runs(&self, process: &str) -> anyhow::Result<bool>;

    /// How often the process has exited without being told to.
    ///
    /// # Errors
    /// If there is no such process, or a tool fails.
    fn crashes(&self, process: &str) -> anyhow::Result<u64>;

    /// Completes a fault with the process's current values that healing has to restore.
    ///
    /// # Errors
    /// If they cannot be read.
    fn complete(&self, injury: ProcessFault) -> anyhow::Result<ProcessFault> {
        Ok(injury)
    }

    /// Injects the fault.
    ///
    /// # Errors
    /// If the process is not running, or a tool fails.
    fn inject(&self, injury: &ProcessFault) -> anyhow::Result<()>;

    /// Pauses these processes at the same moment.
    ///
    /// # Errors
    /// As [`Self::inject`].
    fn pause_all(&self, pauses: &[ProcessFault]) -> anyhow::Result<()> {
        pauses.iter().try_for_each(|pause| self.inject(pause))
    }

    /// The number of blocks in which faults have flipped bits so far.
    fn flipped_blocks(&self) -> u64 {
        0
    }

    /// Whether the fault has taken effect.
    ///
    /// # Errors
    /// If a tool fails.
    fn has_taken_effect(&self, injury: &ProcessFault) -> anyhow::Result<bool>;

    /// Heals the fault; does nothing if there is none.
    ///
    /// # Errors
    /// If a tool fails.
    fn heal(&self, injury: &ProcessFault) -> anyhow::Result<()>;

    /// Checks that a process has this capability, and that faults can be injected into it.
    ///
    /// # Errors
    /// Names what is missing.
    fn check(&self, process: &str, equipment: Capabilities) -> anyhow::Result<()>;
}

/// The role of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProcessRole {
    /// A storage node with its number.
    Node(u32),
    /// A member of the control plane.
    Member {
        /// Its number.
        id: u64,
        /// Address of its services, as `http://ip:port`; empty if it currently has none.
        endpoint: String,
    },
    /// The attach daemon that a run has started. No region lists it.
    Client,
}

/// A process of a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionProcess {
    /// Its name, such as `a-node-1`.
    pub name: String,
    /// Its zone.
    pub zone: String,
    /// Its role.
    pub role: ProcessRole,
    /// Its networks that can be cut, with its address on each.
    pub links: Vec<(FaultNetwork, IpAddr)>,
}

/// A running region.
#[derive(Clone, Debug)]
pub struct RunningRegion {
    /// Its kind.
    pub kind: BackendKind,
    /// All its processes.
    pub processes: Vec<RegionProcess>,
    /// Injects the faults.
    pub backend: Arc<dyn Backend>,
    /// State file of the runs on this region.
    pub undo: PathBuf,
}

impl RunningRegion {
    /// Names of the zones, in order.
    #[must_use]
    pub fn zones(&self) -> Vec<String> {
        let mut zones: Vec<String> = self.processes.iter().map(|p| p.zone.clone()).collect();
        zones.sort_unstable();
        zones.dedup();
        zones
    }

    /// The storage nodes of a zone.
    pub(crate) fn nodes(&self, zone: &str) -> impl Iterator<Item = &RegionProcess> {
        let in_zone = self.processes.iter().filter(move |process| process.zone == zone);
        in_zone.filter(|process| matches!(process.role, ProcessRole::Node(_)))
    }

    /// The members of a zone's control plane.
    pub(crate) fn members(&self, zone: &str) -> impl Iterator<Item = &RegionProcess> {
        let in_zone = self.processes.iter().filter(move |process| process.zone == zone);
        in_zone.filter(|process| matches!(process.role, ProcessRole::Member { .. }))
    }

    /// Checks that all processes of a zone have this capability, and that faults can be injected into them.
    ///
    /// # Errors
    /// Names what is missing.
    pub fn check(&self, zone: &str, equipment: Capabilities) -> anyhow::Result<()> {
        let mut meant = self.processes.iter().filter(|process| process.zone == zone);
        meant.try_for_each(|process| self.backend.check(&process.name, equipment))
    }

    /// Whether a member of a control plane runs. Blocks.
    ///
    /// # Errors
    /// If the backend cannot tell.
    pub fn is_up(&self) -> anyhow::Result<bool> {
        for process in &self.processes {
            let is_member = matches!(process.role, ProcessRole::Member { .. });
            if is_member && self.backend.runs(&process.name)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Addresses of a zone's members, skipping those that currently have none.
    #[must_use]
    pub fn endpoints(&self, zone: &str) -> Vec<String> {
        let members = self.processes.iter().filter(|process| process.zone == zone);
        let endpoint = |process: &RegionProcess| match &process.role {
            ProcessRole::Member { endpoint, .. } if !endpoint.is_empty() => Some(endpoint.clone()),
            _ => None,
        };
        members.filter_map(endpoint).collect()
    }
}

//! The decisions of `ashlar standby`: of several hosts, one holds some volumes and runs a command (docs/use/regional.md).
//!
//! Whoever attaches the first volume without force has won, and fences the others. Timers only decide when a host tries.
//! It does no I/O and reads no clock: `host/src/standby.rs` does. Volumes are numbered from 0, alike on all hosts.
//!
//! [`formation`] has the decisions of a host that runs in a Kubernetes pod.

#![no_std]
extern crate alloc;

pub mod formation;
mod machine;
mod rule;
#[cfg(test)]
mod tests;

use alloc::string::String;
use alloc::vec::Vec;

pub use machine::StandbyCore;

/// What a host tells the others that it does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HostState {
    /// It would take over.
    #[default]
    Waiting,
    /// It attaches and mounts the volumes.
    Starting,
    /// It has them, and runs the command.
    Active,
    /// It has failed, and leaves the next try to others.
    Resting,
}

/// A host's report to the leader.
#[derive(Clone, Debug, Default)]
pub struct HostReport {
    /// The client name of its attachments.
    pub name: String,
    /// What it does.
    pub state: HostState,
    /// For how long one of its volumes has completed none of its requests.
    pub stuck_millis: u64,
    /// The age of the report, in the leader's answers.
    pub heard_millis_ago: u64,
    /// Why it could not take over; empty if it has passed its test.
    pub unfit: String,
}

/// The leader's answer about one volume.
#[derive(Clone, Debug, Default)]
pub struct GroupReport {
    /// Those that it has heard.
    pub hosts: Vec<HostReport>,
    /// The target of a switchover that is under way, or empty.
    pub switch_to: String,
    /// For how long this leader has heard some of them without a break.
    pub watched_millis: u64,
    /// The client name of the volume's attachment, or empty.
    pub attached_to: String,
    /// The age of that attachment.
    pub attached_millis: u64,
    /// That of the volume.
    pub generation: u64,
}

/// What a host learns. The first four may come at any time and cause no action; the others are results of actions.
#[derive(Debug)]
pub enum StandbyInput {
    /// The standby is asked to end.
    Stop,
    /// The result of a test of its key and its mounts.
    Tested(Result<(), String>),
    /// One for each volume; none if a report has failed.
    Answers(Vec<GroupReport>),
    /// A volume's daemon has answered, or there is none. One that hangs gives no input.
    Progress {
        /// Its number.
        volume: usize,
        /// Its oldest request in flight.
        oldest: Option<u64>,
        /// Its generation, if it is fenced.
        fenced: Option<u64>,
    },
    /// The pause between two checks is over.
    Waited {
        /// Whether the command has ended.
        has_ended: bool,
    },
    /// Whether all chunks take writes, as the control plane sees it.
    Served(bool),
    /// A member answers.
    Connected,
    /// The generation of the new attachment.
    Attached(u64),
    /// The generation that the volume has after the mount.
    Mounted(u64),
    /// The command runs.
    Started,
    /// Why it could not connect, attach, mount or start.
    Failed(String),
    /// The volumes are released, as far as that was possible.
    Released {
        /// Any 64 random bits.
        random: u64,
    },
}

/// What a host does, one after the other. The standby ends when none is left.
#[derive(Debug)]
pub enum StandbyAction {
    /// Pause until the next check. Gives `Waited`.
    Wait,
    /// Look at the chunks of all volumes. Gives `Served`.
    AskServed,
    /// Find a member: those that answered before may be in the lost zone. Gives `Connected`.
    Connect,
    /// Detach the first volume by force if it still has this generation.
    Fence(u64),
    /// Attach a volume. Gives `Attached`.
    Attach {
        /// Its number.
        volume: usize,
        /// Even if another host has it.
        force: bool,
    },
    /// Mount this volume, and then ask for its generation. Gives `Mounted`.
    Mount(usize),
    /// Start the command. Gives `Started`.
    Start,
    /// Send the command its stop signal.
    Signal,
    /// Kill all processes of the command.
    Kill,
    /// Unmount and detach. Gives `Released`.
    Release {
        /// In this order.
        volumes: Vec<usize>,
        /// Without first trying to flush them.
        force: bool,
    },
    /// Log this.
    Inform(String),
    /// Log this as a warning.
    Warn(String),
}

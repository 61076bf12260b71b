//! Processes that run out of file descriptors (N37): open ones keep working, but no new ones can be opened.
//!
//! - A node, member or client that dials fails at once, and retries.
//! - If it is dialled, its kernel accepts the connection, but the hello gets no reply.
//! - A member cannot open files: its process exits when its log or snapshots need one. A node's store opens all its
//!   files at start.
//! - A process that has exited cannot start until descriptors are available again.

use crate::faults::SimFault;
use crate::net::SimHost;
use crate::world::{SimEvent, World};
use ashlar_types::{NodeId, Time};
use std::collections::BTreeMap;
use std::time::Duration;

/// Hosts without descriptors, and until when.
#[derive(Debug, Default)]
pub(crate) struct Descriptors {
    gone: BTreeMap<SimHost, Time>,
}

impl World {
    /// Exhausts a process's descriptors for `length`.
    pub(crate) fn exhaust_descriptors(&mut self, host: SimHost, length: Duration) {
        let until = self.descriptors.gone.entry(host).or_default();
        *until = (*until).max(self.now + length);
        if let SimHost::Member(member) = host {
            self.control.refuse_files(member, true);
        }
        self.schedule_in(length, SimEvent::Fault(SimFault::Descriptors { host }));
    }

    /// Ends the fault, unless a later one of this kind lasts longer.
    pub(crate) fn restore_descriptors(&mut self, host: SimHost) {
        let now = self.now;
        if self.descriptors.gone.get(&host).is_none_or(|until| *until > now) {
            return;
        }
        self.descriptors.gone.remove(&host);
        match host {
            SimHost::Member(member) => self.control.refuse_files(member, false),
            SimHost::Node(node) => self.schedule_in(Duration::ZERO, SimEvent::Start { node }),
            SimHost::Client(_) => {}
        }
    }

    /// Whether a process is out of descriptors.
    pub(crate) fn has_no_descriptors(&self, host: SimHost) -> bool {
        self.descriptors.gone.contains_key(&host)
    }

    /// The same, for a process that needs one now: counts the failure.
    pub(crate) fn lacks_descriptor(&mut self, host: SimHost) -> bool {
        let lacks = self.has_no_descriptors(host);
        if lacks {
            self.tally.note("descriptors missed");
        }
        lacks
    }

    /// Whether a process is paused or out of descriptors: its kernel accepts connections, but it does not respond.
    pub(crate) fn is_mute(&mut self, host: SimHost) -> bool {
        self.is_paused(host) || self.lacks_descriptor(host)
    }

    /// Whether a node cannot start yet for lack of descriptors.
    pub(crate) fn start_waits(&mut self, node: NodeId) -> bool {
        self.lacks_descriptor(SimHost::Node(node))
    }

    /// Ends all faults of this kind.
    pub(crate) fn restore_all_descriptors(&mut self) {
        let hosts: Vec<SimHost> = self.descriptors.gone.keys().copied().collect();
        for host in hosts {
            self.descriptors.gone.insert(host, self.now);
            self.restore_descriptors(host);
        }
    }
}

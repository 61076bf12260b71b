//! Paused processes (SIGSTOP), which continue as if nothing had happened.
//!
//! A paused process handles nothing: frames wait in the kernel, and timers and disk completions come due. When it
//! continues, it gets all of that at once, in order. Only its tick may come first: a real process's timer fires at its
//! first wake-up, before the sockets are read. The kernel keeps working: ports accept connections, and connections stay
//! up.

use crate::net::SimHost;
use crate::node::SimNode;
use crate::world::{SimEvent, World};
use ashlar_env::rng::Rng;
use ashlar_types::NodeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// Retry interval for actions that need a paused process.
pub(crate) const LOOK_AGAIN: Duration = Duration::from_millis(40);

/// Longest pause of each class: shorter and longer than a beat, a lease, a heartbeat's timeout, and the timeout
/// of every connection.
const CLASSES_MAX_MILLIS: [u64; 5] = [100, 500, 1_500, 3_000, 6_000];
/// The shortest pause.
const SHORTEST_MILLIS: u64 = 10;

#[derive(Debug)]
struct Paused {
    number: u64,
    waiting: Vec<SimEvent>,
}

/// Paused hosts.
#[derive(Debug, Default)]
pub(crate) struct Pauses {
    hosts: BTreeMap<SimHost, Paused>,
    count: u64,
}

impl Pauses {
    pub(crate) fn holds(&self, host: SimHost) -> bool {
        self.hosts.contains_key(&host)
    }

    /// The process has exited: drops the events queued for it.
    pub(crate) fn forget(&mut self, host: SimHost) {
        self.hosts.remove(&host);
    }
}

impl World {
    pub(crate) fn is_paused(&self, host: SimHost) -> bool {
        self.pauses.holds(host)
    }

    /// Draws the length of a pause: each class is equally likely.
    pub(crate) fn draw_pause(&mut self) -> Duration {
        let class = self.fault_rng.below(CLASSES_MAX_MILLIS.len() as u64);
        let longest = usize::try_from(class).ok().and_then(|at| CLASSES_MAX_MILLIS.get(at));
        let span = longest.copied().unwrap_or(SHORTEST_MILLIS) - SHORTEST_MILLIS;
        Duration::from_millis(SHORTEST_MILLIS + self.fault_rng.below(span + 1))
    }

    /// Queues an event for a paused host. A frame that has arrived waits in the kernel, even if its connection ends
    /// meanwhile.
    pub(crate) fn keep_for(&mut self, host: SimHost, event: SimEvent) {
        let event = match event {
            SimEvent::Deliver { wire, connection, message } => {
                if !self.net.delivers(wire, connection) {
                    return;
                }
                SimEvent::Arrived { wire, connection, message }
            }
            other => other,
        };
        if let Some(paused) = self.pauses.hosts.get_mut(&host) {
            paused.waiting.push(event);
            self.tally.note("events that waited for a paused process");
        }
    }

    /// Pauses a host for the given time. A pause in progress is extended if it would end earlier.
    pub(crate) fn pause(&mut self, host: SimHost, length: Duration) {
        self.hold(host, length);
        self.schedule_ping_timeouts(host);
    }

    /// The same, but other threads of the process still answer pings.
    pub(crate) fn hold(&mut self, host: SimHost, length: Duration) {
        self.pauses.count += 1;
        let number = self.pauses.count;
        let paused = self.pauses.hosts.entry(host);
        paused.or_insert(Paused { number, waiting: Vec::new() }).number = number;
        self.schedule_in(length, SimEvent::Resume { host, number });
    }

    /// Resumes a host, unless a later pause lasts longer.
    pub(crate) fn resume(&mut self, host: SimHost, number: u64) {
        if self.pauses.hosts.get(&host).is_some_and(|paused| paused.number == number) {
            self.wake(host);
        }
    }

    /// Handles all queued events.
    fn wake(&mut self, host: SimHost) {
        let Some(paused) = self.pauses.hosts.remove(&host) else { return };
        let mut waiting = paused.waiting;
        if self.fault_rng.chance(1, 2)
            && let Some(at) = waiting.iter().position(SimEvent::is_tick)
        {
            let tick = waiting.remove(at);
            waiting.insert(0, tick);
        }
        for event in waiting {
            self.execute(event);
        }
    }

    /// Whether a node's data core is stalled, while its beats continue.
    pub(crate) fn is_core_stalled(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(SimNode::is_stalled)
    }

    /// Resumes a data core, unless a later stall lasts longer: it handles the queued inputs.
    pub(crate) fn resume_core(&mut self, id: NodeId) {
        let now = self.now;
        let Some(node) = self.nodes.get_mut(&id) else { return };
        let waited = node.resume(now);
        self.tally.add_to("inputs that waited for a stalled core", waited.len() as u64);
        for input in waited {
            self.input(id, input);
        }
    }

    /// Resumes all data cores.
    pub(crate) fn resume_all_cores(&mut self) {
        let all: Vec<NodeId> = self.nodes.keys().copied().collect();
        for id in all {
            let now = self.now;
            self.nodes.get_mut(&id).into_iter().for_each(|node| node.stall_ends(now));
            self.resume_core(id);
        }
    }

    /// Resumes all hosts.
    pub(crate) fn wake_all(&mut self) {
        let hosts: Vec<SimHost> = self.pauses.hosts.keys().copied().collect();
        for host in hosts {
            self.wake(host);
        }
    }
}

//! What becomes of a zone whose protections are off, and counts of what they are for.
//!
//! The search budget, the headroom and the backoff are parts of Ashlar: the zone's members and nodes are told to go
//! without (`control.rs`, `region/april.rs`, `april.rs`). The race when requests are closed is not: one task owns all
//! state of a node. Without that protection the simulator itself lets nodes crash. In all other runs everything is on
//! but the headroom (`control/member.rs`), and nothing is drawn.

use crate::april::Protections;
use crate::faults::SimFault;
use crate::net::SimHost;
use crate::world::{SimEvent, World};
use ashlar_env::rng::Rng;
use ashlar_types::NodeId;
use ashlar_types::message::cluster::{ControlDown, Order, SearchBudget};
use std::time::Duration;

/// A budget that no node ever uses up.
const NO_BUDGET: SearchBudget = SearchBudget::of_all(1_000_000);

/// Of so many connections that break, one takes its node with it: "a very low probability", as AWS wrote.
const CRASH_PER_CONNECTION: u64 = 1_000;
/// The same of searches. A request for replication ends with its answer, and there are many more of them.
const CRASH_PER_SEARCH: u64 = 50_000;
/// How long a node is away that has crashed.
const CRASHED_FOR: Duration = Duration::from_secs(30);

/// Protections of a zone, and what is counted there.
#[derive(Debug)]
pub(crate) struct AprilZone {
    pub(crate) protections: Protections,
    /// Searches for new replicas.
    pub(crate) searches: u64,
    /// Bytes sent to make replicas.
    pub(crate) copied_bytes: u64,
    /// Nodes that crashed when they closed something.
    pub(crate) crashes: u64,
    /// Members that ended by themselves. Nothing in this outage is a reason for that.
    pub(crate) failed_members: u64,
    /// The nodes that lose their networks.
    pub(super) struck: Vec<SimHost>,
}

impl AprilZone {
    pub(crate) const fn new(protections: Protections) -> Self {
        Self {
            protections,
            searches: 0,
            copied_bytes: 0,
            crashes: 0,
            failed_members: 0,
            struck: Vec::new(),
        }
    }

    /// An order as a node gets it.
    pub(crate) fn pass_on(&self, order: Order) -> Order {
        if self.protections.search_budget || !matches!(order.message, ControlDown::Search(_)) {
            return order;
        }
        Order { message: ControlDown::Search(NO_BUDGET), ..order }
    }
}

impl World {
    /// A primary searches for a new replica.
    pub(crate) fn note_search(&mut self, node: NodeId) {
        self.april.searches += 1;
        self.may_crash(node, CRASH_PER_SEARCH);
    }

    /// A node closes a connection to a peer, with all requests that were on it.
    pub(crate) fn note_closed(&mut self, node: NodeId) {
        self.may_crash(node, CRASH_PER_CONNECTION);
    }

    fn may_crash(&mut self, node: NodeId, one_in: u64) {
        if self.april.protections.safe_close || !self.fault_rng.chance(1, one_in) {
            return;
        }
        self.april.crashes += 1;
        let crash = SimFault::Crash { node, away: CRASHED_FOR };
        self.schedule_in(Duration::ZERO, SimEvent::Fault(crash));
    }
}

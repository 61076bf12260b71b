//! Behaviour of a zone with protections off, and the related counters.
//!
//! The search budget, headroom and backoff are Ashlar features, which are disabled in the zone's members and nodes
//! (`control.rs`, `region/april.rs`, `april.rs`). The race on closing requests does not exist in Ashlar, where one thread
//! owns all state of a node, so with that protection off the simulator itself crashes nodes. All other runs enable
//! everything except the headroom (`control/member.rs`), and draw no random numbers here.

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

/// One in this many broken connections crashes its node: "a very low probability", as AWS wrote.
const CRASH_PER_CONNECTION: u64 = 1_000;
/// Likewise for searches. A replication request is closed by its reply, and they are far more frequent.
const CRASH_PER_SEARCH: u64 = 50_000;
/// Downtime of a crashed node.
const CRASHED_FOR: Duration = Duration::from_secs(30);

/// A zone's protections and counters.
#[derive(Debug)]
pub(crate) struct AprilZone {
    pub(crate) protections: Protections,
    /// Searches for new replicas.
    pub(crate) searches: u64,
    /// Bytes sent to rebuild replicas.
    pub(crate) copied_bytes: u64,
    /// Nodes that crashed while closing a connection or request.
    pub(crate) crashes: u64,
    /// Members that exited on their own. Nothing in this outage should cause that.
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

    /// The order as delivered to a node.
    pub(crate) fn pass_on(&self, order: Order) -> Order {
        let ControlDown::Search(budget) = order.message else { return order };
        // An operator's limit stays: AWS built one during the outage.
        if self.protections.search_budget || budget.most_per_second.is_some() {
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

//! What AWS's operators did after the networks were back, in the same order (`April::operators`).
//!
//! Ashlar needs none of it to recover. These steps show that it survives them, and that they rescue a zone without
//! protections.

use crate::april::April;
use crate::faults::{SimFault, both_ways};
use crate::net::SimHost;
use crate::node::SimNode;
use crate::operator::limit::LimitRequest;
use crate::scenario::StepTarget;
use crate::world::{SimEvent, World};
use ashlar_controlplane_core::state::NODES_MAX;
use ashlar_types::NodeId;
use ashlar_types::message::data::Network;
use std::time::Duration;

/// Seconds after healing at which the control plane is cut off from its nodes and from the other zones.
const CONTROL_CUT: u64 = 10;
/// It returns, and gets the backlog of changes. Searches are stopped.
const CONTROL_BACK: u64 = 40;
/// New nodes join, and only they get new replicas.
const NEW_CAPACITY: u64 = 100;
/// All limits are lifted.
const LIMITS_LIFTED: u64 = 160;
/// The zone is watched until then at least.
pub(super) const WATCHED: u64 = 240;

/// One new node joins for this many that the zone has.
const NEW_ONE_IN: usize = 5;

/// The steps by name, in seconds after healing.
pub(super) const STEPS: [(u64, &str); 4] = [
    (CONTROL_CUT, "control cut"),
    (CONTROL_BACK, "backlog, searches stopped"),
    (NEW_CAPACITY, "new nodes"),
    (LIMITS_LIFTED, "limits lifted"),
];

impl World {
    /// Executes the step that is due this many seconds after healing.
    pub(super) fn operate_in_april(&mut self, april: April, after_healing: u64) {
        match after_healing {
            CONTROL_CUT => {
                self.cut_control_traffic(Duration::from_secs(CONTROL_BACK - CONTROL_CUT))
            }
            CONTROL_BACK => self.begin_limit(LimitRequest::Searches(0)),
            NEW_CAPACITY => {
                self.begin_limit(LimitRequest::CloseNodes);
                let nodes = self.nodes.len();
                for _ in 0..(nodes / NEW_ONE_IN).min(NODES_MAX.saturating_sub(nodes)) {
                    self.add_empty_node(april);
                }
            }
            LIMITS_LIFTED => self.begin_limit(LimitRequest::None),
            _nothing_new => {}
        }
    }

    fn cut_control_traffic(&mut self, length: Duration) {
        let nodes: Vec<SimHost> = self.aim(StepTarget::Nodes, 0);
        let of_member =
            |member| nodes.iter().flat_map(move |node| both_ways(member, *node, Network::Primary));
        let wires = self.aim(StepTarget::Members, 0).into_iter().flat_map(of_member).collect();
        self.inject(SimFault::Cut { wires, length });
        self.inject(SimFault::CutOff { length });
    }

    /// Adds a node that no other has dialled yet. One that existed from the start would count as down until now.
    fn add_empty_node(&mut self, april: April) {
        let Some((last, known)) = self.nodes.last_key_value() else { return };
        let (new, zone) = (NodeId(last.0 + 1), known.identity.zone);
        let running = self.nodes.iter().filter(|(_, node)| node.is_up());
        let running: Vec<(NodeId, u64)> = running.map(|(id, node)| (*id, node.life)).collect();
        let node = SimNode::new(zone, new, april.timing(), self.stores_each, &mut self.rng);
        self.nodes.insert(new, node);
        self.join(new);
        for (from, life) in running {
            for network in [Network::Primary, Network::Replication] {
                self.schedule_in(Duration::ZERO, SimEvent::Dial { from, to: new, network, life });
            }
        }
    }
}

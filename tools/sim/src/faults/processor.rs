//! Processor time: every input of a node or member costs some, and a process that has used more than it gets is paused
//! until it has caught up, as under a CPU quota.

use crate::net::SimHost;
use crate::world::World;
use ashlar_controlplane::member::MemberInput;
use ashlar_node_core::NodeInput;
use ashlar_types::Time;
use ashlar_types::message::cluster::{ControlDown, ControlUp, Order};
use std::collections::BTreeMap;
use std::time::Duration;

/// How far a process may run ahead: the default period of a cgroup.
const PERIOD: Duration = Duration::from_millis(100);
/// Costs in microseconds, roughly those of a release build. A call's is per unit of its cost, in a zone of 10,000 volumes.
const INPUT_MICROS: usize = 5;
const CONFIG_MICROS: usize = 100;
const CALL_MICROS: usize = 250;

/// The processor of one host.
#[derive(Debug, Default)]
struct SimProcessor {
    busy_until: Time,
    /// Everything costs this many times as much, until then.
    starved: (u32, Time),
    /// How long it has waited since its last heartbeat.
    waited: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct SimProcessors(BTreeMap<SimHost, SimProcessor>);

pub(crate) fn node_micros(input: &NodeInput) -> usize {
    match input {
        NodeInput::Control(Order { message: ControlDown::Configs(configs), .. }) => {
            CONFIG_MICROS * configs.len()
        }
        // A few for each hundred beats.
        NodeInput::Marks { .. } | NodeInput::KnownPeers(_) => 0,
        _other => INPUT_MICROS,
    }
}

pub(crate) fn member_micros(input: &MemberInput) -> usize {
    match input {
        MemberInput::Call { caller, request, deadline, .. } => {
            CALL_MICROS * request.ticket(caller.clone(), *deadline).cost as usize
        }
        MemberInput::NodeSaid { message: ControlUp::Replicas(reports), .. } => {
            INPUT_MICROS + reports.len()
        }
        _other => INPUT_MICROS,
    }
}

impl World {
    pub(crate) fn starve(&mut self, host: SimHost, factor: u32, length: Duration) {
        self.processors.0.entry(host).or_default().starved = (factor, self.now + length);
    }

    /// What a node's heartbeat says, as in `node/src/task/starvation.rs`.
    pub(crate) fn has_starved(&mut self, node: ashlar_types::NodeId) -> bool {
        let processor = self.processors.0.entry(SimHost::Node(node)).or_default();
        core::mem::take(&mut processor.waited) >= Duration::from_millis(500)
    }

    /// Accounts for an input that a running process handles now.
    pub(crate) fn spend(&mut self, host: SimHost, micros: usize) {
        let processor = self.processors.0.entry(host).or_default();
        let factor = if self.now < processor.starved.1 { processor.starved.0 } else { 1 };
        processor.busy_until =
            processor.busy_until.max(self.now) + Duration::from_micros(micros as u64) * factor;
        let ahead = processor.busy_until.since(self.now);
        if ahead > PERIOD && !self.is_paused(host) {
            self.tally.note("waits for a processor");
            self.processors.0.entry(host).or_default().waited += ahead;
            self.hold(host, ahead);
        }
    }
}

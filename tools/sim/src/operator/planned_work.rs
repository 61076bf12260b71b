//! An operator changes the number of the first volume's replicas and their class, and puts nodes into maintenance.

use crate::faults::SimFault;
use crate::faults::kinds::FaultKind;
use crate::setup::DEMO;
use crate::world::{SimEvent, World};
use ashlar_controlplane::member::Request;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_proto::v1;
use std::time::Duration;

const STEPS: u32 = 4;
/// A volume whose writes need one replica may lose them to these.
const LOSE_A_REPLICA: [FaultKind; 5] = [
    FaultKind::NewDisk,
    FaultKind::BadDisk,
    FaultKind::Salvage,
    FaultKind::Restore,
    FaultKind::FailSync,
];

impl World {
    pub(crate) fn schedule_planned_work(&mut self, seed: u64, storm: Duration) {
        if !self.swarm.kinds.contains(FaultKind::PlannedWork) {
            return;
        }
        let mut rng = SeededRng::stream(seed, "planned work");
        let fewest =
            if LOSE_A_REPLICA.iter().any(|kind| self.swarm.kinds.contains(*kind)) { 3 } else { 1 };
        for step in 0..STEPS {
            let mut draw = |least: u64, most: u64| {
                u32::try_from(least + rng.below(most + 1 - least)).unwrap_or(1)
            };
            let (copies, node) = (draw(fewest, 4), draw(1, self.nodes.len() as u64));
            self.schedule_in(
                storm / STEPS * step,
                SimEvent::Fault(SimFault::PlannedWork { copies, node, length: storm / STEPS }),
            );
            self.tally.count_injection(FaultKind::PlannedWork.name());
        }
    }

    /// The calls are not repeated if they fail.
    pub(crate) fn tend(&mut self, copies: u32, node: u32, length: Duration) {
        let token = |call: &str| format!("{call}-{}", self.now.as_nanos());
        let modify = v1::ModifyVolumeRequest {
            volume: DEMO.into(),
            copies: Some(copies),
            drive_class: self.class_label(ashlar_types::NodeId(node)),
            client_token: token("copies"),
            ..Default::default()
        };
        let maintenance = Some(v1::Maintenance {
            left_millis: u64::try_from(length.as_millis()).unwrap_or(0),
            ..Default::default()
        });
        let rest = v1::SetMaintenanceRequest {
            node,
            maintenance,
            force: true,
            client_token: token("maintenance"),
            ..Default::default()
        };
        self.control.find_leader();
        self.call(Request::ModifyVolume(modify));
        self.call(Request::SetMaintenance(rest));
    }
}

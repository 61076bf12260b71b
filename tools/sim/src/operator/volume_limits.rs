//! An operator limits the first volume. Also measures how well the limit holds.

use crate::client::attached::FIRST;
use crate::faults::SimFault;
use crate::faults::kinds::FaultKind;
use crate::setup::DEMO;
use crate::world::{SimEvent, World};
use ashlar_controlplane::member::Request;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_proto::v1;
use ashlar_types::{Time, VolumeId};
use std::collections::VecDeque;
use std::time::Duration;

/// The time over which the rate is measured.
const SPAN: Duration = Duration::from_secs(10);

/// What the first volume was served since it got limits.
#[derive(Debug, Default)]
pub(crate) struct LimitedRate {
    calls: u64,
    served: VecDeque<Time>,
}

impl World {
    /// Draws a few changes. The last limit stays, so the zone has to recover under it.
    pub(crate) fn schedule_volume_limits(&mut self, seed: u64, storm: Duration) {
        if !self.swarm.kinds.contains(FaultKind::LimitVolume) {
            return;
        }
        let mut rng = SeededRng::stream(seed, "volume limits");
        for third in 0..3 {
            let (iops, bytes_per_second) = (rng.below(5) * 100, rng.below(3) * (16 << 20));
            self.schedule_in(
                storm / 3 * third,
                SimEvent::Fault(SimFault::LimitVolume { iops, bytes_per_second }),
            );
            self.tally.count_injection(FaultKind::LimitVolume.name());
        }
    }

    /// The call is not repeated if it fails.
    pub(crate) fn limit_volume(&mut self, iops: u64, bytes_per_second: u64) {
        self.limited.calls += 1;
        self.control.find_leader();
        self.call(Request::ModifyVolume(v1::ModifyVolumeRequest {
            volume: DEMO.into(),
            iops: Some(iops),
            bytes_per_second: Some(bytes_per_second),
            client_token: format!("modify-{}", self.limited.calls),
            ..Default::default()
        }));
    }

    pub(crate) fn note_served_under_limit(&mut self, volume: VolumeId) {
        if self.limited.calls == 0 || volume != self.clients[FIRST].volume {
            return;
        }
        let served = &mut self.limited.served;
        served.push_back(self.now);
        while served.pop_front_if(|at| self.now.since(*at) >= SPAN).is_some() {}
        self.tally.measure("most requests in 10 s under a limit", served.len() as u64);
    }
}

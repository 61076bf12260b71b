//! A noisy neighbour. In another zone it shares only cores and disk with the run's load, which is the baseline.

use std::time::{Duration, Instant};

use ashlar_bench::{Pattern, Workload};
use ashlar_client::Volume;

use crate::load::context::{END_WITHIN, ScenarioRun};
use crate::load::workload::VOLUME_BYTES;
use crate::region::api::{ZoneApi, client};
use crate::region::faults::blocking;
use crate::verdict::overload::NoisyTurn;

const WORKLOAD: Workload = Workload {
    pattern: Pattern::Random,
    read_percent: 0,
    block_bytes: 1 << 20,
    depth: 64,
    flush: false,
    duration: Duration::from_secs(4),
    span_bytes: VOLUME_BYTES,
    seed: 1,
};

/// The neighbour's volume in one zone.
#[derive(Clone, Debug)]
pub(super) struct NoisyVolume {
    pub(super) zone: String,
    shares_nodes: bool,
    endpoints: Vec<String>,
    id: String,
}

impl NoisyVolume {
    pub(super) async fn create(run: &ScenarioRun<'_>, zone: String) -> anyhow::Result<Self> {
        let (endpoints, name) =
            (run.place.region.endpoints(&zone), format!("{}-noisy-{zone}", run.place.volume));
        let id =
            run.create(&mut ZoneApi::new(&zone, endpoints.clone())?, &name, VOLUME_BYTES).await?;
        Ok(Self { shares_nodes: zone == run.place.zone, zone, endpoints, id })
    }

    /// Writes for one turn, on a thread of its own, so that it does not delay the run's load in this process.
    pub(super) async fn write(self) -> anyhow::Result<NoisyTurn> {
        let turn = async move {
            let volume = Volume::attach(&self.endpoints, &self.id, client(false)).await?;
            let began = Instant::now();
            let report =
                tokio::time::timeout(END_WITHIN, ashlar_bench::run(&volume, &WORKLOAD)).await??;
            volume.detach(END_WITHIN).await?;
            Ok(NoisyTurn {
                period: began..began + report.elapsed,
                shares_nodes: self.shares_nodes,
                mib_per_second: report.mib_per_second,
            })
        };
        blocking(|| {
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(turn)
        })
        .await
    }
}

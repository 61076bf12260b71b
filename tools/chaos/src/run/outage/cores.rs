//! Gives the affected zone and its neighbour different cores, as hosts of their own would have.

use nix::unistd::Pid;

use crate::load::context::RunTarget;
use crate::region::backends::{Capabilities, RegionProcess, cpu};
use crate::region::faults::{CoreHalf, Fault, FaultGuard, ProcessFault, blocking};

/// The cores of the neighbour, and of the thread that measures it.
pub(super) const OF_NEIGHBOUR: CoreHalf = CoreHalf::Upper;

/// The separation; it ends when this is dropped.
#[derive(Debug)]
pub(super) struct SeparateCores {
    _confined: Vec<FaultGuard>,
}

impl SeparateCores {
    /// All other zones get the other half, and so does this process with its floods and tools.
    pub(super) async fn begin(place: &RunTarget<'_>, neighbour: String) -> anyhow::Result<Self> {
        let (region, faults) = (place.region.clone(), place.faults.clone());
        blocking(move || {
            region.check(&neighbour, Capabilities::Access)?;
            let confine = |process: &RegionProcess| {
                let half = if process.zone == neighbour { OF_NEIGHBOUR } else { CoreHalf::Lower };
                let guard = faults.inject(ProcessFault {
                    process: process.name.clone(),
                    fault: Fault::Cores(half),
                })?;
                guard.verify().map(|()| guard)
            };
            let cores = Self {
                _confined: region.processes.iter().map(confine).collect::<anyhow::Result<_>>()?,
            };
            cpu::confine(Pid::this(), Some(CoreHalf::Lower)).map(|()| cores)
        })
        .await
    }
}

impl Drop for SeparateCores {
    fn drop(&mut self) {
        if let Err(error) = cpu::confine(Pid::this(), None) {
            tracing::warn!("this process keeps only half of the cores: {error:#}");
        }
    }
}

//! Fake processes for tests.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::bail;

use super::{Backend, Capabilities};
use crate::history::record::SharedRecord;
use crate::region::faults::{Fault, ProcessFault};

/// Processes of any name, which run unless they have a fault.
#[derive(Debug)]
pub(crate) struct FakeBackend {
    refuses: bool,
    /// How long each injection takes.
    pause: Duration,
    /// It runs whatever its faults, and a pause never takes effect.
    is_immune: bool,
    /// A paused load that resumes while a fault is injected.
    pub(crate) load: SharedRecord,
    hurt: Mutex<BTreeSet<String>>,
}

impl FakeBackend {
    /// With `refuses`, every injection fails halfway.
    pub(crate) fn new(refuses: bool) -> Self {
        Self {
            refuses,
            pause: Duration::ZERO,
            is_immune: false,
            load: SharedRecord::default(),
            hurt: Mutex::default(),
        }
    }

    /// Makes each injection take this long.
    pub(crate) fn with_pause(self, pause: Duration) -> Self {
        Self { pause, ..self }
    }

    /// Makes pauses have no effect.
    pub(crate) fn immune_to_pauses(self) -> Self {
        Self { is_immune: true, ..self }
    }

    fn hurt(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.hurt.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether no process has a fault.
    pub(crate) fn is_whole(&self) -> bool {
        self.hurt().is_empty()
    }
}

impl Backend for FakeBackend {
    fn runs(&self, process: &str) -> anyhow::Result<bool> {
        Ok(self.is_immune || !self.hurt().contains(process))
    }

    fn crashes(&self, _process: &str) -> anyhow::Result<u64> {
        Ok(0)
    }

    fn inject(&self, injury: &ProcessFault) -> anyhow::Result<()> {
        std::thread::sleep(self.pause);
        self.load.begin(0, 0, 1, true);
        self.hurt().insert(injury.process.clone());
        if self.refuses { bail!("half done") } else { Ok(()) }
    }

    fn has_taken_effect(&self, injury: &ProcessFault) -> anyhow::Result<bool> {
        let is_ignored = self.is_immune && injury.fault == Fault::Pause;
        Ok(!is_ignored && self.hurt().contains(&injury.process))
    }

    fn heal(&self, injury: &ProcessFault) -> anyhow::Result<()> {
        self.hurt().remove(&injury.process);
        Ok(())
    }

    fn check(&self, _process: &str, _equipment: Capabilities) -> anyhow::Result<()> {
        Ok(())
    }
}

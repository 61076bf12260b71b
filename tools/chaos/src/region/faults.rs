//! Faults of single processes: each is injected, verified and healed, and also heals on drop.
//!
//! The backend implements the faults. This module ensures that every fault is recorded before it is injected
//! (`undo.rs`), and that none outlives its run. Everything here blocks, so tasks call it on blocking threads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};

use crate::region::backends::{Backend, ProcessRole, RegionProcess};
use crate::region::undo::UndoFile;

mod jump;
mod kinds;

pub use jump::ClockJump;
pub use kinds::{
    CoreHalf, Direction, DiskFault, Fault, FaultNetwork, OperatorLimit, Packets, ProcessFault,
    Resource,
};

/// Time allowed for a fault to take effect: a graceful stop in a container may take 20 s.
const TAKES_EFFECT_WITHIN: Duration = Duration::from_secs(30);

/// Time allowed for traffic to reach a rate limit.
const RATE_REACHED_WITHIN: Duration = Duration::from_secs(10);

/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Runs blocking work on a separate thread.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    match tokio::task::spawn_blocking(work).await {
        Ok(outcome) => outcome,
        Err(error) => Err(error.into()),
    }
}

/// All faults of a run.
#[derive(Debug)]
pub struct Faults {
    backend: Arc<dyn Backend>,
    state: Mutex<FaultsState>,
}

#[derive(Debug)]
struct FaultsState {
    undo: UndoFile,
    /// Injected and not healed.
    open: BTreeMap<u64, ProcessFault>,
    /// The different faults that each process has had.
    injected: BTreeMap<String, Vec<Fault>>,
    /// The run is ending: no more faults are injected.
    closed: bool,
}

impl Faults {
    /// Injects through `backend`. `left` is what an earlier run has left.
    #[must_use]
    pub fn new(
        backend: Arc<dyn Backend>,
        undo: UndoFile,
        left: BTreeMap<u64, ProcessFault>,
    ) -> Arc<Self> {
        let state =
            Mutex::new(FaultsState { undo, open: left, injected: BTreeMap::new(), closed: false });
        Arc::new(Self { backend, state })
    }

    fn state(&self) -> MutexGuard<'_, FaultsState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the record of what is to be undone, for things other than faults.
    ///
    /// # Errors
    /// Those of `change`.
    pub fn record<T>(
        &self,
        change: impl FnOnce(&mut UndoFile) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        change(&mut self.state().undo)
    }

    /// Whether the process is running.
    ///
    /// # Errors
    /// If the backend cannot tell.
    pub fn runs(&self, process: &str) -> anyhow::Result<bool> {
        self.backend.runs(process)
    }

    /// Whether a process has a fault of some kind now.
    pub(crate) fn has(&self, process: &str, is_meant: impl Fn(Fault) -> bool) -> bool {
        self.state().open.values().any(|open| open.process == process && is_meant(open.fault))
    }

    /// Whether a fault of this run explains a crash of the process.
    pub(crate) fn may_have_crashed(&self, process: &RegionProcess) -> bool {
        let is_member = matches!(process.role, ProcessRole::Member { .. });
        let state = self.state();
        let mut injected = state.injected.get(&process.name).into_iter().flatten();
        injected.any(|fault| fault.may_crash_process(is_member))
    }

    /// Injects a fault into a running process.
    ///
    /// # Errors
    /// If the process is not running or already has this fault, or if the injection fails; a partial injection is
    /// healed.
    pub fn inject(self: &Arc<Self>, injury: ProcessFault) -> anyhow::Result<FaultGuard> {
        // Hold the lock throughout, so that `heal_all` waits for the injection.
        let mut state = self.state();
        if state.closed {
            bail!("the run is ending");
        }
        if state.open.values().any(|open| open.is_like(&injury)) {
            bail!("it already has this fault");
        }
        let is_paused =
            |open: &ProcessFault| open.process == injury.process && open.fault == Fault::Pause;
        if state.open.values().any(is_paused) {
            ensure!(!injury.fault.stops_process(), "it is paused, and cannot stop gracefully");
        } else if !self.backend.runs(&injury.process)? {
            bail!("it was not running");
        }
        let injury = self.backend.complete(injury)?;
        let id = state.undo.fault(&injury)?;
        state.open.insert(id, injury.clone());
        let injected = state.injected.entry(injury.process.clone()).or_default();
        if !injected.contains(&injury.fault) {
            injected.push(injury.fault);
        }
        let outcome = self.backend.inject(&injury);
        drop(state);
        let injected = FaultGuard { faults: self.clone(), id, injury };
        // If it failed, the guard heals.
        outcome.with_context(|| injected.injury.to_string())?;
        Ok(injected)
    }

    /// Pauses those of the processes that run, all at the same moment.
    pub(crate) fn freeze(
        self: &Arc<Self>,
        processes: BTreeSet<String>,
    ) -> anyhow::Result<Vec<FaultGuard>> {
        // Declared before the lock, which a guard needs when it is dropped.
        let (mut guards, mut pauses) = (Vec::new(), Vec::new());
        let mut state = self.state();
        ensure!(!state.closed, "the run is ending");
        for process in processes {
            if self.backend.runs(&process)? {
                let injury = ProcessFault { process, fault: Fault::Pause };
                let id = state.undo.fault(&injury)?;
                state.open.insert(id, injury.clone());
                pauses.push(injury.clone());
                guards.push(FaultGuard { faults: self.clone(), id, injury });
            }
        }
        self.backend.pause_all(&pauses)?;
        Ok(guards)
    }

    /// Whether a fault has taken effect.
    fn has_taken_effect(&self, id: u64, injury: &ProcessFault) -> anyhow::Result<bool> {
        // Hold the lock throughout: verifying may inject too, e.g. refill a disk that has free space again.
        let state = self.state();
        ensure!(state.open.contains_key(&id), "`{injury}` has ended");
        self.backend.has_taken_effect(injury)
    }

    /// Heals one fault; does nothing if it is healed.
    fn heal(&self, id: u64) -> anyhow::Result<()> {
        let mut state = self.state();
        let Some(injury) = state.open.get(&id) else { return Ok(()) };
        self.backend.heal(injury).with_context(|| format!("heal after `{injury}`"))?;
        state.open.remove(&id);
        state.undo.healed(id)
    }

    /// Heals everything, and rejects new faults.
    ///
    /// # Errors
    /// If something could not be healed; the rest is.
    pub fn heal_all(&self) -> anyhow::Result<()> {
        let open: Vec<u64> = {
            let mut state = self.state();
            state.closed = true;
            let mut open: Vec<_> = state.open.iter().collect();
            // An operator's limit can be cleared only once the control plane is back.
            open.sort_by_key(|(_, injury)| matches!(injury.fault, Fault::Operator(_)));
            open.into_iter().map(|(id, _)| *id).collect()
        };
        let mut outcome = Ok(());
        for id in open {
            outcome = outcome.and(self.heal(id));
        }
        outcome
    }
}

impl Drop for Faults {
    fn drop(&mut self) {
        if let Err(error) = self.heal_all() {
            tracing::error!("a fault was not healed; retry with `ashlar chaos clean`: {error:#}");
        }
    }
}

/// An injected fault; heals when it is dropped, or for an operator's limit, when the last fault of its run is.
#[derive(Debug)]
pub struct FaultGuard {
    faults: Arc<Faults>,
    id: u64,
    injury: ProcessFault,
}

impl FaultGuard {
    /// Waits until the fault has taken effect: the process is gone, suspended or disconnected, a packet was dropped or
    /// delayed, or its disk does not accept a write.
    ///
    /// # Errors
    /// On timeout, if the fault is healed meanwhile, or if the backend cannot tell.
    pub fn verify(&self) -> anyhow::Result<()> {
        let (within, why) = match self.injury.fault {
            Fault::Rate { .. } => (RATE_REACHED_WITHIN, ": the traffic stayed below the limit"),
            _ => (TAKES_EFFECT_WITHIN, ""),
        };
        let deadline = Instant::now() + within;
        while !self.faults.has_taken_effect(self.id, &self.injury)? {
            if Instant::now() >= deadline {
                bail!("`{}` had no effect within {} s{why}", self.injury, within.as_secs());
            }
            std::thread::sleep(CHECK_INTERVAL);
        }
        Ok(())
    }

    /// Heals the fault.
    ///
    /// # Errors
    /// If that fails. It is retried when the run ends.
    pub fn heal(self) -> anyhow::Result<()> {
        self.faults.heal(self.id)
    }
}

impl Drop for FaultGuard {
    fn drop(&mut self) {
        // It needs the control plane, whose faults may be dropped later. `heal_all` knows the order.
        if matches!(self.injury.fault, Fault::Operator(_)) {
            return;
        }
        if let Err(error) = self.faults.heal(self.id) {
            tracing::warn!("{error:#}; retrying at the end");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::region::backends::fake::FakeBackend;
    use crate::region::undo::tests::open_again;

    fn kill(process: &str) -> ProcessFault {
        ProcessFault { process: process.to_owned(), fault: Fault::Kill }
    }

    #[test]
    fn a_process_has_each_fault_once_and_the_first_one_lasts() {
        let folder = tempfile::tempdir().unwrap();
        let (undo, _) = UndoFile::open(&folder.path().join("undo")).unwrap().unwrap();
        let fake = Arc::new(FakeBackend::new(false));
        let faults = Faults::new(fake.clone(), undo, BTreeMap::new());
        let first = faults.inject(kill("node-1")).unwrap();
        let again = ProcessFault { fault: Fault::Stop, ..kill("node-1") };
        let error = faults.inject(again.clone()).unwrap_err();
        assert_eq!(error.to_string(), "it already has this fault");
        assert!(!fake.is_whole(), "the first one has ended");
        let other = ProcessFault { fault: Fault::Pause, ..kill("node-1") };
        assert_eq!(faults.inject(other).unwrap_err().to_string(), "it was not running");
        first.heal().unwrap();
        faults.inject(again).unwrap().heal().unwrap();
    }

    #[test]
    fn frozen_processes_can_be_killed_and_a_failed_freeze_is_undone() {
        for refuses in [false, true] {
            let (folder, fake) =
                (tempfile::tempdir().unwrap(), Arc::new(FakeBackend::new(refuses)));
            let faults = Faults::new(
                fake.clone(),
                open_again(&folder.path().join("undo")).0,
                BTreeMap::new(),
            );
            let frozen = faults.freeze(["node-1", "node-2"].map(str::to_owned).into());
            assert_eq!(
                [faults.runs("node-2").unwrap(), faults.inject(kill("node-1")).is_err()],
                [refuses; 2]
            );
            drop(frozen);
            assert!(fake.is_whole());
        }
    }

    #[test]
    fn a_full_disk_explains_only_the_crash_of_a_member() {
        let explains =
            |fault| [false, true].map(|is_member| Fault::Disk(fault).may_crash_process(is_member));
        assert_eq!(
            [DiskFault::Full, DiskFault::Error].map(explains),
            [[false, true], [true, true]]
        );
    }

    #[test]
    fn a_fault_heals_when_it_ends_is_dropped_fails_or_outlives_the_run() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("undo");
        for refuses in [false, true] {
            let fake = Arc::new(FakeBackend::new(refuses));
            let whole = || fake.is_whole();
            let (undo, _) = open_again(&path);
            let faults = Faults::new(fake.clone(), undo, BTreeMap::new());
            if refuses {
                assert!(faults.inject(kill("node-1")).is_err());
                assert!(whole(), "a partial injection was not healed");
                continue;
            }
            let first = faults.inject(kill("node-1")).unwrap();
            first.verify().unwrap();
            assert!(!faults.runs("node-1").unwrap());
            first.heal().unwrap();
            assert!(whole());
            drop(faults.inject(kill("node-2")).unwrap());
            assert!(whole());
            let last = faults.inject(kill("node-3")).unwrap();
            faults.heal_all().unwrap();
            assert!(whole());
            assert!(faults.inject(kill("node-4")).is_err(), "the run has ended");
            // Like a thread that was still waiting for the effect when the user stopped the run.
            assert_eq!(last.verify().unwrap_err().to_string(), "`kill node-3` has ended");
            drop(last);
        }
        let (_, left) = open_again(&path);
        assert!(left.is_empty(), "{left:?}");
    }
}

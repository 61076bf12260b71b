//! Faults that an operator causes through the API (`ashlar remirror limit`), on top of any backend. Those of the run's
//! own client are the same on all backends too, and go to `client.rs`.
//!
//! A zone has one limit, so each fault changes only its own part of it. A part that an operator has already set is
//! refused, because healing would clear it.

use anyhow::{Context, anyhow, ensure};
use ashlar_proto::v1::RemirrorLimit;
use nix::sys::signal::Signal;

use super::client::{self, CLIENT, MountClient};
use super::{Backend, Capabilities, ProcessRole, RegionProcess, RunningRegion};
use crate::region::api::ZoneApi;
use crate::region::faults::{Fault, OperatorLimit, ProcessFault};

/// The answer of the other backends, which never get these faults.
pub(super) const NOT_OF_A_PROCESS: &str = "this is not a fault of a node or a member";

/// The backend of a region, with the faults of an operator.
#[derive(Debug)]
pub(crate) struct WithOperator(pub(crate) RunningRegion);

/// One part of a zone's limit.
#[derive(Clone, Copy, Debug)]
enum LimitPart {
    Searches(u32),
    Closed(u32),
}

impl LimitPart {
    fn of(limit: OperatorLimit, process: &RegionProcess) -> anyhow::Result<Self> {
        match (limit, &process.role) {
            (OperatorLimit::Searches(per_second), _) => Ok(Self::Searches(per_second)),
            (OperatorLimit::Closed, ProcessRole::Node(id)) => Ok(Self::Closed(*id)),
            (OperatorLimit::Closed, _) => Err(anyhow!("it is not a node")),
        }
    }

    fn is_in(self, limit: &RemirrorLimit) -> bool {
        match self {
            Self::Searches(_) => limit.searches_per_second.is_some(),
            Self::Closed(node) => limit.closed_nodes.contains(&node),
        }
    }

    fn set(self, limit: &mut RemirrorLimit) {
        match self {
            Self::Searches(per_second) => limit.searches_per_second = Some(per_second),
            Self::Closed(node) => limit.closed_nodes.push(node),
        }
    }

    /// Keeps a rate that an operator has set meanwhile.
    fn clear(self, limit: &mut RemirrorLimit) {
        match self {
            Self::Searches(ours) => drop(limit.searches_per_second.take_if(|rate| *rate == ours)),
            Self::Closed(node) => limit.closed_nodes.retain(|closed| *closed != node),
        }
    }
}

impl WithOperator {
    /// Applies `change` to the limit of a process's zone. Returns whether the fault's part was set before.
    fn change(
        &self,
        (process, limit): (&str, OperatorLimit),
        change: fn(LimitPart, &mut RemirrorLimit),
    ) -> anyhow::Result<bool> {
        let found = self.0.processes.iter().find(|known| known.name == process);
        let process = found.with_context(|| format!("there is no process {process}"))?;
        let part = LimitPart::of(limit, process)?;
        let calls = async {
            let mut api = ZoneApi::new(&process.zone, self.0.endpoints(&process.zone))?;
            let before = api.remirror_limit().await?;
            let mut after = before.clone();
            change(part, &mut after);
            if after != before {
                api.set_remirror_limit(after).await?;
            }
            Ok(part.is_in(&before))
        };
        // On a thread of its own: a fault that is dropped heals within the run's runtime, which must not block on itself.
        on_own_thread(calls)
    }
}

/// Backends block, and may be called within a runtime.
pub(super) fn on_own_thread<T: Send>(
    calls: impl Future<Output = anyhow::Result<T>> + Send,
) -> anyhow::Result<T> {
    std::thread::scope(|scope| {
        let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
        let thread = scope.spawn(move || runtime()?.block_on(calls));
        thread.join().map_err(|_| anyhow!("the call to the control plane panicked"))?
    })
}

impl Backend for WithOperator {
    fn runs(&self, process: &str) -> anyhow::Result<bool> {
        if process == CLIENT {
            return MountClient::of(&self.0).pid().map(|_| true);
        }
        self.0.backend.runs(process)
    }

    fn crashes(&self, process: &str) -> anyhow::Result<u64> {
        self.0.backend.crashes(process)
    }

    fn complete(&self, injury: ProcessFault) -> anyhow::Result<ProcessFault> {
        if let Fault::Client { is_killed, .. } = injury.fault {
            return Ok(ProcessFault {
                fault: Fault::Client { is_killed, paused: MountClient::of(&self.0).pid()? },
                ..injury
            });
        }
        let Fault::Operator(_) = injury.fault else { return self.0.backend.complete(injury) };
        ensure!(!self.has_taken_effect(&injury)?, "the zone already has such a limit");
        Ok(injury)
    }

    fn inject(&self, injury: &ProcessFault) -> anyhow::Result<()> {
        match injury.fault {
            Fault::Operator(limit) => {
                self.change((&injury.process, limit), LimitPart::set).map(drop)
            }
            Fault::Client { paused, .. } => {
                MountClient::of(&self.0).signal(paused, Signal::SIGSTOP)
            }
            _ => self.0.backend.inject(injury),
        }
    }

    fn pause_all(&self, pauses: &[ProcessFault]) -> anyhow::Result<()> {
        self.0.backend.pause_all(pauses)
    }

    fn has_taken_effect(&self, injury: &ProcessFault) -> anyhow::Result<bool> {
        match injury.fault {
            Fault::Operator(limit) => self.change((&injury.process, limit), |_, _| ()),
            Fault::Client { paused, .. } => client::is_paused(paused),
            _ => self.0.backend.has_taken_effect(injury),
        }
    }

    fn heal(&self, injury: &ProcessFault) -> anyhow::Result<()> {
        match injury.fault {
            Fault::Operator(limit) => {
                self.change((&injury.process, limit), LimitPart::clear).map(drop)
            }
            Fault::Client { is_killed, paused } => MountClient::of(&self.0)
                .signal(paused, if is_killed { Signal::SIGKILL } else { Signal::SIGCONT }),
            _ => self.0.backend.heal(injury),
        }
    }

    fn check(&self, process: &str, equipment: Capabilities) -> anyhow::Result<()> {
        self.0.backend.check(process, equipment)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn healing_clears_only_the_part_of_the_fault() {
        let operators = RemirrorLimit {
            copy_bytes_per_second: 1 << 20,
            closed_nodes: vec![4],
            ..Default::default()
        };
        for part in [LimitPart::Searches(0), LimitPart::Closed(2)] {
            let mut limit = operators.clone();
            assert!(!part.is_in(&limit));
            part.set(&mut limit);
            assert!(part.is_in(&limit));
            part.clear(&mut limit);
            assert_eq!(limit, operators);
        }
        let mut changed = RemirrorLimit { searches_per_second: Some(5), ..operators };
        LimitPart::Searches(0).clear(&mut changed);
        assert_eq!(changed.searches_per_second, Some(5));
    }
}

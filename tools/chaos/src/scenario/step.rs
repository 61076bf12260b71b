//! One step of a scenario: a fault with its target and time, and the valid combinations of fields.

use std::fmt;
use std::time::Duration;

use ashlar_env::clock::DRIFT_MAX;
use ashlar_env::span::parse_span;
use serde::{Deserialize, Deserializer};

use super::FaultTarget;
use crate::region::backends::{BackendKind, Capabilities};
use crate::region::faults::{ClockJump, Direction, DiskFault, FaultNetwork};

/// Maximum repetitions of a step: enough for an hour of one per second.
const TIMES_MAX: u32 = 3_600;

/// Highest rate limit, in Mbit/s.
const MBIT_MAX: u32 = 10_000;

/// Longest packet delay in milliseconds: beyond this a network counts as down anyway.
const MILLIS_MAX: u32 = 10_000;

/// Highest limit on searches that a zone accepts, per node and second.
const SEARCHES_MAX: u32 = 100;

/// Shortest fault that restarts a process: until then the zone may still show the previous process as up.
const RESTARTED_MIN: Duration = Duration::from_secs(3);

/// Longest stall of a disk: sync(2) waits for it on the whole host.
const DISK_STALL_MAX: Duration = Duration::from_secs(60);

/// A fault with its target and time.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct FaultStep {
    /// Time since the beginning of the scenario.
    #[serde(deserialize_with = "span", default)]
    pub at: Duration,
    /// The fault.
    pub fault: FaultVerb,
    /// The target processes.
    pub of: FaultTarget,
    /// The affected network; only with network faults.
    pub network: Option<StepNetworks>,
    /// The affected direction; only with `cut`, `loss` and `rate`.
    pub way: Option<Direction>,
    /// Percentage of packets lost or delayed, or of one core; only with `loss`, `delay` and `cpu`.
    pub percent: Option<u8>,
    /// Only packets from and to this process are lost; only with `loss`.
    pub with: Option<FaultTarget>,
    /// Only packets larger than this many bytes are lost; only with `loss`.
    pub above: Option<u16>,
    /// Only packets to this TCP port are lost; only with `loss`.
    pub port: Option<u16>,
    /// Rate limit per direction, in Mbit/s; only with `rate`.
    pub mbit: Option<u32>,
    /// Packet delay in milliseconds; only with `delay`.
    pub millis: Option<u32>,
    /// How far the clock jumps; only with `clock-jump`.
    pub by: Option<ClockJump>,
    /// Clock drift in percent, negative for slow; only with `clock-drift`.
    pub drift: Option<i8>,
    /// Searches that each node may start per second; only with `limit-searches`.
    pub per_second: Option<u32>,
    /// How long the fault lasts; not with `restart`.
    #[serde(rename = "for", deserialize_with = "span", default)]
    pub lasts: Duration,
    /// Number of injections.
    #[serde(default = "once")]
    pub times: u32,
    /// Interval between injections.
    #[serde(deserialize_with = "span", default)]
    pub every: Duration,
    /// Injects into one target at a time, each once every chunk has all its replicas again.
    #[serde(default)]
    pub one_by_one: bool,
    /// Repetitions keep the first target, whatever role it has by then.
    #[serde(default)]
    pub same_target: bool,
}

/// A fault of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultVerb {
    /// SIGKILL; it stays down until the fault ends.
    Kill,
    /// A graceful stop; it stays down until the fault ends.
    Stop,
    /// It is suspended, with its connections open.
    Pause,
    /// A graceful stop and a start.
    Restart,
    /// It loses a network.
    Cut,
    /// A network loses some of its packets.
    Loss,
    /// A network is slow.
    Rate,
    /// A network delays packets.
    Delay,
    /// Its disk stalls.
    DiskStall,
    /// Its disk is full.
    DiskFull,
    /// Its disk fails.
    DiskError,
    /// It is killed, and its disk loses or tears what was not flushed.
    PowerCut,
    /// Bits flip on the disk of its store, in blocks of the run's volume.
    FlipBits,
    /// It is killed, and its store is gone when it restarts.
    DiskReplace,
    /// It is killed, and finds a copy of another node's store instead of its own until the fault ends.
    DiskSwap,
    /// It can open no more files or connections.
    NoDescriptors,
    /// It gets no more memory.
    NoMemory,
    /// It gets only a part of one core.
    Cpu,
    /// Its wall clock jumps, and jumps back at the end.
    ClockJump,
    /// It is restarted with a clock that is fast or slow, and at the end with a correct one.
    ClockDrift,
    /// It is restarted as another release, and at the end as its own.
    OtherRelease,
    /// An operator limits the searches of its whole zone.
    LimitSearches,
    /// An operator closes it to new replicas.
    Close,
}

impl FaultVerb {
    /// Whether it is a network fault.
    fn is_of_network(self) -> bool {
        matches!(self, Self::Cut | Self::Loss | Self::Rate | Self::Delay)
    }

    /// Whether it is an operator's limit, which is set and cleared through the control plane.
    pub(crate) const fn is_limit(self) -> bool {
        matches!(self, Self::LimitSearches | Self::Close)
    }

    /// Whether the process is terminated, and stays down until the fault ends.
    pub(crate) fn keeps_process_down(self) -> bool {
        matches!(self, Self::Kill | Self::Stop | Self::Restart)
            || self.disk_fault().is_some_and(DiskFault::keeps_process_down)
    }

    /// Whether the process is restarted, and must work with the fault.
    pub(crate) fn restarts_with_it(self) -> bool {
        matches!(self, Self::ClockDrift | Self::OtherRelease)
    }

    /// The disk fault; `None` for other faults.
    pub(crate) fn disk_fault(self) -> Option<DiskFault> {
        match self {
            Self::DiskStall => Some(DiskFault::Stall),
            Self::DiskFull => Some(DiskFault::Full),
            Self::DiskError => Some(DiskFault::Error),
            Self::PowerCut => Some(DiskFault::PowerCut),
            Self::FlipBits => Some(DiskFault::FlippedBits),
            Self::DiskReplace => Some(DiskFault::Replaced),
            Self::DiskSwap => Some(DiskFault::Foreign),
            _ => None,
        }
    }
}

impl fmt::Display for FaultVerb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kill => "kill",
            Self::Stop => "stop",
            Self::Pause => "pause",
            Self::Restart => "restart",
            Self::Cut => "cut",
            Self::Loss => "loss",
            Self::Rate => "rate",
            Self::Delay => "delay",
            Self::DiskStall => "disk-stall",
            Self::DiskFull => "disk-full",
            Self::DiskError => "disk-error",
            Self::PowerCut => "power-cut",
            Self::FlipBits => "flip-bits",
            Self::DiskReplace => "disk-replace",
            Self::DiskSwap => "disk-swap",
            Self::NoDescriptors => "no-descriptors",
            Self::NoMemory => "no-memory",
            Self::Cpu => "cpu",
            Self::ClockJump => "clock-jump",
            Self::ClockDrift => "clock-drift",
            Self::OtherRelease => "other-release",
            Self::LimitSearches => "limit-searches",
            Self::Close => "close",
        })
    }
}

/// Networks of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StepNetworks {
    /// The primary network.
    Primary,
    /// The replication network.
    Replication,
    /// Both.
    Both,
}

impl StepNetworks {
    /// Whether this network is among them.
    #[must_use]
    pub fn include(self, network: FaultNetwork) -> bool {
        match self {
            Self::Primary => network == FaultNetwork::Primary,
            Self::Replication => network == FaultNetwork::Replication,
            Self::Both => true,
        }
    }
}

impl FaultStep {
    /// Whether this backend supports the step's fault.
    pub(super) fn runs_on(&self, kind: BackendKind) -> bool {
        match (kind, self.fault) {
            (BackendKind::Installed, FaultVerb::Kill | FaultVerb::Restart | FaultVerb::Pause) => {
                true
            }
            (BackendKind::Installed, FaultVerb::Cut) => {
                self.way.unwrap_or_default() == Direction::Both && self.with.is_none()
            }
            (BackendKind::Installed, _) => false,
            _ => kind != BackendKind::Processes || !self.fault.is_of_network(),
        }
    }

    /// The capabilities that the processes need for it.
    pub(super) fn needs(&self) -> Option<Capabilities> {
        match self.fault {
            FaultVerb::Kill | FaultVerb::Stop | FaultVerb::Pause | FaultVerb::Restart => None,
            FaultVerb::LimitSearches | FaultVerb::Close => None,
            FaultVerb::Cut if self.way.unwrap_or_default() == Direction::Both => None,
            FaultVerb::Cut
            | FaultVerb::Loss
            | FaultVerb::Rate
            | FaultVerb::Delay
            | FaultVerb::NoDescriptors
            | FaultVerb::NoMemory => Some(Capabilities::Access),
            FaultVerb::DiskStall
            | FaultVerb::DiskFull
            | FaultVerb::DiskError
            | FaultVerb::PowerCut
            | FaultVerb::FlipBits
            | FaultVerb::DiskReplace
            | FaultVerb::DiskSwap => Some(Capabilities::Disks),
            FaultVerb::ClockJump | FaultVerb::ClockDrift => Some(Capabilities::Clocks),
            FaultVerb::OtherRelease => Some(Capabilities::Releases),
            FaultVerb::Cpu => Some(Capabilities::CpuQuota),
        }
    }

    /// Whether it targets members of the control plane.
    pub(crate) const fn is_of_member(&self) -> bool {
        matches!(self.of, FaultTarget::Leader | FaultTarget::Members | FaultTarget::Member(_))
    }

    /// Validates the step.
    pub(super) fn check(&self) -> Result<(), &'static str> {
        self.check_network()?;
        let is_signal = matches!(self.fault, FaultVerb::Kill | FaultVerb::Pause);
        if (self.of == FaultTarget::Client && !is_signal) || self.with == Some(FaultTarget::Client)
        {
            return Err("the `client` can only be killed or paused");
        }
        if self.by.is_some() != (self.fault == FaultVerb::ClockJump) {
            return Err("`by` is only valid with `clock-jump`, which requires it");
        }
        if self.drift.is_some() != (self.fault == FaultVerb::ClockDrift) {
            return Err("`drift` is only valid with `clock-drift`, which requires it");
        }
        if self.drift.is_some_and(|drift| !(1..=DRIFT_MAX).contains(&drift.unsigned_abs())) {
            return Err("`drift` must be 1 to 50 percent, or -1 to -50");
        }
        let is_member = self.is_of_member();
        if matches!(self.fault, FaultVerb::FlipBits | FaultVerb::DiskReplace | FaultVerb::DiskSwap)
            && is_member
        {
            return Err("only nodes recover from this: a member with a bad log needs an operator");
        }
        self.check_limit(is_member)?;
        if self.fault == FaultVerb::DiskStall && self.lasts > DISK_STALL_MAX {
            return Err("`disk-stall` may last at most 60s: it blocks sync(2) on the whole host");
        }
        if self.fault == FaultVerb::Restart && !self.lasts.is_zero() {
            return Err("`restart` restarts the process immediately; use `stop` with `for`");
        }
        if self.fault != FaultVerb::Restart && self.lasts.is_zero() {
            return Err("`for` is missing: how long the fault lasts");
        }
        if self.fault.restarts_with_it() && self.lasts < RESTARTED_MIN {
            return Err("`for` must be at least 3s: the process has to restart");
        }
        if !(1..=TIMES_MAX).contains(&self.times) {
            return Err("`times` must be at least 1 and at most 3600");
        }
        if self.times > 1 && self.every <= self.lasts {
            return Err(
                "`every` must be longer than `for`: each fault is healed before the next injection",
            );
        }
        if self.one_by_one && (self.times > 1 || self.same_target) {
            return Err("`one-by-one` injects into each target only once");
        }
        Ok(())
    }

    /// Validates the fields specific to an operator's limits.
    fn check_limit(&self, is_of_member: bool) -> Result<(), &'static str> {
        if self.per_second.is_some() != (self.fault == FaultVerb::LimitSearches) {
            return Err("`per-second` is only valid with `limit-searches`, which requires it");
        }
        if self.per_second.is_some_and(|rate| rate > SEARCHES_MAX) {
            return Err("`per-second` must be at most 100");
        }
        if self.fault == FaultVerb::LimitSearches && self.of != FaultTarget::Leader {
            return Err("`limit-searches` affects the whole zone: use `of = \"leader\"`");
        }
        if self.fault == FaultVerb::Close && is_of_member {
            return Err("only nodes can be closed");
        }
        Ok(())
    }

    /// Validates the fields specific to network faults.
    fn check_network(&self) -> Result<(), &'static str> {
        let of_network = self.fault.is_of_network();
        if !of_network && self.network.is_some() {
            return Err("`network` is only valid with `cut`, `loss`, `rate` and `delay`");
        }
        if self.way.is_some() && (!of_network || self.fault == FaultVerb::Delay) {
            return Err("`way` is only valid with `cut`, `loss` and `rate`");
        }
        if of_network && self.network.is_none() {
            return Err("a network fault needs `network`: primary, replication or both");
        }
        let is_partial = self.with.is_some() || self.above.is_some() || self.port.is_some();
        if is_partial && self.fault != FaultVerb::Loss {
            return Err("`with`, `above` and `port` are only valid with `loss`");
        }
        if matches!(
            self.with,
            Some(FaultTarget::Nodes | FaultTarget::SomeNodes(_) | FaultTarget::Members)
        ) {
            return Err("`with` must be a single process");
        }
        if self.with == Some(self.of) {
            return Err("`with` must differ from `of`");
        }
        match (self.fault, self.percent) {
            (FaultVerb::Loss, Some(100)) if is_partial => {}
            (FaultVerb::Loss | FaultVerb::Cpu, None) => {
                return Err("`loss` and `cpu` need `percent`");
            }
            (_, None) | (FaultVerb::Loss | FaultVerb::Delay | FaultVerb::Cpu, Some(1..=99)) => {}
            (FaultVerb::Loss | FaultVerb::Delay | FaultVerb::Cpu, Some(_)) => {
                return Err(
                    "`percent` must be at least 1 and at most 99; 100 needs `with`, `above` or `port`",
                );
            }
            (_, Some(_)) => return Err("`percent` is only valid with `loss`, `delay` and `cpu`"),
        }
        if self.mbit.is_some() != (self.fault == FaultVerb::Rate) {
            return Err("`mbit` is only valid with `rate`, which requires it");
        }
        if self.mbit.is_some_and(|mbit| !(1..=MBIT_MAX).contains(&mbit)) {
            return Err("`mbit` must be at least 1 and at most 10000");
        }
        if self.millis.is_some() != (self.fault == FaultVerb::Delay) {
            return Err("`millis` is only valid with `delay`, which requires it");
        }
        if self.millis.is_some_and(|millis| !(1..=MILLIS_MAX).contains(&millis)) {
            return Err("`millis` must be at least 1 and at most 10000");
        }
        Ok(())
    }
}

fn once() -> u32 {
    1
}

/// Parses a time, such as `2s`.
pub(super) fn span<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
    let text = String::deserialize(from)?;
    let wrong = || serde::de::Error::custom(format!("{text:?} is not a time such as 2s or 150ms"));
    parse_span(&text).ok_or_else(wrong)
}

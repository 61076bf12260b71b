//! Scenarios: faults with their targets and times, written as `tools/sim/scenarios/*.toml` and named after the faults of
//! the requirements (`n33-paused-primary`).
//!
//! A step occurs at a time or at a protocol event, and by default only while its target is in use (`busy`). A scenario
//! fails if a step never occurs, because it would have tested nothing. `script.rs` carries out the steps, `target.rs`
//! finds their targets.

mod networks;
mod script;
mod states;
mod target;
mod text;

use ashlar_env::span::parse_span;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;
use thiserror::Error;

pub use networks::{truth_table, truth_table_with_ceilings};
pub use states::network_states;
pub(crate) use target::StepTarget;

pub(crate) use script::{ProtocolTrigger, Script, longest};
pub(crate) use text::StepVerb;

/// The files, embedded so that the binary can replay every scenario anywhere.
const FILES: &[(&str, &str)] = &include!("files.in");

/// A scenario.
#[derive(Debug)]
pub struct SimScenario {
    /// Name of the scenario and its file.
    pub name: &'static str,
    /// What it shows, in a sentence.
    pub about: String,
    /// Numbers of the faults in the requirements that it covers.
    pub faults: Vec<String>,
    /// How long the steps may take.
    pub storm: Duration,
    /// Whether it has losses beyond the guarantees, checked by the rules of `faults/beyond.rs`.
    pub(crate) beyond: bool,
    /// Number of zones; faults occur in one of them (`region.rs`).
    pub(crate) zones: u32,
    /// Calls between zones, if not the default.
    pub(crate) calls: Option<CallLoad>,
    pub(crate) nodes: u32,
    /// Stores of each node.
    pub(crate) stores: u32,
    /// Number of racks, to which nodes belong in turn; 0: nodes have no rack labels.
    pub(crate) racks: u32,
    /// Likewise for hosts.
    pub(crate) hosts: u32,
    /// Number of nodes that join later, in a step: the last ones.
    pub(crate) late: u32,
    /// Chunks of the volume.
    pub(crate) chunks: u64,
    /// Size of each.
    pub(crate) chunk_bytes: u64,
    /// Capacity of each store, if it matters.
    pub(crate) capacity_bytes: Option<u64>,
    /// Bandwidth of a host per network in bytes per second, if it matters.
    pub(crate) network_bytes: Option<u64>,
    /// Bandwidth of the replication network, if different.
    pub(crate) replication_bytes: Option<u64>,
    /// Nodes know these bandwidths.
    pub(crate) ceilings: bool,
    /// Length of a scrub cycle, if nodes scrub at all.
    pub(crate) scrub: Option<Duration>,
    /// How long to wait for a stale replica or a silent learner, instead of a swarm's short window.
    pub(crate) readopt_window: Option<Duration>,
    /// How long after the nodes have registered the volume is created. Only nodes that have sent a heartbeat by then
    /// get replicas.
    pub(crate) create_after: Option<Duration>,
    pub(crate) load: ClientLoad,
    pub(crate) steps: Vec<ScenarioStep>,
    pub(crate) expect: Expect,
}

impl SimScenario {
    /// Whether it has several zones.
    #[must_use]
    pub const fn has_zones(&self) -> bool {
        self.zones > 1
    }

    /// When its last step is due, from the beginning of the load.
    #[must_use]
    pub fn last_step(&self) -> Duration {
        longest(&self.steps)
    }
}

/// Calls of each zone's callers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CallLoad {
    /// Calls per second.
    pub(crate) per_second: u64,
    /// Of 100 calls, how many create a volume in the zone with faults.
    pub(crate) creates: u64,
}

/// The load of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClientLoad {
    /// Requests that it keeps in progress.
    pub(crate) depth: usize,
    /// Number of hot blocks: half of the requests are for them.
    pub(crate) hot_blocks: u64,
    /// No request goes beyond this many blocks: the rest of the volume stays empty.
    pub(crate) used_blocks: u64,
    /// Of 100 requests, how many read.
    pub(crate) reads: u64,
    /// Of 100 requests, how many zero.
    pub(crate) zeroes: u64,
    /// Of 100 zeroings, how many are longer than a frame: up to a chunk of the real size.
    pub(crate) long_trims: u64,
    /// Of 100 requests, how many begin or end within a block.
    pub(crate) unaligned: u64,
    /// Blocks of the largest request.
    pub(crate) blocks_max: u64,
    /// Requests per second on average; `None`: the queue is always full.
    pub(crate) per_second: Option<u64>,
}

impl ClientLoad {
    /// The default load.
    pub(crate) const USUAL: Self = Self {
        depth: 12,
        hot_blocks: 12,
        used_blocks: u64::MAX,
        reads: 40,
        zeroes: 10,
        long_trims: 0,
        unaligned: 0,
        blocks_max: 5,
        per_second: None,
    };

    /// 50 writes and zeroings per second, and 40 reads.
    pub(crate) const ZONE: Self = Self { per_second: Some(90), ..Self::USUAL };
}

/// One step.
#[derive(Clone, Debug)]
pub(crate) struct ScenarioStep {
    /// Not before this time from the beginning of the load.
    pub(crate) at: Duration,
    /// Only at this protocol event.
    pub(crate) on: Option<ProtocolTrigger>,
    /// Only while writes to the first chunk are in progress.
    pub(crate) busy: bool,
    pub(crate) verb: StepVerb,
    pub(crate) of: StepTarget,
    /// The other side of a cut.
    pub(crate) from: StepTarget,
    pub(crate) length: Duration,
    pub(crate) networks: AffectedNetworks,
    pub(crate) way: CutDirection,
    pub(crate) amount: u64,
    /// Additional delay of messages on a wire.
    pub(crate) delay: Duration,
    /// Bandwidth of a wire, if it is limited.
    pub(crate) bytes_per_second: Option<u64>,
    pub(crate) times: u32,
    pub(crate) every: Duration,
}

/// Networks that a step affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AffectedNetworks {
    Both,
    Primary,
    Replication,
}

/// Directions that a cut affects, as seen from its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CutDirection {
    Both,
    Out,
    In,
}

/// Required results, in addition to the rules that always hold.
#[derive(Clone, Debug, Default)]
pub(crate) struct Expect {
    /// Allowed warnings and errors: a part of their text.
    pub(crate) lines: Vec<String>,
    /// Minimum counts: below them the faults had no effect.
    pub(crate) at_least: BTreeMap<String, u64>,
    /// Maximum counts.
    pub(crate) at_most: BTreeMap<String, u64>,
}

/// An invalid scenario.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("scenario {name}: {what}")]
pub struct SimScenarioError {
    name: &'static str,
    what: String,
}

/// All scenarios, sorted by name.
///
/// # Errors
/// If an embedded file is invalid. A test checks that none is.
pub fn scenarios() -> Result<&'static [SimScenario], SimScenarioError> {
    static ALL: OnceLock<Result<Vec<SimScenario>, SimScenarioError>> = OnceLock::new();
    let all = ALL.get_or_init(|| FILES.iter().map(|(name, file)| text::read(name, file)).collect());
    all.as_deref().map_err(Clone::clone)
}

/// Looks up a scenario by name, or loads it from a file if the name ends in `.toml`.
///
/// # Errors
/// If the name is unknown (the error lists the known ones), or the file cannot be read.
pub fn scenario(name: &str) -> Result<&'static SimScenario, String> {
    if name.ends_with(".toml") {
        return scenario_of_file(name);
    }
    let all = scenarios().map_err(|error| error.to_string())?;
    let states = network_states().map_err(|error| error.to_string())?;
    let cells = truth_table().map_err(|error| error.to_string())?;
    let others = truth_table_with_ceilings().map_err(|error| error.to_string())?;
    let all = all.iter().chain(states).chain(cells).chain(others);
    all.clone().find(|scenario| scenario.name == name).ok_or_else(|| {
        let names: Vec<&str> = all.clone().map(|scenario| scenario.name).collect();
        format!("there is no scenario {name:?}; expected one of: {}", names.join(", "))
    })
}

/// The scenario is leaked: runs refer to it as `'static`, and a process reads a file once.
fn scenario_of_file(path: &str) -> Result<&'static SimScenario, String> {
    let text = ashlar_env::text::read(path.as_ref()).map_err(|error| error.to_string())?;
    let name: &'static str = Box::leak(path.to_owned().into_boxed_str());
    let scenario = text::read(name, &text).map_err(|error| error.to_string())?;
    Ok(Box::leak(Box::new(scenario)))
}

/// A time in a scenario.
fn span(text: &str) -> Result<Duration, String> {
    parse_span(text).ok_or_else(|| format!("{text:?} is not a time such as 2s or 150ms"))
}

//! The table in `docs/operate/networks.md`: the outcome for a node whose paths to all others are up, slow, lossy,
//! one-way or down on each of its two networks. Each of the 25 cells has a scenario that checks exactly what the page
//! states. `states.rs` covers the paths between just two nodes.
//!
//! Two cells have different outcomes when nodes know their network capacities, and have separate scenarios.
//!
//! The zone has the minimum of three nodes. So each node holds every chunk and is primary of one of the three, which
//! fixes how many roles have to change, and each outcome needs the votes of both other nodes.

use super::{SimScenario, SimScenarioError, text};
use std::sync::OnceLock;

/// States, and the fault that causes each.
const STATES: [(&str, &str); 5] = [
    ("up", ""),
    // Up to 82 ms one way.
    ("slow", "fault = 'slow-wires'\namount = 10\nmbit = 10"),
    ("lossy", "fault = 'lose-packets'\namount = 50"),
    // What the node sends is lost.
    ("one-way", "fault = 'cut'\nway = 'out'"),
    ("down", "fault = 'cut'"),
];

/// Load, with little overlap: otherwise requests would wait for each other rather than for a network.
const LOAD: &str = "[load]\nper-second = 40\nhot-blocks = 40\nblocks-max = 2\n";

/// An operator polls the status from the start of the faults until shortly before their end.
const LOOKS: &str = "[[step]]\nfault = 'look-at-status'\nat = '1s'\nbusy = false\ntimes = 22\n\
                     every = '250ms'\n";

/// The outcome for the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CellOutcome {
    /// Nothing.
    GoesOn,
    /// Nothing, but the status names the node.
    Warns,
    /// Other nodes become primaries, and it follows them.
    HandsOver,
    /// Others continue without it until it returns.
    CutOff,
}

impl CellOutcome {
    fn of(primary: &str, replication: &str) -> Self {
        let carries = |state: &str| !matches!(state, "one-way" | "down");
        match (carries(primary), carries(replication)) {
            (true, true) => Self::GoesOn,
            (true, false) => Self::Warns,
            (false, true) => Self::HandsOver,
            (false, false) => Self::CutOff,
        }
    }

    /// Its name on the page.
    const fn name(self) -> &'static str {
        match self {
            Self::GoesOn => "goes on",
            Self::Warns => "warns",
            Self::HandsOver => "hands over",
            Self::CutOff => "cut off",
        }
    }

    /// Counts of a run that must be exactly these. The node is primary of one chunk and secondary of two.
    fn counts(self) -> [(&'static str, u64); 9] {
        let is = |outcome: Self| u64::from(self == outcome);
        let (hands_over, cut_off) = (is(Self::HandsOver), is(Self::CutOff));
        [
            ("elections", hands_over + cut_off),
            ("former primaries in sync", hands_over),
            ("removals", 2 * cut_off),
            ("promotions", 3 * cut_off),
            ("most role changes of a chunk", hands_over + 2 * cut_off),
            ("nodes called dead", 0),
            ("nodes called cut off", cut_off),
            ("nodes called without primary network", hands_over),
            ("nodes called without replication network", is(Self::Warns)),
        ]
    }

    /// Longest time that a request may take, in milliseconds.
    fn longest_millis(self, primary: &str) -> u64 {
        match self {
            Self::GoesOn | Self::Warns if primary == "up" => 1_000,
            Self::GoesOn | Self::Warns => 2_000,
            Self::HandsOver | Self::CutOff => 3_000,
        }
    }
}

fn step(network: &str, fault: &str) -> String {
    if fault.is_empty() {
        return String::new();
    }
    format!(
        "[[step]]\n{fault}\nat = '1s'\nbusy = false\nof = 'primary'\nfrom = 'nodes'\n\
         networks = '{network}'\nfor = '6s'\n"
    )
}

fn read(
    (primary, makes_primary): (&str, &str),
    (replication, makes_replication): (&str, &str),
) -> Result<SimScenario, SimScenarioError> {
    let outcome = CellOutcome::of(primary, replication);
    let name = outcome.name();
    let steps = step("primary", makes_primary) + &step("replication", makes_replication);
    let text = format!(
        "about = 'Between a node and all others, the primary network is {primary} and the \
         replication network {replication}: {name}'\n\
         faults = ['N18', 'N19']\nnodes = 3\nstorm = '10s'\n{LOAD}{steps}{LOOKS}"
    );
    // Leaked once per process, like the names of file scenarios.
    let name = Box::leak(format!("node-networks-{primary}-{replication}").into_boxed_str());
    let mut scenario = text::read(name, &text)?;
    let expect = &mut scenario.expect;
    for (what, count) in outcome.counts() {
        expect.at_least.insert(what.to_owned(), count);
        expect.at_most.insert(what.to_owned(), count);
    }
    expect.at_least.insert("looks at the status".to_owned(), 20);
    // Otherwise no write lost anything.
    let least = if primary == "lossy" { 200 } else { 0 };
    expect.at_least.insert("longest request, ms".to_owned(), least);
    expect.at_most.insert("longest request, ms".to_owned(), outcome.longest_millis(primary));
    Ok(scenario)
}

/// All cells of the table, with one row per state of the primary network. `about` ends with the outcome for the node,
/// after a colon.
///
/// # Errors
/// If a scenario is invalid. A test checks that none is.
pub fn truth_table() -> Result<&'static [SimScenario], SimScenarioError> {
    static ALL: OnceLock<Result<Vec<SimScenario>, SimScenarioError>> = OnceLock::new();
    let all = ALL.get_or_init(|| {
        let row = |primary| STATES.map(move |replication| (primary, replication));
        let cells = STATES.into_iter().flat_map(row);
        cells.map(|(primary, replication)| read(primary, replication)).collect()
    });
    all.as_deref().map_err(Clone::clone)
}

/// States of the primary network that move data to the replication network, if that is up and nodes know both
/// capacities: the fault for each, and how often pairs may switch networks meanwhile. A lossy network appears down at
/// times.
const LEFT: [(&str, &str, u64); 2] = [
    ("slow", "fault = 'slow-wires'\namount = 1\ndelay = '105ms'", 8),
    ("lossy", "fault = 'lose-packets'\namount = 40", 60),
];

fn read_left(
    (primary, makes, changes): (&str, &str, u64),
) -> Result<SimScenario, SimScenarioError> {
    let text = format!(
        "about = 'Between a node and all others, the primary network is {primary} for long and the \
         replication network up, and nodes know what both carry: overflows'\n\
         faults = ['N02', 'N18']\nnodes = 3\nstorm = '290s'\n\
         mbit = 1000\nreplication-mbit = 100\nceilings = true\n\
         [load]\nper-second = 10\nhot-blocks = 40\nblocks-max = 2\n\
         [[step]]\n{makes}\nat = '1s'\nbusy = false\nof = 'primary'\nfrom = 'nodes'\n\
         networks = 'primary'\nfor = '150s'\n\
         [[step]]\nfault = 'look-at-status'\nat = '60s'\nbusy = false\ntimes = 8\nevery = '10s'\n"
    );
    let name = Box::leak(format!("node-networks-{primary}-up-ceilings").into_boxed_str());
    let mut scenario = text::read(name, &text)?;
    let expect = &mut scenario.expect;
    for (what, count) in CellOutcome::GoesOn.counts() {
        expect.at_most.insert(what.to_owned(), count);
    }
    // Both directions of the paths to two nodes.
    expect.at_least.insert("pairs that changed their network".to_owned(), 8);
    expect.at_most.insert("pairs that changed their network".to_owned(), changes);
    let longest = "longest time of a pair on its replication network, s";
    expect.at_least.insert(longest.to_owned(), 60);
    expect.at_most.insert("longest request, ms".to_owned(), 5_000);
    Ok(scenario)
}

/// The cells that differ when nodes know their network capacities.
///
/// # Errors
/// If a scenario is invalid. A test checks that none is.
pub fn truth_table_with_ceilings() -> Result<&'static [SimScenario], SimScenarioError> {
    static ALL: OnceLock<Result<Vec<SimScenario>, SimScenarioError>> = OnceLock::new();
    let all = ALL.get_or_init(|| LEFT.into_iter().map(read_left).collect());
    all.as_deref().map_err(Clone::clone)
}

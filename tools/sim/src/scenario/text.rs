//! Parses a scenario's file and checks every field. Errors name unknown fields and values.

use super::{
    AffectedNetworks, CallLoad, ClientLoad, CutDirection, Expect, ProtocolTrigger, ScenarioStep,
    SimScenario, SimScenarioError, StepTarget, span,
};
use ashlar_types::limit::CHUNK_BYTES_FLOOR;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// Default time for the steps of a scenario.
const STORM: Duration = Duration::from_secs(6);

/// Fault of a step. Comments explain the fields that it uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum StepVerb {
    /// The process is killed (SIGKILL) and restarts after `for`.
    Kill,
    /// The process shuts down cleanly and restarts after `for`.
    Stop,
    /// The machine loses power: unsynced data is lost, and connections are not refused.
    PowerOff,
    /// The machine loses power during a write, which is torn within a sector. For a member, at one of the next
    /// writes to its log.
    Tear,
    /// The process is paused for `for`.
    Pause,
    /// `of` and `from` are cut off from each other; connections break.
    Cut,
    /// Connections that are dialled in the direction `way` are blocked; those of the other direction work.
    Firewall,
    /// Messages are held back, and all arrive afterwards.
    Clog,
    /// Messages are lost, and connections break only when TCP times out.
    HalfOpen,
    /// The node is cut off from all others, and its machine refuses connections: it appears dead immediately, but is
    /// alive.
    TurnAway,
    /// Messages of the host take `amount` times as long.
    Slow,
    /// Messages between `of` and `from` take `amount` times as long, and `delay` longer. With `mbit`, no more than that
    /// gets through.
    SlowWires,
    /// One message in `amount` between `of` and `from` is lost, and its connection with it.
    LoseOnWires,
    /// One message in `amount` between `of` and `from` is lost and retransmitted: it and all later ones are delayed.
    LosePackets,
    /// One message in `amount` is lost anywhere.
    Lose,
    /// The disk stalls: syncs of the journal and reads wait.
    StallDisk,
    /// The data core of a node stalls; its beats continue.
    StallCore,
    /// Reads take long, and return the content from when they were submitted.
    LateReads,
    /// Reads of the disk fail.
    FailReads,
    /// A sync fails: the process exits, as it must, and restarts after `for`.
    FailSync,
    /// A written block of the first chunk is corrupted: its checksum does not match.
    Rot,
    /// One block of the first chunk is corrupted in every in-sync replica.
    RotEverywhere,
    /// The disk loses the next write, and reports success.
    LoseWrite,
    /// The disk misdirects the next write to another location.
    MisdirectWrite,
    /// Reads return the current content for `for`, whatever is written.
    ShowOld,
    /// A block of the first chunk gets other content with a valid checksum.
    Differ,
    /// The disk is full: for a node, only for content; for a member, for everything.
    FillDisk,
    /// The disk is nearly full: writes that need space wait.
    ShortOfSpace,
    /// The process crashes and restarts after `for`, without some synced records.
    LoseRecords,
    /// A member's process crashes and restarts after `for`. A byte of its log is corrupted.
    RotLog,
    /// The disk is replaced by an empty one; the process restarts after `for`.
    NewDisk,
    /// The disk of `of` is put into the node of `from` for `for`, and `of` gets an empty one.
    PutDisk,
    /// The process runs out of file descriptors for `for`: it can neither accept nor open connections or files. Open
    /// ones keep working.
    NoDescriptors,
    /// The process gets one part in `amount` of a processor.
    Starve,
    /// `amount` callers ask the leader for its status in a loop.
    Flood,
    /// The volume is attached elsewhere by force; the former client keeps writing for `for`.
    Reattach,
    /// The client's process crashes and restarts under its own attachment.
    RestartClient,
    /// An operator requests a salvage, and confirms that the down nodes that block chunks are fenced.
    Salvage,
    /// An operator polls the status. Its node diagnoses are counted (`operator/status.rs`).
    LookAtStatus,
    /// The client runs on the target's host, and asks for replicas there.
    ShareHost,
    /// An operator lets each node search `amount` times a second, until the next limit or the end of the faults.
    LimitSearches,
    /// An operator limits the volume to `amount` requests a second.
    LimitIops,
    /// The same, but the nodes that have joined get no new replicas.
    CloseNodes,
    /// An operator drains a node: retries the call until the zone agrees.
    Drain,
    /// An operator removes all nodes that are drained: retries the call until the zone agrees, as they must be dead.
    RemoveNode,
    /// An operator cancels all drains.
    CancelDrain,
    /// An operator grows the volume by `amount` chunks: retries the call until the zone agrees.
    Grow,
    /// Another volume, of `amount` chunks or one, is created, and deleted after `for`.
    ShortLived,
    /// The nodes of `late` join.
    Join,
    /// The wall clock of a member jumps by `amount` seconds, and back after `for`.
    JumpClock,
    /// The disk of a member is lost. The member is removed, and another one added.
    ReplaceMember,
    /// All other members are lost permanently. After `for`, an operator rescues the zone from this one, and declares
    /// the permanently lost nodes fenced.
    LoseOtherMembers,
    /// The monotonic clock of a node runs `amount` per mille fast.
    Drift,
    /// The zone with faults is cut off from the others.
    CutOff,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct File {
    about: String,
    faults: Vec<String>,
    storm: Option<String>,
    #[serde(default)]
    beyond: bool,
    #[serde(default = "one")]
    zones: u32,
    calls: Option<CallsText>,
    #[serde(default = "usual_nodes")]
    nodes: u32,
    #[serde(default = "one")]
    stores: u32,
    #[serde(default)]
    racks: u32,
    #[serde(default)]
    hosts: u32,
    #[serde(default)]
    late: u32,
    #[serde(default = "usual_chunks")]
    chunks: u64,
    #[serde(default = "usual_chunk_kib")]
    chunk_kib: u64,
    room_mib: Option<u64>,
    mbit: Option<u64>,
    replication_mbit: Option<u64>,
    #[serde(default)]
    ceilings: bool,
    scrub: Option<String>,
    readopt_window: Option<String>,
    create_after: Option<String>,
    #[serde(default)]
    load: LoadText,
    step: Vec<StepText>,
    #[serde(default)]
    expect: ExpectText,
}

const fn one() -> u32 {
    1
}

const fn usual_nodes() -> u32 {
    4
}

const fn usual_chunks() -> u64 {
    3
}

const fn usual_chunk_kib() -> u64 {
    CHUNK_BYTES_FLOOR >> 10
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct CallsText {
    per_second: u64,
    creates: u64,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct LoadText {
    depth: Option<usize>,
    hot_blocks: Option<u64>,
    used_blocks: Option<u64>,
    reads: Option<u64>,
    zeroes: Option<u64>,
    long_trims: Option<u64>,
    unaligned: Option<u64>,
    blocks_max: Option<u64>,
    per_second: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct StepText {
    at: Option<String>,
    on: Option<ProtocolTrigger>,
    busy: Option<bool>,
    fault: StepVerb,
    of: Option<StepTarget>,
    from: Option<StepTarget>,
    r#for: Option<String>,
    networks: Option<NetworksText>,
    way: Option<WayText>,
    amount: Option<u64>,
    delay: Option<String>,
    mbit: Option<u64>,
    times: Option<u32>,
    every: Option<String>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum NetworksText {
    Both,
    Primary,
    Replication,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum WayText {
    Both,
    Out,
    In,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct ExpectText {
    #[serde(default)]
    lines: Vec<String>,
    #[serde(default)]
    at_least: BTreeMap<String, u64>,
    #[serde(default)]
    at_most: BTreeMap<String, u64>,
}

/// Parses one file.
pub(super) fn read(name: &'static str, text: &str) -> Result<SimScenario, SimScenarioError> {
    scenario_of(name, text).map_err(|what| SimScenarioError { name, what })
}

fn scenario_of(name: &'static str, text: &str) -> Result<SimScenario, String> {
    let file: File = toml::from_str(text).map_err(|error| error.to_string())?;
    if !(1..=8).contains(&file.stores) {
        return Err(format!("stores = {}: must be 1 to 8", file.stores));
    }
    if !(3..=16).contains(&file.nodes) {
        return Err(format!("nodes = {}: must be 3 to 16", file.nodes));
    }
    if file.racks > file.nodes {
        return Err(format!("racks = {}: there are only {} nodes", file.racks, file.nodes));
    }
    if file.late + 3 > file.nodes {
        return Err(format!(
            "late = {}: 3 of the {} nodes must be present from the start",
            file.late, file.nodes
        ));
    }
    let whole = file.chunk_kib.is_power_of_two() && file.chunk_kib >= usual_chunk_kib();
    if !whole || !(1..=1_024).contains(&file.chunks) {
        return Err(
            "chunks: must be 1 to 1024, and their size in KiB a power of two, at least 64".into()
        );
    }
    if ![1, 3].contains(&file.zones) {
        return Err(format!("zones = {}: must be 1 or 3", file.zones));
    }
    let calls = file.calls.map(|calls| CallLoad {
        per_second: calls.per_second.clamp(1, 10_000),
        creates: calls.creates.min(90),
    });
    if calls.is_some() && file.zones == 1 {
        return Err("calls: a single zone has no callers; set zones = 3".into());
    }
    let steps = file.step.into_iter().map(step_of).collect::<Result<Vec<_>, _>>()?;
    if steps.is_empty() {
        return Err("a scenario needs at least one step".into());
    }
    let load = load_of(file.load)?;
    let ExpectText { lines, at_least, at_most } = file.expect;
    Ok(SimScenario {
        name,
        about: file.about,
        faults: file.faults,
        storm: file.storm.as_deref().map_or(Ok(STORM), span)?,
        beyond: file.beyond,
        zones: file.zones,
        calls,
        nodes: file.nodes,
        stores: file.stores,
        racks: file.racks,
        hosts: file.hosts,
        late: file.late,
        chunks: file.chunks,
        chunk_bytes: file.chunk_kib << 10,
        capacity_bytes: file.room_mib.map(|mib| mib << 20),
        network_bytes: file.mbit.map(bytes_per_second),
        replication_bytes: file.replication_mbit.map(bytes_per_second),
        ceilings: file.ceilings,
        scrub: file.scrub.as_deref().map(span).transpose()?,
        readopt_window: file.readopt_window.as_deref().map(span).transpose()?,
        create_after: file.create_after.as_deref().map(span).transpose()?,
        load,
        steps,
        expect: Expect { lines, at_least, at_most },
    })
}

fn load_of(text: LoadText) -> Result<ClientLoad, String> {
    let usual = ClientLoad::USUAL;
    let load = ClientLoad {
        depth: text.depth.unwrap_or(usual.depth),
        hot_blocks: text.hot_blocks.unwrap_or(usual.hot_blocks),
        used_blocks: text.used_blocks.unwrap_or(usual.used_blocks),
        reads: text.reads.unwrap_or(usual.reads),
        zeroes: text.zeroes.unwrap_or(usual.zeroes),
        long_trims: text.long_trims.unwrap_or(usual.long_trims).min(100),
        unaligned: text.unaligned.unwrap_or(usual.unaligned).min(100),
        blocks_max: text.blocks_max.unwrap_or(usual.blocks_max),
        per_second: text.per_second.or(usual.per_second),
    };
    let no_pace = load.per_second.is_some_and(|pace| pace == 0);
    let no_blocks = [load.hot_blocks, load.used_blocks, load.blocks_max].contains(&0);
    if load.reads + load.zeroes > 100 || no_blocks || no_pace {
        return Err(
            "load: reads and zeroes must add up to at most 100, and all other values must be at \
             least 1"
                .into(),
        );
    }
    Ok(load)
}

fn bytes_per_second(mbit: u64) -> u64 {
    mbit.max(1) * 125_000
}

fn step_of(text: StepText) -> Result<ScenarioStep, String> {
    let time = |given: Option<String>, usual: u64| match given {
        Some(given) => span(&given),
        None => Ok(Duration::from_millis(usual)),
    };
    Ok(ScenarioStep {
        at: time(text.at, 500)?,
        on: text.on,
        busy: text.busy.unwrap_or(true),
        verb: text.fault,
        of: text.of.unwrap_or(StepTarget::Primary),
        from: text.from.unwrap_or(StepTarget::Everyone),
        length: time(text.r#for, 1_000)?,
        networks: match text.networks.unwrap_or(NetworksText::Both) {
            NetworksText::Both => AffectedNetworks::Both,
            NetworksText::Primary => AffectedNetworks::Primary,
            NetworksText::Replication => AffectedNetworks::Replication,
        },
        way: match text.way.unwrap_or(WayText::Both) {
            WayText::Both => CutDirection::Both,
            WayText::Out => CutDirection::Out,
            WayText::In => CutDirection::In,
        },
        amount: text.amount.unwrap_or(if text.fault == StepVerb::ShortLived { 1 } else { 10 }),
        delay: time(text.delay, 0)?,
        bytes_per_second: text.mbit.map(bytes_per_second),
        times: text.times.unwrap_or(1),
        every: time(text.every, 1_000)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "about = 'x'\nfaults = ['N33']\n[[step]]\nfault = 'pause'\nfor = '2s'\n";

    #[test]
    fn a_scenario_is_read_and_what_is_wrong_is_named() {
        let scenario = read("good", GOOD).unwrap();
        assert_eq!(scenario.steps.len(), 1);
        assert_eq!(scenario.steps[0].length, Duration::from_secs(2));
        let wrong = [
            (GOOD.replace("pause", "meteor"), "meteor"),
            (GOOD.replace("'2s'", "'soon'"), "soon"),
            (GOOD.replace("for", "during"), "during"),
            ("nodes = 2\n".to_owned() + GOOD, "nodes = 2"),
            ("zones = 2\n".to_owned() + GOOD, "zones = 2"),
            ("racks = 5\n".to_owned() + GOOD, "racks = 5"),
            ("late = 2\n".to_owned() + GOOD, "late = 2"),
            ("chunk-kib = 65\n".to_owned() + GOOD, "power of two"),
            (GOOD.to_owned() + "[calls]\nper-second = 5\ncreates = 1\n", "zones = 3"),
            ("about = 'x'\nfaults = []\nstep = []\n".to_owned(), "at least one step"),
            (GOOD.to_owned() + "[load]\nreads = 101\n", "at most 100"),
        ];
        for (text, word) in wrong {
            let error = read("wrong", &text).unwrap_err().to_string();
            assert!(error.contains(word), "{word}: {error}");
        }
    }
}

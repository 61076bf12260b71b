//! The one health evaluator. `GetHealth`, `GetStatus`, metrics and the console use it, and so does the command line
//! when a leader of an earlier release answers.
//!
//! It is a function of a zone's status, so it runs off the thread that elects.

pub mod capacity;
pub mod causes;
mod checks;
mod config;
mod containment;
pub mod hosts;
pub mod inventory;
pub mod limit;
pub mod load;
pub mod maintenance;
pub mod networks;
mod operations;
pub mod partitions;
pub(crate) mod planned;
mod regional;
mod remedies;
mod rescue;
pub mod space;
pub mod stuck;
mod trust;
pub mod unavailable;
pub mod words;

use ashlar_proto::v1::{self, HealthCheck, HealthOutcome};
use ashlar_types::texts::ReleaseCommand;

/// Each check, whether only the leader can run it, and its effect. Those of the region are run by the command line,
/// because they compare what its host sees.
pub const CHECKS: &[(&str, bool, &str)] = &[
    (
        "ZONE_ANSWERS",
        false,
        "nothing can fail over, attach or change; a volume takes writes only while all its in-sync replicas run",
    ),
    ("ZONE_ROLLED_BACK", false, "the control plane decides nothing, so nothing can fail over"),
    ("ZONE_QUORUM", false, "the failure of a member can stop the control plane"),
    ("ZONE_MEMBERS", false, "fewer members may fail"),
    ("ZONE_MEMBERS_LEVEL", false, "changes pause if this member is needed for a quorum"),
    ("ZONE_NODES_UP", true, "its replicas are out of use, or depend on one network"),
    ("ZONE_CELL", true, "regional volumes stop if another zone fails, and none can be created"),
    ("ZONE_HEARTBEATS", true, "I/O may be slow, and the node may be taken for dead"),
    ("ZONE_SPARE_NODE", true, "lost replicas cannot be rebuilt"),
    ("ZONE_HOSTS", true, "the loss of one host can take several replicas of a chunk"),
    ("ZONE_CLASSES", true, "volumes run on other drives than they ask for, or stay degraded"),
    ("ZONE_STORES", true, "its replicas are rebuilt elsewhere, and its space is missing"),
    ("ZONE_STORE_FORMAT", true, "these stores need more memory, and start more slowly"),
    ("ZONE_ROOM", true, "writes that need new space block when a store is full"),
    ("ZONE_HEADROOM", true, "after the loss of a node some chunks would stay degraded"),
    ("ZONE_NETWORKS_DIFFER", false, "one network failure cuts a node off entirely"),
    ("ZONE_NETWORKS", true, "I/O may be slow, and replicas may drop out"),
    ("ZONE_CHUNKS_WHOLE", false, "I/O continues, but fewer failures are tolerated"),
    ("ZONE_CHUNKS_STUCK", false, "writes to these chunks wait"),
    ("ZONE_BLOCKS_LOST", true, "reads of these blocks fail, and their chunks cannot be rebuilt"),
    ("ZONE_CLIENTS", true, "programs that use these volumes wait, or get errors"),
    ("ZONE_STANDBYS", true, "these hosts will not take over if the active one fails"),
    ("ZONE_MASTER_KEYS", false, "a host with one of these keys cannot open all volumes"),
    (
        "ZONE_KEY_COPIES",
        false,
        "without the key, nobody can read the volumes and snapshots that need it",
    ),
    ("ZONE_INTERRUPTION", false, "missing replicas are rebuilt late, or not at all"),
    ("ZONE_ERASED", true, "deleted data stays on disks, and takes space"),
    ("ZONE_VOLUMES_MADE", false, "these volumes cannot be used"),
    ("ZONE_SCRUB", true, "damage is found only when it is read"),
    ("ZONE_LOAD", false, "some calls are refused; I/O and failovers continue"),
    ("ZONE_THROTTLES", false, "matching calls or rebuilds are refused or slowed"),
    ("ZONE_DEAD_LETTERS", false, "these snapshots or restores have not happened"),
    ("ZONE_REPOSITORY", false, "snapshots and restores may wait or fail"),
    ("ZONE_SNAPSHOTS", false, "a restore may fail, or bring back older data than expected"),
    ("ZONE_BACKUP", true, "what is deleted by mistake, or lost with the zone, cannot be restored"),
    ("ZONE_NETWORK_CHANGE", false, "no other host can change its network"),
    ("ZONE_POISON", false, "these calls are refused, and requests to these volumes wait"),
    ("ZONE_DIRECTORY", true, "calls through these cells may miss projects or cells that are new"),
    ("ZONE_DRILL", false, "other checks may fail meanwhile"),
    ("ZONE_RESTORES", false, "requests for data that is not restored yet wait"),
    ("ZONE_REVERTS", false, "no client can use these volumes, and they get no snapshots"),
    (
        "ZONE_LAYERS",
        true,
        "these reverts wait, or some data of these snapshots and clones cannot be read",
    ),
    ("ZONE_MAINTENANCE", false, "their replicas are not rebuilt while they are away"),
    (
        "ZONE_RESERVATIONS",
        true,
        "these projects may not get the space or the throughput that they expect",
    ),
    ("ZONE_RESERVATIONS_END", true, "others can then take its space and throughput"),
    ("ZONE_SURVIVAL", true, "after that loss, volumes would be lost or stay degraded"),
    ("ZONE_SURVIVAL_ENDS", true, "then a loss may leave volumes degraded, and creates are refused"),
    ("ZONE_OVERCOMMIT", true, "writes that need new space wait; reads, overwrites and trims go on"),
    ("ZONE_CERTIFICATES", true, "once they expire, their holders can open no connection"),
    ("ZONE_REVOCATIONS", true, "revoked certificates may still work in these zones"),
    ("ZONE_AUTHORITY", false, "whoever has the old authority's key has every right"),
    ("ZONE_CONFIG", true, "what the zone does depends on which member is asked, or leads"),
    ("ZONE_TLS_REQUIRED", false, "whoever reaches a member has every right"),
    ("ZONE_MISSED_GROWTH", false, "the end of these volumes is not served"),
    ("ZONE_ON_HOLD", false, "schedules do not run, and the recycle bin is not emptied"),
    ("ZONE_UNKNOWN_VOLUMES", true, "these volumes have no failover, rebuilds or snapshots"),
    (
        "ZONE_WRITES_DISCARDED",
        false,
        "acknowledged writes are lost if a node was restored from a snapshot",
    ),
    ("REGION_MEMBERS_ANSWER", false, "this host cannot use these members"),
    ("REGION_ZONES_REACHED", false, "calls for that zone fail at these members"),
    ("REGION_ZONE_MAP", false, "calls may be routed wrongly"),
    ("REGION_CLOCKS", false, "recorded times mislead"),
    ("REGION_RELEASES", false, "new features are not available"),
];

/// The checks that say that nobody can be asked, or believed, about mutes.
pub const NEVER_MUTED: [&str; 2] = ["ZONE_ANSWERS", "ZONE_ROLLED_BACK"];

/// What it means for users if this check is not ok; empty if it is none of [`CHECKS`].
#[must_use]
pub fn effect_of(code: &str) -> &'static str {
    CHECKS.iter().find(|(known, ..)| *known == code).map_or("", |(.., effect)| effect)
}

/// Whether the status has what nodes report to the leader. A follower's (`--stale`) does not.
#[must_use]
pub const fn knows_nodes(status: &v1::GetStatusResponse) -> bool {
    status.chunks.is_some()
}

/// Whether a check counts against its zone.
#[must_use]
pub fn counts(check: &HealthCheck) -> bool {
    check.outcome() != HealthOutcome::Ok && !check.risk && !check.muted
}

/// Runs all checks of a zone. The status may omit volumes without a problem, except one with the most replicas.
#[must_use]
pub fn evaluate(status: &v1::GetStatusResponse, now_unix_millis: u64) -> v1::ZoneHealth {
    let gathered = status.health.clone().unwrap_or_default();
    let mutes = &gathered.mutes;
    let mut checks = checks::all(status, now_unix_millis);
    let needs_leader = |code: &str| CHECKS.iter().any(|(known, needs, _)| *known == code && *needs);
    checks.retain(|check| knows_nodes(status) || !needs_leader(&check.code));
    for check in checks.iter_mut().filter(|check| check.outcome() != HealthOutcome::Ok) {
        // Who has muted a store that is filling still wants to know when it is full.
        let has_grown = check.code == "ZONE_ROOM" && check.outcome() == HealthOutcome::Failure;
        check.muted = !has_grown && mutes.iter().any(|mute| mute.code == check.code);
    }
    if knows_nodes(status) {
        causes::attribute(status, &mut checks);
        remedies::share(status, &mut checks);
    }
    let worst = checks.iter().filter(|check| counts(check)).map(HealthCheck::outcome).max();
    v1::ZoneHealth { outcome: worst.unwrap_or(HealthOutcome::Ok).into(), checks, ..gathered }
}

/// The health in a status; members of earlier releases send none.
#[must_use]
pub fn of_status(status: &v1::GetStatusResponse, now_unix_millis: u64) -> v1::ZoneHealth {
    status.health.clone().unwrap_or_else(|| evaluate(status, now_unix_millis))
}

/// The check of a zone without a leader.
#[must_use]
pub fn unanswered(why: &str) -> HealthCheck {
    if ReleaseCommand::is_advised_in(why) {
        return failure(
            "ZONE_POISON",
            format!("the checks did not run: {why}"),
            "report the panic in the members' logs, and upgrade",
        );
    }
    failure("ZONE_ANSWERS", why, "start a majority of its members")
}

/// The check of a zone that has refused to be checked.
#[must_use]
pub fn shedding(why: &str) -> HealthCheck {
    warning(
        "ZONE_LOAD",
        format!("the other checks did not run: {why}"),
        "try again; see `ashlar zone load`",
    )
}

/// Three calls of a client have failed to come by then.
pub(crate) const CLIENT_SILENT_AFTER: std::time::Duration = std::time::Duration::from_secs(15);

/// For how many milliseconds the client has been silent, if that is too long.
pub(crate) fn client_silence(attachment: &v1::Attachment) -> Option<u64> {
    let millis = attachment.heard_millis_ago.unwrap_or(attachment.unheard_millis);
    (u128::from(millis) >= CLIENT_SILENT_AFTER.as_millis()).then_some(millis)
}

/// One sentence for each failed store.
pub fn failed_store_sentences(node: &v1::Node) -> impl Iterator<Item = String> {
    node.failed_stores.iter().map(|v1::FailedStore { folder, error, since_unix_millis, .. }| {
        format!(
            "{} cannot use its store in {folder} since {}: {error}",
            hosts::node_title(node),
            words::date(*since_unix_millis)
        )
    })
}

fn ok(code: &str, found: impl Into<String>) -> HealthCheck {
    HealthCheck {
        code: code.to_owned(),
        outcome: HealthOutcome::Ok.into(),
        cause: found.into(),
        ..Default::default()
    }
}

fn warning(code: &str, cause: impl Into<String>, remedy: impl Into<String>) -> HealthCheck {
    let (effect, remedy) = (effect_of(code).to_owned(), remedy.into());
    HealthCheck { outcome: HealthOutcome::Warning.into(), effect, remedy, ..ok(code, cause) }
}

fn failure(code: &str, cause: impl Into<String>, remedy: impl Into<String>) -> HealthCheck {
    HealthCheck { outcome: HealthOutcome::Failure.into(), ..warning(code, cause, remedy) }
}

/// Marks a warning that is about the zone's setup or a busy moment.
fn risk(check: HealthCheck) -> HealthCheck {
    HealthCheck { risk: check.outcome() == HealthOutcome::Warning, ..check }
}

/// A check that is ok without faults, and a warning otherwise.
fn check(code: &str, faults: &[String], fine: &str, remedy: &str) -> HealthCheck {
    if faults.is_empty() { ok(code, fine) } else { warning(code, faults.join("; "), remedy) }
}

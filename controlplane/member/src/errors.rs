//! Maps the core's rejections to API errors, in one place so that every rejection is typed.

use ashlar_controlplane_core::place::NoPlacement;
use ashlar_controlplane_core::plan::drain::DrainRefusal;
use ashlar_controlplane_core::plan::salvage_plan::{ChunkPlan, SalvageRequestError, SalvageStep};
use ashlar_controlplane_core::region::bulkhead;
use ashlar_controlplane_core::state::apply::CommandRefusal;
use ashlar_controlplane_core::state::grow::GrowthRefusal;
use ashlar_controlplane_core::state::layers::LayerRefusal;
use ashlar_controlplane_core::state::operation::OperationRefusal;
use ashlar_controlplane_core::state::removal::RemovalObstacle;
use ashlar_controlplane_core::state::rename::RenameRefusal;
use ashlar_controlplane_core::state::restore::RestoreRefusal;
use ashlar_controlplane_core::state::salvage::SalvageRefusal;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_proto::reason::{ApiError, ErrorReason, Reason};
use ashlar_proto::v1;
use ashlar_types::{ByteSize, NodeId, VolumeId, ZoneId};
use std::time::Duration;

/// Builders of errors.
pub mod api_error {
    use crate::errors::{ApiError, Duration, NodeId, Reason, Rng, SeededRng, ZoneId, bulkhead, v1};
    use ashlar_controlplane_core::state::TOKENS_MAX;
    use ashlar_controlplane_core::state::client_tokens::TOKENS_FOR_VOLUMES_MAX;

    /// How long a caller should wait for an election.
    pub const ELECTION_WAIT: Duration = Duration::from_millis(500);
    /// How long a caller should wait for nodes to reclaim space, which they do twice a second.
    const ROOM_WAIT: Duration = Duration::from_secs(1);

    /// No member leads.
    pub fn no_quorum() -> ApiError {
        let text =
            "no leader is known: an election is in progress, or the zone has no quorum; try again";
        ApiError::new(Reason::NoQuorum, text).retry_after(ELECTION_WAIT)
    }

    /// The leader does not know the nodes' space yet.
    pub(crate) fn just_elected() -> ApiError {
        let text = "the leader has just been elected and has not heard from enough nodes yet; \
                    try again";
        ApiError::new(Reason::NoQuorum, text).retry_after(ELECTION_WAIT)
    }

    /// Nodes that are not eligible now may have free space shortly.
    pub fn nodes_not_yet_eligible(nodes: &[NodeId]) -> ApiError {
        settling(nodes, "too few other nodes have free space")
    }

    /// Space will be free shortly: these nodes have yet to reclaim that of deleted replicas.
    pub fn space_being_reclaimed(nodes: &[NodeId]) -> ApiError {
        let nodes = names(nodes);
        let text = format!(
            "not enough free space until the space of deleted volumes is reclaimed on {nodes}; try \
             again"
        );
        ApiError::new(Reason::InsufficientVolumeCapacity, text)
            .with("giving_back", nodes)
            .retry_after(ROOM_WAIT)
    }

    /// A node or store chosen for a volume was replaced meanwhile. There may be as much free space as before.
    pub(crate) fn nodes_changed() -> ApiError {
        let text = "the nodes chosen for the volume changed during the call; try again";
        ApiError::new(Reason::NoQuorum, text).retry_after(ELECTION_WAIT)
    }

    /// The request depends on whether these nodes are alive, which will soon be decided.
    pub(crate) fn nodes_undecided(nodes: &[NodeId]) -> ApiError {
        settling(nodes, "the result depends on whether they are up")
    }

    fn names(nodes: &[NodeId]) -> String {
        nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    }

    fn settling(nodes: &[NodeId], why_it_matters: &str) -> ApiError {
        let names = names(nodes);
        let text = format!(
            "the state of {names} is not known yet (just disconnected or reconnected, or the \
             leader is new), and {why_it_matters}; try again"
        );
        ApiError::new(Reason::NoQuorum, text).with("nodes", names).retry_after(ELECTION_WAIT)
    }

    /// The caller's deadline passed before a reply that changes nothing.
    pub fn deadline_passed_before_reply() -> ApiError {
        let text =
            "the caller's deadline expired before the response; retry with a longer deadline";
        ApiError::new(Reason::DeadlineExceeded, text)
    }

    /// The leader could not confirm its leadership.
    pub(crate) fn leadership_unconfirmed() -> ApiError {
        let text = "the leader could not confirm its leadership in time: no quorum; try again, or \
                    use a stale read";
        ApiError::new(Reason::NoQuorum, text).retry_after(ELECTION_WAIT)
    }

    /// The leader did not answer a forwarded call.
    pub fn silent_leader() -> ApiError {
        let text = "the leader did not answer in time; try again, or use a stale read";
        ApiError::new(Reason::NoQuorum, text).retry_after(ELECTION_WAIT)
    }

    /// The member that serves a watch is no longer the leader, or is gone.
    pub fn watch_interrupted() -> ApiError {
        let text = "the member that served the watch is no longer the leader, or is shutting down; watch \
                    again from the last revision";
        ApiError::new(Reason::NoQuorum, text).retry_after(ELECTION_WAIT)
    }

    /// A watcher does not read its messages.
    pub fn slow_watcher() -> ApiError {
        let text = "the watcher did not read its messages in time and was disconnected; watch \
                    again from the last revision";
        ApiError::new(Reason::Throttled, text).retry_after(ELECTION_WAIT)
    }

    /// A watcher resumes from a revision that is too old.
    pub fn compacted(from: u64, oldest: u64) -> ApiError {
        let text = format!(
            "revision {from} has been compacted, the oldest available is {oldest}; watch \
             from 0, which starts with the full state"
        );
        ApiError::field(Reason::RevisionCompacted, "from_revision", text)
            .with("oldest", oldest.to_string())
    }

    /// A watcher resumes from a revision that the zone has not reached.
    pub fn revision_not_reached(from: u64) -> ApiError {
        let text =
            format!("the zone has not reached revision {from} yet; is it from another zone?");
        ApiError::new(Reason::NoQuorum, text).retry_after(ELECTION_WAIT)
    }

    /// Too many calls are pending.
    pub fn throttled(what: &str) -> ApiError {
        ApiError::new(Reason::Throttled, format!("{what}; try again later"))
            .retry_after(ELECTION_WAIT)
    }

    /// The zone retains too many client tokens to accept this call.
    pub(crate) fn too_many_calls(wait_millis: u64) -> ApiError {
        let minutes = wait_millis.div_ceil(60_000);
        let text = format!(
            "below feature level 3 a zone accepts at most {TOKENS_MAX} mutating calls in 24 hours, and no volume \
             create or grow after {TOKENS_FOR_VOLUMES_MAX} of them; run `ashlar upgrade finalize`, or retry in {minutes} min"
        );
        ApiError::new(Reason::Throttled, text)
            .retry_after(Duration::from_secs(wait_millis.div_ceil(1_000)))
    }

    /// The caller's deadline has passed.
    pub fn deadline() -> ApiError {
        let text = "the change was not committed in time, but may still be applied: retry with the \
                    same client token";
        ApiError::new(Reason::DeadlineExceeded, text)
    }

    /// The caller's deadline passed before the call started.
    pub fn deadline_passed_before_start() -> ApiError {
        let text = "the caller's deadline expired before the call started; retry with a longer \
                    deadline (for a change, with the same client token)";
        ApiError::new(Reason::DeadlineExceeded, text)
    }

    /// A volume that does not exist.
    pub fn not_found(id_or_name: &str) -> ApiError {
        let next = match id_or_name.contains('@') {
            true => {
                "that names a snapshot, which `ashlar snapshot restore` makes a volume and `ashlar snapshot export` \
                 a file"
            }
            false => "`ashlar volume list` shows them all",
        };
        let text = format!("no volume {id_or_name:?}; {next}");
        ApiError::new(Reason::VolumeNotFound, text).with("volume", id_or_name)
    }

    /// A node that does not exist.
    pub(crate) fn node_not_found(node: NodeId) -> ApiError {
        let text = format!("{node} is not registered; `ashlar node list` shows them all");
        ApiError::new(Reason::NodeNotFound, text).with("node", node.to_string())
    }

    /// A zone that did not answer a call.
    pub fn zone_unreachable(zone: ZoneId, cause: &str) -> ApiError {
        let text =
            format!("zone {zone} does not answer: {cause}; the other zones are not affected");
        ApiError::new(Reason::ZoneUnreachable, text)
            .with("zone", zone.to_string())
            .retry_after(spread(ELECTION_WAIT))
    }

    /// A zone's bulkhead refuses a call.
    pub fn zone_refused(zone: ZoneId, api: &str, refusal: &bulkhead::BulkheadRefusal) -> ApiError {
        let error = match refusal.why {
            bulkhead::RefusalCause::Full | bulkhead::RefusalCause::Late => {
                return zone_full(zone, api, refusal.retry_after);
            }
            bulkhead::RefusalCause::Open { .. } => {
                zone_unreachable(zone, "calls are suspended until it answers a probe")
            }
        };
        error.with("api", api).retry_after(refusal.retry_after)
    }

    /// Too many calls to a zone are in flight and queued.
    pub fn zone_full(zone: ZoneId, api: &str, retry_after: Duration) -> ApiError {
        let text =
            format!("too many calls of kind {api} to zone {zone} are in progress; try again later");
        ApiError::new(Reason::ZoneShedding, text)
            .with("zone", zone.to_string())
            .with("api", api)
            .retry_after(spread(retry_after))
    }

    /// Several zones have a volume of the name.
    pub fn name_ambiguous(name: &str, ids: &[&str]) -> ApiError {
        let ids = ids.join(", ");
        let text = format!("several zones have a volume {name:?}; specify one by its id: {ids}");
        ApiError::new(Reason::VolumeNameAmbiguous, text).with("volume_ids", ids)
    }

    /// A volume was found by its name, but not all zones answered.
    pub fn name_may_be_ambiguous(
        name: &str,
        (id, command): (&str, &str),
        missing: &[v1::UnreachableZone],
    ) -> ApiError {
        let zones = zone_names(missing);
        let text = format!(
            "zone {zones} does not answer and may also have a volume {name:?}; an irreversible \
             call needs the zone ({command}) or the id: {id}"
        );
        missing_zones(text, zones).with("volume_ids", id)
    }

    /// No zone that answers has the volume, but not all answered.
    pub fn name_not_found_everywhere(name: &str, missing: &[v1::UnreachableZone]) -> ApiError {
        let zones = zone_names(missing);
        let text = format!(
            "no reachable zone has a volume {name:?}; zone {zones} does not answer and may have it{}",
            missing.first().map(|zone| format!(" ({})", zone.cause)).unwrap_or_default()
        );
        missing_zones(text, zones)
    }

    fn missing_zones(text: String, zones: String) -> ApiError {
        ApiError::new(Reason::ZoneUnreachable, text)
            .with("unreachable_zones", zones)
            .retry_after(spread(ELECTION_WAIT))
    }

    fn zone_names(missing: &[v1::UnreachableZone]) -> String {
        missing.iter().map(|missing| missing.zone.as_str()).collect::<Vec<_>>().join(", ")
    }

    /// Adds jitter, so that many callers do not retry at the same time.
    fn spread(least: Duration) -> Duration {
        let wait = bulkhead::spread(least, SeededRng::system().next_u64());
        Duration::new(wait.as_secs(), wait.subsec_millis() * 1_000_000)
    }

    /// The same for the retry-after of an error. The member does not do this itself, as it must be deterministic.
    pub fn jittered(mut error: ApiError) -> ApiError {
        let short = |wait: Duration| wait.min(Duration::from_secs(5));
        error.retry_after = error.retry_after.map(|wait| wait - short(wait) + spread(short(wait)));
        error
    }

    /// An operator has cut a zone off from the regional API.
    pub fn zone_isolated(zone: ZoneId) -> ApiError {
        let text = format!(
            "an operator has isolated zone {zone}: its volumes keep working, and its own members serve attach, \
             detach and reads; `ashlar zone rejoin {zone}` ends that. Until then `ashlar snapshot create` needs \
             --from-any-committed"
        );
        ApiError::new(Reason::ZoneUnreachable, text)
            .with("isolated", zone.to_string())
            .retry_after(Duration::from_secs(5))
    }

    /// A field that is wrong.
    pub fn invalid(field: &str, problem: impl Into<String>) -> ApiError {
        ApiError::field(Reason::InvalidParameter, field, problem)
    }
}

/// A command that the state machine rejected.
pub(crate) fn refusal(refusal: &CommandRefusal, volume: Option<VolumeId>) -> ApiError {
    let text = refusal.to_string();
    let error = match refusal {
        CommandRefusal::VolumeNotFound(id) => return api_error::not_found(&id.to_string()),
        CommandRefusal::NameTaken { by } => {
            ApiError::new(Reason::VolumeExists, text).with("volume_id", by.to_string())
        }
        CommandRefusal::Attached { client_name, generation } => {
            let advice = "unmount and detach it there first, because force loses the unsynced writes of that client";
            ApiError::new(Reason::VolumeInUse, format!("{text}; {advice}"))
                .with("client_name", client_name.clone())
                .with("generation", generation.to_string())
        }
        CommandRefusal::Published { .. } => ApiError::new(Reason::VolumeInUse, text),
        CommandRefusal::NotAttached
        | CommandRefusal::Restore(RestoreRefusal::Finished)
        | CommandRefusal::Group { .. }
        | CommandRefusal::Cells(_) => ApiError::new(Reason::IncorrectState, text),
        CommandRefusal::Rename(refusal) => not_renamed(refusal, text),
        CommandRefusal::Layers(refusal) => of_layers(refusal, text),
        CommandRefusal::Restore(_) => ErrorReason::VolumeRestoring.error(text),
        CommandRefusal::Operation(refusal) => operation_reason(*refusal).error(text),
        CommandRefusal::OtherGeneration { current } => {
            ApiError::new(Reason::Fenced, text).with("current", current.to_string())
        }
        CommandRefusal::TokenMismatch => ApiError::new(Reason::IdempotentParameterMismatch, text),
        CommandRefusal::WrongCell(cell) => wrong_cell(*cell),
        CommandRefusal::TooManyTokens => api_error::throttled(&text),
        CommandRefusal::TooManyVolumes => {
            let remedy = format!("{text}; delete some, or use another zone");
            ApiError::new(Reason::VolumeLimitExceeded, remedy).quota("zone", text)
        }
        CommandRefusal::Placement => return api_error::nodes_changed(),
        CommandRefusal::NodeTaken { .. } | CommandRefusal::StoreTaken { .. } => {
            ApiError::new(Reason::NodeIdTaken, text)
        }
        CommandRefusal::StoreRevoked { node, store }
        | CommandRefusal::NodeRemoved { node, store } => ApiError::new(Reason::StoreRevoked, text)
            .with("node", node.to_string())
            .with("store", store.to_string()),
        CommandRefusal::NodeNeeded { node, obstacles } => not_removed(*node, &text, obstacles),
        CommandRefusal::Salvage { chunk, cause } => {
            salvage_refusal(*cause, text).with("chunk", chunk.to_string())
        }
        CommandRefusal::Unsettled { volume, .. } => {
            let error = ErrorReason::RescuePending.error(format!("{text}; see `ashlar status`"));
            error.with("volume_id", volume.to_string()).retry_after(Duration::from_secs(1))
        }
        CommandRefusal::Growth(refusal) => not_grown(refusal),
        CommandRefusal::Quota { project, what, used, limit } => {
            over_quota(project, what, *used, *limit)
        }
        CommandRefusal::NothingToSalvage => ApiError::new(Reason::NothingToSalvage, text),
        CommandRefusal::StartBack { recorded, .. } => restored_node(text, recorded.0),
        CommandRefusal::UnknownNode(node) => return api_error::node_not_found(*node),
        CommandRefusal::UnknownMember(_) => {
            let text = format!("{text}; `ashlar controlplane members` shows them all");
            ApiError::new(Reason::MemberNotFound, text)
        }
        CommandRefusal::RemovedMember(member) => {
            ApiError::new(Reason::MemberRemoved, text).with("member", member.to_string())
        }
        CommandRefusal::MemberRan(_) => {
            let text = format!("{text}; remove it and add another, under a new number");
            ApiError::new(Reason::MemberRanBefore, text)
        }
    };
    match volume {
        Some(volume) => error.with("volume", volume.to_string()),
        None => error,
    }
}

/// By this metadata, the node knows that it must close its ports.
fn restored_node(text: String, recorded_start: u64) -> ApiError {
    ApiError::new(Reason::InvalidRegistration, text)
        .with("recorded_start", recorded_start.to_string())
}

pub(crate) fn wrong_cell(cell: ZoneId) -> ApiError {
    let error = ErrorReason::WrongCell.error(CommandRefusal::WrongCell(cell).to_string());
    error.with("cell", cell.to_string()).retry_after(Duration::from_millis(500))
}

fn not_renamed(refusal: &RenameRefusal, text: String) -> ApiError {
    match refusal {
        RenameRefusal::OtherProject { .. } => api_error::invalid("name", text),
        RenameRefusal::Restoring => ErrorReason::VolumeRestoring.error(text),
        RenameRefusal::Reverting(_) => ErrorReason::IncorrectState.error(text),
    }
}

fn of_layers(refusal: &LayerRefusal, text: String) -> ApiError {
    match refusal {
        LayerRefusal::Busy(_) => {
            ErrorReason::LayersBusy.error(text).retry_after(Duration::from_millis(100))
        }
        LayerRefusal::State(_) => ErrorReason::IncorrectState.error(text),
        LayerRefusal::NotFound => ErrorReason::SnapshotNotFound.error(text),
        LayerRefusal::Exists(_) => ErrorReason::SnapshotExists.error(text),
    }
}

const fn operation_reason(refusal: OperationRefusal) -> ErrorReason {
    match refusal {
        OperationRefusal::NotFound => ErrorReason::OperationNotFound,
        OperationRefusal::NoSchedule => ErrorReason::ScheduleNotFound,
        OperationRefusal::NotActive | OperationRefusal::NotDeadLetter => {
            ErrorReason::IncorrectState
        }
        OperationRefusal::TooMany | OperationRefusal::TooManySchedules => {
            ErrorReason::OperationLimitExceeded
        }
    }
}

/// The state machine refused to salvage a chunk: something has changed since the leader planned it.
fn salvage_refusal(cause: SalvageRefusal, text: String) -> ApiError {
    match cause {
        SalvageRefusal::NotFenced { node, store } => ApiError::new(Reason::NodeNotFenced, text)
            .with("node", node.to_string())
            .with("store", store.to_string()),
        SalvageRefusal::NotStale { node }
        | SalvageRefusal::Suspect { node }
        | SalvageRefusal::Gone { node } => {
            ApiError::new(Reason::NoSalvageCandidate, text).with("node", node.to_string())
        }
        SalvageRefusal::OtherEpoch { .. } | SalvageRefusal::UnknownChunk => {
            let text = format!("{text}; repeat the dry run");
            ApiError::new(Reason::IncorrectState, text)
        }
    }
}

/// An invalid request for a salvage.
pub(crate) fn salvage(refusal: &SalvageRequestError) -> ApiError {
    let text = refusal.to_string();
    match refusal {
        SalvageRequestError::UnknownChunk { .. } => api_error::invalid("chunks", text),
        SalvageRequestError::NodeForNothing { .. } => api_error::invalid("fenced_nodes", text),
        SalvageRequestError::StoreForNothing { .. } => api_error::invalid("fenced_stores", text),
        SalvageRequestError::NodeLives { node, cause } => {
            let text = format!(
                "{text}; its replicas can still serve, so a salvage would lose writes \
                 unnecessarily: keep the node, or stop it permanently and retry once it is \
                 declared dead (`ashlar node list`)"
            );
            ApiError::field(Reason::NodeLives, "fenced_nodes", text)
                .with("node", node.to_string())
                .with("cause", cause.clone())
        }
    }
}

/// A chunk that needs a salvage and cannot be salvaged.
pub(crate) fn not_salvaged(one: &ChunkPlan) -> ApiError {
    let (chunk, index) = (one.chunk, one.chunk.index.0);
    let others = "; use `--chunk` to salvage only the other chunks";
    match &one.step {
        SalvageStep::NotFenced { away } => {
            let names: Vec<String> = away.iter().map(|replica| replica.node.to_string()).collect();
            let names = names.join(", ");
            let text = format!(
                "chunk {index}: the in-sync replica on {names} is unavailable: bring the node back \
                 online, or stop it permanently and declare it fenced{others}"
            );
            let first = away.first();
            let error = ApiError::field(Reason::NodeNotFenced, "fenced_nodes", text);
            error
                .with("chunk", chunk.to_string())
                .with("node", names)
                .with("store", first.map(|r| r.store.to_string()).unwrap_or_default())
        }
        SalvageStep::NoCandidate { unusable } => {
            let causes: Vec<String> =
                unusable.iter().map(|(replica, why)| format!("{}: {why}", replica.node)).collect();
            let causes = match causes.as_slice() {
                [] => "it has no stale replica".to_owned(),
                causes => causes.join("; "),
            };
            let text = format!("chunk {index}: no replica can take over: {causes}{others}");
            let mut error = ApiError::field(Reason::NoSalvageCandidate, "from_node", text)
                .with("chunk", chunk.to_string());
            for (replica, why) in unusable {
                error = error.with(&replica.node.to_string(), why.to_string());
            }
            error
        }
        SalvageStep::TakesOver { .. } | SalvageStep::LeftAlone { .. } => {
            ApiError::new(Reason::IncorrectState, format!("chunk {index} is not stuck"))
        }
    }
}

/// A node that cannot be drained, with what to do about it.
pub(crate) fn not_drained(refusal: &DrainRefusal) -> ApiError {
    match refusal {
        DrainRefusal::BelowMinimum { node, chunk, .. } => {
            let text = format!(
                "{refusal}; bring the other replicas back online or wait until they are rebuilt \
                 (see `ashlar volume status {}`), then drain",
                chunk.volume
            );
            ApiError::new(Reason::CopiesAtRisk, text)
                .with("node", node.to_string())
                .with("chunk", chunk.to_string())
        }
        DrainRefusal::NoHome { node, chunk, bytes, candidates } => {
            let mut alike = std::collections::BTreeMap::<_, Vec<String>>::new();
            for one in candidates {
                alike.entry(&one.why).or_default().push(one.node.to_string());
            }
            let reasons = alike.iter().map(|(why, nodes)| format!("{}: {why}", nodes.join(", ")));
            let text = format!(
                "{refusal}: add a node on another host, or make {} of room on one that holds no replica of the chunk, \
                 then drain ({})",
                ByteSize(*bytes),
                reasons.collect::<Vec<_>>().join("; ")
            );
            let mut error = ApiError::new(Reason::NoNewHome, text)
                .with("node", node.to_string())
                .with("chunk", chunk.to_string());
            for one in candidates {
                error = error.with(&one.node.to_string(), one.why.clone());
            }
            error
        }
    }
}

/// A node that cannot be removed: every obstacle, each with its remedy.
fn not_removed(node: NodeId, text: &str, obstacles: &[RemovalObstacle]) -> ApiError {
    let with_remedy = |obstacle: &RemovalObstacle| match obstacle {
        RemovalObstacle::Holds { .. } => {
            format!("{obstacle} (`ashlar node drain {node}` moves them to other nodes)")
        }
        RemovalObstacle::Unsettled { .. } => format!("{obstacle} (see `ashlar status`)"),
        RemovalObstacle::Lives { .. } | RemovalObstacle::Returned => format!(
            "{obstacle} (stop it permanently, and retry once `ashlar node list` shows it as dead)"
        ),
    };
    let words: Vec<String> = obstacles.iter().map(with_remedy).collect();
    let text = format!("{text}: {}", words.join("; "));
    let error = match obstacles.first() {
        Some(RemovalObstacle::Holds { .. }) => ErrorReason::NodeHoldsCopies.error(text),
        Some(RemovalObstacle::Unsettled { .. }) => ErrorReason::RescuePending.error(text),
        Some(RemovalObstacle::Lives { .. } | RemovalObstacle::Returned) | None => {
            ApiError::new(Reason::NodeLives, text)
        }
    };
    let causes: Vec<String> = obstacles.iter().map(ToString::to_string).collect();
    error.with("node", node.to_string()).with("cause", causes.join("; "))
}

fn over_quota(project: &str, what: &str, used: u64, limit: u64) -> ApiError {
    let has = if what == "bytes" {
        format!("{} of {}", ByteSize(used), ByteSize(limit))
    } else if what == "copies" {
        format!("at most {limit} replicas of a volume; give --copies {limit}")
    } else {
        format!("{used} {what} of {limit}")
    };
    let text = format!("that would exceed the quota of project {project}, which has {has}");
    let text = if matches!(what, "bytes" | "volumes") {
        text + ", with its recycle bin (`ashlar volume purge`)"
    } else {
        text
    };
    ErrorReason::QuotaExceeded.error(&text).quota(&format!("project {project}"), text)
}

/// A growth that is not possible, with what to do about it.
fn not_grown(refusal: &GrowthRefusal) -> ApiError {
    let size = |remedy: String| {
        let text = format!("{refusal}; {remedy}");
        ApiError::field(Reason::UnsupportedSize, "size_bytes", text)
    };
    match refusal {
        GrowthRefusal::Shrinks { size_bytes } => size(format!(
            "specify a size of more than {}, or copy the data to a smaller volume (`ashlar volume \
             create`)",
            ByteSize(*size_bytes)
        ))
        .with("size_bytes", size_bytes.to_string()),
        GrowthRefusal::TooManyChunks { largest_bytes, .. } => size(
            "create a new volume of that size, which has larger chunks, and copy the content (`ashlar \
             volume export`, `ashlar volume import`)"
                .to_owned(),
        )
        .with("largest_bytes", largest_bytes.to_string()),
        GrowthRefusal::TooManyAtOnce { largest_bytes } => size(format!(
            "grow it to {} first, and further when that is done",
            ByteSize(*largest_bytes)
        ))
        .with("largest_bytes", largest_bytes.to_string()),
        GrowthRefusal::Restoring => ErrorReason::VolumeRestoring.error(refusal.to_string()),
        GrowthRefusal::WithinBitmap { .. } => size("specify a larger size".to_owned()),
        GrowthRefusal::Size(error) => {
            ApiError::field(Reason::UnsupportedSize, "size_bytes", error.to_string())
        }
        GrowthRefusal::Creating | GrowthRefusal::Growing { .. } => {
            let text = format!("{refusal}; try again when `ashlar volume show` reports it done");
            ApiError::new(Reason::IncorrectState, text).retry_after(Duration::from_secs(1))
        }
    }
}

/// No placement for a new volume, with the reason for each candidate.
pub(crate) fn no_placement(error: &NoPlacement, zone: &str) -> ApiError {
    let mut text = format!("zone {zone} cannot hold the volume: {error}");
    let nodes = error.candidates.len() + error.found;
    let has_enough = nodes >= error.wanted;
    if !has_enough {
        let wanted = error.wanted;
        text = format!(
            "{wanted} replicas need {wanted} nodes, and zone {zone} has {nodes}; add nodes, or ask for \
             fewer replicas"
        );
    }
    if error.headroom_bytes > 0 {
        text.push_str(
            "; add a node or a disk, delete volumes, or lower `placement.headroom_percent` with \
             `ashlar config set`",
        );
    }
    // The metadata says for each node what it lacks.
    let mut api = ApiError::new(Reason::InsufficientVolumeCapacity, text)
        .quota(&format!("zone {zone}"), error.to_string());
    if has_enough {
        api = api.retry_after(Duration::from_secs(5));
    }
    for rejected in &error.candidates {
        api = api.with(&rejected.node.to_string(), rejected.why.clone());
    }
    api
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_controlplane_core::place::RejectedNode;
    use ashlar_types::ChunkIndex;

    /// One chunk lacks a place for five replicas.
    fn no_place(found: usize, dead: u32, headroom_bytes: u64) -> NoPlacement {
        let rejected = |node| RejectedNode { node: NodeId(node), why: "it is dead".to_owned() };
        let candidates = (1..=dead).map(rejected).collect();
        NoPlacement {
            chunk: ChunkIndex(0),
            chunks: 1,
            found,
            wanted: 5,
            candidates,
            headroom_bytes,
            reclaiming_nodes: Vec::new(),
        }
    }

    #[test]
    fn more_copies_than_nodes_are_refused_as_that_and_not_to_be_tried_again() {
        let refused = |found, dead| no_placement(&no_place(found, dead, 0), "a");
        let few = refused(4, 0);
        assert!(few.message.starts_with("5 replicas need 5 nodes, and zone a has 4"), "{few:?}");
        assert_eq!(few.retry_after, None);
        let full = refused(4, 1);
        assert!(full.message.starts_with("zone a cannot hold the volume"), "{full:?}");
        assert!(full.retry_after.is_some());
    }

    #[test]
    fn nodes_that_change_meanwhile_are_chosen_anew() {
        // Members retry calls that are rejected for this reason.
        assert_eq!(refusal(&CommandRefusal::Placement, None).reason, Reason::NoQuorum);
    }

    #[test]
    fn a_refusal_for_the_headroom_says_how_much_that_is_and_what_helps() {
        let kept = no_placement(&no_place(4, 1, 77), "a").message;
        let why = "because 77 B are reserved as headroom; add a node";
        assert!(kept.contains(why), "{kept}");
        assert!(kept.contains("delete volumes") && kept.contains("`placement.headroom_percent`"));
        let full = no_placement(&no_place(4, 1, 0), "a").message;
        assert!(!full.contains("headroom"), "{full}");
    }

    #[test]
    fn a_zone_that_has_all_that_it_may_have_says_what_helps() {
        for (limit, reason, remedy) in [
            (CommandRefusal::TooManyVolumes, Reason::VolumeLimitExceeded, "use another zone"),
            (CommandRefusal::TooManyTokens, Reason::Throttled, "try again later"),
        ] {
            let error = refusal(&limit, None);
            assert_eq!(error.reason, reason);
            assert!(error.message.ends_with(remedy), "{error}");
        }
    }
}

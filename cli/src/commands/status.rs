//! `ashlar status`: an overview of all zones.
//!
//! Shows members, nodes, volumes and stuck chunks, each with the cause and what happens next. Everything comes from one
//! call to the leader of each zone. A zone that does not respond is listed as missing. A zone's one-word health is
//! that of `ashlar health`, except that a failure which blocks writes is called `impaired`.

use std::time::Duration;

use ashlar_admin::Failure;
use ashlar_cli_base::connect::{self, ZoneClient};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show, columns, counted};
use ashlar_cli_base::{completion, duration, size};
use ashlar_client::daemon::{DaemonReport, DaemonStatus};
use ashlar_doctor::outage::SilentZone;
use ashlar_doctor::{CheckOutcome, region};
use ashlar_env::printable;
use ashlar_host::process;
use ashlar_proto::reason::Reason;
use ashlar_proto::v1;
use serde::Serialize;

use crate::commands::attach;
use crate::commands::controlplane::MemberView;
use crate::commands::node::NodeView;
use crate::commands::node::network_use;
use crate::commands::node::networks::PoorNetworkView;
use crate::commands::node::partitions::PartitionedPairs;
use crate::commands::node::space::{self, FullStores};
use crate::commands::node::unavailable::{AwayNode, RebuildOutlook};
use crate::commands::remirror::limit::LimitView;
use crate::commands::remirror::summary::RemainingWork;
use crate::commands::volume::{ChunksView, VolumeView};
use crate::output::consistency::{self, ReadOptions};
use crate::output::unreachable_zones::MissingZone;
use ashlar_controlplane::health;
use ashlar_controlplane::health::stuck::StuckChunks;

/// Options of `ashlar status`.
#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    /// Show only this zone.
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
    #[command(flatten)]
    options: ReadOptions,
}

/// Longest wait for one zone if there are several.
const EACH_ZONE_WITHIN: Duration = Duration::from_secs(3);

/// With more volumes than this, the table has only those with a problem, and as many others as fit.
const VOLUMES_SHOWN_MAX: usize = 50;

/// Prints the state of all zones.
///
/// # Errors
/// If the control plane cannot be reached, or the only zone does not answer.
pub(crate) fn run(
    arguments: StatusArgs,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    process::end_on_broken_pipe();
    let control = connect::find(global)?;
    let names = connect::block_on(control.cell_names(arguments.zone.as_deref()))
        .map_err(|failure| explain("", failure, &control, global))?;
    let within = Duration::from_secs(global.timeout);
    let within = if names.len() > 1 { within.min(EACH_ZONE_WITHIN) } else { within };
    let asked = async {
        let asks = names.iter().map(|zone| status_of(&control, zone, arguments.options, within));
        futures::future::join_all(asks).await
    };
    let mut view = RegionView::default();
    for (zone, answer) in names.iter().zip(connect::runtime()?.block_on(asked)) {
        match answer {
            Ok(status) => {
                consistency::views(&status.revision);
                view.zones.push(StatusView::from(&status));
            }
            // With a single zone, its failure is the result.
            Err(failure) if names.len() == 1 => {
                return Err(explain(zone, failure, &control, global));
            }
            Err(failure) => view.unreachable_zones.push(MissingZone::new(zone, &failure)),
        }
    }
    (view.attached_here, view.silent_here) = attach::here(global);
    output.show(&view)
}

/// Says what this host knows for itself of a zone that returns no status. An empty `zone`: no member has answered.
fn explain(zone: &str, failure: Failure, control: &ZoneClient, global: &GlobalArgs) -> Failure {
    if !region::is_unanswered(&failure) {
        return failure;
    }
    let silent = region::ask_only_members(control).members_of(zone);
    let attached = silent.attachments(&attach::AttachFolder::of_host().root(global));
    let attached =
        attached.iter().map(|check| format!("{}, attached here: {}", check.about, check.found));
    let failure = with_silent_members(zone, failure, &silent);
    attached.map(|line| printable::line(&line)).fold(failure, Failure::because)
}

fn with_silent_members(zone: &str, failure: Failure, silent: &SilentZone) -> Failure {
    let is_of_another_zone =
        [Reason::ZoneUnreachable, Reason::ZoneShedding].iter().any(|one| failure.has_reason(*one));
    let failure = if zone.is_empty() {
        failure
    } else if is_of_another_zone {
        failure.because(silent.found())
    } else {
        // The timeout is only a symptom.
        let why = format!("the control plane of zone {zone} has no leader");
        failure.with_reason(Reason::NoQuorum.text()).only_because(why).because(silent.found())
    };
    failure.try_next(silent.remedy())
}

async fn status_of(
    control: &ZoneClient,
    zone: &str,
    options: ReadOptions,
    within: Duration,
) -> Result<v1::GetStatusResponse, Failure> {
    let request =
        v1::GetStatusRequest { zone: zone.to_owned(), consistency: options.consistency() };
    control.call(&format!("show the status of zone {zone}"), within, &request).await
}

/// Printable view of all zones.
#[derive(Debug, Default, Serialize)]
struct RegionView {
    zones: Vec<StatusView>,
    unreachable_zones: Vec<MissingZone>,
    /// Volumes attached to this host, as reported by their daemons.
    attached_here: Vec<DaemonReport>,
    /// Volumes attached to this host whose daemon does not answer.
    silent_here: Vec<attach::SilentDaemon>,
}

impl Show for RegionView {
    fn table(&self) -> String {
        let mut parts: Vec<String> =
            self.zones.iter().map(|zone| format!("{}\n", zone.table())).collect();
        parts.extend(self.attached_here.iter().map(|report| local_attachment_text(&report.status)));
        parts.extend(self.silent_here.iter().map(|silent| {
            let attach::SilentDaemon { name, cause } = silent;
            format!(
                "attached here: {name}, but its daemon does not answer ({cause}); run `ashlar \
                 doctor`"
            )
        }));
        parts.extend(self.unreachable_zones.iter().map(MissingZone::sentence));
        parts.join("\n").trim_end().to_owned()
    }
}

/// Printable view of a zone.
#[derive(Debug, Serialize)]
struct StatusView {
    zone: String,
    /// If the zone has several cells: its name. `zone` is then the cell's.
    #[serde(skip_serializing_if = "String::is_empty")]
    part_of: String,
    health: &'static str,
    /// Checks that warn of a risk, although nothing is wrong now.
    risks: Vec<String>,
    /// Checks that fail `ashlar health`, although no write is blocked.
    #[serde(skip)]
    failures: Vec<String>,
    /// Checks that an operator has muted, and that would count otherwise.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    muted: Vec<String>,
    leader: u64,
    term: u64,
    applied_index: u64,
    /// Present if the control plane has lost changes that nodes have seen.
    #[serde(skip_serializing_if = "String::is_empty")]
    rolled_back: String,
    members: Vec<MemberView>,
    nodes: Vec<NodeView>,
    /// Nodes that are away or cut off, with what happens next.
    away: Vec<AwayNode>,
    /// Networks that are slow or lossy, if any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    poor_networks: Vec<PoorNetworkView>,
    /// Nodes that cannot reach each other, if any.
    #[serde(skip_serializing_if = "PartitionedPairs::is_empty")]
    partitioned_pairs: PartitionedPairs,
    /// For each network, the node closest to its ceiling.
    #[serde(skip)]
    busiest: Vec<String>,
    /// Largest new volume with 3 replicas that fits. Known only to the leader.
    new_volume_bytes_max: Option<u64>,
    /// The number of replicas of a volume whose creator names none.
    default_copies: u32,
    /// Free bytes reserved for rebuilding lost replicas; each node holds a share.
    #[serde(skip)]
    headroom_bytes: u64,
    /// Stores that are nearly full, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    full: Option<FullStores>,
    chunks: ChunksView,
    volumes: Vec<VolumeView>,
    stuck: Vec<StuckView>,
    erasing_replicas: u32,
    /// Present while replicas are missing or being filled.
    #[serde(skip_serializing_if = "Option::is_none")]
    remirror: Option<RemainingWork>,
    /// Present while an operator throttles rebuilding.
    #[serde(skip_serializing_if = "Option::is_none")]
    remirror_limit: Option<LimitView>,
    /// Why calls are shed or throttled, if they are.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    load: Vec<String>,
    /// Present while many nodes are lost, and for some time after.
    interruption: Option<InterruptionView>,
    /// `stuck`, as shown in the table.
    #[serde(skip)]
    blocked: StuckChunks,
}

#[derive(Debug, Serialize)]
struct InterruptionView {
    on: bool,
    since_millis: u64,
    lost: u32,
    searches_per_second: u32,
}

impl InterruptionView {
    fn sentence(&self) -> String {
        let Self { on, since_millis, lost, searches_per_second } = self;
        if *on && *lost > 0 {
            format!(
                "large interruption for {} s: {}; only chunks with a single replica left, or with \
                 blocked writes, are rebuilt on other nodes, since the lost replicas may return",
                since_millis / 1000,
                counted(*lost, "node is lost", "nodes are lost")
            )
        } else {
            format!(
                "after a large interruption: each node starts at most {} for space per second",
                counted(*searches_per_second, "search", "searches")
            )
        }
    }
}

#[derive(Debug, Serialize)]
struct StuckView {
    chunk: String,
    cause: String,
    since_millis: u64,
    blocked_on: Vec<String>,
    next_action: String,
}

impl From<&v1::GetStatusResponse> for StatusView {
    fn from(answer: &v1::GetStatusResponse) -> Self {
        let checked = health::of_status(answer, connect::unix_millis());
        let codes = |is_meant: fn(&v1::HealthCheck) -> bool| -> Vec<String> {
            checked
                .checks
                .iter()
                .filter(|check| is_meant(check))
                .map(|check| check.code.clone())
                .collect()
        };
        let failures =
            codes(|check| health::counts(check) && check.outcome() == v1::HealthOutcome::Failure);
        let is_blocked = failures.iter().any(|code| code == "ZONE_CHUNKS_STUCK");
        let blocked = StuckChunks::of(answer, connect::unix_millis());
        // A follower sees no heartbeats or free space for any node.
        let told: &[v1::Node] =
            if health::knows_nodes(answer) { answer.nodes.as_slice() } else { &[] };
        let copies = space::default_copies(answer.capacity.as_deref());
        let ledger = answer
            .capacity
            .as_ref()
            .and_then(|capacity| capacity.ledger)
            // The nodes show neither reservations nor the space of hosts that are down.
            .filter(|ledger| ledger.reserved > 0 || space::largest_volume(told, copies) == 0);
        let room =
            || ledger.map_or_else(|| space::largest_volume(told, copies), |ledger| ledger.fits);
        Self {
            zone: answer.zone.clone(),
            part_of: answer.part_of.clone(),
            health: if is_blocked {
                "impaired"
            } else {
                CheckOutcome::from(checked.outcome()).word()
            },
            risks: codes(|check| check.risk && !check.muted),
            muted: codes(|check| check.muted),
            failures: if is_blocked { Vec::new() } else { failures },
            leader: answer.leader,
            term: answer.term,
            applied_index: answer.applied_index,
            rolled_back: answer.rolled_back.clone(),
            members: answer.members.iter().map(MemberView::from).collect(),
            nodes: answer.nodes.iter().map(NodeView::from).collect(),
            away: AwayNode::all(told, &RebuildOutlook::of(answer)),
            poor_networks: PoorNetworkView::all(answer),
            partitioned_pairs: PartitionedPairs::of(answer),
            busiest: network_use::busiest(told),
            new_volume_bytes_max: health::knows_nodes(answer).then(room),
            default_copies: copies,
            headroom_bytes: space::headroom_bytes(told),
            full: FullStores::of(told),
            chunks: answer.chunks.as_ref().map(ChunksView::from).unwrap_or_default(),
            volumes: answer
                .volumes
                .iter()
                .map(|volume| VolumeView::from(volume).beside(&blocked))
                .collect(),
            stuck: answer.stuck.iter().map(StuckView::from).collect(),
            erasing_replicas: answer.erasing_replicas,
            remirror: RemainingWork::of(answer),
            remirror_limit: LimitView::of(answer),
            load: answer.load.iter().flat_map(health::load::problems).collect(),
            interruption: answer.interruption.as_ref().map(|i| InterruptionView {
                on: i.on,
                since_millis: i.since_millis,
                lost: i.lost,
                searches_per_second: i.searches_per_second,
            }),
            blocked,
        }
    }
}

impl From<&v1::StuckChunk> for StuckView {
    fn from(stuck: &v1::StuckChunk) -> Self {
        let chunk = stuck.chunk.clone().unwrap_or_default();
        Self {
            chunk: format!("{}/{}", chunk.volume, chunk.index),
            cause: stuck.cause.clone(),
            since_millis: stuck.since_millis,
            blocked_on: stuck.blocked_on.iter().map(|node| format!("node-{node}")).collect(),
            next_action: stuck.next_action.clone(),
        }
    }
}

impl Show for StatusView {
    fn table(&self) -> String {
        let mut parts =
            vec![format!("{}: {}", v1::Zone::title(&self.zone, &self.part_of), self.health)];
        parts.extend(self.problems().into_iter().map(|line| printable::line(&line)));
        if parts.len() > 1 {
            parts.push(String::new());
        }
        let leader = match self.leader {
            0 => "no leader is known".to_owned(),
            leader => format!("member {leader} is the leader"),
        };
        parts.push(format!(
            "control plane: {leader} in term {}, {} entries applied",
            self.term, self.applied_index
        ));
        parts.push(columns(MemberView::HEADER, self.members.iter().map(MemberView::row)));
        parts.push(String::new());
        parts.push(columns(NodeView::HEADER, self.nodes.iter().map(NodeView::row)));
        parts.extend(self.busiest.iter().cloned());
        parts.extend(self.nodes.iter().flat_map(NodeView::move_sentences));
        parts.extend(self.new_volume_bytes_max.map(|most| {
            format!(
                "largest new volume with {} replicas: {}",
                self.default_copies,
                size::show(most)
            )
        }));
        if self.headroom_bytes > 0 {
            parts.push(format!("headroom: {}", size::show(self.headroom_bytes)));
        }
        parts.push(String::new());
        parts.push(match self.new_volume_bytes_max {
            Some(_) => self.chunks.sentence(self.blocked.count),
            None => {
                "node states, chunk states and free space are unknown without a leader".to_owned()
            }
        });
        parts.extend(self.remirror.as_ref().map(RemainingWork::sentence));
        parts.extend(self.volume_table());
        if self.erasing_replicas > 0 {
            let replicas = counted(self.erasing_replicas, "replica", "replicas");
            parts.push(format!("{replicas} not erased yet (moved, or from deleted volumes)"));
        }
        if !self.risks.is_empty() {
            parts.push(format!("risks: {}; next: `ashlar doctor`", self.risks.join(", ")));
        }
        parts.extend((!self.muted.is_empty()).then(|| format!("muted: {}", self.muted.join(", "))));
        parts.join("\n")
    }
}

impl StatusView {
    /// One line per problem; those that block writes come first.
    fn problems(&self) -> Vec<String> {
        if !self.rolled_back.is_empty() {
            // All else that this control plane knows is out of date, and so is its advice.
            return vec![self.rolled_back.clone()];
        }
        let mut lines = Vec::new();
        if !self.failures.is_empty() {
            lines.push(format!("failures: {}; next: `ashlar doctor`", self.failures.join(", ")));
        }
        lines.extend(self.blocked.sentences());
        lines.extend(self.volumes.iter().filter_map(VolumeView::waits_sentence));
        lines.extend(self.volumes.iter().filter_map(VolumeView::risk_sentence));
        lines.extend(self.full.as_ref().map(FullStores::sentence));
        lines.extend(self.members.iter().filter_map(MemberView::problem_sentence));
        lines.extend(self.nodes.iter().flat_map(|node| node.store_problems.clone()));
        lines.extend(AwayNode::sentences(&self.away));
        lines.extend(PoorNetworkView::sentences(&self.poor_networks));
        lines.extend(self.partitioned_pairs.sentence());
        lines.extend(self.interruption.as_ref().map(InterruptionView::sentence));
        lines.extend(self.remirror_limit.as_ref().map(LimitView::sentence));
        lines.extend(self.load.iter().cloned());
        lines
    }

    /// The volumes, those with a problem first if they are too many for a screen.
    fn volume_table(&self) -> Vec<String> {
        let all = self.volumes.len();
        if all <= VOLUMES_SHOWN_MAX {
            let table = || columns(VolumeView::HEADER, self.volumes.iter().map(VolumeView::row));
            return (all > 0).then(table).into_iter().collect();
        }
        let (well, ill): (Vec<&VolumeView>, Vec<&VolumeView>) =
            self.volumes.iter().partition(|volume| volume.is_healthy());
        let shown = ill.len().max(VOLUMES_SHOWN_MAX);
        let rows = ill.into_iter().chain(well).take(shown).map(VolumeView::row);
        let mut parts = vec![columns(VolumeView::HEADER, rows)];
        if all > shown {
            let more = all - shown;
            parts.push(format!("and {more} more healthy volumes; `ashlar volume list` shows them"));
        }
        parts
    }
}

/// Describes one attachment of this host.
fn local_attachment_text(attached: &DaemonStatus) -> String {
    let name = if attached.name.is_empty() { &attached.volume } else { &attached.name };
    let mut text =
        format!("attached here: {name}, {}", crate::commands::nbd::uri(name, &attached.nbd_socket));
    for place in &attached.mounts {
        text.push_str(&format!(", mounted on {}", place.display()));
    }
    if attached.requests > 0 {
        let requests = counted(attached.requests, "request", "requests");
        text.push_str(&format!(", {requests} in progress"));
        if attached.waiting_millis >= health::stuck::AFTER_MILLIS {
            text.push_str(&format!(", the oldest for {}", duration::age(attached.waiting_millis)));
        }
    }
    if !attached.nodes_down.is_empty() {
        let nodes: Vec<String> =
            attached.nodes_down.iter().map(|node| format!("node-{node}")).collect();
        text.push_str(&format!(", no connection to {}", nodes.join(", ")));
    }
    if let Some(fenced) = &attached.fenced {
        text.push_str(&format!(", fenced: {fenced}"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer() -> v1::GetStatusResponse {
        v1::GetStatusResponse {
            zone: "a".to_owned(),
            leader: 1,
            members: vec![v1::Member {
                id: 1,
                leader: true,
                reachable: true,
                ..Default::default()
            }],
            nodes: vec![v1::Node {
                id: 1,
                state: v1::NodeState::Up.into(),
                stores: vec![v1::Store::default()],
                ..Default::default()
            }],
            chunks: Some(v1::ChunkCounts { total: 1, whole: 1, degraded: 0, stuck: 0 }),
            ..Default::default()
        }
    }

    #[test]
    fn a_zone_is_ok_only_when_everything_is() {
        assert_eq!(StatusView::from(&answer()).health, "ok");
        let empty = v1::GetStatusResponse { chunks: None, ..answer() };
        assert_eq!(StatusView::from(&empty).health, "ok");
        let mut lame = answer();
        lame.members.push(v1::Member { id: 2, reachable: false, ..Default::default() });
        assert_eq!(StatusView::from(&lame).health, "warning");
        let mut dead = answer();
        dead.nodes[0].state = v1::NodeState::Dead.into();
        assert_eq!(StatusView::from(&dead).health, "warning");
        let mut full = answer();
        let store = v1::Store { capacity_bytes: 100, used_bytes: 90, ..Default::default() };
        full.nodes[0].stores.push(store);
        let view = StatusView::from(&full);
        assert_eq!(view.health, "warning");
        assert!(view.table().contains("nearly full: node-1 90 %"), "{}", view.table());
        let mut stuck = answer();
        stuck.chunks = Some(v1::ChunkCounts { total: 1, whole: 0, degraded: 0, stuck: 1 });
        assert_eq!(StatusView::from(&stuck).health, "impaired");
    }

    #[test]
    fn a_zone_is_impaired_only_while_writes_are_blocked() {
        let mut restarting = answer();
        restarting.nodes = (1..=3).map(|id| v1::Node { id, ..answer().nodes[0].clone() }).collect();
        restarting.nodes[2].state = v1::NodeState::Unknown.into();
        restarting.volumes = vec![v1::Volume { copies_wanted: 3, ..Default::default() }];
        assert_eq!(StatusView::from(&restarting).health, "warning");
        let mut full = answer();
        let store = v1::Store { capacity_bytes: 100, used_bytes: 96, ..Default::default() };
        full.nodes[0].stores.push(store);
        assert_eq!(StatusView::from(&full).health, "failure", "as `ashlar health` says");
    }

    #[test]
    fn room_that_is_kept_for_lost_copies_is_shown_and_is_none_for_new_volumes() {
        let mut roomy = answer();
        let node = v1::Node { capacity_bytes: 3 << 30, ..answer().nodes[0].clone() };
        roomy.nodes = vec![node; 4];
        let table = StatusView::from(&roomy).table();
        assert!(
            table.contains("with 3 replicas: 4 GiB\n") && !table.contains("headroom:"),
            "{table}"
        );
        roomy.nodes.iter_mut().for_each(|node| node.headroom_bytes = 3 << 29);
        let table = StatusView::from(&roomy).table();
        assert!(table.contains("with 3 replicas: 2 GiB\nheadroom: 6 GiB\n"), "{table}");
    }

    #[test]
    fn a_follower_says_nothing_of_nodes_that_it_does_not_hear() {
        let mut stale = v1::GetStatusResponse { chunks: None, erasing_replicas: 1, ..answer() };
        stale.nodes = vec![v1::Node { id: 1, ..Default::default() }];
        stale.volumes = vec![v1::Volume { copies_wanted: 3, ..Default::default() }];
        let view = StatusView::from(&stale);
        assert_eq!((view.health, view.away.len()), ("ok", 0));
        assert!(!view.table().contains("largest new volume"), "{}", view.table());
        assert!(!view.risks.contains(&"ZONE_SPARE_NODE".into()), "{:?}", view.risks);
        assert!(!view.table().contains("0 chunks"), "{}", view.table());
    }

    #[test]
    fn a_zone_without_a_leader_is_called_that_and_not_a_deadline_that_came() {
        let failure = Failure::new(ashlar_admin::FailureKind::Timeout, "show the status of zone a")
            .with_reason("DEADLINE_EXCEEDED")
            .because("the caller's deadline came before the call was begun");
        let said = with_silent_members("a", failure, &SilentZone::default()).to_string();
        assert!(said.contains("[NO_QUORUM]") && said.contains("zone a has no leader"), "{said}");
        assert!(!said.contains("deadline"), "{said}");
    }

    #[test]
    fn a_member_that_knows_no_leader_names_none() {
        let table = StatusView::from(&v1::GetStatusResponse { leader: 0, ..answer() }).table();
        assert!(table.contains("\ncontrol plane: no leader is known in term 0, "), "{table}");
    }

    #[test]
    fn discarded_writes_are_a_warning_for_a_day() {
        let now = connect::unix_millis();
        for (at_unix_millis, health) in [(now, "warning"), (now - 25 * 3_600_000, "ok")] {
            let mut status = answer();
            status.nodes[0].discarded_writes =
                Some(v1::DiscardedWrites { volume: "v".into(), at_unix_millis, committed: false });
            assert_eq!(StatusView::from(&status).health, health);
        }
    }

    #[test]
    fn a_risk_is_named_by_the_check_that_warns_of_it() {
        let view = StatusView::from(&answer());
        assert_eq!((view.health, &*view.risks[0]), ("ok", "ZONE_QUORUM"));
        assert!(view.table().contains("\nrisks: ZONE_QUORUM, "), "{}", view.table());
    }

    #[test]
    fn of_many_volumes_those_with_a_problem_are_shown() {
        let mut many = answer();
        let volume = |number: usize| v1::Volume {
            id: format!("vol-a-{number}"),
            chunks: Some(v1::ChunkCounts { total: 1, whole: 1, ..Default::default() }),
            ..Default::default()
        };
        many.volumes = (0..70).map(volume).collect();
        many.volumes[69].chunks =
            Some(v1::ChunkCounts { total: 1, degraded: 1, ..Default::default() });
        let table = StatusView::from(&many).table();
        assert!(table.contains("vol-a-69") && table.contains("vol-a-48"), "{table}");
        assert!(!table.contains("vol-a-49") && table.contains("and 20 more healthy volumes"));
    }

    #[test]
    fn a_zone_that_does_not_answer_is_named_below_the_others() {
        let region = RegionView {
            zones: vec![StatusView::from(&answer())],
            unreachable_zones: vec![MissingZone::reported(&v1::UnreachableZone {
                zone: "b".into(),
                cause: "it is off".into(),
            })],
            attached_here: Vec::new(),
            silent_here: vec![attach::SilentDaemon { name: "demo".into(), cause: "asleep".into() }],
        };
        let table = region.table();
        assert!(table.starts_with("zone a: ok\n"), "{table}");
        assert!(table.contains(
            "\nattached here: demo, but its daemon does not answer (asleep); run `ashlar doctor`"
        ));
        assert!(table.ends_with("\nzone b is missing: it is off"), "{table}");
    }

    #[test]
    fn a_member_that_lost_log_entries_is_shown_with_the_remedy() {
        let mut forgetful = answer();
        forgetful.members[0].forgetful = "its log is damaged".to_owned();
        forgetful.members[0].remedy = "remove it".to_owned();
        let view = StatusView::from(&forgetful);
        assert_eq!(view.health, "warning");
        let table = view.table();
        assert!(table.contains("lost log entries"), "{table}");
        assert!(
            table.contains("member-1 is not participating: its log is damaged; next: remove it"),
            "{table}"
        );
    }

    #[test]
    fn a_slow_network_is_a_warning_with_a_line_of_its_own() {
        let mut slow = answer();
        slow.poor_networks.push(v1::PoorNetwork {
            network: v1::Network::Primary.into(),
            node: 1,
            round_trip_millis: 500,
            ..Default::default()
        });
        let view = StatusView::from(&slow);
        assert_eq!(view.health, "warning");
        let table = view.table();
        assert!(table.contains("\nprimary network slow at node-1: round trip 500 ms"), "{table}");
    }

    #[test]
    fn what_is_stuck_says_why_and_what_comes_next() {
        let mut stuck = answer();
        stuck.stuck.push(v1::StuckChunk {
            chunk: Some(v1::ChunkId { volume: "vol-a-0".to_owned(), index: 3 }),
            cause: "one replica left".to_owned(),
            since_millis: 2500,
            blocked_on: vec![2],
            next_action: "node-2 comes back".to_owned(),
        });
        let table = StatusView::from(&stuck).table();
        assert!(table.contains(
            "stuck: vol-a-0/3 for 2 s: one replica left; waiting for node-2; next: node-2 comes back"
        ));
    }

    #[test]
    fn problems_stand_above_the_tables() {
        let mut answer = answer();
        answer.nodes[0].state = v1::NodeState::Dead.into();
        let text = StatusView::from(&answer).table();
        assert!(text.find("node-1 is dead").unwrap() < text.find("MEMBER").unwrap(), "{text}");
    }

    #[test]
    fn what_health_calls_a_failure_is_named_first() {
        let second_line =
            |answer| StatusView::from(&answer).table().lines().nth(1).unwrap().to_owned();
        let mut full = answer();
        full.nodes[0].stores.push(v1::Store {
            capacity_bytes: 100,
            used_bytes: 96,
            ..Default::default()
        });
        assert!(second_line(full).starts_with("failures: ZONE_ROOM; "));
        let no_leader = v1::GetStatusResponse { leader: 0, chunks: None, ..answer() };
        assert!(second_line(no_leader).starts_with("failures: ZONE_ANSWERS; "));
        assert!(second_line(answer()).starts_with("control plane: "));
    }
}

//! The metrics of a member. Those of the zone come only from its leader, so that they can be summed.
//!
//! A scrape is neither shed nor throttled: it is needed most when calls are. None has a series for each volume.

use crate::clock::now;
use crate::health::{counts, knows_nodes};
use crate::methods::{Reply, Request};
use crate::region::Gateway;
use ashlar_monitor::Exposition;
use ashlar_proto::v1;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// A member that takes longer is scraped without its state.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

const fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

pub(crate) async fn scrape(member: u64, gateway: &Gateway) -> Exposition {
    let (zone, own) = (gateway.zone().to_string(), gateway.own());
    let mut out =
        Exposition::of_process(&[("zone", &zone), ("process", &format!("member-{member}"))]);
    let request = Request::GetHealth(v1::GetHealthRequest {
        zone,
        consistency: v1::Consistency::Stale.into(),
        ..Default::default()
    });
    let (queued, began) = (own.member().queued(), Instant::now());
    let answer =
        timeout(ANSWER_WITHIN, own.ask_at_once(&request, Default::default(), ANSWER_WITHIN)).await;
    out.queue("inputs", "", queued, began.elapsed());
    let is_leader = own.member().leadership().borrow().serving;
    out.gauge("raft_is_leader", "Whether this member leads its zone.", &[], is_leader);
    if let Ok(Ok(Reply::GetHealth(v1::GetHealthResponse {
        status: Some(status),
        health,
        volumes,
        ..
    }))) = answer
    {
        out.gauge("raft_term", "Raft's term, which rises with each election.", &[], status.term);
        out.gauge("raft_applied_index", "The last applied log entry.", &[], status.applied_index);
        if is_leader && knows_nodes(&status) {
            of_health(&mut out, &health.unwrap_or_default());
            of_volumes(&mut out, &status, volumes.unwrap_or_default());
            of_nodes(&mut out, &status);
            of_work(&mut out, &status);
            status.capacity.iter().for_each(|capacity| of_capacity(&mut out, capacity));
        }
    }
    gateway.pipeline().meter.expose(&mut out);
    for class in own.load() {
        let labels = [("class", class.class.as_str())];
        out.queue("calls", &class.class, class.waiting, millis(class.oldest_millis));
        out.gauge(
            "admission_limit",
            "The total cost of calls that may run at once.",
            &labels,
            class.limit,
        );
        out.counter(
            "admission_shed_total",
            "Calls that this member's queues have refused.",
            &labels,
            class.shed,
        );
    }
    for (zone, (calls, oldest)) in gateway.waiting() {
        out.queue("calls-to-zone", &zone.to_string(), calls, oldest);
    }
    of_region(&mut out, gateway);
    out
}

fn of_region(out: &mut Exposition, gateway: &Gateway) {
    let region = gateway.zones().with_cells();
    if !region.part_of.is_empty() {
        out.gauge(
            "cell_info",
            "The zone of this cell, whose name is in the label `zone`.",
            &[("part_of", &region.part_of)],
            true,
        );
    }
    out.gauge(
        "member_halted",
        "Whether this member stops before a log entry that has crashed it.",
        &[],
        !region.halted.is_empty(),
    );
    for zone in region.zones {
        out.gauge(
            "zone_reachable",
            "Whether this member reaches a zone's leader.",
            &[("to", &zone.name)],
            zone.reachable,
        );
    }
}

fn of_health(out: &mut Exposition, health: &v1::ZoneHealth) {
    let level = |outcome: i32| (outcome - i32::from(v1::HealthOutcome::Ok)).unsigned_abs();
    out.gauge(
        "health",
        "The zone's health: 0 ok, 1 warning, 2 failure.",
        &[],
        level(health.outcome),
    );
    out.gauge(
        "incident_open",
        "Whether the zone has an open incident.",
        &[],
        !health.incident.is_empty(),
    );
    for (kind, chunks) in
        [("host", health.chunks_sharing_hosts), ("class", health.chunks_off_class)]
    {
        out.gauge(
            "chunks_misplaced",
            "Chunks with two replicas on a host, or one outside their class.",
            &[("kind", kind)],
            chunks,
        );
    }
    out.gauge("local_snapshots", "Local snapshots of all volumes.", &[], health.local_snapshots);
    out.gauge(
        "linked_clones",
        "Volumes that share the data of a local snapshot.",
        &[],
        health.linked_clones,
    );
    for check in &health.checks {
        let value = if counts(check) { level(check.outcome) } else { 0 };
        out.gauge(
            "health_check",
            "A check: 0 ok, muted or a risk; 1 warning; 2 failure.",
            &[("code", &check.code)],
            value,
        );
    }
}

fn of_volumes(out: &mut Exposition, status: &v1::GetStatusResponse, volumes: v1::VolumeCounts) {
    out.gauge("volumes", "Volumes of the zone.", &[], volumes.total);
    out.gauge("volumes_attached", "Volumes that a client has attached.", &[], volumes.attached);
    out.gauge(
        "volumes_degraded",
        "Volumes that lack replicas, but take writes.",
        &[],
        volumes.degraded,
    );
    out.gauge("volumes_stuck", "Volumes with a chunk that takes no writes.", &[], volumes.stuck);
    let is_awaited = |volume: &&v1::Volume| {
        volume.attachment.is_some() && volume.chunks.is_some_and(|chunks| chunks.stuck > 0)
    };
    out.gauge(
        "volumes_stuck_attached",
        "Those of them that are attached.",
        &[],
        status.volumes.iter().filter(is_awaited).count(),
    );
    let chunks = status.chunks.unwrap_or_default();
    for (state, count) in
        [("whole", chunks.whole), ("degraded", chunks.degraded), ("stuck", chunks.stuck)]
    {
        out.gauge("chunks", "Chunks of the zone.", &[("state", state)], count);
    }
    let longest = status.stuck.iter().map(|stuck| stuck.since_millis).max().unwrap_or(0);
    out.queue("stuck-chunks", "", chunks.stuck, millis(longest));
}

fn of_nodes(out: &mut Exposition, status: &v1::GetStatusResponse) {
    let is_up = |node: &&v1::Node| node.state() == v1::NodeState::Up;
    for node in &status.nodes {
        out.gauge(
            "node_up",
            "Whether the leader counts a node as up.",
            &[("node", &format!("node-{}", node.id))],
            is_up(&node),
        );
        out.gauge(
            "node_local_primaries",
            "Chunks that a node leads for clients on its own host.",
            &[("node", &format!("node-{}", node.id))],
            node.local_primaries,
        );
    }
    let sum = |bytes: fn(&v1::Node) -> u64| {
        status.nodes.iter().filter(is_up).map(bytes).fold(0, u64::saturating_add)
    };
    out.gauge(
        "zone_capacity_bytes",
        "Capacity of the nodes that are up.",
        &[],
        sum(|node| node.capacity_bytes),
    );
    out.gauge(
        "zone_used_bytes",
        "What their replicas have written.",
        &[],
        sum(|node| node.used_bytes),
    );
    out.gauge(
        "zone_allocated_bytes",
        "Their replicas at full size.",
        &[],
        sum(|node| node.promised_bytes),
    );
    out.gauge(
        "zone_headroom_bytes",
        "Their space that is kept for rebuilds.",
        &[],
        sum(|node| node.headroom_bytes),
    );
}

fn of_capacity(out: &mut Exposition, capacity: &v1::CapacitySummary) {
    let ledger = capacity.ledger.unwrap_or_default();
    for (part, bytes) in crate::health::capacity::parts(&ledger) {
        out.gauge(
            "zone_ledger_bytes",
            "The zone's physical space, by who has it.",
            &[("part", part)],
            bytes,
        );
    }
    out.gauge(
        "zone_throughput_units",
        "The units of throughput that can be reserved.",
        &[],
        ledger.throughput_units,
    );
    if let Some(overcommit) = &capacity.overcommit {
        out.gauge(
            "zone_promised_bytes",
            "With overcommit, what replicas may come to hold.",
            &[],
            overcommit.promised_bytes,
        );
    }
    if let Some(spare) = capacity.survival.as_ref().and_then(|it| it.spare_bytes) {
        out.gauge(
            "zone_survival_spare_bytes",
            "What can be written while the required loss is survived.",
            &[],
            spare,
        );
    }
    for one in &capacity.classes {
        for (part, bytes) in crate::health::capacity::parts(&one.ledger.unwrap_or_default()) {
            out.gauge(
                "class_ledger_bytes",
                "The physical space of a class of drives, by who has it.",
                &[("class", &one.drive_class), ("part", part)],
                bytes,
            );
        }
    }
    for one in &capacity.projects {
        let project = ("project", one.project.as_str());
        for (kind, units) in [("wanted", one.units), ("effective", one.effective_units)] {
            out.gauge(
                "project_reserved_units",
                "A project's reservation.",
                &[project, ("kind", kind)],
                units,
            );
        }
        let quota = one.quota.unwrap_or_default();
        for (what, used, limit) in
            [("volumes", one.volumes, quota.volumes), ("bytes", one.bytes, quota.bytes)]
        {
            let Some(limit) = limit else { continue };
            out.gauge(
                "project_quota",
                "What a project may have.",
                &[project, ("what", what)],
                limit,
            );
            out.gauge(
                "project_quota_used",
                "What it has of that.",
                &[project, ("what", what)],
                used,
            );
        }
    }
}

fn of_work(out: &mut Exposition, status: &v1::GetStatusResponse) {
    for queue in status.load.iter().flat_map(|load| &load.queues) {
        out.queue(&queue.queue, "", queue.depth, millis(queue.oldest_millis));
    }
    if let Some(budget) = &status.remirror_budget {
        out.gauge(
            "rebuild_filling_chunks",
            "Chunks with a replica that is being filled.",
            &[],
            budget.filling,
        );
        out.gauge(
            "rebuild_left_seconds",
            "Estimated time until all are whole; 0: unknown.",
            &[],
            millis(budget.left_millis),
        );
    }
    let Some(operations) = &status.operations else { return };
    for (state, count) in [
        ("pending", operations.pending),
        ("running", operations.running),
        ("dead-letter", operations.dead_letters),
    ] {
        out.gauge("operations", "Operations that have not finished.", &[("state", state)], count);
    }
    for worker in &operations.workers {
        let labels = [("worker", worker.name.as_str())];
        out.gauge(
            "worker_silent_seconds",
            "Time since a snapshot worker called.",
            &labels,
            millis(worker.heard_millis_ago),
        );
        out.gauge(
            "worker_has_repository",
            "Whether it can use its repository.",
            &labels,
            worker.error.is_empty(),
        );
    }
    of_schedules(out, operations);
}

fn of_schedules(out: &mut Exposition, operations: &v1::OperationSummary) {
    out.gauge(
        "volumes_unscheduled",
        "Volumes that no schedule backs up.",
        &[],
        operations.unscheduled_volumes.unwrap_or(0),
    );
    for schedule in &operations.schedules {
        let (labels, age) = (
            [("schedule", schedule.name.as_str())],
            now().wall_millis.saturating_sub(schedule.succeeded_unix_millis),
        );
        out.gauge(
            "snapshot_age_seconds",
            "Age of a schedule's last snapshot, or else its own.",
            &labels,
            millis(age),
        );
        out.gauge(
            "snapshot_interval_seconds",
            "Time between a schedule's snapshots.",
            &labels,
            millis(schedule.interval_millis),
        );
        if !schedule.copy_to.is_empty() {
            let age = millis(now().wall_millis.saturating_sub(schedule.copied_unix_millis));
            out.gauge(
                "snapshot_copy_age_seconds",
                "Age of a schedule's last snapshot at its second site.",
                &labels,
                age,
            );
        }
    }
}

//! The pages of one host, node, disk, volume, operation or incident. Each is a list of tables.

use super::tables::{self, ConsoleTable, table, word};
use super::{Console, ROWS_MAX, ask, call};
use crate::health::causes::host_of;
use crate::health::words::{age, date, exact_time};
use crate::methods::{Reply, Request, wrong_reply};
use ashlar_proto::v1::{self, snapshot_service_server::SnapshotService};
use ashlar_types::ByteSize;
use ashlar_types::texts::MemberEvent;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use tonic::Status;

const ROWS: usize = ROWS_MAX as usize;

fn titled(title: &str, table: ConsoleTable) -> Value {
    json!({"title": title, "table": table})
}

/// One fact in each row. Empty ones are left out.
fn facts<const N: usize>(title: &str, facts: [(&str, String); N]) -> Value {
    let known = facts.into_iter().filter(|(_, value)| !value.is_empty());
    titled(title, table(["", ""], known.map(|(name, value)| [name.into(), value])))
}

fn size(bytes: u64) -> String {
    ByteSize(bytes).to_string()
}

impl Console {
    pub(super) async fn details(
        &self,
        peer: SocketAddr,
        zone: &str,
        kind: &str,
        id: &str,
    ) -> Value {
        let tables = match kind {
            "volume" => Box::pin(self.volume(peer, zone, id)).await,
            "operation" => {
                let request = v1::GetOperationRequest { operation: id.into() };
                ask!(self, peer, GetOperation, request)
                    .await
                    .map(|it| operation(it.operation.unwrap_or_default()))
            }
            "incident" => {
                let request = v1::GetIncidentRequest { incident: id.into(), ..Default::default() };
                ask!(self, peer, GetIncident, request)
                    .await
                    .map(|it| incident(it.incident.unwrap_or_default()))
            }
            _ => Box::pin(self.hardware(peer, zone, kind, id)).await,
        };
        tables
            .unwrap_or_else(|error| vec![tables::of("Not available", Err(error), |table| table)])
            .into()
    }

    async fn events(
        &self,
        peer: SocketAddr,
        zone: &str,
        is_meant: impl Fn(&v1::Event) -> bool,
    ) -> Value {
        let all =
            ask!(self, peer, ListEvents, v1::ListEventsRequest { zone: zone.into(), newest: 0 })
                .await;
        tables::of("Events", all, |mut list| {
            list.events.retain(is_meant);
            list.events.drain(..list.events.len().saturating_sub(ROWS));
            tables::events(list)
        })
    }

    async fn hardware(
        &self,
        peer: SocketAddr,
        zone: &str,
        kind: &str,
        id: &str,
    ) -> Result<Vec<Value>, Status> {
        let mut status = self.status(peer, zone).await?.status.unwrap_or_default();
        status.members.retain(|member| kind == "host" && host_of(&member.address) == id);
        status.nodes.retain_mut(|node| match kind {
            "host" => host_of(&node.primary_address) == id,
            "node" => format!("node-{}", node.id) == id,
            _ => {
                node.stores.retain(|store| store.id == id);
                node.failed_stores.retain(|failed| failed.store == id);
                kind == "disk" && node.stores.len() + node.failed_stores.len() > 0
            }
        });
        if status.nodes.is_empty() && status.members.is_empty() {
            return Err(Status::not_found(format!("zone {zone} has no such {kind}")));
        }
        let is_own = |event: &v1::Event| {
            let member = MemberEvent::decode(&event.text).map(|it| it.member);
            status.nodes.iter().any(|node| node.id == event.node)
                || status.members.iter().any(|one| member == Some(one.id))
        };
        let events = self.events(peer, zone, is_own).await;
        let mut page = Vec::from_iter(status.nodes.iter().filter(|_| kind == "node").map(node));
        page.push(titled("Disks", disks(&status.nodes)));
        page.extend(
            (kind == "host")
                .then(|| titled("Control plane", tables::members(status.members.clone()))),
        );
        page.extend([titled("Nodes and networks", tables::nodes(status)), events]);
        Ok(page)
    }

    async fn volume(&self, peer: SocketAddr, zone: &str, name: &str) -> Result<Vec<Value>, Status> {
        let volume = if name.starts_with("vol-") { name.into() } else { format!("{zone}/{name}") };
        let request = v1::GetVolumeMapRequest { volume, ..Default::default() };
        let map = ask!(self, peer, GetVolumeMap, request).await?.map.unwrap_or_default();
        let volume = map.volume.unwrap_or_default();
        let id = || volume.id.clone();
        let operations =
            v1::ListOperationsRequest { zone: zone.into(), subject: id(), ..Default::default() };
        let snapshots = v1::ListSnapshotsRequest { volume: id(), ..Default::default() };
        let (health, operations, snapshots, events) = tokio::join!(
            ask!(self, peer, GetVolumeHealth, v1::GetVolumeHealthRequest { volume: id() }),
            ask!(self, peer, ListOperations, operations),
            self.snapshots.list_snapshots(call(peer, snapshots)),
            self.events(peer, zone, |event| event.volume == volume.id),
        );
        let (health, chunks) = (health?, volume.chunks.unwrap_or_default());
        let about = [
            ("health", word(health.condition())),
            ("notice", health.notice.map(|notice| notice.text).unwrap_or_default()),
            ("name", volume.name.clone()),
            ("id", id()),
            ("size", size(volume.geometry.unwrap_or_default().size_bytes)),
            ("replicas", volume.copies_wanted.to_string()),
            (
                "chunks",
                format!(
                    "{} whole, {} degraded, {} stuck",
                    chunks.whole, chunks.degraded, chunks.stuck
                ),
            ),
            ("client", health.client),
            ("created", date(volume.created_unix_millis)),
        ];
        let finding = |one: v1::VolumeFinding| {
            [
                word(one.condition()),
                age(one.since_millis),
                format!("{}; next: {}", one.cause, one.next_action),
            ]
        };
        Ok(vec![
            facts("Volume", about),
            titled(
                "Findings",
                table(["health", "for", "cause"], health.findings.into_iter().map(finding)),
            ),
            titled("Replicas", replicas(&map.chunks)),
            events,
            tables::of("Snapshots", snapshots.map(tonic::Response::into_inner), tables::snapshots),
            tables::of("Operations", operations, tables::operations),
        ])
    }
}

fn node(node: &v1::Node) -> Value {
    let about = [
        ("state", word(node.state())),
        ("host", host_of(&node.primary_address).into()),
        ("rack", node.rack.clone()),
        ("primary network", node.primary_address.clone()),
        ("replication network", node.replication_address.clone()),
        ("replicas", format!("{}, of which {} are primaries", node.replicas, node.primaries)),
        ("allocated", size(node.promised_bytes)),
        (
            "last heartbeat",
            Some(node.heartbeat_millis_ago)
                .filter(|ago| *ago > 2_000)
                .map(|ago| format!("{} ago", age(ago)))
                .unwrap_or_default(),
        ),
        (
            "maintenance",
            node.maintenance
                .as_ref()
                .map(|it| format!("for {} {}", age(it.left_millis), it.reason))
                .unwrap_or_default(),
        ),
        ("release", node.build.as_ref().map(ToString::to_string).unwrap_or_default()),
    ];
    facts("Node", about)
}

fn disks(nodes: &[v1::Node]) -> ConsoleTable {
    let (mut rows, mut used, mut free) = (Vec::new(), 0_u64, 0_u64);
    for node in nodes {
        let name = || format!("node-{}", node.id);
        for v1::FailedStore { store, folder, error, .. } in &node.failed_stores {
            rows.push([store.clone(), name(), "failed".into(), format!("{folder}: {error}")]);
        }
        for store in
            node.stores.iter().filter(|one| node.failed_stores.iter().all(|it| it.store != one.id))
        {
            let v1::Store { id, capacity_bytes, used_bytes, scrub, replicas } = store.clone();
            let state = if node.state() == v1::NodeState::Up { "up" } else { "unknown" };
            let notes = format!(
                "{} of {}, {replicas} replicas, scrubs done: {}",
                size(used_bytes),
                size(capacity_bytes),
                scrub.unwrap_or_default().cycles
            );
            rows.push([id, name(), state.into(), notes]);
            used = used.saturating_add(used_bytes);
            free = free.saturating_add(capacity_bytes.saturating_sub(used_bytes));
        }
    }
    table(["disk", "node", "state", "notes"], rows.into_iter())
        .with_bar([("written", used), ("free", free)])
}

fn replicas(chunks: &[v1::ChunkConfig]) -> ConsoleTable {
    let mut nodes = BTreeMap::<u32, [usize; 3]>::new();
    for chunk in chunks {
        chunk.primary.iter().for_each(|one| nodes.entry(one.node).or_default()[0] += 1);
        chunk.in_sync.iter().for_each(|one| nodes.entry(one.node).or_default()[1] += 1);
        chunk
            .stale
            .iter()
            .filter_map(|one| one.replica.as_ref())
            .for_each(|one| _ = nodes.entry(one.node).or_default());
        chunk.learners.iter().for_each(|one| nodes.entry(one.node).or_default()[2] += 1);
    }
    let row = |(node, [leads, in_sync, filling]): (u32, [usize; 3])| {
        [format!("node-{node}"), leads.to_string(), in_sync.to_string(), filling.to_string()]
    };
    table(["node", "primaries", "in sync", "filling"], nodes.into_iter().map(row))
}

fn operation(one: v1::Operation) -> Vec<Value> {
    let progress = one
        .progress
        .as_ref()
        .map(|it| format!("{}: {} of {}", it.phase, size(it.done), size(it.total)));
    let about = [
        ("state", word(one.state())),
        ("kind", one.kind),
        ("of", one.subject),
        ("step", one.step),
        ("progress", progress.unwrap_or_default()),
        ("worker", one.worker),
        ("waits for", one.waits_for),
        ("error", one.error),
        ("result", one.result),
        ("started", date(one.created_unix_millis)),
    ];
    let step = |it: v1::OperationStep| {
        [it.name, if it.done { "succeeded" } else { "-" }.into(), it.failures.to_string()]
    };
    let attempt =
        |it: v1::OperationAttempt| [date(it.ended_unix_millis), it.step, it.worker, it.error];
    vec![
        facts("Operation", about),
        titled(
            "Steps",
            table(["step", "state", "failed attempts"], one.steps.into_iter().map(step)),
        ),
        titled(
            "Attempts",
            table(["ended", "step", "worker", "error"], one.history.into_iter().map(attempt)),
        ),
    ]
}

fn lasted(incident: &v1::Incident) -> String {
    incident
        .ended_unix_millis
        .checked_sub(incident.began_unix_millis)
        .map_or("open".into(), exact_time)
}

pub(super) fn incidents(all: &[v1::Incident]) -> ConsoleTable {
    let row = |one: &v1::Incident| {
        [
            one.id.clone(),
            date(one.began_unix_millis),
            lasted(one),
            format!("{} of {}", one.stuck_volumes, one.affected_volumes),
            one.cause.clone(),
        ]
    };
    table(["incident", "began", "lasted", "stuck", "cause"], all.iter().rev().take(ROWS).map(row))
}

fn incident(one: v1::Incident) -> Vec<Value> {
    let about = [
        ("cause", one.cause.clone()),
        ("began", date(one.began_unix_millis)),
        ("lasted", lasted(&one)),
        ("volumes", format!("{} affected, {} stuck", one.affected_volumes, one.stuck_volumes)),
    ];
    let notices =
        one.notices.into_iter().map(|it| (it.at_unix_millis, format!("notice: {}", it.text)));
    let mut entries: Vec<_> =
        one.timeline.into_iter().map(|it| (it.at_unix_millis, it.text)).chain(notices).collect();
    entries.sort_by_key(|(at, _)| *at);
    let mut timeline =
        table(["time", "what"], entries.into_iter().map(|(at, text)| [date(at), text]));
    if one.omitted_entries > 0 {
        timeline.note = format!("without {} events in the middle", one.omitted_entries);
    }
    let project = |it: v1::ProjectImpact| {
        [
            if it.project.is_empty() { "(none)".into() } else { it.project },
            it.affected_volumes.to_string(),
            it.stuck_volumes.to_string(),
            exact_time(it.stuck_millis),
        ]
    };
    let volume = |it: v1::VolumeImpact| {
        [
            if it.name.is_empty() { it.id } else { it.name },
            exact_time(it.stuck_millis),
            exact_time(it.degraded_millis),
        ]
    };
    let shown = one.volumes.len().min(ROWS);
    let mut volumes = table(
        ["volume", "stuck for", "degraded for"],
        one.volumes.into_iter().take(ROWS).map(volume),
    );
    volumes.note = format!("{shown} of {}, the longest stuck first", one.affected_volumes);
    vec![
        facts("Incident", about),
        titled("Timeline", timeline),
        titled(
            "Projects",
            table(
                ["project", "volumes", "stuck", "stuck for"],
                one.projects.into_iter().take(ROWS).map(project),
            ),
        ),
        titled("Volumes", volumes),
    ]
}

//! The console's tables. Every cell is text, and the page shows it as such; it colours the words that name a state,
//! and links the cells of a column that is named after a page.

use super::ROWS_MAX;
use crate::health::causes::host_of;
use crate::health::words::{age, date};
use crate::member::{NO_REPLICATION, trouble_of};
use ashlar_proto::v1;
use ashlar_types::ByteSize;
use serde::Serialize;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt::Debug;
use tonic::Status;

#[derive(Debug, Default, Serialize)]
pub(super) struct ConsoleTable {
    columns: Vec<&'static str>,
    rows: Vec<Vec<String>>,
    pub(super) note: String,
    /// The parts of a bar, each with its bytes and their text.
    bar: Vec<(&'static str, u64, String)>,
}

impl ConsoleTable {
    pub(super) fn with_bar(self, parts: impl IntoIterator<Item = (&'static str, u64)>) -> Self {
        Self {
            bar: parts
                .into_iter()
                .map(|(part, bytes)| (part, bytes, ByteSize(bytes).to_string()))
                .collect(),
            ..self
        }
    }
}

pub(super) fn table<const N: usize>(
    columns: [&'static str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> ConsoleTable {
    let rows: Vec<_> = rows.map(Vec::from).collect();
    ConsoleTable {
        columns: columns.into(),
        bar: Vec::new(),
        note: if rows.is_empty() { "none".into() } else { String::new() },
        rows,
    }
}

/// The table of an answer, or the error in its place.
pub(super) fn of<R>(
    title: &str,
    answer: Result<R, Status>,
    make: impl FnOnce(R) -> ConsoleTable,
) -> Value {
    let failed =
        |error: Status| ConsoleTable { note: error.message().to_owned(), ..Default::default() };
    json!({"title": title, "table": answer.map_or_else(failed, make)})
}

/// The name of a variant as the command line prints it: `NodeDead` is `node-dead`.
pub(super) fn word(variant: impl Debug) -> String {
    let dashed = format!("{variant:?}")
        .chars()
        .flat_map(|letter| {
            letter.is_uppercase().then_some('-').into_iter().chain(letter.to_lowercase())
        })
        .collect::<String>();
    dashed.trim_start_matches('-').to_owned()
}

pub(super) fn nodes(mut status: v1::GetStatusResponse) -> ConsoleTable {
    status.nodes.sort_by_key(|node| node.cause.is_empty() && node.failed_stores.is_empty());
    let network = |node: &v1::Node, network: v1::Network| {
        let poor = status
            .poor_networks
            .iter()
            .find(|poor| poor.network() == network && [0, node.id].contains(&poor.node));
        let is_cut = !node.cause.is_empty()
            && (node.cause == NO_REPLICATION) == (network == v1::Network::Replication);
        let state = match poor {
            _ if node.state() != v1::NodeState::Up => "-",
            _ if is_cut => "down",
            Some(poor) if poor.lost_permille > 0 => "lossy",
            Some(_) => "slow",
            None => "up",
        };
        state.to_owned()
    };
    let row = |node: &v1::Node| {
        let drain =
            node.drain.as_ref().map(|drain| format!("drain: {} replicas left", drain.replicas));
        let notes = crate::health::failed_store_sentences(node)
            .chain(drain)
            .chain((!node.cause.is_empty()).then(|| node.cause.clone()));
        [
            format!("node-{}", node.id),
            host_of(&node.primary_address).into(),
            word(node.state()),
            network(node, v1::Network::Primary),
            network(node, v1::Network::Replication),
            format!("{} of {}", ByteSize(node.used_bytes), ByteSize(node.capacity_bytes)),
            notes.collect::<Vec<_>>().join("; "),
        ]
    };
    table(
        ["node", "host", "state", "primary", "replication", "used", "notes"],
        status.nodes.iter().map(row),
    )
}

pub(super) fn capacity(capacity: v1::CapacitySummary) -> ConsoleTable {
    let row = |one: v1::ProjectCapacity| {
        let state = if one.units == 0 { "-".into() } else { word(one.state()) };
        [
            one.project,
            state,
            format!("{} of {}", one.effective_units, one.units),
            one.volumes.to_string(),
            ByteSize(one.bytes).to_string(),
            one.lacks,
        ]
    };
    let ledger = capacity.ledger.unwrap_or_default();
    let full = ledger.full_in_millis.map_or("no growth is on record".into(), |millis| {
        format!("full in {} at the recent growth", age(millis))
    });
    let note =
        format!("{} written of {}; {full}", ByteSize(ledger.written), ByteSize(ledger.physical));
    ConsoleTable {
        note,
        ..table(
            ["project", "state", "reserved units", "volumes", "size", "lacks"],
            capacity.projects.into_iter().take(ROWS_MAX as usize).map(row),
        )
        .with_bar(crate::health::capacity::parts(&ledger))
    }
}

pub(super) fn members(members: Vec<v1::Member>) -> ConsoleTable {
    let row = |member: v1::Member| {
        let state = if member.leader {
            "leader"
        } else if member.reachable {
            "up"
        } else {
            "down"
        };
        let build = member.build.as_ref().map(ToString::to_string).unwrap_or_default();
        [
            format!("member-{}", member.id),
            state.to_owned(),
            word(member.role()),
            host_of(&member.address).into(),
            build,
            member.forgetful,
        ]
    };
    table(["member", "state", "role", "host", "release", "notes"], members.into_iter().map(row))
}

/// The first of these volumes, and the number that the zone has.
pub(super) fn volumes((volumes, total): (Vec<v1::Volume>, u32)) -> ConsoleTable {
    let row = |volume: v1::Volume| {
        let health = match trouble_of(&volume) {
            0 => "ok",
            1 if volume.state() == v1::VolumeState::Creating => "creating",
            1 => "unknown",
            2 => "degraded",
            _ => "impaired",
        };
        let chunks = volume.chunks.unwrap_or_default();
        [
            if volume.name.is_empty() { volume.id } else { volume.name },
            health.to_owned(),
            ByteSize(volume.geometry.unwrap_or_default().size_bytes).to_string(),
            format!("{} of {}", chunks.whole, chunks.total),
            volume.attachment.map(|attachment| attachment.client_name).unwrap_or_default(),
        ]
    };
    let mut shown = BTreeSet::new();
    let rows = volumes
        .into_iter()
        .filter(|volume| shown.insert(volume.id.clone()))
        .take(ROWS_MAX as usize)
        .map(row);
    let mut table = table(["volume", "health", "size", "whole chunks", "attached to"], rows);
    if table.rows.len() < total as usize {
        table.note = format!("{} of {total}, problems first", table.rows.len());
    }
    table
}

pub(super) fn operations(list: v1::ListOperationsResponse) -> ConsoleTable {
    let mut operations = list.operations;
    let is_open = |one: &v1::Operation| {
        matches!(one.state(), v1::OperationState::Pending | v1::OperationState::Running)
    };
    operations.sort_by_key(|one| {
        Reverse((
            one.state() == v1::OperationState::DeadLetter,
            is_open(one),
            one.created_unix_millis,
        ))
    });
    let row = |one: v1::Operation| {
        let percent = one
            .progress
            .as_ref()
            .and_then(|progress| progress.done.saturating_mul(100).checked_div(progress.total));
        let step =
            percent.map_or_else(|| one.step.clone(), |percent| format!("{} {percent} %", one.step));
        let state = word(one.state());
        [
            one.id,
            one.kind,
            one.subject,
            state,
            step,
            if one.error.is_empty() { one.waits_for } else { one.error },
        ]
    };
    table(
        ["operation", "kind", "of", "state", "step", "notes"],
        operations.into_iter().take(ROWS_MAX as usize).map(row),
    )
}

pub(super) fn events(list: v1::ListEventsResponse) -> ConsoleTable {
    let row = |event: v1::Event| {
        let what = match event.host_name.as_str() {
            "" => event.text.clone(),
            host => format!("{host}: {}", event.text),
        };
        [date(event.at_unix_millis), word(event.kind()), what]
    };
    table(["time", "event", "what"], list.events.into_iter().rev().map(row))
}

pub(super) fn snapshots(mut list: v1::ListSnapshotsResponse) -> ConsoleTable {
    let is_part = list.snapshots.len() > ROWS_MAX as usize || !list.next_page_token.is_empty();
    list.snapshots.sort_by_key(|one| Reverse((!one.damage.is_empty(), one.taken_unix_millis)));
    let now = crate::clock::now().wall_millis;
    let row = |one: v1::Snapshot| {
        let grade = if one.damage.is_empty() { word(one.grade()) } else { "damaged".to_owned() };
        let volume = if one.volume_name.is_empty() { one.volume_id } else { one.volume_name };
        let name = if one.name.is_empty() {
            one.id.rsplit('-').next().unwrap_or_default().to_owned()
        } else {
            one.name
        };
        [
            volume,
            name,
            age(now.saturating_sub(one.taken_unix_millis)),
            grade,
            ByteSize(one.uploaded_bytes).to_string(),
        ]
    };
    let mut table = table(
        ["of", "snapshot", "age", "grade", "added"],
        list.snapshots.into_iter().take(ROWS_MAX as usize).map(row),
    );
    if is_part || !list.damaged.is_empty() {
        table.note = "not all: see `ashlar snapshot list`".to_owned();
    }
    table
}

//! Writes the configuration files of a `dev` cluster.
//!
//! All differences from the defaults of a real installation are defined here: small journals and a
//! small capacity.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::Context;
use ashlar_types::regional::{CELL, rack_in};
use serde::Serialize;

use super::certificates::folder_of;
use super::disks::disk_of;
use super::layout::{ClusterSpec, Layout, MemberEntry, NodeEntry, ZONE_NAMES, ZoneEntry};
use super::monitoring::http_address;

/// Size of a node's journal in bytes: small, so that nodes start quickly and wrap around often.
const JOURNAL_BYTES: u64 = 32 << 20;

/// Capacity of a node in bytes. Volumes are thin, so the host needs only the space that is written.
pub(super) const CAPACITY_BYTES: u64 = 16 << 30;

/// Capacity of a small store (`--small`), chosen so that all stores fill within seconds.
const SMALL_CAPACITY_BYTES: u64 = 128 << 20;

/// For benchmarks: stores of this many GiB, with the journal of an installed node.
const STORE_VARIABLE: &str = "ASHLAR_DEV_STORE_GIB";

/// Largest number of stores per node in a `dev` cluster.
pub const STORES_MAX: u8 = 8;

/// How long a node may be down before its replicas are rebuilt elsewhere (design.md section 7 sets
/// this value for `dev`): long enough for a manual restart, short enough to watch.
const READOPT_WINDOW_SECONDS: u64 = 30;

/// Scrub cycle of a node whose disk `ashlar chaos` may corrupt; a run waits for the repair.
const SCRUB_CYCLE_SECONDS: u64 = 20;

/// Written for `ashlar_controlplane::MemberSettings`.
#[derive(Debug, Serialize)]
struct MemberConfig<'a> {
    zone: &'a str,
    member: u8,
    data_dir: String,
    listen: String,
    /// Set for the first start of a zone, when an empty folder does not mean lost data.
    bootstrap: bool,
    /// A small store fits only a few chunks of the default size.
    small_chunks: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    http_listen: Option<SocketAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tls_dir: Option<std::path::PathBuf>,
    peers: BTreeMap<String, String>,
    /// All zones with the addresses of their members.
    zones: BTreeMap<String, Vec<String>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    snapshots: BTreeMap<&'static str, String>,
}

/// Written for `ashlar_node::NodeSettings`.
#[derive(Debug, Serialize)]
struct NodeConfig<'a> {
    zone: &'a str,
    node: u8,
    data_dir: String,
    stores: Vec<String>,
    primary_address: String,
    replication_address: String,
    control: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    journal_bytes: Option<u64>,
    capacity_bytes: u64,
    readopt_window_seconds: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    rack: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    host: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    scrub_cycle_seconds: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    http_listen: Option<SocketAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tls_dir: Option<std::path::PathBuf>,
}

/// Writes all configuration files. `stores` is the minimum number of stores per node; `small` selects the small
/// capacity; `repository` is where snapshots go. Without one, only keys that earlier releases know are written.
///
/// # Errors
/// If a file cannot be written.
pub(crate) fn write_all(
    layout: &Layout,
    cluster: &ClusterSpec,
    stores: u8,
    small: bool,
    repository: Option<&str>,
) -> anyhow::Result<()> {
    let zones: BTreeMap<String, Vec<String>> = cluster
        .zones
        .iter()
        .map(|zone| {
            let members = zone.members.iter().map(|member| member.address.to_string());
            (zone.name.clone(), members.collect())
        })
        .collect();
    for zone in &cluster.zones {
        for member in &zone.members {
            let mut config = member_config(layout, zone, member);
            config.zones.clone_from(&zones);
            config.small_chunks = small;
            config.http_listen = repository.map(|_| http_address(member.address));
            config.snapshots.extend(repository.map(|place| ("repository", place.to_owned())));
            write(layout, &zone.member_name(member), &config)?;
        }
        for node in &zone.nodes {
            let mut config = node_config(layout, zone, node, stores);
            config.http_listen = repository.map(|_| http_address(node.primary));
            if small {
                config.capacity_bytes = SMALL_CAPACITY_BYTES;
            } else if let Ok(gib) = std::env::var(STORE_VARIABLE) {
                let gib: u32 = gib.parse().with_context(|| format!("read {STORE_VARIABLE}"))?;
                (config.capacity_bytes, config.journal_bytes) = (u64::from(gib) << 30, None);
            }
            write(layout, &zone.node_name(node), &config)?;
        }
    }
    Ok(())
}

fn write(layout: &Layout, name: &str, config: &impl Serialize) -> anyhow::Result<()> {
    let text = toml::to_string(config).with_context(|| format!("render {name}'s configuration"))?;
    fs::create_dir_all(layout.data(name)).with_context(|| format!("create {name}'s folder"))?;
    fs::write(layout.config(name), text).with_context(|| format!("write {name}'s configuration"))
}

fn member_config<'a>(
    layout: &Layout,
    zone: &'a ZoneEntry,
    member: &MemberEntry,
) -> MemberConfig<'a> {
    MemberConfig {
        zone: &zone.name,
        member: member.id,
        data_dir: layout.data(&zone.member_name(member)).display().to_string(),
        listen: member.address.to_string(),
        bootstrap: !layout.formed().exists(),
        small_chunks: false,
        http_listen: None,
        tls_dir: folder_of(layout, &zone.member_name(member)),
        peers: zone
            .members
            .iter()
            .map(|peer| (peer.id.to_string(), peer.address.to_string()))
            .collect(),
        zones: BTreeMap::new(),
        snapshots: BTreeMap::new(),
    }
}

/// Folders of a node's stores: the existing ones, and new ones up to the wanted number. Each stands
/// for a disk, so stores may be added at any start but are never removed.
fn stores(data: &Path, wanted: u8) -> Vec<String> {
    let name = |number: u8| match number {
        1 => data.join("store"),
        more => data.join(format!("store-{more}")),
    };
    let count = (1..=STORES_MAX).take_while(|n| *n <= wanted.max(1) || name(*n).exists());
    count.map(|number| name(number).display().to_string()).collect()
}

fn node_config<'a>(
    layout: &Layout,
    zone: &'a ZoneEntry,
    node: &NodeEntry,
    wanted: u8,
) -> NodeConfig<'a> {
    let data = layout.data(&zone.node_name(node));
    NodeConfig {
        zone: &zone.name,
        node: node.id,
        stores: stores(&data, wanted),
        data_dir: data.display().to_string(),
        primary_address: node.primary.to_string(),
        replication_address: node.replication.to_string(),
        control: zone.endpoints(),
        journal_bytes: Some(JOURNAL_BYTES),
        capacity_bytes: CAPACITY_BYTES,
        readopt_window_seconds: READOPT_WINDOW_SECONDS,
        rack: ZONE_NAMES
            .into_iter()
            .cycle()
            .nth(usize::from(node.host.unwrap_or(node.id)) + 2)
            .filter(|_| zone.name == CELL)
            .map(rack_in),
        host: node.host.map(|_| zone.host_name(node)),
        http_listen: None,
        tls_dir: folder_of(layout, &zone.node_name(node)),
        scrub_cycle_seconds: disk_of(layout, &zone.node_name(node)).map(|_| SCRUB_CYCLE_SECONDS),
    }
}

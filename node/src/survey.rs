//! What the leader needs to plan capacity: peaks, the load of volumes, both networks, and this process's limits.

use crate::config::NodeSettings;
use crate::hint;
use crate::metrics::{NodeFigures, SharedFigures};
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_proto::v1;
use ashlar_types::message::data::Network;
use nix::sys::resource::{Resource, getrlimit};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::PoisonError;
use std::time::Duration;

const NAME: &str = "peaks.toml";
const EVERY: Duration = Duration::from_secs(1);
/// The host is looked at, and new peaks are saved, in every so many surveys.
const HOST_EVERY: u64 = 5;
const HOURS_KEPT: u64 = 24;

/// A connection to a peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerPath {
    pub(crate) network: Network,
    pub(crate) to: SocketAddr,
    pub(crate) mtu: u32,
    pub(crate) round_trip_micros: u32,
}

/// The most in one second.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct NodePeaks {
    writes: u64,
    written_bytes: u64,
    rebuilt_bytes: u64,
    /// Hours since 1970, each with the bytes written and sent.
    hours: Vec<(u64, u64, u64)>,
}

impl NodePeaks {
    /// Returns the load of the volumes between two samples.
    fn measure(&mut self, before: &NodeFigures, after: &NodeFigures) -> Vec<v1::VolumeRate> {
        let millis = u64::try_from(after.last.now.since(before.last.now).as_millis())
            .unwrap_or(u64::MAX)
            .max(1_000);
        let per_second = |after: u64, before: u64| after.saturating_sub(before) * 1_000 / millis;
        let rate = |of: fn(&NodeFigures) -> u64| per_second(of(after), of(before));
        let written = rate(|at| at.last.disks.iter().map(|(_, io)| io.written_bytes).sum());
        let (rebuilt, sent) =
            (rate(|at| at.last.core.copied_bytes), rate(|at| at.sent_bytes.iter().sum()));
        self.writes =
            self.writes.max(rate(|at| at.last.disks.iter().map(|(_, io)| io.writes).sum()));
        (self.written_bytes, self.rebuilt_bytes) =
            (self.written_bytes.max(written), self.rebuilt_bytes.max(rebuilt));
        let hour = SystemClock.wall_millis() / 3_600_000;
        self.hours.retain(|(at, ..)| at.abs_diff(hour) < HOURS_KEPT);
        // Rebuilds take only what writes leave.
        let written = written.saturating_sub(rebuilt);
        match self.hours.iter_mut().find(|(at, ..)| *at == hour) {
            Some(known) => *known = (hour, known.1.max(written), known.2.max(sent)),
            None => self.hours.extend((written > 0 || sent > 0).then_some((hour, written, sent))),
        }
        let loads = after.volumes.iter().filter_map(|(volume, (now, _))| {
            let then = before.volumes.get(volume).map(|(counts, _)| *counts).unwrap_or_default();
            let iops = per_second(now.reads + now.writes, then.reads + then.writes);
            let bytes_per_second = per_second(
                now.read_bytes + now.written_bytes,
                then.read_bytes + then.written_bytes,
            );
            (iops > 0).then(|| v1::VolumeRate {
                volume: volume.to_string(),
                iops,
                bytes_per_second,
            })
        });
        loads.collect()
    }
}

/// Leaves a survey in the figures every second, for the next heartbeat.
pub(crate) async fn run(config: NodeSettings, figures: SharedFigures) {
    let figures = || figures.lock().unwrap_or_else(PoisonError::into_inner);
    let mut peaks: NodePeaks = hint::load(&config.data_dir, NAME).unwrap_or_default();
    let (mut saved, mut before, mut host) =
        (peaks.clone(), figures().clone(), v1::NodeSurvey::default());
    let mut saving = None::<std::thread::JoinHandle<()>>;
    for turn in 0..u64::MAX {
        // At first its connections are still being made.
        let is_due = turn < HOST_EVERY || turn % HOST_EVERY == 0;
        figures().wants_paths = is_due;
        tokio::time::sleep(EVERY).await;
        let after = figures().clone();
        let volumes = peaks.measure(&std::mem::replace(&mut before, after.clone()), &after);
        if is_due {
            let own = [
                (Network::Primary, config.primary_address),
                (Network::Replication, config.replication_address),
            ];
            (host.networks, host.limits) =
                (own.map(|own| network(own, &after.paths)).into(), limits(&after));
            if peaks != saved && saving.as_ref().is_none_or(std::thread::JoinHandle::is_finished) {
                saved = peaks.clone();
                let (folder, content) = (config.data_dir.clone(), peaks.clone());
                saving = ashlar_env::task::spawn_thread("save-peaks", move || {
                    drop(hint::save(&folder, NAME, content))
                })
                .ok();
            }
        }
        let configured_or =
            |configured: u64, measured: u64| if configured > 0 { configured } else { measured };
        figures().survey = Some(v1::NodeSurvey {
            deliverable_iops: configured_or(config.deliverable_iops, peaks.writes),
            deliverable_bytes_per_second: configured_or(
                config.deliverable_bytes_per_second,
                peaks.written_bytes,
            ),
            rebuild_bytes_per_second: peaks.rebuilt_bytes,
            peak_written_bytes_per_second: peaks
                .hours
                .iter()
                .map(|(_, written, _)| *written)
                .max()
                .unwrap_or(0),
            peak_sent_bytes_per_second: peaks
                .hours
                .iter()
                .map(|(.., sent)| *sent)
                .max()
                .unwrap_or(0),
            volumes,
            conversions: conversions(&after),
            lost_chunks: after.last.lost_chunks.iter().map(ToString::to_string).collect(),
            ..host.clone()
        });
    }
}

fn conversions(figures: &NodeFigures) -> Vec<v1::StoreConversion> {
    let all = figures.last.tables.iter().map(|(store, table)| v1::StoreConversion {
        node: 0,
        store: store.to_string(),
        percent: table.percent.unwrap_or(0),
        awaited_bytes: table.awaited_bytes,
    });
    all.filter(|one| one.awaited_bytes > 0 || (1..100).contains(&one.percent)).collect()
}

fn network((network, own): (Network, SocketAddr), paths: &[PeerPath]) -> v1::NetworkSurvey {
    let interfaces: Vec<_> = nix::ifaddrs::getifaddrs().into_iter().flatten().collect();
    let interface_of = |ip: IpAddr| {
        let has = |address: nix::sys::socket::SockaddrStorage| {
            address.as_sockaddr_in().is_some_and(|v4| v4.ip() == ip)
                || address.as_sockaddr_in6().is_some_and(|v6| v6.ip() == ip)
        };
        let found =
            interfaces.iter().find(|one| one.address.is_some_and(has) && !ip.is_loopback())?;
        // `eth0:1` is a second address of `eth0`.
        found.interface_name.split(':').next().map(str::to_owned)
    };
    let paths = || paths.iter().filter(|path| path.network == network);
    // The source address that the routing table chooses shows the way out. No packet is sent.
    let route = |path: &PeerPath| {
        let socket =
            UdpSocket::bind(if path.to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
        interface_of(socket.connect(path.to).and_then(|()| socket.local_addr()).ok()?.ip())
    };
    v1::NetworkSurvey {
        interface: interface_of(own.ip()).unwrap_or_default(),
        routes: paths()
            .filter(|path| !path.to.ip().is_loopback())
            .filter_map(route)
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect(),
        mtu: paths().map(|path| path.mtu).min().unwrap_or(0),
        round_trip_micros: paths().map(|path| path.round_trip_micros).max().unwrap_or(0),
    }
}

fn limits(figures: &NodeFigures) -> Vec<v1::LimitUse> {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let kib = |path, key: &str| {
        read(path)
            .split_once(key)
            .and_then(|(_, rest)| rest.split_whitespace().next()?.parse::<u64>().ok())
            .unwrap_or(0)
            << 10
    };
    let group = read("/proc/self/cgroup");
    let group = group.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or_default();
    let of_group =
        read(&format!("/sys/fs/cgroup{group}/memory.max")).trim().parse().unwrap_or(u64::MAX);
    let descriptors = fs::read_dir("/proc/self/fd").map_or(0, Iterator::count) as u64;
    let all = [
        (
            "descriptors",
            descriptors,
            getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft),
        ),
        (
            "memory bytes",
            kib("/proc/self/status", "VmRSS:"),
            kib("/proc/meminfo", "MemTotal:").min(of_group),
        ),
        (
            "connections",
            figures.last.connections as u64,
            crate::net::listen::CONNECTIONS_MAX as u64,
        ),
    ];
    all.map(|(what, used, limit)| v1::LimitUse {
        of: String::new(),
        what: what.to_owned(),
        used,
        limit,
    })
    .into()
}

//! The metrics of a node, and its log of slow requests.
//!
//! The loop copies its counters here a few times a second, and never waits for a scrape.

use crate::store::TableStatus;
use crate::survey::PeerPath;
use ashlar_monitor::http::{self, HttpGet, HttpPage};
use ashlar_monitor::{Exposition, QueueAge};
use ashlar_node_core::stats::{CoreStats, IoCounts, WaitingIo};
use ashlar_types::message::cluster::PathState;
use ashlar_types::{ChunkId, NodeId, StoreId, Time, VolumeId, ZoneId};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Most volumes with series of their own. All others count as `other`.
const VOLUMES_MAX: usize = 256;
/// A volume that is idle for so long gives up its series.
const IDLE_AFTER: Duration = Duration::from_secs(600);
/// A request that takes longer is logged: half of the time after which a slow replica is dropped.
const SLOW_AFTER: Duration = Duration::from_millis(500);
/// Most slow requests that are logged at a time.
const LOGGED_MAX: usize = 4;

/// The traffic of one network's connections since the last sample.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SendSample {
    pub(crate) sent_bytes: u64,
    pub(crate) waiting_bytes: usize,
    /// By compression, since the start.
    pub(crate) saved_bytes: u64,
    pub(crate) oldest: Duration,
}

/// What the loop has found at one moment.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeSample {
    pub(crate) now: Time,
    pub(crate) core: CoreStats,
    /// The records and reads that each store was given, since the start.
    pub(crate) disks: Vec<(StoreId, IoCounts)>,
    pub(crate) tables: Vec<(StoreId, TableStatus)>,
    pub(crate) lost_chunks: Vec<ChunkId>,
    /// Primary, then replication.
    pub(crate) networks: [SendSample; 2],
    pub(crate) failed_stores: usize,
    pub(crate) has_control_plane: bool,
    /// Of clients and workers.
    pub(crate) connections: usize,
}

/// The last sample, and what has added up.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeFigures {
    pub(crate) last: NodeSample,
    sampled: Option<Instant>,
    /// Each with when it was last used.
    pub(crate) volumes: BTreeMap<VolumeId, (IoCounts, Time)>,
    other_volumes: IoCounts,
    pub(crate) sent_bytes: [u64; 2],
    journals: BTreeMap<StoreId, (QueueAge, Duration)>,
    /// When queues that do not time their items were last empty.
    emptied: BTreeMap<&'static str, Time>,
    slow_requests: BTreeMap<&'static str, u64>,
    pub(crate) damaged_ranges: u64,
    /// They take a system call each, so the loop lists them only when asked.
    pub(crate) paths: Vec<PeerPath>,
    pub(crate) wants_paths: bool,
    /// For the next heartbeat.
    pub(crate) survey: Option<ashlar_proto::v1::NodeSurvey>,
}

pub(crate) type SharedFigures = Arc<Mutex<NodeFigures>>;

impl NodeFigures {
    pub(crate) fn add(&mut self, sample: NodeSample, io: BTreeMap<VolumeId, IoCounts>) {
        let now = sample.now;
        self.volumes.retain(|_, (_, used)| now.since(*used) < IDLE_AFTER);
        for (volume, more) in io {
            if self.volumes.len() < VOLUMES_MAX || self.volumes.contains_key(&volume) {
                let (counts, used) = self.volumes.entry(volume).or_default();
                *counts += more;
                *used = now;
            } else {
                self.other_volumes += more;
            }
        }
        for (all, network) in self.sent_bytes.iter_mut().zip(sample.networks) {
            *all += network.sent_bytes;
        }
        for (store, numbered, durable) in &sample.core.stores {
            let (age, oldest) = self.journals.entry(store.store).or_default();
            *oldest = age.sample(now, *numbered, *durable);
        }
        for (name, queue) in &sample.core.queues {
            let emptied = self.emptied.entry(name).or_insert(now);
            *emptied = if queue.depth == 0 { now } else { *emptied };
        }
        self.note_slow(&sample);
        (self.last, self.sampled) = (sample, Some(Instant::now()));
    }

    /// Each request is logged once, when it becomes slow.
    fn note_slow(&mut self, sample: &NodeSample) {
        let is_slow = |io: &WaitingIo, at: Time| at.since(io.since) >= SLOW_AFTER;
        let new = sample
            .core
            .waiting
            .iter()
            .filter(|io| is_slow(io, sample.now) && !is_slow(io, self.last.now));
        for (nth, WaitingIo { chunk, since, stage, peer }) in new.enumerate() {
            *self.slow_requests.entry(stage).or_default() += 1;
            if nth < LOGGED_MAX {
                let peer = peer.map(tracing::field::display);
                tracing::warn!(%chunk, waited = ?sample.now.since(*since), stage, peer, "slow request");
            }
        }
    }

    fn expose(&self, out: &mut Exposition) {
        let NodeSample { now, core, failed_stores, has_control_plane, .. } = &self.last;
        let age = self.sampled.map(|at| at.elapsed()).unwrap_or_default();
        out.gauge(
            "node_sample_age_seconds",
            "Age of these figures; it grows if the node's loop hangs.",
            &[],
            age,
        );
        out.gauge(
            "node_has_control_plane",
            "Whether its stream to the leader is open.",
            &[],
            *has_control_plane,
        );
        out.gauge("node_replicas", "Replicas of every kind.", &[], core.replicas);
        out.gauge("node_failed_stores", "Stores that it cannot use.", &[], *failed_stores);
        out.counter(
            "node_damaged_ranges_total",
            "Ranges that could not be read.",
            &[],
            self.damaged_ranges,
        );
        out.counter(
            "rebuild_bytes_total",
            "Bytes received to fill replicas.",
            &[],
            core.copied_bytes,
        );
        out.counter("rebuild_searches_total", "Searches for space.", &[], core.searches);
        for (stage, count) in &self.slow_requests {
            out.counter(
                "node_slow_requests_total",
                "Times that a chunk's oldest request took half a second.",
                &[("stage", stage)],
                *count,
            );
        }
        for (name, queue) in &core.queues {
            let since = queue.oldest.or_else(|| self.emptied.get(name).copied());
            out.queue(name, "", queue.depth, now.since(since.unwrap_or(*now)));
        }
        let [_, replication] = self.last.networks;
        out.counter(
            "network_saved_bytes_total",
            "Bytes that compression has kept off the replication network.",
            &[],
            replication.saved_bytes,
        );
        self.expose_io(out);
        self.expose_tables(out);
        self.expose_networks(out);
    }

    fn expose_tables(&self, out: &mut Exposition) {
        for (store, table) in &self.last.tables {
            let store = ("store", &*store.to_string());
            let help = "Progress of its conversion to the checksum table.";
            out.gauge("store_converted_percent", help, &[store], table.percent.unwrap_or(0));
            for (from, count) in ["memory", "disk"].into_iter().zip(table.lookups) {
                let help = "Reads by where their checksums were.";
                out.counter("store_checksum_lookups_total", help, &[store, ("from", from)], count);
            }
        }
    }

    fn expose_io(&self, out: &mut Exposition) {
        let NodeSample { core, disks, .. } = &self.last;
        let volumes =
            self.volumes.iter().map(|(volume, (counts, _))| (volume.to_string(), *counts));
        for (volume, counts) in volumes.chain([("other".to_owned(), self.other_volumes)]) {
            for (op, requests, bytes) in by_operation(counts) {
                let labels = [("volume", volume.as_str()), ("op", op)];
                out.counter(
                    "volume_requests_total",
                    "Requests to this node's primaries.",
                    &labels,
                    requests,
                );
                out.counter("volume_bytes_total", "Bytes of those requests.", &labels, bytes);
            }
        }
        for (store, counts) in disks {
            for (op, requests, bytes) in by_operation(*counts) {
                let labels = [("store", &*store.to_string()), ("op", op)];
                out.counter(
                    "store_requests_total",
                    "Reads and journal records of a store.",
                    &labels,
                    requests,
                );
                out.counter("store_bytes_total", "Bytes of their content.", &labels, bytes);
            }
        }
        for (store, numbered, durable) in &core.stores {
            let id = store.store.to_string();
            out.gauge(
                "store_capacity_bytes",
                "What replicas may use.",
                &[("store", &id)],
                store.capacity_bytes,
            );
            out.gauge(
                "store_used_bytes",
                "What replicas use.",
                &[("store", &id)],
                store.used_bytes,
            );
            out.counter(
                "store_scrubs_total",
                "Complete passes of the scrub.",
                &[("store", &id)],
                store.scrub.cycles,
            );
            let oldest =
                self.journals.get(&store.store).map(|(_, oldest)| *oldest).unwrap_or_default();
            out.queue("journal", &id, numbered.saturating_sub(*durable), oldest);
        }
    }

    /// Peers are counted, not named: a zone's pairs grow with the square of its nodes.
    fn expose_networks(&self, out: &mut Exposition) {
        let networks =
            ["primary", "replication"].into_iter().zip(self.last.networks).zip(self.sent_bytes);
        for ((network, sample), sent_bytes) in networks {
            out.counter(
                "network_sent_bytes_total",
                "Bytes sent to peers and clients.",
                &[("network", network)],
                sent_bytes,
            );
            out.queue("send-bytes", network, sample.waiting_bytes, sample.oldest);
            let states = self.last.core.peers.iter().map(|peer| {
                let primary = (peer.primary_net, peer.primary_poor);
                match if network == "primary" {
                    primary
                } else {
                    (peer.replication_net, peer.replication_poor)
                } {
                    (PathState::Up, None) => "up",
                    (PathState::Up, Some(_)) => "poor",
                    (PathState::Unknown, _) => "unknown",
                    _silent => "down",
                }
            });
            for state in ["up", "poor", "down"] {
                let peers = states.clone().filter(|one| *one == state).count();
                out.gauge(
                    "network_peers",
                    "Peers by their path; poor is slow or lossy.",
                    &[("network", network), ("state", state)],
                    peers,
                );
            }
        }
    }
}

fn by_operation(counts: IoCounts) -> [(&'static str, u64, u64); 2] {
    [("read", counts.reads, counts.read_bytes), ("write", counts.writes, counts.written_bytes)]
}

/// Serves `/metrics` until it is dropped.
pub(crate) async fn serve(
    address: tokio::sync::watch::Receiver<Option<SocketAddr>>,
    (zone, node): (ZoneId, NodeId),
    figures: SharedFigures,
) {
    let scrape = move |get: HttpGet| {
        let figures = figures.lock().unwrap_or_else(PoisonError::into_inner).clone();
        async move {
            if get.path != "/metrics" {
                return HttpPage::not_found();
            }
            let mut out = Exposition::of_process(&[
                ("zone", &zone.to_string()),
                ("process", &node.to_string()),
            ]);
            figures.expose(&mut out);
            HttpPage::metrics(out)
        }
    };
    http::serve_at(address, scrape).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_thousand_busy_volumes_have_few_series_and_lose_no_request() {
        let (mut figures, one) =
            (NodeFigures::default(), IoCounts { writes: 1, ..Default::default() });
        let volumes = |uuids: std::ops::Range<u128>| {
            uuids.map(|uuid| (VolumeId { zone: "a".parse().unwrap(), uuid }, one)).collect()
        };
        figures.add(NodeSample::default(), volumes(0..10_000));
        let mut out = Exposition::of_process(&[]);
        figures.expose(&mut out);
        let text = out.into_text();
        assert!(
            text.lines().count() < 1_100 && text.contains("{volume=\"other\",op=\"write\"} 9744"),
            "{text}"
        );
        figures.add(
            NodeSample { now: Time::ZERO + IDLE_AFTER, ..Default::default() },
            volumes(20_000..20_001),
        );
        assert_eq!(figures.volumes.len(), 1, "idle ones make room");
    }
}

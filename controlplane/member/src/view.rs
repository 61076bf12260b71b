//! The state as operators see it: volumes, maps, nodes.

pub(crate) mod catalogue;
pub(crate) mod loss;
pub(crate) mod maps;
pub(crate) mod published;
pub(crate) mod records;
pub(crate) mod snapshots;

use crate::reports::processes::KnownProcesses;
use crate::reports::restores::{RestoreProgress, shown_restore};
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::describe::failover::UnservedChunks;
use ashlar_controlplane_core::describe::filter::VolumeState;
use ashlar_controlplane_core::describe::networks::{self, PoorNetwork};
use ashlar_controlplane_core::describe::partitions::partitioned_pairs;
use ashlar_controlplane_core::describe::quarantine::quarantine;
use ashlar_controlplane_core::describe::remirror::RemirrorContext;
use ashlar_controlplane_core::describe::{self, HealthCounts};
use ashlar_controlplane_core::liveness::observe::Observations;
use ashlar_controlplane_core::liveness::{self, Absence, Verdict, Verdicts};
use ashlar_controlplane_core::place::ZoneSpace;
use ashlar_controlplane_core::plan::balance::{self, NodeBalance};
use ashlar_controlplane_core::plan::drain;
use ashlar_controlplane_core::plan::primary_balance::PrimaryBalancer;
use ashlar_controlplane_core::state::command::NodeRecord;
use ashlar_controlplane_core::state::{AttachmentRecord, VolumeRecord, ZoneState};
use ashlar_proto::v1;
use ashlar_types::message::cluster::SearchBudget;
use ashlar_types::message::data::Network;
use ashlar_types::{ChunkConfig, ChunkId, NodeId, StoreId, VolumeId, ZoneId};
use records::{at_risk, describe_node, peers, shown_limits, shown_revert};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Most partitioned pairs of nodes in a status.
const PAIRS_LISTED_MAX: usize = 100;

/// Most stuck chunks that are listed.
const STUCK_LISTED_MAX: usize = 100;

/// The cause of a node that is up and has lost the network that carries mirroring when the primary one fails.
pub const NO_REPLICATION: &str = "most of its peers cannot reach it over the replication network";

/// Without this hint, an operator would restart the node unchanged, and it would be rejected.
const FENCED: &str = "it is fenced, and can start only after its revoked disks are wiped";

/// The state at one moment, with the leader's observations and verdicts.
pub(crate) struct View<'a> {
    now: Now,
    /// The zone's clock, which timestamps volumes and attachments. It may be years ahead.
    zone_millis: u64,
    zone: ZoneId,
    state: &'a ZoneState,
    seen: Option<&'a Observations>,
    balancer: Option<&'a PrimaryBalancer>,
    processes: Option<&'a KnownProcesses>,
    /// The Helm chart runs the zone.
    is_in_pods: bool,
    restores: Option<&'a BTreeMap<VolumeId, RestoreProgress>>,
    verdicts: Verdicts,
    /// All chunks that take no writes, precomputed when many volumes are shown.
    pub(super) unserved: Option<Arc<UnservedChunks>>,
    /// `ip:port` of the members of the control plane.
    members: Vec<String>,
    headroom_percent: u8,
}

impl<'a> View<'a> {
    pub(super) fn new(now: Now, zone: &'a Zone) -> Self {
        let (lead, state) = (zone.lead.as_ref(), &zone.state);
        let seen = zone.observations();
        let verdicts =
            seen.map(|seen| liveness::evaluate_nodes(now.time, state, seen)).unwrap_or_default();
        Self {
            balancer: lead.map(|lead| &lead.spreading),
            now,
            zone_millis: zone.zone_millis(now),
            zone: zone.id(),
            state,
            seen,
            processes: lead.map(|lead| &lead.processes),
            is_in_pods: zone.process_config().is_in_pod,
            restores: lead.map(|lead| &lead.restores),
            verdicts,
            unserved: None,
            members: zone.members().addresses.into_values().collect(),
            headroom_percent: zone.options.headroom_percent,
        }
    }

    /// A view of many volumes, which avoids scanning them chunk by chunk.
    pub(super) fn of_many(now: Now, zone: &'a Zone) -> Self {
        let view = Self::new(now, zone);
        Self { unserved: view.unserved_of(None).map(Arc::new), ..view }
    }

    /// A view of one volume, with the chunks that the leader's last scan found stuck.
    pub(super) fn of_last_scan(self, volume: VolumeId) -> Self {
        let unserved = self.seen.map(|seen| {
            let own = seen.stuck().map(|(chunk, _)| chunk).filter(|chunk| chunk.volume == volume);
            UnservedChunks::among(self.now.time, own, self.state, (seen, &self.verdicts))
        });
        Self { unserved: Some(Arc::new(unserved.unwrap_or_default())), ..self }
    }

    fn unserved_of(&self, volume: Option<VolumeId>) -> Option<UnservedChunks> {
        Some(UnservedChunks::of(self.now.time, volume, self.state, (self.seen?, &self.verdicts)))
    }

    /// A linked clone is as stuck as its parent.
    pub(super) fn counts(&self, volume: &VolumeRecord) -> HealthCounts {
        let own = self.own_counts(volume);
        let stuck = self
            .parent_counts(volume)
            .map_or(0, |(_, it)| it.stuck)
            .clamp(own.stuck, own.total.max(own.stuck));
        let degraded = own.degraded.min(own.total.saturating_sub(stuck));
        HealthCounts { whole: own.total.saturating_sub(stuck + degraded), degraded, stuck, ..own }
    }

    pub(super) fn parent_counts(
        &self,
        clone: &VolumeRecord,
    ) -> Option<(&'a VolumeRecord, HealthCounts)> {
        let parent = self.state.volume(self.state.base_of(clone.id)?.parent()?)?;
        Some((parent, self.own_counts(parent)))
    }

    fn own_counts(&self, volume: &VolumeRecord) -> HealthCounts {
        if let Some(unserved) = &self.unserved {
            return unserved.counts(volume.id, self.state);
        }
        let own = self.unserved_of(Some(volume.id));
        own.map(|own| own.counts(volume.id, self.state)).unwrap_or_default()
    }

    fn volume_state(&self, volume: &VolumeRecord) -> v1::VolumeState {
        match VolumeState::of(volume) {
            VolumeState::InUse => v1::VolumeState::InUse,
            VolumeState::Available if !self.state.is_half_reverted(volume.id) => {
                v1::VolumeState::Available
            }
            VolumeState::Available | VolumeState::Reverting => v1::VolumeState::Reverting,
            VolumeState::Creating => v1::VolumeState::Creating,
        }
    }

    pub(super) fn volume(&self, volume: &VolumeRecord) -> v1::Volume {
        let (heard_millis_ago, unheard_millis) = self.client_silence(volume);
        v1::Volume {
            id: volume.id.to_string(),
            part_of: Some(self.state.part_of())
                .filter(|zone| *zone != volume.id.zone)
                .map(|zone| zone.to_string())
                .unwrap_or_default(),
            name: volume.name.clone(),
            geometry: Some(self.state.visible_geometry(volume).into()),
            copies_wanted: volume.copies_wanted.into(),
            absent_hosts: Vec::new(),
            copies_min: volume.copies_min.into(),
            state: self.volume_state(volume).into(),
            generation: volume.generation.0,
            attachment: volume.attachment.as_ref().map(|attachment| v1::Attachment {
                client_name: attachment.client_name.clone(),
                generation: volume.generation.0,
                since_unix_millis: attachment.since_millis,
                waits: self.attach_waits(volume, attachment),
                old_client_fenced_by: self
                    .state
                    .fenced(volume.id)
                    .map_or_else(String::new, |said| said.by.clone()),
                heard_millis_ago,
                unheard_millis,
                build: heard_millis_ago
                    .and(self.processes)
                    .and_then(|known| known.client_build(volume.id).cloned()),
                certificate: heard_millis_ago
                    .and(self.processes)
                    .and_then(|known| known.client_certificate(volume.id).cloned())
                    .unwrap_or_default(),
            }),
            chunks: self.seen.map(|_| wire_counts(self.counts(volume))),
            publication: self
                .state
                .publication(volume.id)
                .map(|known| v1::Publication { client_names: known.client_names.clone() }),
            created_unix_millis: volume.created_millis,
            chunks_at_risk: u32::try_from(self.state.at_risk(volume.id).count())
                .unwrap_or(u32::MAX),
            at_risk: Vec::new(),
            error_after_millis: self.state.error_after_millis(volume.id),
            growing_to_bytes: self.state.grows_to(volume.id).unwrap_or(0),
            limits: self.state.volume_limits(volume.id).and_then(shown_limits),
            restore: shown_restore(volume, self.state, self.restores),
            revert: shown_revert(self.state, volume.id),
            encryption_key: self.state.volume_key(volume.id).to_owned(),
            master_key: self.state.master_key(volume.id).to_owned(),
            copies_target: self.state.copies_target(volume.id).unwrap_or(0),
            generation_floor: self.state.generation_floor(volume.id).0,
            local_snapshots: self
                .state
                .layers(volume.id)
                .map_or(0, |it| it.snapshots.iter().map(|_| 1).sum()),
            written_bytes: 0,
            schedules: None,
            linked_to: self.state.base_of(volume.id).map(|base| base.id()).unwrap_or_default(),
            locality: None,
            drive_class: self.state.class_of(volume.id).to_owned(),
            chunks_off_class: u32::try_from(self.state.off_class_count(volume.id))
                .unwrap_or(u32::MAX),
            readers: Vec::new(),
            standby_hosts: Vec::new(),
        }
    }

    /// Whether a chunk of a volume is stuck, or its attachment waits.
    pub(super) fn is_waiting(&self, volume: &VolumeRecord) -> bool {
        let waits = |made| self.attach_waits(volume, made).is_some();
        self.counts(volume).stuck > 0 || volume.attachment.as_ref().is_some_and(waits)
    }

    /// Time since an attachment's client last called, or for which it could have called and did not.
    fn client_silence(&self, volume: &VolumeRecord) -> (Option<u64>, u64) {
        let (Some(seen), Some(made)) = (self.seen, &volume.attachment) else { return (None, 0) };
        if let Some(at) = seen.client_last_seen(volume.id, volume.generation) {
            return (Some(self.millis_since(at)), 0);
        }
        let attached = self.zone_millis.saturating_sub(made.since_millis);
        (None, self.millis_since(seen.leads_since()).min(attached).max(1))
    }

    /// Why an attach call waits, or would. A leader that was just elected does not know. Nor has it heard what nodes that
    /// are down have confirmed, but a client that polls under this generation shows that its call has returned.
    fn attach_waits(
        &self,
        volume: &VolumeRecord,
        made: &AttachmentRecord,
    ) -> Option<v1::AttachmentWaits> {
        let seen = self.seen.filter(|seen| seen.is_grace_period_over(self.now.time))?;
        if seen.client_last_seen(volume.id, volume.generation).is_some() {
            return None;
        }
        let stuck = describe::attach_stuck(volume, self.state, seen)?;
        Some(v1::AttachmentWaits {
            cause: stuck.cause,
            since_millis: self.zone_millis.saturating_sub(made.since_millis),
            blocked_on: stuck.blocked_on.iter().map(|node| node.0).collect(),
            next_action: stuck.next_action,
        })
    }

    /// A volume, including the chunks in which salvages may have lost writes.
    pub(super) fn whole_volume(&self, volume: &VolumeRecord) -> v1::Volume {
        v1::Volume { at_risk: at_risk(volume, self.state), ..self.volume(volume) }
    }

    /// The map of a volume, and the chunks that belong into it (`maps.rs`).
    pub(super) fn map(&self, volume: &VolumeRecord) -> (v1::VolumeMap, Vec<ChunkConfig>) {
        let map = v1::VolumeMap {
            volume: Some(self.whole_volume(volume)),
            generation: volume.generation.0,
            geometry: Some(self.state.visible_geometry(volume).into()),
            chunks: Vec::new(),
            nodes: peers(self.state).iter().map(Into::into).collect(),
            members: self.members.clone(),
        };
        // Chunks of a growth are shown once the new size is.
        let narrow = |it: &ChunkConfig| ChunkConfig {
            blocks: it.layout().for_clients().encode(),
            ..it.clone()
        };
        (map, self.state.client_visible_configs(volume).map(narrow).collect())
    }

    pub(super) fn nodes(&self) -> Vec<v1::Node> {
        let shares =
            self.seen.map(|seen| balance::shares(self.now.time, self.state, seen, &self.verdicts));
        let find_cut =
            |seen| liveness::nodes_without_replication_network(self.now.time, self.state, seen);
        let cut = self.seen.map(find_cut).unwrap_or_default();
        let share = |node| shares.as_ref().and_then(|shares| shares.get(&node)).copied();
        let space = self.seen.map(|seen| {
            ZoneSpace::of(self.state, seen, &self.verdicts).without_headroom(self.headroom_percent)
        });
        let rebuild_room = |node| space.as_ref()?.rebuild_room_on(node);
        let headroom = |node| space.as_ref().map_or(0, |space| space.headroom_on(node));
        self.state
            .nodes()
            .map(|record| {
                let verdict = self.verdicts.get(&record.node);
                let state = node_state(verdict);
                let seen = self.seen.and_then(|seen| seen.node(record.node));
                let beat = seen.and_then(|view| view.last_beat);
                let (capacity_bytes, used_bytes) = seen.map_or((0, 0), |view| view.space());
                let [primary_use, replication_use] =
                    seen.map_or([None; 2], |view| view.network_use);
                v1::Node {
                    id: record.node.0,
                    store: record.first_store().to_string(),
                    state: state.into(),
                    cause: match verdict.map_or("", Verdict::cause) {
                        "" if cut.contains(&record.node) => NO_REPLICATION.to_owned(),
                        cause if state == v1::NodeState::Dead && self.is_fenced(record) => {
                            format!("{cause}; {FENCED}")
                        }
                        cause => cause.to_owned(),
                    },
                    absence: node_absence(verdict).into(),
                    primary_address: record.primary_address.clone(),
                    replication_address: record.replication_address.clone(),
                    capacity_bytes,
                    used_bytes,
                    heartbeat_millis_ago: beat.map_or(0, |at| self.millis_since(at)),
                    start: record.start.0,
                    replicas: u32::try_from(self.state.replicas_on(record.node))
                        .unwrap_or(u32::MAX),
                    primaries: self.state.primaries_on(record.node),
                    local_primaries: self.balancer.map_or(0, |it| it.local_primaries(record.node)),
                    zone: self.zone.to_string(),
                    stores: record.stores.iter().map(|id| self.store(record.node, *id)).collect(),
                    drain: self.drain(record.node),
                    rack: record.rack.clone(),
                    host: self.state.labels(record.node).host.clone(),
                    drive_class: self.state.labels(record.node).class.clone(),
                    peers: u32::try_from(self.state.peers_of(record.node)).unwrap_or(u32::MAX),
                    promised_bytes: self.promised_on(record),
                    balance: share(record.node).map(wire_share),
                    headroom_bytes: headroom(record.node),
                    rebuild_room_bytes: rebuild_room(record.node),
                    readopt_window_millis: seen.map_or(0, |view| {
                        u64::try_from(view.readopt_window.as_millis()).unwrap_or(u64::MAX)
                    }),
                    searches: seen.map_or(0, |view| view.searches),
                    copied_bytes: seen.map_or(0, |view| view.copied_bytes),
                    primary_use: primary_use.map(Into::into),
                    replication_use: replication_use.map(Into::into),
                    quarantine: self.quarantine(record.node),
                    maintenance: self.maintenance(record.node),
                    ..self.recent_trouble(record.node)
                }
            })
            .map(|node| self.with_process(node))
            .collect()
    }

    fn maintenance(&self, node: NodeId) -> Option<v1::Maintenance> {
        self.state.maintenance(node).map(|one| v1::Maintenance {
            left_millis: one
                .expires_millis
                .saturating_sub(self.zone_millis)
                .next_multiple_of(60_000),
            reason: one.reason.clone(),
        })
    }

    /// A node with only the fields that say why it may answer late.
    fn recent_trouble(&self, node: NodeId) -> v1::Node {
        let now = self.now.time;
        let of = |seen: &Observations| v1::Node {
            starved: seen.is_starved(now, node),
            short_of_cpu: networks::is_short_of_cpu(now, node, seen),
            starting: seen.is_starting(now, node),
            ..Default::default()
        };
        self.seen.map(of).unwrap_or_default()
    }

    fn with_process(&self, mut node: v1::Node) -> v1::Node {
        if let Some(known) = self.processes {
            known.describe(&mut node);
        }
        describe_node(self.state, &mut node);
        v1::Node { in_pod: self.is_in_pods, ..node }
    }

    fn is_fenced(&self, record: &NodeRecord) -> bool {
        record.stores.iter().any(|store| self.state.is_revoked(record.node, *store))
    }

    /// Bytes that replicas may take on a node's stores.
    fn promised_on(&self, record: &NodeRecord) -> u64 {
        record.stores.iter().map(|store| self.state.allocated_on(record.node, *store)).sum()
    }

    /// The quarantine of a node that has failed.
    fn quarantine(&self, node: NodeId) -> Option<v1::Quarantine> {
        let found = self.seen.and_then(|_| quarantine(node, self.state, &self.verdicts))?;
        Some(v1::Quarantine {
            chunks: u32::try_from(found.chunks).unwrap_or(u32::MAX),
            first_chunks: found.named.into_iter().map(Into::into).collect(),
        })
    }

    /// The progress of a node's drain, if any.
    pub(super) fn drain(&self, node: NodeId) -> Option<v1::Drain> {
        let record = self.state.draining().find(|record| record.node == node)?;
        let seen = self.seen?;
        let progress = drain::progress(node, self.state, seen, &self.verdicts);
        let blocked = progress
            .named
            .into_iter()
            .map(|one| v1::BlockedCopy { chunk: Some(one.chunk.into()), cause: one.cause });
        Some(v1::Drain {
            since_unix_millis: record.since_millis,
            replicas: progress.replicas,
            moving: progress.moving,
            blocked: progress.blocked,
            erasing: progress.erasing,
            first_blocked: blocked.collect(),
        })
    }

    fn store(&self, node: NodeId, store: StoreId) -> v1::Store {
        let seen = self.seen.and_then(|seen| seen.node(node));
        let told = seen.and_then(|view| view.store(store)).map(v1::Store::from);
        let replicas = self.state.replicas_on_store(node, store);
        v1::Store {
            id: store.to_string(),
            replicas: u32::try_from(replicas).unwrap_or(u32::MAX),
            ..told.unwrap_or_default()
        }
    }

    /// Networks that are slow or lossy.
    pub(super) fn poor_networks(&self) -> Vec<v1::PoorNetwork> {
        let found = self.seen.map(|seen| networks::poor_networks(self.now.time, self.state, seen));
        found.unwrap_or_default().into_iter().map(wire_network).collect()
    }

    /// Pairs of nodes that cannot reach each other.
    pub(super) fn partitioned_pairs(&self) -> Vec<v1::PartitionedPair> {
        let found = self.seen.map(|seen| partitioned_pairs(self.now.time, seen, &self.verdicts));
        let is_late = |node: &NodeId| {
            let trouble = self.recent_trouble(*node);
            trouble.starting || trouble.short_of_cpu
        };
        let pairs = found.unwrap_or_default().into_iter();
        let pairs = pairs.filter(|(node, peer)| !is_late(node) && !is_late(peer));
        let pairs = pairs.take(PAIRS_LISTED_MAX);
        pairs.map(|(node, peer)| v1::PartitionedPair { node: node.0, peer: peer.0 }).collect()
    }

    fn millis_since(&self, at: ashlar_types::Time) -> u64 {
        u64::try_from(self.now.time.since(at).as_millis()).unwrap_or(u64::MAX)
    }

    /// Stuck chunks, longest stuck first. New ones may not be recorded yet.
    pub(super) fn longest_stuck(&self) -> Vec<v1::StuckChunk> {
        let Some(seen) = self.seen else { return Vec::new() };
        let since = |chunk: &ChunkId| {
            let since = seen.stuck_since(*chunk);
            (since.is_none(), since, *chunk)
        };
        let mut longest: Vec<_> =
            self.unserved.iter().flat_map(|all| &all.stuck).map(since).collect();
        // There may be a hundred thousand: sort only those that are listed.
        if longest.len() > STUCK_LISTED_MAX {
            longest.select_nth_unstable(STUCK_LISTED_MAX);
            longest.truncate(STUCK_LISTED_MAX);
        }
        longest.sort_unstable();
        let (state, verdicts) = (self.state, &self.verdicts);
        let space = &ZoneSpace::of(state, seen, verdicts);
        // Stuck chunks are exempt from the search limits.
        let (now, search, interrupted_for) = (self.now.time, SearchBudget::FULL, None);
        let known = RemirrorContext { now, state, seen, verdicts, space, search, interrupted_for };
        longest
            .into_iter()
            .filter_map(|(_, _, chunk)| self.state.config(chunk))
            .filter_map(|config| {
                let stuck = known.stuck(config)?;
                let since = seen.stuck_since(config.chunk);
                Some(v1::StuckChunk {
                    chunk: Some(config.chunk.into()),
                    cause: stuck.cause,
                    since_millis: since.map_or(0, |since| self.millis_since(since)),
                    blocked_on: stuck.blocked_on.iter().map(|node| node.0).collect(),
                    next_action: stuck.next_action,
                })
            })
            .collect()
    }
}

fn wire_network(poor: PoorNetwork) -> v1::PoorNetwork {
    let network = match poor.network {
        Network::Primary => v1::Network::Primary,
        Network::Replication => v1::Network::Replication,
    };
    v1::PoorNetwork {
        network: network.into(),
        node: poor.node.map_or(0, |node| node.0),
        round_trip_millis: poor.path.round_trip_millis,
        lost_permille: poor.path.lost_permille,
        since_millis: poor.path.since_millis,
    }
}

const fn node_state(verdict: Option<&Verdict>) -> v1::NodeState {
    match verdict {
        Some(Verdict::Up { .. } | Verdict::Hidden { fresh: true } | Verdict::Relayed { .. }) => {
            v1::NodeState::Up
        }
        Some(Verdict::Dead { .. }) => v1::NodeState::Dead,
        Some(Verdict::Unknown { .. } | Verdict::Hidden { fresh: false }) | None => {
            v1::NodeState::Unknown
        }
    }
}

pub(crate) fn node_absence(verdict: Option<&Verdict>) -> v1::NodeAbsence {
    match verdict.and_then(Verdict::absence) {
        None => v1::NodeAbsence::Unspecified,
        Some(Absence::Silent) => v1::NodeAbsence::Silent,
        Some(Absence::Refusing) => v1::NodeAbsence::Refusing,
    }
}

const fn wire_share(share: NodeBalance) -> v1::Balance {
    let NodeBalance { leaving, coming, due_out, due_in } = share;
    v1::Balance { leaving, coming, due_out, due_in }
}

fn wire_counts(counts: HealthCounts) -> v1::ChunkCounts {
    v1::ChunkCounts {
        total: counts.total,
        whole: counts.whole,
        degraded: counts.degraded,
        stuck: counts.stuck,
    }
}

//! The features that only the leader runs.

use crate::calls::capacity::usage::CapacityWatch;
use crate::calls::cluster::certificates::KnownHolders;
use crate::calls::cluster::members::LostMembers;
use crate::calls::load::LeaderLoad;
use crate::calls::volumes::adoption::PendingAttaches;
use crate::calls::volumes::readers::HeardReaders;
use crate::calls::volumes::standby::StandbyGroups;
use crate::calls::volumes::unknown_clones::VanishedVolumes;
use crate::calls::volumes::volume_health::ClientReports;
use crate::cells::CellsBehind;
use crate::events::LeaderEvents;
use crate::incidents::LeaderIncidents;
use crate::layers::schedules::LocalRuns;
use crate::layers::sizes::LayerSizes;
use crate::nodes::erasing::ErasureWatch;
use crate::nodes::registration::SuspectedClones;
use crate::nodes::sessions::NodeStreams;
use crate::planner::Planner;
use crate::rescue::settling::Settling;
use ashlar_controlplane_core::describe::outages::OutageWatch;
use ashlar_types::Time;

/// The features that only the leader runs. A new leader rebuilds their state from nodes and members. At a follower they
/// are empty.
#[derive(Debug)]
pub(super) struct LeaderFeatures {
    pub(super) planner: Planner,
    pub(super) streams: NodeStreams,
    pub(super) suspected_clones: SuspectedClones,
    pub(super) erasing: ErasureWatch,
    pub(super) adoptions: PendingAttaches,
    pub(super) capacity_watch: CapacityWatch,
    pub(super) load: LeaderLoad,
    pub(super) layer_sizes: LayerSizes,
    pub(super) local_runs: LocalRuns,
    pub(super) vanished: VanishedVolumes,
    pub(super) settling: Settling,
    pub(super) lost_members: LostMembers,
    pub(super) leader_events: LeaderEvents,
    pub(super) incidents: LeaderIncidents,
    pub(super) outages: OutageWatch,
    pub(super) client_reports: ClientReports,
    pub(super) heard_readers: HeardReaders,
    pub(super) standbys: StandbyGroups,
    pub(super) holders: KnownHolders,
    pub(super) cells_behind: CellsBehind,
}

impl LeaderFeatures {
    pub(super) fn new(now: Time, term: u64) -> Self {
        Self {
            planner: Planner::new(now),
            streams: NodeStreams::new(term),
            suspected_clones: SuspectedClones::default(),
            erasing: ErasureWatch::new(now),
            adoptions: PendingAttaches::default(),
            capacity_watch: CapacityWatch::default(),
            load: LeaderLoad::default(),
            layer_sizes: LayerSizes::default(),
            local_runs: LocalRuns::default(),
            vanished: VanishedVolumes::default(),
            settling: Settling::default(),
            lost_members: LostMembers::default(),
            leader_events: LeaderEvents::default(),
            incidents: LeaderIncidents::default(),
            outages: OutageWatch::default(),
            client_reports: ClientReports::default(),
            heard_readers: HeardReaders::default(),
            standbys: StandbyGroups::default(),
            holders: KnownHolders::default(),
            cells_behind: CellsBehind::default(),
        }
    }
}

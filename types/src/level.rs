//! The feature level: which messages and formats the processes of a zone may use.
//!
//! A zone commits one level, and only `ashlar upgrade finalize` raises it. Until then an upgraded process writes
//! nothing that the release before cannot read, so the upgrade can be rolled back.

use core::fmt;

/// A zone's feature level. It never decreases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeatureLevel(pub u32);

/// What not every supported release understands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Feature {
    /// Nodes accept only peers that name their installation.
    IdentifiedPeers,
    /// The zone's state records the pauses between its commands.
    RecordedPauses,
    /// A replica records where a new primary continued its history.
    ResumePoints,
    /// Replicas are compared by a digest of their content, not of their checksums.
    ContentDigests,
    /// A rescued control plane adopts chunks that only nodes know.
    RescueAdoption,
    /// The zone remembers the client tokens of more than a million calls.
    ManyClientTokens,
    /// Nodes send each other load reports.
    LoadReports,
    /// Nodes hold commits and serve views for a snapshot.
    Snapshots,
    /// Nodes remember how far the stores of their peers have come.
    StoreMarks,
    /// Stores keep their checksums in a table on disk.
    ChecksumTable,
    /// The bitmap of a restore has a header.
    RestoreHeaders,
    /// What a peer relays is sealed, and only the holders of a chunk pass on its configurations.
    DistrustedPeers,
    /// Projects have ceilings and shares of the zone's tables, and can reserve space without throughput.
    ProjectCeilings,
    /// The zone records incidents.
    Incidents,
    /// Operations can be paused and have a maximum age. Schedules thin, copy, and follow groups and projects.
    ManagedOperations,
    /// Nodes read compressed frames.
    CompressedFrames,
    /// The zone records the hosts of nodes, and the classes of nodes and volumes.
    HostsAndClasses,
    /// New volumes get fewer and larger chunks by default.
    LargerChunks,
    /// A learner journals the end of its fill.
    FillEnds,
    /// Schedules take local snapshots, and have a time of day.
    LocalSchedules,
    /// Reverts from the repository and flattenings are operations, and the zone replaces old undos.
    RevertOperations,
    /// Layered chunks keep their table and masks twice, and record their parent and the end of a flattening.
    RedundantLayers,
    /// Volumes are created and grown while a host is down, and the zone has a default number of replicas.
    DegradedCreation,
    /// A replica can be rebuilt on another store of its node, and a store returns free space to its file system.
    StoreRelief,
    /// A restore records from which epochs on its replicas have the bitmap of absent parts.
    BitmapEpochs,
    /// Replicas keep a table of their terms, and compare it with those of the others.
    HistoryTables,
}

impl FeatureLevel {
    /// The level of releases that know no levels, and the lowest that this build supports.
    pub const LOWEST: Self = Self(1);
    /// The highest level that this build supports.
    pub const HIGHEST: Self = Self(5);

    /// Whether every member and node of a zone at this level supports the feature.
    #[must_use]
    pub const fn allows(self, feature: Feature) -> bool {
        let since = match feature {
            Feature::IdentifiedPeers
            | Feature::RecordedPauses
            | Feature::ResumePoints
            | Feature::ContentDigests
            | Feature::RescueAdoption => 2,
            Feature::ManyClientTokens | Feature::LoadReports | Feature::Snapshots => 3,
            Feature::StoreMarks
            | Feature::ChecksumTable
            | Feature::RestoreHeaders
            | Feature::DistrustedPeers
            | Feature::ProjectCeilings
            | Feature::Incidents
            | Feature::ManagedOperations
            | Feature::CompressedFrames
            | Feature::HostsAndClasses
            | Feature::LargerChunks
            | Feature::FillEnds => 4,
            Feature::LocalSchedules
            | Feature::RevertOperations
            | Feature::RedundantLayers
            | Feature::DegradedCreation
            | Feature::StoreRelief
            | Feature::BitmapEpochs
            | Feature::HistoryTables => 5,
        };
        self.0 >= since
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

//! The side loads that a scenario can ask for. `load/side.rs` runs them.

use std::fmt;

use serde::Deserialize;

/// Fewest members that keep their quorum if the new one is killed while it votes, as happens when a run is stopped.
pub(crate) const MEMBERS_MIN: usize = 3;

/// A side load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SideLoad {
    /// 1,024 writes to one block at a time.
    OneBlock,
    /// Writes that overlap each other, and the boundary between two chunks.
    Overlaps,
    /// Trims and writes that overlap each other.
    Trims,
    /// Successive clients grow a volume and take it over, often by force.
    Takeovers,
    /// Callers that continuously request a volume that does not fit.
    Creates,
    /// A further member of the control plane is added and removed.
    Members,
    /// Forced attaches and deletes by name in another zone.
    Names,
    /// Files on a volume that is mounted on this host.
    FileSystem,
    /// A writer that moves to another zone by a snapshot whenever it is stuck.
    Escape,
}

impl SideLoad {
    /// Whether it needs space for a volume.
    pub(crate) const fn has_volume(self) -> bool {
        !matches!(self, Self::Creates | Self::Members | Self::Names)
    }
}

impl fmt::Display for SideLoad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::OneBlock => "one-block",
            Self::Overlaps => "overlaps",
            Self::Trims => "trims",
            Self::Takeovers => "takeovers",
            Self::Creates => "creates",
            Self::Members => "members",
            Self::Names => "names",
            Self::Escape => "escape",
            Self::FileSystem => "file-system",
        })
    }
}

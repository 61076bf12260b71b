//! The table `[snapshots]` of a member's configuration.

use crate::SnapshotError;
use crate::repository::check_location;
use ashlar_proto::reason::ErrorReason;
use serde::Deserialize;
use std::collections::BTreeMap;

/// What a worker does, and where. `controlplane/src/config/settings.rs` describes the keys.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct WorkerSettings {
    pub(crate) repository: String,
    pub(crate) copy_to: BTreeMap<String, String>,
    pub(crate) recycle_hours: u32,
    pub(crate) protective_per_hour: u32,
}

impl Default for WorkerSettings {
    fn default() -> Self {
        let copy_to = BTreeMap::new();
        Self { repository: String::new(), copy_to, recycle_hours: 168, protective_per_hour: 60 }
    }
}

impl WorkerSettings {
    /// Reads them from a member's file; `None` if it names no repository.
    ///
    /// # Errors
    /// A value is malformed.
    pub fn read(text: &str) -> Result<Option<Self>, SnapshotError> {
        #[derive(Deserialize)]
        struct MemberFile {
            snapshots: Option<WorkerSettings>,
        }
        let invalid = |why| SnapshotError::Refused(ErrorReason::InvalidParameter, why);
        let file: MemberFile = toml::from_str(text).map_err(|error| invalid(error.to_string()))?;
        let Some(settings) = file.snapshots.filter(|own| !own.repository.is_empty()) else {
            return Ok(None);
        };
        for location in settings.copy_to.values().chain([&settings.repository]) {
            check_location(location)?;
            if !location.starts_with('/') && !location.starts_with("s3://") {
                return Err(invalid(format!("repository {location}: give an absolute path")));
            }
        }
        Ok(Some(settings))
    }
}

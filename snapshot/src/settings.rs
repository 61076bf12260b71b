//! The settings `snapshots.*`, from the zone or from a member's file.

use crate::repository::check_location;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What a worker does, and where. `controlplane/src/config/settings.rs` describes the keys.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct WorkerSettings {
    /// Empty: none.
    pub repository: String,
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
    /// Those among a member's settings, which have been checked.
    #[must_use]
    pub fn of(values: &BTreeMap<String, String>) -> Self {
        let mut own = Self::default();
        for (key, value) in values {
            match key.strip_prefix("snapshots.").unwrap_or_default() {
                "repository" => own.repository.clone_from(value),
                "recycle_hours" => own.recycle_hours = value.parse().unwrap_or(own.recycle_hours),
                "protective_per_hour" => {
                    own.protective_per_hour = value.parse().unwrap_or(own.protective_per_hour)
                }
                other => own.copy_to.extend(
                    other.strip_prefix("copy_to.").map(|name| (name.to_owned(), value.clone())),
                ),
            }
        }
        own
    }

    /// Checks those in a member's file.
    ///
    /// # Errors
    /// A value is malformed.
    pub fn check_file(text: &str) -> Result<(), String> {
        #[derive(Deserialize)]
        struct MemberFile {
            snapshots: Option<WorkerSettings>,
        }
        let file: MemberFile = toml::from_str(text).map_err(|error| error.to_string())?;
        let used = file.snapshots.iter().filter(|own| !own.repository.is_empty());
        used.flat_map(|own| own.copy_to.values().chain([&own.repository]))
            .try_for_each(|location| Self::check_form(location))
    }

    /// Checks the form of a location that the workers of all members are to use.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn check_location(location: &str) -> Result<(), String> {
        Self::check_form(location)?;
        let options = location.split(['?', '&']).filter(|option| *option != "credentials=env");
        let mut files = options.filter_map(|option| {
            option.strip_prefix("credentials=").or(option.strip_prefix("ca="))
        });
        if files.all(|file| file.starts_with('/')) {
            Ok(())
        } else {
            Err("give the files of credentials and ca by absolute paths".into())
        }
    }

    fn check_form(location: &str) -> Result<(), String> {
        check_location(location).map_err(|error| error.to_string())?;
        if !location.starts_with('/') && !location.starts_with("s3://") {
            return Err(format!("repository {location}: give an absolute path"));
        }
        Ok(())
    }
}

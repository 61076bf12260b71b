//! Gives a zone the settings that its later hosts need not be told.

use std::collections::BTreeMap;

use ashlar_admin::Failure;
use ashlar_admin::connect::{ZoneClient, block_on};
use ashlar_admin::internal::{quoted, warn};
use ashlar_proto::v1;

use super::{HostSetup, JoinedView};

const REPOSITORY: &str = "snapshots.repository";

/// The values in the zone of these members, or else in their files. None with an earlier release.
fn values_of(control: &ZoneClient, with_files: bool) -> Result<BTreeMap<String, String>, Failure> {
    let status = control.ask("get the settings", &v1::GetStatusRequest::default())?;
    let value = |one: v1::ConfigSetting| {
        let in_file = one.files.into_iter().find_map(|file| file.value).filter(|_| with_files);
        Some((one.key, one.value.or(in_file)?))
    };
    Ok(status.config.into_iter().filter_map(value).collect())
}

pub(super) fn has_repository(control: &ZoneClient) -> Result<bool, Failure> {
    Ok(values_of(control, true)?.contains_key(REPOSITORY))
}

/// Whether a folder is missing, or the user of a member may not write to it.
fn is_closed_to_members(folder: &str) -> bool {
    let mut trial = std::process::Command::new("runuser");
    trial.args(["-u", "ashlar", "--", "test", "!", "-w", folder]);
    trial.output().is_ok_and(|tried| tried.status.success())
}

impl HostSetup<'_> {
    /// Makes `--repository` the zone's, unless that has one. A new zone takes the settings of the `region` too.
    pub(super) fn share_settings(
        &self,
        joined: &JoinedView,
        region: Option<&ZoneClient>,
    ) -> Result<(), Failure> {
        self.apply_settings(joined, region.map(|region| values_of(region, false)).transpose()?)
    }

    /// The same for a new cell. It has no repository of its own, and an upgraded zone names that only in its members' files.
    pub(super) fn share_with_cell(
        &self,
        joined: &JoinedView,
        zone: &ZoneClient,
    ) -> Result<(), Failure> {
        let mut inherited = values_of(zone, true)?;
        inherited.retain(|key, value| key.starts_with("snapshots.") && value != "(hidden)");
        inherited.extend(values_of(zone, false)?);
        self.apply_settings(joined, Some(inherited))
    }

    fn apply_settings(
        &self,
        joined: &JoinedView,
        inherited: Option<BTreeMap<String, String>>,
    ) -> Result<(), Failure> {
        let (is_new, mut wanted) = (inherited.is_some(), inherited.unwrap_or_default());
        wanted.retain(|key, _| !super::witness::SETTINGS_OF_LAYOUT.contains(&key.as_str()));
        wanted
            .extend(self.host.repository.clone().map(|location| (REPOSITORY.to_owned(), location)));
        let folder = self.host.repository.as_deref().filter(|it| it.starts_with('/'));
        if let Some(folder) = folder.filter(|it| is_closed_to_members(it)).map(quoted) {
            warn(&format!(
                "no backup works yet, because the user ashlar cannot write to a folder {folder}: mount the file system that \
                 all members' hosts share, and run `install -d -o ashlar -g ashlar {folder}`"
            ));
        }
        if is_new && !wanted.contains_key(REPOSITORY) {
            warn(
                "the new zone takes only local snapshots until `ashlar config set snapshots.repository LOCATION`",
            );
        }
        let control = self.enrolment.control(&joined.members.join(","))?;
        for (key, value) in wanted {
            // Below that level only the member's file counts, and the leader may not know the call.
            if control.ask("get the status", &v1::GetStatusRequest::default())?.feature_level < 4 {
                break;
            }
            if values_of(&control, true)?.get(&key).is_some_and(|present| *present != value) {
                warn(&format!("the zone has another {key}: see `ashlar config list`"));
                continue;
            }
            let request = v1::SetConfigRequest {
                zone: if joined.part_of.is_empty() { &joined.zone } else { &joined.part_of }
                    .clone(),
                key,
                value: Some(value),
                ..Default::default()
            };
            block_on(control.admin().set_config(request))?;
        }
        Ok(())
    }
}

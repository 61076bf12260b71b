//! What `ashlar volume show` says of a volume's schedules and of its last backup.

use std::time::Duration;

use ashlar_cli_base::connect::{ZoneClient, block_on, unix_millis};
use ashlar_cli_base::duration;
use ashlar_cli_base::render::date;
use ashlar_proto::v1;
use serde::Serialize;

use crate::commands::snapshot::schedule::rhythm;

/// A volume is shown most in a bad hour, so a repository that hangs is not waited for longer.
const REPOSITORY_WITHIN: Duration = Duration::from_secs(2);

#[derive(Debug, Serialize)]
pub(super) struct BackupsView {
    /// Absent if the zone's release does not tell.
    #[serde(skip_serializing_if = "Option::is_none")]
    schedules: Option<Vec<VolumeScheduleView>>,
    /// The newest consistent snapshot in the repository. Null if there is none, or with `last_backup_error`.
    last_backup: Option<BackupView>,
    /// Why the last backup is not known.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_backup_error: Option<String>,
}

#[derive(Debug, Serialize)]
struct VolumeScheduleView {
    name: String,
    local: bool,
    interval_millis: u64,
    time_of_day_millis: Option<u64>,
    keep: u32,
}

#[derive(Debug, Serialize)]
struct BackupView {
    id: String,
    taken_unix_millis: u64,
}

impl BackupsView {
    pub(super) fn read(zone: &ZoneClient, volume: &v1::Volume) -> Self {
        let schedule = |one: &v1::SnapshotSchedule| VolumeScheduleView {
            name: one.name.clone(),
            local: one.local,
            interval_millis: one.interval_millis,
            time_of_day_millis: one.time_of_day_millis,
            keep: one.keep,
        };
        let request = v1::ListSnapshotsRequest { volume: volume.id.clone(), ..Default::default() };
        let (snapshots, last_backup_error) =
            match block_on(zone.call("list its backups", REPOSITORY_WITHIN, &request)) {
                Ok(list) => (list.snapshots, list.damaged.into_iter().next()),
                Err(failure) if failure.is_without_repository() => (Vec::new(), None),
                Err(failure) => (Vec::new(), Some(failure.outermost_cause())),
            };
        let is_good = |one: &v1::Snapshot| {
            one.grade() == v1::SnapshotGrade::Consistent && one.damage.is_empty()
        };
        let last = snapshots.into_iter().rfind(is_good);
        Self {
            schedules: volume
                .schedules
                .as_ref()
                .map(|own| own.schedules.iter().map(schedule).collect()),
            last_backup: last
                .map(|one| BackupView { id: one.id, taken_unix_millis: one.taken_unix_millis }),
            last_backup_error,
        }
    }

    pub(super) fn rows(&self) -> Vec<[String; 2]> {
        let schedule = |one: &VolumeScheduleView| {
            let kind = if one.local { "a local snapshot" } else { "a backup" };
            let every = rhythm(one.interval_millis, one.time_of_day_millis);
            format!("{}: {kind} every {every}, keeps {}", one.name, one.keep)
        };
        let schedules = match self.schedules.as_deref() {
            Some([]) => vec!["none".to_owned()],
            known => known.into_iter().flatten().map(schedule).collect(),
        };
        let last = match (&self.last_backup, &self.last_backup_error) {
            (Some(BackupView { id, taken_unix_millis: taken }), _) => {
                let age = duration::age(unix_millis().saturating_sub(*taken));
                format!("{}, {age} ago: {id}", date(*taken))
            }
            (None, Some(why)) => format!("unknown: {why}"),
            (None, None) => "none".to_owned(),
        };
        let rows = schedules.into_iter().map(|text| ["schedule".to_owned(), text]);
        rows.chain([["last backup".to_owned(), last]]).collect()
    }
}

//! `ashlar volume delete`, and the deletion behind `volume purge`. Both name all that ends with the volume.

use std::time::{Duration, Instant};

use ashlar_admin::wait::show;
use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::connect::{ZoneClient, client_token, unix_millis};
use ashlar_cli_base::render::{Renderer, Show, counted, date};
use ashlar_proto::reason::Reason;
use ashlar_proto::v1;
use serde::Serialize;

use super::DeleteVolumeArgs;
use crate::commands::snapshot::used::UsedSnapshot;

/// Interval between checks whether a deleted volume is erased, which is not available as a stream.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

pub(super) fn delete(
    zone: &ZoneClient,
    arguments: DeleteVolumeArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let DeleteVolumeArgs { volume, force, dry_run, wait, purge } = arguments;
    let what = format!("delete volume {volume}");
    // The call is repeated while waiting, when the name no longer exists, so use the id.
    let volume = if wait { show(zone, &volume)?.volume.unwrap_or_default().id } else { volume };
    let request =
        v1::DeleteVolumeRequest { volume, force, client_token: client_token(), dry_run, purge };
    let ask = || zone.ask(&what, &request);
    let deadline = Instant::now() + zone.within();
    let mut answer = ask().map_err(|failure| match failure.has_reason(Reason::VolumeInUse) {
        true => failure.try_next(format!(
            "on that host, run `ashlar umount FOLDER` if it is mounted, and `ashlar detach {}`; then repeat this command",
            request.volume
        )),
        false => failure,
    })?;
    // Only the first answer has these.
    let schedules_left = std::mem::take(&mut answer.schedules);
    let local_snapshots = answer.local_snapshots.iter().map(UsedSnapshot::from).collect();
    while wait && answer.erasing_replicas > 0 {
        if Instant::now() >= deadline {
            return Err(Failure::new(FailureKind::Timeout, what)
                .because(format!(
                    "{} is deleted, but {} of its replicas are not erased yet",
                    answer.volume_id, answer.erasing_replicas
                ))
                .try_next("ashlar node list: a node that is down erases them when it returns"));
        }
        std::thread::sleep(CHECK_INTERVAL);
        answer = ask()?;
    }
    output.show(&DeleteView {
        volume_id: answer.volume_id,
        dry_run: answer.dry_run,
        erasing_replicas: answer.erasing_replicas,
        purge_unix_millis: Some(answer.purge_unix_millis).filter(|at| *at > 0),
        schedules_left,
        linked_clones: answer.linked_clones,
        local_snapshots,
    })
}

#[derive(Debug, Serialize)]
struct DeleteView {
    volume_id: String,
    dry_run: bool,
    /// Number of replicas that are not erased yet.
    erasing_replicas: u32,
    /// The volume is in the recycle bin until then, or would be.
    #[serde(skip_serializing_if = "Option::is_none")]
    purge_unix_millis: Option<u64>,
    /// The snapshot schedules that no longer take the volume.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    schedules_left: Vec<String>,
    /// The volume stays in the recycle bin while it has any.
    linked_clones: u32,
    /// They end with the volume.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    local_snapshots: Vec<UsedSnapshot>,
}

impl Show for DeleteView {
    fn table(&self) -> String {
        let id = &self.volume_id;
        let clones = counted(self.linked_clones, "linked clone", "linked clones");
        let kept_until = self.purge_unix_millis.filter(|until| *until > unix_millis()).map(date);
        let mut lines = vec![match (self.dry_run, self.linked_clones, &kept_until) {
            (true, 0, None) => format!("dry run: {id} would be deleted"),
            (true, 0, Some(until)) => {
                format!("dry run: {id} would be deleted, and kept in the recycle bin until {until}")
            }
            (true, ..) => format!(
                "dry run: {id} would be deleted, and kept in the recycle bin for its {clones}"
            ),
            (false, 0, None) => format!("deleted {id}"),
            (false, 0, Some(until)) => {
                format!("deleted {id}; `ashlar volume undelete` brings it back until {until}")
            }
            (false, ..) => format!(
                "deleted {id}; it stays in the recycle bin, with its space, for its {clones}"
            ),
        }];
        let fate = match (kept_until.is_some() || self.linked_clones > 0, self.dry_run) {
            (true, _) => "is destroyed when the volume is purged from the bin",
            (false, true) => "would be destroyed with it, for good",
            (false, false) => "was destroyed with it",
        };
        lines.extend(self.local_snapshots.iter().map(|snapshot| format!("{snapshot} {fate}")));
        let leaves =
            |name| format!("it leaves schedule {name}; a new volume of its name is not in it");
        lines.extend(self.schedules_left.iter().map(leaves));
        lines.join("\n")
    }
}

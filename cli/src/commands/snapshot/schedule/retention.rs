//! The snapshots that a dry run of `snapshot schedule set` names, because the retention would delete them.

use std::collections::BTreeMap;

use ashlar_admin::Failure;
use ashlar_cli_base::connect::ZoneClient;
use ashlar_proto::v1;
use ashlar_types::VolumeId;

/// The ids of the schedule's snapshots that are not among the newest `keep` once it has taken the next.
pub(super) async fn at_stake(
    control: &ZoneClient,
    cell: &str,
    schedule: &v1::SnapshotSchedule,
) -> Result<Vec<String>, Failure> {
    // An empty name lists the snapshots of all volumes.
    let volumes = if schedule.all_volumes { vec![String::new()] } else { schedule.volumes.clone() };
    let mut all = Vec::new();
    for volume in volumes {
        all.extend(match schedule.local {
            true => control.admin().local_snapshots(&volume).await?,
            false => backups(control, volume).await?,
        });
    }
    let admin = control.admin();
    let cells = admin.cells(Some(&admin.zone_of(cell).await?)).await?;
    let is_own = |one: &v1::Snapshot| {
        let is_here =
            one.volume_id.parse().is_ok_and(|id: VolumeId| cells.contains(&id.zone.to_string()));
        is_here && !one.foreign && one.schedule == schedule.name
    };
    // Lists have the oldest first, and only a good snapshot displaces another.
    let (mut newer, mut ids) = (BTreeMap::<String, u32>::new(), Vec::new());
    for one in all.into_iter().rev().filter(is_own) {
        let is_good = one.grade() == v1::SnapshotGrade::Consistent && one.damage.is_empty();
        let good = newer.entry(one.volume_id).or_insert(1);
        ids.extend((*good >= schedule.keep).then_some(one.id));
        *good += u32::from(is_good);
    }
    ids.reverse();
    Ok(ids)
}

async fn backups(control: &ZoneClient, volume: String) -> Result<Vec<v1::Snapshot>, Failure> {
    let (mut request, mut all) =
        (v1::ListSnapshotsRequest { volume, ..Default::default() }, Vec::new());
    loop {
        let page =
            control.call("list the snapshots of the schedule", control.within(), &request).await?;
        all.extend(page.snapshots);
        if page.next_page_token.is_empty() {
            return Ok(all);
        }
        request.page_token = page.next_page_token;
    }
}

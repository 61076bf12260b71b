//! Checks of what a rescue has left for an operator to decide. They appear only until that is done.

use super::words::counted;
use super::{failure, warning};
use ashlar_proto::v1;

pub(super) fn checks(
    zone: &str,
    summary: &v1::RescueSummary,
) -> impl Iterator<Item = v1::HealthCheck> {
    let hold = summary.on_hold.then(|| {
        let mut found = "the control plane was rescued, and its records may be old".to_owned();
        if summary.held_count > 0 {
            let held = listed(summary.held.clone(), summary.held_count);
            found = format!("{found}; once the zone is resumed, {held}");
        }
        let resume = format!("ashlar controlplane resume --zone {zone}");
        let remedy =
            format!("see `{resume} --dry-run`, correct what is out of date, then run `{resume}`");
        warning("ZONE_ON_HOLD", found, remedy)
    });
    let unknown = (summary.unknown_count > 0).then(|| {
        let name = |one: &v1::UnknownVolume| format!("{} {}", one.id, one.former_name);
        let names = summary.unknown_volumes.iter().map(|one| name(one).trim_end().to_owned());
        let found = format!(
            "nodes hold {} of which the zone has no record: {}",
            counted(summary.unknown_count, "volume", "volumes"),
            listed(names.collect(), summary.unknown_count)
        );
        failure(
            "ZONE_UNKNOWN_VOLUMES",
            found,
            format!("run `ashlar volume adopt --zone {zone}`; delete what is not needed"),
        )
    });
    unknown.into_iter().chain(hold)
}

fn listed(mut first: Vec<String>, count: u32) -> String {
    let more = (count as usize).saturating_sub(first.len());
    first.extend((more > 0).then(|| format!("and {more} more")));
    first.join("; ")
}

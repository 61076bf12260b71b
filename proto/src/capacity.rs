//! Sums and shares of a project over zones, each of which counts only for itself. Members and `ashlar-admin` both
//! use them, so that a call and a command agree.

use crate::v1;
use ashlar_types::message::load::{UNIT_COPIES, units_for};
use ashlar_types::regional::CELL;
use std::collections::BTreeMap;

/// The units of each zone: an even split over those in which the project has volumes or units. If it has neither, over
/// all but the cell of regional volumes.
#[must_use]
pub fn shares(units: u64, zones: &[(&String, &v1::ProjectCapacity)]) -> Vec<u32> {
    // A zone that holds units stays in use: the others may be unable to take them over.
    let mut used: Vec<_> = zones.iter().map(|(_, one)| one.volumes > 0 || one.units > 0).collect();
    if !used.contains(&true) {
        used = zones.iter().map(|(zone, _)| *zone != CELL || zones.len() == 1).collect();
    }
    let each = units.div_ceil(used.iter().filter(|is_used| **is_used).count().max(1) as u64);
    let each = u32::try_from(each).unwrap_or(u32::MAX);
    used.into_iter().map(|is_used| if is_used { each } else { 0 }).collect()
}

/// How many units of a zone's share have throughput, if `throughput_units` of all `units` have. `None`: all.
#[must_use]
pub fn throughput_share(share: u32, units: u64, throughput_units: u64) -> Option<u32> {
    let part = (u128::from(share) * u128::from(throughput_units)).div_ceil(units.max(1).into());
    u32::try_from(part).ok().filter(|part| *part < share)
}

/// What `times` the project's busiest second needs; `None` if it had no load.
#[must_use]
#[allow(clippy::cast_precision_loss, reason = "an estimate")]
pub fn estimate(
    zones: &[(&String, &v1::ProjectCapacity)],
    times: f64,
) -> Option<v1::EstimateCapacityResponse> {
    let mut hours = BTreeMap::<u64, (f64, f64)>::new();
    for hour in zones.iter().flat_map(|(_, one)| &one.usage) {
        let sum = hours.entry(hour.at_unix_millis).or_default();
        *sum = (sum.0 + hour.peak_iops as f64, sum.1 + hour.peak_bytes_per_second as f64);
    }
    let peaks =
        hours.into_values().reduce(|one, other| (one.0.max(other.0), one.1.max(other.1)))?;
    let size = |one: &v1::ProjectCapacity| {
        one.usage.iter().map(|hour| hour.allocated_bytes / UNIT_COPIES).fold(one.bytes, u64::max)
    };
    Some(estimate_of_peaks(zones.iter().map(|(_, one)| size(one)).sum(), peaks, times))
}

/// The same from the peaks of requests and bytes per second.
#[must_use]
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "an estimate")]
pub fn estimate_of_peaks(
    size_bytes: u64,
    (iops, bytes): (f64, f64),
    times: f64,
) -> v1::EstimateCapacityResponse {
    let [iops, bytes_per_second] = [iops, bytes].map(|peak| (peak * times).ceil() as u64);
    let units = units_for(size_bytes, iops, bytes_per_second);
    v1::EstimateCapacityResponse { units, size_bytes, iops, bytes_per_second }
}

/// The factors that an estimate takes.
pub const TIMES: std::ops::RangeInclusive<f64> = 0.001..=10_000.0;

/// Whether a quota has a limit that needs feature level 4.
#[must_use]
pub fn has_ceilings(quota: v1::ProjectQuota) -> bool {
    quota.schedules.or(quota.copies).or(quota.iops).or(quota.bytes_per_second).is_some()
}

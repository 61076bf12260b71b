//! The settings of overcommit, and the limit on which nodes and the control plane must agree.

/// The zone's setting for how much may be promised on a store, in percent of its capacity.
pub const OVERCOMMIT_KEY: &str = "placement.overcommit_percent";
/// The zone's setting for the write limit.
pub const WRITE_LIMIT_KEY: &str = "node.write_limit_percent";
/// The default and lowest write limit. The rest of a store is for resyncs, and for an operator to release.
pub const WRITE_LIMIT_PERCENT: u64 = 95;

/// From which share of its capacity a store takes no first writes. There is none without overcommit: every replica has
/// its room then.
#[must_use]
pub fn write_limit(setting: impl Fn(&str) -> Option<u64>) -> Option<u64> {
    (setting(OVERCOMMIT_KEY)? > 100)
        .then(|| setting(WRITE_LIMIT_KEY).unwrap_or(WRITE_LIMIT_PERCENT))
}

/// Whether so much of a store is used. A capacity of 0 is not known yet.
#[must_use]
pub fn reaches(percent: u64, (capacity_bytes, used_bytes): (u64, u64)) -> bool {
    capacity_bytes > 0
        && u128::from(used_bytes) * 100 >= u128::from(capacity_bytes) * u128::from(percent)
}

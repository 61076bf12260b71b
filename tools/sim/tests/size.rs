//! Test sizes: small for each change, full in nightly runs (`cargo xtask nightly`).

pub(crate) use ashlar_test_size::is_night;

/// Number of seeds: `few` for a change, `many` in nightly runs. `ASHLAR_SEEDS` overrides it.
pub(crate) fn seeds(few: u64, many: u64) -> u64 {
    let asked = std::env::var("ASHLAR_SEEDS").ok().and_then(|text| text.parse().ok());
    asked.unwrap_or(ashlar_test_size::sized(few, many))
}

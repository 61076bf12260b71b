//! Test sizes: small for each change, full in nightly runs (`cargo xtask nightly`).

/// Whether this is a nightly run.
pub(crate) fn is_night() -> bool {
    std::env::var_os("ASHLAR_NIGHTLY").is_some()
}

/// Number of seeds: `few` for a change, `many` in nightly runs. `ASHLAR_SEEDS` overrides it.
pub(crate) fn seeds(few: u64, many: u64) -> u64 {
    let asked = std::env::var("ASHLAR_SEEDS").ok().and_then(|text| text.parse().ok());
    asked.unwrap_or(if is_night() { many } else { few })
}

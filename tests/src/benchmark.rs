//! Verdicts of benchmarks. They judge ratios, which depend less on the host than rates do.

use std::fmt::Debug;
use std::ops::RangeBounds;

/// Prints a ratio, and fails a nightly run if it is out of bounds. Only then is a release build measured alone.
#[track_caller]
pub fn judge(what: &str, ratio: f64, allowed: impl RangeBounds<f64> + Debug) {
    let verdict = format!("{what}: {ratio:.2}, allowed {allowed:?}");
    eprintln!("{verdict}");
    assert!(!crate::is_night() || allowed.contains(&ratio), "{verdict}");
}

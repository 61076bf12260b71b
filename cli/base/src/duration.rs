//! Parses and prints the time after which blocked requests fail: `30s`, `2m`, `never`.
//!
//! The limits are the same for volumes and attachments (`types/src/limit.rs`).

pub use ashlar_controlplane::health::words::age;
use ashlar_types::limit::{ERROR_AFTER_MILLIS_MAX, ERROR_AFTER_MILLIS_MIN};

/// Units and their milliseconds.
const UNITS: &[(&str, u64)] = &[
    ("ms", 1),
    ("s", 1_000),
    ("", 1_000),
    ("m", 60_000),
    ("min", 60_000),
    ("h", 3_600_000),
    ("d", 86_400_000),
];

/// Parses any time into milliseconds; `None` for `never`.
///
/// # Errors
/// A message for the user if `text` is not a time.
pub fn parse_any(text: &str) -> Result<Option<u64>, String> {
    let text = text.trim();
    if text == "never" {
        return Ok(None);
    }
    let digits = text.trim_end_matches(|c: char| !c.is_ascii_digit());
    let unit = text.get(digits.len()..).unwrap_or_default().trim();
    let count: u64 = digits
        .parse()
        .map_err(|_| format!("`{text}` is not a duration; use for example 30s, 2m, or never"))?;
    let (_, each) = UNITS
        .iter()
        .find(|(name, _)| *name == unit)
        .ok_or_else(|| format!("`{unit}` is not a unit; use ms, s, m, h or d"))?;
    Ok(Some(count.saturating_mul(*each)))
}

/// Parses a time that ends, into milliseconds.
///
/// # Errors
/// If the text is no such time.
pub fn parse_span(text: &str) -> Result<u64, String> {
    parse_any(text)?
        .filter(|millis| *millis > 0)
        .ok_or_else(|| "use a time such as 30m or 2h".to_owned())
}

/// Parses the time after which requests fail into milliseconds; 0 for `never`.
///
/// # Errors
/// A message for the user if `text` is not a time, or out of range.
pub fn parse(text: &str) -> Result<u64, String> {
    let Some(millis) = parse_any(text)? else { return Ok(0) };
    if (ERROR_AFTER_MILLIS_MIN..=ERROR_AFTER_MILLIS_MAX).contains(&millis) {
        return Ok(millis);
    }
    Err(format!(
        "`{text}` is out of range; use {} s (a failover takes a few seconds) to {} h, or never",
        ERROR_AFTER_MILLIS_MIN / 1_000,
        ERROR_AFTER_MILLIS_MAX / 3_600_000
    ))
}

/// Describes what happens to blocked requests.
pub fn show(error_after_millis: u64) -> String {
    match error_after_millis {
        0 => "requests block".to_owned(),
        millis if millis.is_multiple_of(1_000) => format!("error after {} s", millis / 1_000),
        millis => format!("error after {millis} ms"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_write_them_within_bounds() {
        let good = [("30s", 30_000), ("30", 30_000), ("2m", 120_000), ("24h", 86_400_000)];
        for (text, millis) in good {
            assert_eq!(parse(text), Ok(millis));
        }
        assert_eq!((parse("5000ms"), parse("never")), (Ok(5_000), Ok(0)));
        for (text, word) in [
            ("", "not a duration"),
            ("soon", "not a duration"),
            ("3w", "unit"),
            ("4s", "5 s"),
            ("0", "5 s"),
            ("25h", "24 h"),
            ("99999999999999999999", "not a duration"),
        ] {
            assert!(parse(text).unwrap_err().contains(word), "{text}: {:?}", parse(text));
        }
        assert_eq!(show(0), "requests block");
        assert_eq!(show(5_500), "error after 5500 ms");
        assert_eq!(show(30_000), "error after 30 s");
    }
}

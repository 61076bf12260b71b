//! Parses and prints sizes: `10GiB`, `1.5 TiB`, `512m`, `10GB`. Every printed size can be parsed.
//!
//! `G`, `Gi` and `GiB` are powers of two, as for block devices; only `GB` and the like are powers of ten, as for disks
//! on sale. Fractional bytes are rounded up, so the result is never smaller than requested.

use ashlar_types::ByteSize;

/// Units in lower case, each with its number of bytes.
const UNITS: &[(&str, u64)] = &[
    ("", 1),
    ("b", 1),
    ("k", 1 << 10),
    ("ki", 1 << 10),
    ("kib", 1 << 10),
    ("kb", 1_000),
    ("m", 1 << 20),
    ("mi", 1 << 20),
    ("mib", 1 << 20),
    ("mb", 1_000_000),
    ("g", 1 << 30),
    ("gi", 1 << 30),
    ("gib", 1 << 30),
    ("gb", 1_000_000_000),
    ("t", 1 << 40),
    ("ti", 1 << 40),
    ("tib", 1 << 40),
    ("tb", 1_000_000_000_000),
    ("p", 1 << 50),
    ("pi", 1 << 50),
    ("pib", 1 << 50),
    ("pb", 1_000_000_000_000_000),
];

/// Scripts give sizes in plain bytes, but a user who types `10` means gigabytes. From this value up, a plain number
/// always means bytes.
const PLAIN_VOLUME_BYTES_MIN: u64 = 1 << 20;

/// Below that threshold, a multiple of this also means bytes: it is implausible as gigabytes.
const BLOCK_BYTES: u64 = 4096;

/// The requested size of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewSize {
    /// In all.
    Total(u64),
    /// An increment to the current size.
    More(u64),
}

/// Parses a size into bytes. A number without a unit is a number of bytes.
///
/// # Errors
/// A message for the user if `text` is not a number with a known unit, or is too large.
pub fn parse(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let is_number = |c: char| c.is_ascii_digit() || matches!(c, '.' | ',');
    let (number, unit) = text.split_at(text.find(|c: char| !is_number(c)).unwrap_or(text.len()));
    let no_size = || format!("`{text}` is not a size; use for example 10GiB or 1.5TiB");
    if number.contains(',') {
        return Err(format!(
            "`{text}` has a comma; use a decimal point (1.5GiB) and no thousands separator"
        ));
    }
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let count: u128 = format!("{whole}{fraction}").parse().map_err(|_| no_size())?;
    let unit = unit.trim();
    let (_, each) = UNITS
        .iter()
        .find(|(name, _)| unit.eq_ignore_ascii_case(name))
        .ok_or_else(|| format!("`{unit}` is not a unit; use MiB, GiB or TiB (or MB, GB, TB)"))?;
    if unit.is_empty() && !fraction.is_empty() {
        return Err(format!("`{text}` has no unit; use for example {text}GiB"));
    }
    let parts = u32::try_from(fraction.len()).ok().and_then(|digits| 10_u128.checked_pow(digits));
    let bytes = parts.and_then(|parts| Some(count.checked_mul(u128::from(*each))?.div_ceil(parts)));
    let bytes = bytes.and_then(|bytes| u64::try_from(bytes).ok());
    bytes.ok_or_else(|| format!("`{text}` is more than 16 EiB"))
}

/// Parses the size of a volume.
///
/// # Errors
/// See [`parse`]; also if it is a small number without a unit, which is ambiguous.
pub fn of_volume(text: &str) -> Result<u64, String> {
    let bytes = parse(text)?;
    let number = text.trim();
    let is_plain = number.bytes().all(|byte| byte.is_ascii_digit());
    // Zero is the same in every unit, and passes as a multiple.
    if is_plain && bytes < PLAIN_VOLUME_BYTES_MIN && !bytes.is_multiple_of(BLOCK_BYTES) {
        return Err(format!(
            "`{number}` has no unit: do you mean {number}GiB or {number}MiB? A number of bytes must \
             be a multiple of {BLOCK_BYTES}, or more than 1 MiB"
        ));
    }
    Ok(bytes)
}

/// Parses the new size of a volume: `20GiB`, or an increment such as `+10GiB`.
///
/// # Errors
/// See [`of_volume`]; also for a decrement such as `-10GiB`.
pub fn new_size(text: &str) -> Result<NewSize, String> {
    if text.trim().strip_prefix('-').is_some_and(|less| parse(less).is_ok()) {
        return Err("volumes do not shrink; copy what is needed to a smaller one".to_owned());
    }
    match text.trim().strip_prefix('+') {
        Some(more) => of_volume(more).map(NewSize::More),
        None => of_volume(text).map(NewSize::Total),
    }
}

/// Formats `bytes` as the control plane's messages do.
pub fn show(bytes: u64) -> String {
    ByteSize(bytes).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn sizes_are_read_as_people_write_them() {
        for (text, bytes) in [
            ("4096", 4096),
            ("1Gi", GIB),
            ("1GiB", GIB),
            ("1gib", GIB),
            ("10G", 10 * GIB),
            ("10g", 10 * GIB),
            (" 512 m ", 512 << 20),
            ("1.5GiB", GIB + GIB / 2),
            ("1.5 GiB", GIB + GIB / 2),
            ("1.5\u{a0}GiB", GIB + GIB / 2),
            (".5GiB", GIB / 2),
            ("1.50TiB", 3 << 39),
            ("10GB", 10_000_000_000),
            ("1.5tb", 1_500_000_000_000),
            ("2T", 2 << 40),
            ("1PiB", 1 << 50),
            ("0", 0),
            ("10 B", 10),
            ("0.0001KiB", 1),
        ] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn a_size_that_makes_no_sense_is_refused_with_what_is_wrong() {
        for (text, words) in [
            ("", "not a size"),
            ("GiB", "not a size"),
            (".GiB", "not a size"),
            ("-1", "not a size"),
            ("+1GiB", "not a size"),
            ("1.2.3GiB", "not a size"),
            ("1,5GiB", "comma"),
            ("1,000GiB", "comma"),
            ("1 parsec", "`parsec` is not a unit"),
            ("1e9", "`e9` is not a unit"),
            ("1.5", "1.5GiB"),
            ("99999999999TiB", "16 EiB"),
            ("18446744073709551616", "16 EiB"),
        ] {
            let refused = parse(text).unwrap_err();
            assert!(refused.contains(words), "{text}: {refused}");
        }
    }

    #[test]
    fn a_volume_of_a_few_bytes_is_a_question() {
        for text in ["1", "10", "500", "1024", "1048575"] {
            let refused = of_volume(text).unwrap_err();
            assert!(refused.contains(&format!("{text}GiB or {text}MiB?")), "{refused}");
        }
        for (text, bytes) in [
            ("0", 0),
            ("4096", 4096),
            ("524288", 512 << 10),
            ("1048576", 1 << 20),
            ("5000000", 5_000_000),
            ("4KiB", 4096),
        ] {
            assert_eq!(of_volume(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn a_plus_means_more_than_there_is() {
        assert_eq!(new_size("+10GiB"), Ok(NewSize::More(10 * GIB)));
        assert_eq!(new_size("10GiB"), Ok(NewSize::Total(10 * GIB)));
        assert!(new_size("+10").is_err() && new_size("++1GiB").is_err());
    }

    #[test]
    fn sizes_are_shown_in_their_own_unit() {
        assert_eq!(show(0), "0 B");
        assert_eq!(show(4096), "4 KiB");
        assert_eq!(show(GIB), "1 GiB");
        assert_eq!(show(GIB + GIB / 2), "1.5 GiB");
    }

    #[test]
    fn what_is_shown_can_be_typed() {
        for bytes in [0, 1, 1023, 1024, 5000, 1 << 20, 7 * GIB / 5, 13 << 38, u64::MAX >> 1] {
            let shown = show(bytes);
            assert_eq!(parse(&shown).map(show), Ok(shown.clone()), "{bytes}");
        }
    }
}

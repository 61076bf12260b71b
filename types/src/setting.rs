//! One key of a configuration file, as `docs/reference/configuration.md` shows it.
//!
//! Nodes and members list their keys next to the code that reads the file. The CLI prints the page; its tests detect
//! missing keys and changed defaults.
//!
//! A file with wrong keys is rejected with all of them listed, so that they can be fixed in one pass.

use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

/// A key and its documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setting {
    /// The key, prefixed with its table's name if any: `timing.compact_after_entries`.
    pub key: &'static str,
    /// The default, as TOML; `None` if the key is required.
    pub default: Option<&'static str>,
    /// Unit of a number, or the form of another value.
    pub unit: &'static str,
    /// The accepted values; empty if unrestricted.
    pub bounds: &'static str,
    /// What it does.
    pub meaning: &'static str,
}

impl Setting {
    /// A key that the file must have.
    #[must_use]
    pub const fn required(
        key: &'static str,
        unit: &'static str,
        bounds: &'static str,
        meaning: &'static str,
    ) -> Self {
        Self { key, default: None, unit, bounds, meaning }
    }

    /// A key with a default.
    #[must_use]
    pub const fn optional(
        key: &'static str,
        default: &'static str,
        unit: &'static str,
        bounds: &'static str,
        meaning: &'static str,
    ) -> Self {
        Self { key, default: Some(default), unit, bounds, meaning }
    }
}

/// Describes all unknown keys of a file, each with a suggestion, and all missing ones. `None` if there are none. Keys
/// in a table are prefixed with its name.
#[must_use]
pub fn wrong_keys(present: &[String], settings: &[Setting]) -> Option<String> {
    let (mut wrong, mut meant, mut is_lost) = (Vec::new(), Vec::new(), false);
    for key in present.iter().filter(|key| !is_known(key, settings)) {
        let nearest = nearest(key, settings);
        wrong.push(match nearest {
            Some(right) if plain(right) == plain(key) => {
                format!("`{key}` must be spelled `{right}`")
            }
            Some(right) => format!("`{key}` is unknown (did you mean `{right}`?)"),
            None => format!("`{key}` is unknown"),
        });
        is_lost |= nearest.is_none();
        meant.extend(nearest);
    }
    let is_there = |key: &str| present.iter().any(|other| other == key);
    let required = settings.iter().filter(|setting| setting.default.is_none());
    let required = required.map(|setting| setting.key);
    let missing = names(required.filter(|key| !is_there(key) && !meant.contains(key)));
    if !missing.is_empty() {
        wrong.push(format!("missing: {missing}"));
    }
    if is_lost {
        wrong.push(format!("known keys: {}", names(settings.iter().map(|setting| setting.key))));
    }
    (!wrong.is_empty()).then(|| wrong.join("; "))
}

fn names<'a>(keys: impl Iterator<Item = &'a str>) -> String {
    keys.map(|key| format!("`{key}`")).collect::<Vec<_>>().join(", ")
}

/// Whether a file may have the key. Values, such as a number in place of a table, are validated by the code that reads
/// them.
fn is_known(key: &str, settings: &[Setting]) -> bool {
    settings.iter().any(|setting| {
        let known = setting.key;
        known == key || table(key) == Some(known) || table(known) == Some(key)
    })
}

/// The table that a key is in.
fn table(key: &str) -> Option<&str> {
    key.split_once('.').map(|(table, _)| table)
}

/// The known key with the closest spelling.
fn nearest(key: &str, settings: &[Setting]) -> Option<&'static str> {
    let wrong = plain(key);
    let far = |known: &'static str| (distance(&wrong, &plain(known)), known);
    let (changes, known) = settings.iter().map(|setting| far(setting.key)).min()?;
    (changes <= 1 + wrong.len() / 6).then_some(known)
}

/// Normalizes common misspellings, such as `Data-Dir` for `data_dir`.
fn plain(key: &str) -> String {
    key.to_ascii_lowercase().replace(['-', ' '], "_")
}

/// The edit distance: characters added, removed or changed.
fn distance(from: &str, to: &str) -> usize {
    let to: Vec<char> = to.chars().collect();
    let mut row: Vec<usize> = (0..=to.len()).collect();
    for (at, one) in from.chars().enumerate() {
        let (mut diagonal, mut left) = (at, at + 1);
        let mut next = vec![left];
        for (other, above) in to.iter().zip(row.iter().skip(1)) {
            left = (diagonal + usize::from(one != *other)).min(above + 1).min(left + 1);
            diagonal = *above;
            next.push(left);
        }
        row = next;
    }
    row.last().copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTINGS: &[Setting] = &[
        Setting::required("zone", "", "", ""),
        Setting::required("data_dir", "", "", ""),
        Setting::optional("journal_bytes", "1", "", "", ""),
        Setting::optional("peers", "{}", "", "", ""),
        Setting::optional("timing.beat_millis", "1", "", "", ""),
    ];

    fn of(keys: &[&str]) -> Option<String> {
        let keys: Vec<String> = keys.iter().map(|key| String::from(*key)).collect();
        wrong_keys(&keys, SETTINGS)
    }

    #[test]
    fn everything_that_is_wrong_with_the_keys_is_said_at_once() {
        assert_eq!(of(&["zone", "data_dir", "peers.1", "timing.beat_millis", "timing"]), None);
        assert_eq!(of(&[]).unwrap(), "missing: `zone`, `data_dir`");
        assert_eq!(
            of(&["Zone", "data-dir"]).unwrap(),
            "`Zone` must be spelled `zone`; `data-dir` must be spelled `data_dir`"
        );
        assert_eq!(
            of(&["zone", "data_dir", "jurnal_bytes", "timing.beat_milli"]).unwrap(),
            "`jurnal_bytes` is unknown (did you mean `journal_bytes`?); \
             `timing.beat_milli` is unknown (did you mean `timing.beat_millis`?)"
        );
        let lost = of(&["zone", "colour"]).unwrap();
        assert!(
            lost.starts_with("`colour` is unknown; missing: `data_dir`; known keys: `zone`, "),
            "{lost}"
        );
    }

    #[test]
    fn a_distance_counts_changes() {
        for (from, to, changes) in
            [("", "", 0), ("a", "", 1), ("kitten", "sitting", 3), ("zone", "zones", 1)]
        {
            assert_eq!(distance(from, to), changes, "{from} {to}");
        }
    }
}

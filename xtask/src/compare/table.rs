//! The table of a comparison: medians, ratios to the baseline, and regressions against an earlier table.
//!
//! A ratio compares two runs of the same round, so that a temporarily slow host does not distort it.

use std::fmt::{self, Write as _};

use anyhow::Context;
use serde_json::{Value, json};

/// A ratio that worsens by this much is a regression.
const LOSS_PERCENT: f64 = 10.0;

/// The Ashlar clients behind the second and third value of each round.
const CLIENTS: [&str; 2] = ["library", "NBD"];

/// A row: the results of one load.
#[derive(Debug)]
pub(super) struct CompareRow {
    /// The load.
    pub(super) name: String,
    /// Whether the values are microseconds (lower is better) instead of operations per second.
    pub(super) is_cost: bool,
    /// Values of nbdkit, the library and the NBD export for each round.
    pub(super) turns: Vec<[f64; 3]>,
    /// Ceph's value for each round, if it was included.
    pub(super) ceph: Vec<f64>,
}

/// The ratios of one row and one client.
#[derive(Clone, Copy, Debug)]
struct Ratio {
    median: f64,
    low: f64,
    high: f64,
}

/// All results.
#[derive(Debug)]
pub(super) struct CompareTable {
    /// Description of the host.
    pub(super) host: String,
    /// The version of Ceph, if it was included.
    pub(super) ceph: Option<String>,
    pub(super) rows: Vec<CompareRow>,
}

impl CompareRow {
    fn medians(&self) -> [f64; 3] {
        let of = |value: fn(&[f64; 3]) -> f64| median(&sorted(self.turns.iter().map(value)));
        [of(|[yardstick, _, _]| *yardstick), of(|[_, library, _]| *library), of(|[_, _, nbd]| *nbd)]
    }

    /// The ratios of the library and of the NBD export.
    fn ratios(&self) -> [Ratio; 2] {
        [
            Ratio::of(self.turns.iter().map(|[yardstick, library, _]| library / yardstick)),
            Ratio::of(self.turns.iter().map(|[yardstick, _, nbd]| nbd / yardstick)),
        ]
    }
}

impl Ratio {
    fn of(values: impl Iterator<Item = f64>) -> Self {
        let sorted = sorted(values);
        let [low, high] =
            [sorted.first(), sorted.last()].map(|end| end.copied().unwrap_or(f64::NAN));
        Self { median: median(&sorted), low, high }
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.2} ({:.2} to {:.2})", self.median, self.low, self.high)
    }
}

pub(super) fn sorted(values: impl Iterator<Item = f64>) -> Vec<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values
}

/// For an even number of values, the mean of the middle two.
pub(super) fn median(sorted: &[f64]) -> f64 {
    let at = |place: usize| sorted.get(place).copied().unwrap_or(f64::NAN);
    f64::midpoint(at(sorted.len().saturating_sub(1) / 2), at(sorted.len() / 2))
}

impl CompareTable {
    /// As Markdown.
    pub(super) fn markdown(&self) -> String {
        let turns = self.rows.first().map_or(0, |row| row.turns.len());
        let (ceph, its_columns) = match &self.ceph {
            Some(version) => (format!(" Ceph {version} | ratio |"), "--:|--:|"),
            None => (String::new(), ""),
        };
        let mut text = format!(
            "{}. Operations per second, and their ratio to nbdkit's: medians of {turns} turns, with the \
             lowest and highest ratio.\n\n\
             | 4 KiB unless named | nbdkit | library | ratio | NBD | ratio |{ceph}\n\
             |---|--:|--:|--:|--:|--:|{its_columns}\n",
            self.host
        );
        for row in &self.rows {
            let unit = if row.is_cost { " µs" } else { "" };
            let [yardstick, library, nbd] = row.medians().map(|value| grouped(value) + unit);
            let [of_library, of_nbd] = row.ratios();
            let name = &row.name;
            write!(text, "| {name} | {yardstick} | {library} | {of_library} | {nbd} | {of_nbd} |")
                .ok();
            if self.ceph.is_some() {
                let ceph = grouped(median(&sorted(row.ceph.iter().copied())));
                let ratios =
                    row.ceph.iter().zip(&row.turns).map(|(ceph, [yardstick, ..])| ceph / yardstick);
                write!(text, " {ceph}{unit} | {} |", Ratio::of(ratios)).ok();
            }
            text.push('\n');
        }
        text
    }

    /// As JSON, for a later comparison and other programs.
    pub(super) fn json(&self) -> Value {
        let row = |row: &CompareRow| {
            let [library, nbd] = row.ratios().map(|ratio| ratio.median);
            json!({
                "name": row.name,
                "is_cost": row.is_cost,
                "ratios": { "library": library, "nbd": nbd },
                "turns": row.turns,
                "ceph": row.ceph,
            })
        };
        json!({ "host": self.host, "rows": self.rows.iter().map(row).collect::<Vec<_>>() })
    }

    /// Regressions since `former`, one sentence each.
    pub(super) fn losses(&self, former: &PreviousRatios) -> Vec<String> {
        let mut losses = Vec::new();
        for row in &self.rows {
            let Some(before) = former.ratios(&row.name) else { continue };
            for ((client, now), before) in CLIENTS.iter().zip(row.ratios()).zip(before) {
                let change = (now.median / before - 1.0) * 100.0;
                let loss = if row.is_cost { change } else { -change };
                // Fractions like 0.9 are not exact.
                if loss >= LOSS_PERCENT - 1e-6 {
                    let (name, now) = (&row.name, now.median);
                    losses.push(format!(
                        "{name}, {client}: ratio {now:.2}, before {before:.2}: {loss:.0} % worse"
                    ));
                }
            }
        }
        losses
    }

    /// Rows that `former` does not have.
    pub(super) fn new_rows(&self, former: &PreviousRatios) -> Vec<&str> {
        let names = self.rows.iter().map(|row| row.name.as_str());
        names.filter(|name| former.ratios(name).is_none()).collect()
    }
}

/// The ratios of an earlier table.
#[derive(Debug)]
pub(super) struct PreviousRatios {
    /// Description of the host.
    pub(super) host: String,
    /// Name of a row, ratio of the library, ratio of the NBD export.
    rows: Vec<(String, [f64; 2])>,
}

impl PreviousRatios {
    /// From the JSON of [`CompareTable::json`].
    ///
    /// # Errors
    /// If the text is not such a table.
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let table: Value = serde_json::from_str(text)?;
        let host = table.get("host").and_then(Value::as_str).context("the table has no host")?;
        let rows = table.get("rows").and_then(Value::as_array).context("the table has no rows")?;
        let row = |row: &Value| {
            let ratio = |client: &str| row.get("ratios")?.get(client)?.as_f64();
            let name = row.get("name")?.as_str()?.to_owned();
            Some((name, [ratio("library")?, ratio("nbd")?]))
        };
        let rows: Option<Vec<_>> = rows.iter().map(row).collect();
        Ok(Self { host: host.to_owned(), rows: rows.context("a row has no ratios")? })
    }

    fn ratios(&self, name: &str) -> Option<[f64; 2]> {
        self.rows.iter().find(|(row, _)| row == name).map(|(_, ratios)| *ratios)
    }
}

/// An integer with thousands separators.
pub(super) fn grouped(value: f64) -> String {
    let digits = format!("{value:.0}");
    let mut text = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(rows: &[(&str, bool, &[[f64; 3]])]) -> CompareTable {
        let row = |(name, is_cost, turns): &(&str, bool, &[[f64; 3]])| CompareRow {
            name: (*name).to_owned(),
            is_cost: *is_cost,
            turns: turns.to_vec(),
            ceph: Vec::new(),
        };
        CompareTable {
            host: "2 cores".to_owned(),
            ceph: None,
            rows: rows.iter().map(row).collect(),
        }
    }

    #[test]
    fn a_slow_moment_of_the_host_changes_no_ratio() {
        let turns =
            [[20_000.0, 3000.0, 2000.0], [2000.0, 300.0, 200.0], [10_000.0, 1500.0, 1000.0]];
        let table = table(&[("write", false, &turns)]);
        let line = "| write | 10,000 | 1,500 | 0.15 (0.15 to 0.15) | 1,000 | 0.10 (0.10 to 0.10) |";
        assert!(table.markdown().lines().any(|found| found == line), "{}", table.markdown());
    }

    #[test]
    fn ceph_has_columns_if_it_has_taken_part() {
        let mut table = table(&[("CPU", true, &[[20.0, 60.0, 80.0]])]);
        assert!(!table.markdown().contains("Ceph"));
        (table.ceph, table.rows[0].ceph) = (Some("16.2".to_owned()), vec![1_000.0]);
        let text = table.markdown();
        assert!(text.contains("| ratio | Ceph 16.2 | ratio |\n"), "{text}");
        assert!(text.ends_with("| 1,000 µs | 50.00 (50.00 to 50.00) |\n"), "{text}");
    }

    #[test]
    fn the_median_is_in_the_middle() {
        assert!((median(&[1.0, 2.0, 9.0]) - 2.0).abs() < 1e-9);
        assert!((median(&[1.0, 2.0, 4.0, 9.0]) - 3.0).abs() < 1e-9);
        assert!(median(&[]).is_nan());
    }

    #[test]
    fn a_loss_of_a_tenth_is_named_and_a_smaller_one_is_not() {
        let before =
            table(&[("write", false, &[[1.0, 1.0, 1.0]]), ("read", false, &[[1.0, 1.0, 1.0]])]);
        let before = PreviousRatios::parse(&before.json().to_string()).unwrap();
        assert_eq!(before.host, "2 cores");
        let now =
            table(&[("write", false, &[[1.0, 0.9, 0.91]]), ("read", false, &[[1.0, 2.0, 0.5]])]);
        let losses = now.losses(&before);
        assert_eq!(losses.len(), 2, "{losses:?}");
        assert_eq!(losses[0], "write, library: ratio 0.90, before 1.00: 10 % worse");
        assert!(losses[1].starts_with("read, NBD: ratio 0.50, "), "{losses:?}");
    }

    #[test]
    fn a_higher_cost_is_a_loss_and_a_lower_one_is_not() {
        let before = table(&[("CPU", true, &[[40.0, 240.0, 240.0]])]);
        let before = PreviousRatios::parse(&before.json().to_string()).unwrap();
        let losses = table(&[("CPU", true, &[[40.0, 120.0, 264.0]])]).losses(&before);
        assert_eq!(losses, ["CPU, NBD: ratio 6.60, before 6.00: 10 % worse"]);
    }

    #[test]
    fn a_row_that_was_not_measured_before_is_no_loss() {
        let before = PreviousRatios::parse(r#"{"host": "2 cores", "rows": []}"#).unwrap();
        let now = table(&[("write", false, &[[1.0, 0.1, 0.1]])]);
        assert!(now.losses(&before).is_empty());
        assert_eq!(now.new_rows(&before), ["write"]);
    }

    #[test]
    fn other_files_are_refused() {
        for wrong in ["", "{}", r#"{"host": "", "rows": [{"name": "write"}]}"#] {
            assert!(PreviousRatios::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn large_numbers_are_grouped() {
        let texts = [7.4, 999.6, 25_310.0, 1_234_567.0].map(grouped);
        assert_eq!(texts, ["7", "1,000", "25,310", "1,234,567"]);
    }
}

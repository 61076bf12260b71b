//! Numbers, ages and dates as people read them.

use std::fmt::Display;

/// A number with its singular or plural words: `1 node is`, `2 nodes are`.
pub fn counted<N: Display + PartialEq + From<u8>>(number: N, one: &str, many: &str) -> String {
    let words = if number == N::from(1_u8) { one } else { many };
    format!("{number} {words}")
}

/// Formats a time for tables, in UTC: `2026-12-24 08:47:56 UTC`.
pub fn date(unix_millis: u64) -> String {
    chrono::DateTime::from_timestamp((unix_millis / 1_000).cast_signed(), 0)
        .map_or_else(|| format!("{unix_millis} ms after 1970"), |time| time.to_string())
}

/// Formats a length of time to the second, or `-` for none.
pub fn exact_time(millis: u64) -> String {
    match millis / 1_000 {
        _ if millis == 0 => "-".into(),
        0..120 => format!("{:.1} s", millis as f64 / 1e3),
        seconds @ 120..7_200 => format!("{} min {} s", seconds / 60, seconds % 60),
        seconds => format!("{} h {} min {} s", seconds / 3_600, seconds / 60 % 60, seconds % 60),
    }
}

/// Formats an age in the largest suitable unit.
pub fn age(millis: u64) -> String {
    let seconds = millis / 1_000;
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_is_shown_in_its_largest_unit() {
        let shown = [119, 120, 7_199, 7_200, 172_799, 172_800].map(|seconds| age(seconds * 1_000));
        assert_eq!(shown, ["119 s", "2 min", "119 min", "2 h", "47 h", "2 days"]);
    }

    #[test]
    fn words_agree_with_their_number() {
        let lost = |nodes: u32| counted(nodes, "node is lost", "nodes are lost");
        assert_eq!([0, 1, 2].map(lost), ["0 nodes are lost", "1 node is lost", "2 nodes are lost"]);
    }

    #[test]
    fn times_are_dates_in_utc() {
        for (seconds, wanted) in [
            (0, "1970-01-01 00:00:00 UTC"),
            (951_782_399, "2000-02-28 23:59:59 UTC"),
            (951_782_400, "2000-02-29 00:00:00 UTC"),
            (1_798_102_076, "2026-12-24 08:47:56 UTC"),
            (4_107_542_400, "2100-03-01 00:00:00 UTC"),
        ] {
            assert_eq!(date(seconds * 1_000 + 999), wanted);
        }
    }
}

//! Clock jumps in human-readable form: `+5y`, `-30m`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Seconds of each unit, the longest first. A year has 365 days.
const UNITS: [(char, i64); 5] =
    [('y', 365 * 86_400), ('d', 86_400), ('h', 3_600), ('m', 60), ('s', 1)];

/// Maximum jump in seconds: fifty years back is still after 1970.
const SECONDS_MAX: i64 = 50 * 365 * 86_400;

/// Offset of a clock from the correct time; negative means behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClockJump(i64);

impl ClockJump {
    /// In seconds.
    #[must_use]
    pub fn seconds(self) -> i64 {
        self.0
    }
}

impl TryFrom<String> for ClockJump {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let read = |(unit, each): &(char, i64)| {
            let number =
                text.strip_suffix(*unit).filter(|number| number.starts_with(['+', '-']))?;
            number.parse::<i64>().ok()?.checked_mul(*each)
        };
        let seconds = UNITS.iter().find_map(read);
        let is_possible = |seconds: &i64| (1..=SECONDS_MAX).contains(&seconds.saturating_abs());
        seconds.filter(is_possible).map(Self).ok_or_else(|| {
            format!("{text:?} is not a clock jump of at most 50 years, such as +5y, -30m or +10s")
        })
    }
}

impl From<ClockJump> for String {
    fn from(jump: ClockJump) -> Self {
        jump.to_string()
    }
}

impl fmt::Display for ClockJump {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let longest = UNITS.iter().find(|(_, each)| self.0 % each == 0);
        let (unit, each) = longest.copied().unwrap_or(('s', 1));
        write!(f, "{:+}{unit}", self.0 / each)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jumps_are_read_and_shown_as_people_write_them() {
        let read = |text: &str| ClockJump::try_from(text.to_owned());
        for (text, seconds) in
            [("+5y", 157_680_000), ("-30m", -1_800), ("+10s", 10), ("-1d", -86_400)]
        {
            let jump = read(text).unwrap();
            assert_eq!((jump.seconds(), jump.to_string().as_str()), (seconds, text));
        }
        assert_eq!(read("+48h").unwrap().to_string(), "+2d");
        for wrong in
            ["", "y", "5y", "+5", "+y", "+-5y", "+0s", "+51y", "+5 years", "+99999999999999999y"]
        {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}

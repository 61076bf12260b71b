//! Reads the time in `VOLUME@TIME`: a date and a time of day as in RFC 3339, with optional seconds and offset.

use std::ops::RangeInclusive;

const DAYS_OF_MONTHS: [i64; 12] = [31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];

/// The last millisecond since 1970 that the label covers.
pub(super) fn parse(label: &str) -> Result<u64, String> {
    unix_millis(label.trim_end_matches(" UTC")).ok_or_else(|| {
        format!("{label:?} is no time such as 2027-01-01T14:32 or 2027-01-01T14:32:05+01:00")
    })
}

fn unix_millis(text: &str) -> Option<u64> {
    let (date, rest) = text.split_once(['T', ' '])?;
    let (clock, offset) = rest.split_at(rest.find(['+', '-', 'Z', 'z']).unwrap_or(rest.len()));
    // Lists show whole seconds, and a time from a list means that snapshot.
    let (clock, fraction) = clock.trim_end().split_once('.').unwrap_or((clock.trim_end(), "999"));
    let (hour, rest) = clock.split_once(':')?;
    let (minute, second) = rest.split_once(':').unwrap_or((rest, "0"));
    let minutes = (days(date)? * 24 + number(hour, 0..=23)?) * 60 + number(minute, 0..=59)?;
    let seconds = (minutes - offset_minutes(offset)?) * 60 + number(second, 0..=60)?;
    let is_fraction = !fraction.is_empty() && fraction.bytes().all(|byte| byte.is_ascii_digit());
    let millis = number(format!("{fraction:0<3}").get(..3).filter(|_| is_fraction)?, 0..=999)?;
    u64::try_from(seconds * 1_000 + millis).ok()
}

/// The days from 1970 to a date.
fn days(date: &str) -> Option<i64> {
    let (year, rest) = date.split_once('-')?;
    let (month, day) = rest.split_once('-')?;
    let (year, month) = (number(year, 1970..=9999)?, number(month, 1..=12)?);
    let leap_days_until = |year: i64| year / 4 - year / 100 + year / 400;
    let leap_day = leap_days_until(year) - leap_days_until(year - 1);
    let mut days = (year - 1970) * 365 + leap_days_until(year - 1) - leap_days_until(1969);
    for (this_month, length) in (1..).zip(DAYS_OF_MONTHS) {
        let length = if this_month == 2 { length + leap_day } else { length };
        if this_month == month {
            return Some(days + number(day, 1..=length)? - 1);
        }
        days += length;
    }
    unreachable!("a year has no month {month}")
}

/// Reads nothing, `Z`, `+01`, `+0100` or `+01:00`.
fn offset_minutes(offset: &str) -> Option<i64> {
    let (sign, digits) = match offset.split_at_checked(1) {
        None | Some(("Z" | "z", "")) => return Some(0),
        Some(("+", digits)) => (1, digits),
        Some(("-", digits)) => (-1, digits),
        Some(_) => return None,
    };
    let (hours, rest) = digits.split_at_checked(2)?;
    let minutes = if rest.is_empty() { "0" } else { rest.strip_prefix(':').unwrap_or(rest) };
    Some(sign * (number(hours, 0..=23)? * 60 + number(minutes, 0..=59)?))
}

fn number(digits: &str, allowed: RangeInclusive<i64>) -> Option<i64> {
    let is_plain = digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|number| is_plain && allowed.contains(number))
}

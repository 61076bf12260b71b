//! Human-readable byte sizes, for messages and tables.

use core::fmt;

/// Units with their powers of two, the largest first.
const UNITS: [(&str, u32); 4] = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];

/// A number of bytes, shown in the largest unit that gives at least 1, with at most one decimal: `1.5 GiB`. Rounded
/// down, so that free space is never overstated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ByteSize(pub u64);

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(bytes) = *self;
        for (name, shift) in UNITS {
            let unit = 1_u64 << shift;
            if bytes >= unit {
                let (whole, tenths) = (bytes / unit, (bytes % unit) * 10 / unit);
                return match tenths {
                    0 => write!(f, "{whole} {name}"),
                    tenths => write!(f, "{whole}.{tenths} {name}"),
                };
            }
        }
        write!(f, "{bytes} B")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn a_size_is_shown_in_its_own_unit_and_never_as_more() {
        for (bytes, shown) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (64 << 20, "64 MiB"),
            (3 << 29, "1.5 GiB"),
            ((1 << 30) - 1, "1023.9 MiB"),
            (64 << 40, "64 TiB"),
        ] {
            assert_eq!(ByteSize(bytes).to_string(), shown);
        }
    }
}

//! Node counts per zone of a `dev` cluster, in command-line syntax: `4` for every zone, or `12,4` for the first zone
//! and the rest.

use std::fmt;
use std::str::FromStr;

use super::layout::ZONE_NAMES;

/// Maximum zones per cluster.
const ZONES_MAX: usize = ZONE_NAMES.len();

/// Maximum nodes per zone.
const NODES_MAX: u8 = 64;

/// A number of nodes for each zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeCounts([u8; ZONES_MAX]);

impl NodeCounts {
    /// The same number in every zone.
    pub(crate) const fn each(nodes: u8) -> Self {
        Self([nodes; ZONES_MAX])
    }

    /// The node count of the zone at this zero-based position.
    pub(crate) fn of_zone(self, position: usize) -> u8 {
        self.0.get(position).copied().unwrap_or_default()
    }
}

impl FromStr for NodeCounts {
    type Err = String;

    /// The last count also applies to all remaining zones.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wrong = || {
            format!(
                "`{text}` is not a number of nodes from 1 to {NODES_MAX} (such as 4), or one such number \
                 per zone (such as 12,4)"
            )
        };
        let is_possible = |nodes: &u8| (1..=NODES_MAX).contains(nodes);
        let named = text.split(',').map(|nodes| nodes.parse::<u8>().ok().filter(is_possible));
        let named: Vec<u8> = named.collect::<Option<_>>().ok_or_else(wrong)?;
        if named.len() > ZONES_MAX {
            return Err(wrong());
        }
        let mut counts = Self::each(named.last().copied().ok_or_else(wrong)?);
        for (count, named) in counts.0.iter_mut().zip(named) {
            *count = named;
        }
        Ok(counts)
    }
}

impl fmt::Display for NodeCounts {
    /// The shortest equivalent command-line form.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(counts) = self;
        let differs = counts.iter().rposition(|count| Some(count) != counts.last());
        let named = counts.iter().take(differs.map_or(1, |position| position + 2));
        f.write_str(&named.map(u8::to_string).collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_number_is_for_all_zones_and_the_last_one_for_the_rest() {
        let counts = |text: &str| text.parse::<NodeCounts>().map(|counts| counts.0);
        assert_eq!(counts("4"), Ok([4, 4, 4]));
        assert_eq!(counts("12,4"), Ok([12, 4, 4]));
        assert_eq!(counts("64,1,2"), Ok([64, 1, 2]));
        for text in ["4", "12,4", "64,1,2", "4,3,4"] {
            assert_eq!(text.parse::<NodeCounts>().unwrap().to_string(), text);
        }
        for wrong in ["", "0", "65", "4,", "4,4,4,4", "many", "300"] {
            assert!(counts(wrong).unwrap_err().contains("from 1 to 64"), "{wrong}");
        }
    }
}

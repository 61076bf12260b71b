//! Counts of what happened in a run.

use std::collections::BTreeMap;

/// Counts and measured values of a run, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    counts: BTreeMap<&'static str, u64>,
    /// Highest measured values.
    most: BTreeMap<&'static str, u64>,
    faults: u64,
}

impl Tally {
    /// Keeps the largest value that was measured.
    pub(crate) fn measure(&mut self, what: &'static str, value: u64) {
        let most = self.most.entry(what).or_default();
        *most = value.max(*most);
    }

    pub(crate) fn note(&mut self, what: &'static str) {
        self.add_to(what, 1);
    }

    /// Counts a fault.
    pub(crate) fn count_injection(&mut self, fault: &'static str) {
        self.note(fault);
        self.faults += 1;
    }

    /// Adds to a count.
    pub(crate) fn add_to(&mut self, what: &'static str, count: u64) {
        if count > 0 {
            *self.counts.entry(what).or_default() += count;
        }
    }

    /// A count, or the highest measured value.
    #[must_use]
    pub fn of(&self, what: &str) -> u64 {
        let counted = self.counts.get(what).or_else(|| self.most.get(what));
        counted.copied().unwrap_or(0)
    }

    /// Number of faults of all kinds.
    #[must_use]
    pub const fn faults(&self) -> u64 {
        self.faults
    }

    /// All counts and values, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.counts.iter().chain(&self.most).map(|(what, count)| (*what, *count))
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        for (what, count) in &other.counts {
            *self.counts.entry(what).or_default() += count;
        }
        for (what, value) in &other.most {
            self.measure(what, *value);
        }
        self.faults += other.faults;
    }
}

//! Calls to another zone: their kinds, the limits of each kind, and the order in which that zone's members are tried.
//!
//! A call starts at the member that answered last. It fails over to another only if a retry is safe and time remains;
//! the caller also takes a retry from the bulkhead's budget ([`crate::region::bulkhead::Bulkhead::take_retry`]). The called
//! member forwards to its zone's leader, so a call makes one hop here and at most one there.

use crate::region::bulkhead::BulkheadLimits;
use ashlar_types::Time;
use ashlar_types::backoff::BackoffPolicy;
use core::time::Duration;

/// Backoff of all breakers: a zone that elects a new leader is found within a second, and one that is down is probed
/// every few seconds.
pub const OPEN: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(500), max: Duration::from_secs(5) };
/// How long a probe may take.
pub const PROBE_WITHIN: Duration = Duration::from_secs(1);
/// How long a call to all zones waits for one of them. An election takes about as long; more would
/// make every list wait for a zone that hangs, until its breaker opens.
pub const EACH_ZONE_WITHIN: Duration = Duration::from_secs(1);

/// Kinds of calls that must not hold each other up, the most important first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CallClass {
    /// What an operator needs to end an emergency: throttles, members, drains, salvage.
    Operate,
    /// Ends an attachment.
    Detach,
    /// What clients need for their data: attach, maps. Waits for nodes.
    Attach,
    /// Reads of one volume or of the members, which precede most other calls.
    Lookup,
    /// Creates, changes and deletes volumes.
    Change,
    /// Lists and reports.
    Describe,
}

impl CallClass {
    /// All kinds, in order.
    pub const ALL: [Self; 6] =
        [Self::Operate, Self::Detach, Self::Attach, Self::Lookup, Self::Change, Self::Describe];

    /// Its name in errors and throttles.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Operate => "operate",
            Self::Detach => "detach",
            Self::Attach => "attach",
            Self::Lookup => "lookup",
            Self::Change => "change",
            Self::Describe => "describe",
        }
    }

    /// Longest deadline of a call: a longer wait would only occupy a slot.
    #[must_use]
    pub const fn timeout_max(self) -> Duration {
        match self {
            Self::Describe | Self::Lookup => Duration::from_secs(5),
            Self::Change | Self::Operate => Duration::from_secs(10),
            Self::Attach | Self::Detach => Duration::from_secs(60),
        }
    }

    /// The limits on its calls to one zone.
    #[must_use]
    pub const fn limits(self) -> BulkheadLimits {
        let (running_max, cancel_timeout) = match self {
            Self::Describe | Self::Lookup => (64, Duration::from_secs(1)),
            Self::Change | Self::Operate => (32, Duration::from_secs(2)),
            // A map can have 32 MiB, and nodes may take long to adopt a generation.
            Self::Attach | Self::Detach => (32, Duration::from_secs(20)),
        };
        BulkheadLimits {
            running_max,
            waiting_max: running_max,
            failures_to_open: 3,
            open: OPEN,
            cancel_timeout,
            retries_stored_max: 10,
        }
    }
}

#[allow(clippy::indexing_slicing, reason = "there is an element for each class")]
impl CallClass {
    /// Its element of an array in the order of [`Self::ALL`].
    pub const fn of<T>(self, all: &[T; Self::ALL.len()]) -> &T {
        &all[self as usize]
    }

    pub(crate) const fn of_mut<T>(self, all: &mut [T; Self::ALL.len()]) -> &mut T {
        &mut all[self as usize]
    }
}

/// One attempt at one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// Which of the zone's members, counted from 0.
    pub member: usize,
    /// Its deadline.
    pub until: Time,
}

/// The sequence of members that one call tries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempts {
    first: usize,
    members: usize,
    tried: usize,
    repeatable: bool,
    deadline: Time,
}

impl Attempts {
    /// For a call to a zone of `members` members, starting at `first`, which answered last.
    #[must_use]
    pub const fn new(first: usize, members: usize, repeatable: bool, deadline: Time) -> Self {
        Self { first, members, tried: 0, repeatable, deadline }
    }

    /// The next try. Half of the time that is left is kept for another member, if one may be tried
    /// after this one.
    pub fn next(&mut self, now: Time) -> Attempt {
        let member = self.at(self.tried);
        self.tried += 1;
        let left = self.deadline.since(now);
        let left = if self.may_repeat() { left / 2 } else { left };
        Attempt { member, until: now + left }
    }

    /// Whether another member may be tried after one did not answer.
    #[must_use]
    pub fn may_try_next(&self, now: Time) -> bool {
        self.may_repeat() && now < self.deadline
    }

    /// The member to try first next time, depending on whether the last one answered.
    #[must_use]
    pub const fn preferred(&self, answered: bool) -> usize {
        self.at(if answered { self.tried.saturating_sub(1) } else { self.tried })
    }

    const fn may_repeat(&self) -> bool {
        self.repeatable && self.tried < self.members
    }

    const fn at(&self, nth: usize) -> usize {
        match self.first.wrapping_add(nth).checked_rem(self.members) {
            Some(member) => member,
            None => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_member_is_asked_once_and_half_of_the_time_is_kept_for_the_next() {
        let at = Time::from_millis;
        let mut tries = Attempts::new(2, 3, true, at(800));
        assert_eq!(tries.next(at(0)), Attempt { member: 2, until: at(400) });
        assert!(tries.may_try_next(at(400)) && !tries.may_try_next(at(800)));
        assert_eq!(tries.preferred(false), 0);
        assert_eq!(tries.next(at(400)), Attempt { member: 0, until: at(600) });
        assert_eq!(tries.preferred(true), 0);
        assert_eq!(tries.next(at(600)), Attempt { member: 1, until: at(800) });
        assert!(!tries.may_try_next(at(700)), "all were asked");
    }

    #[test]
    fn what_must_not_be_repeated_is_asked_of_one_member_with_all_its_time() {
        let at = Time::from_millis;
        let mut tries = Attempts::new(0, 3, false, at(800));
        assert_eq!(tries.next(at(0)), Attempt { member: 0, until: at(800) });
        assert!(!tries.may_try_next(at(1)));
        // With no member configured, there is still one attempt, which fails.
        assert_eq!(Attempts::new(5, 0, true, at(1)).next(at(0)).member, 0);
    }
}

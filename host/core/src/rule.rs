//! When a waiting host tries to take over.

use alloc::format;
use alloc::string::String;

use ashlar_types::regional::STANDBY_PREFIX;

use crate::{GroupReport, HostReport, HostState};

/// A host whose I/O is stuck keeps the volumes for this long after its own takeover: the next may fare no better.
const STUCK_DAMPED_MILLIS: u64 = 30_000;

/// `could_proceed` says whether the control plane sees all chunks served.
pub(super) fn reason_to_take_over(
    seen: &GroupReport,
    own: &str,
    after_millis: u64,
    could_proceed: bool,
) -> Option<String> {
    let others = || {
        seen.hosts.iter().filter(|host| host.name != own && host.heard_millis_ago < after_millis)
    };
    let is_stuck = |host: &HostReport| host.stuck_millis >= 2 * after_millis;
    if others().any(|host| {
        (host.name == seen.switch_to || host.state == HostState::Starting) && !is_stuck(host)
    }) {
        return None;
    }
    let holder = &seen.attached_to;
    match others().find(|host| {
        host.name == *holder && matches!(host.state, HostState::Starting | HostState::Active)
    }) {
        _ if holder.is_empty() => Some("nobody has the volumes".into()),
        _ if !holder.starts_with(STANDBY_PREFIX) => None,
        Some(active) => {
            let is_due = is_stuck(active) && seen.attached_millis >= STUCK_DAMPED_MILLIS;
            (is_due && could_proceed).then(|| format!("the I/O of {holder} is stuck"))
        }
        None => (seen.watched_millis.min(seen.attached_millis) >= after_millis)
            .then(|| format!("{holder} is not active")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_takes_over_only_from_a_standby_that_is_silent_or_stuck_alone() {
        let takes_over = |change: fn(&mut GroupReport, &mut HostReport), could_proceed| {
            let name = String::from("standby on one");
            let mut host =
                HostReport { name: name.clone(), state: HostState::Active, ..Default::default() };
            let mut seen = GroupReport {
                attached_to: name,
                watched_millis: 99_000,
                attached_millis: 99_000,
                ..Default::default()
            };
            change(&mut seen, &mut host);
            seen.hosts.push(host);
            reason_to_take_over(&seen, "standby on two", 5_000, could_proceed).is_some()
        };
        assert!(!takes_over(|_, _| {}, true));
        assert!(takes_over(|_, host| host.heard_millis_ago = 5_000, false));
        assert!(
            !takes_over(
                |seen, host| (seen.watched_millis, host.heard_millis_ago) = (1_000, 9_000),
                true
            ),
            "a new leader"
        );
        assert!(!takes_over(
            |seen, host| (seen.attached_to, host.heard_millis_ago) = ("an operator".into(), 9_000),
            true
        ));
        assert!(takes_over(|_, host| host.stuck_millis = 10_000, true));
        assert!(takes_over(
            |_, host| (host.state, host.stuck_millis) = (HostState::Starting, 10_000),
            true
        ));
        assert!(!takes_over(|_, host| host.stuck_millis = 10_000, false), "stuck for all");
        assert!(
            !takes_over(
                |seen, host| (seen.attached_millis, host.stuck_millis) = (12_000, 10_000),
                true
            ),
            "damped"
        );
        assert!(
            !takes_over(|seen, _| seen.switch_to = core::mem::take(&mut seen.attached_to), true),
            "meant for another"
        );
    }
}

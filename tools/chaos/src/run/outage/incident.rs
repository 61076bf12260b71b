//! Compares the zone's record of an outage with the workload's own.

use std::ops::Range;
use std::time::{Duration, Instant};

use ashlar_admin::connect::{ZoneClient, unix_millis};
use ashlar_admin::{Failure, v1};
use tokio::time::sleep;

use super::load::volume_of_block;
use crate::history::HistoryEvent;
use crate::verdict::{CheckResult, check};

const DIFFERENCE_MILLIS_MAX: u64 = 2_000;
/// The zone must know of a wait this long. It counts them from 2 s, by a clock that starts later than the workload's.
const MUST_COUNT: Duration = Duration::from_millis(2_200);
/// It may count one this long.
const MAY_COUNT: Duration = Duration::from_secs(1);
/// An incident ends 30 s after its last trouble.
const ENDS_WITHIN: Duration = Duration::from_secs(90);

fn millis_of(at: Instant) -> u64 {
    unix_millis().saturating_sub(at.elapsed().as_millis().try_into().unwrap_or(0))
}

/// The incidents since then, once they have ended.
pub(super) async fn recorded(
    endpoints: &[String],
    since: Instant,
) -> Result<Vec<v1::Incident>, Failure> {
    let (admin, began) =
        (ZoneClient::of(endpoints.into()).with_timeout(ENDS_WITHIN).admin(), Instant::now());
    let mut all = admin.incidents(Default::default()).await?.incidents;
    while all.iter().any(|one| one.ended_unix_millis == 0) && began.elapsed() < ENDS_WITHIN {
        sleep(Duration::from_secs(1)).await;
        all = admin.incidents(Default::default()).await?.incidents;
    }
    all.retain(|one| !(1..millis_of(since)).contains(&one.ended_unix_millis));
    for one in &mut all {
        *one = admin
            .incident(v1::GetIncidentRequest { incident: one.id.clone(), ..Default::default() })
            .await?;
    }
    Ok(all)
}

/// The longest stretch of `periods` that `others`, which are ordered by their start, do not cover.
fn uncovered(periods: &[Range<u64>], others: &[Range<u64>]) -> u64 {
    let of = |period: &Range<u64>| {
        let (mut from, mut longest) = (period.start, 0);
        for other in others.iter().take_while(|other| other.start < period.end) {
            (longest, from) = (longest.max(other.start.saturating_sub(from)), from.max(other.end));
        }
        longest.max(period.end.saturating_sub(from))
    };
    periods.iter().map(of).max().unwrap_or(0)
}

pub(super) fn compare(
    recorded: Result<Vec<v1::Incident>, Failure>,
    in_use: &[String],
    events: &[HistoryEvent],
) -> CheckResult {
    let promise = "one incident has each volume's stalls, within 2 s".to_owned();
    let incident = match recorded.as_deref() {
        Ok([one]) if one.ended_unix_millis > 0 => one,
        Ok(all) => {
            return check(
                "incident",
                promise,
                &[format!("{} incidents, or none that has ended", all.len())],
                String::new(),
            );
        }
        Err(failure) => return check("incident", promise, &[failure.to_string()], String::new()),
    };
    let (mut problems, mut worst) = (Vec::new(), 0);
    for (position, id) in in_use.iter().enumerate() {
        let waits = |least| {
            let own = events.iter().filter(|one| {
                volume_of_block(one.block) == position && one.ended - one.began >= least
            });
            let mut waits: Vec<_> =
                own.map(|one| millis_of(one.began)..millis_of(one.ended)).collect();
            waits.sort_by_key(|wait| wait.start);
            waits
        };
        let stuck = incident.volumes.iter().filter(|one| one.id == *id).flat_map(|one| &one.stuck);
        let stuck: Vec<_> = stuck.map(|one| one.from_millis..one.to_millis).collect();
        let difference =
            uncovered(&waits(MUST_COUNT), &stuck).max(uncovered(&stuck, &waits(MAY_COUNT)));
        if difference > DIFFERENCE_MILLIS_MAX {
            problems.push(format!(
                "{id} is recorded as stuck in {stuck:?}, and waited in {:?}",
                waits(MAY_COUNT)
            ));
        }
        worst = worst.max(difference);
    }
    let stalls = events.iter().filter(|one| one.ended - one.began >= MUST_COUNT).count();
    let v1::Incident { cause, affected_volumes, stuck_volumes, .. } = incident;
    check(
        "incident",
        promise,
        &problems,
        format!(
            "{cause}: {affected_volumes} volumes, {stuck_volumes} stuck; {stalls} requests stalled, times differ by up to {worst} ms"
        ),
    )
}

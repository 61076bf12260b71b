//! Holds calls to the budget of client tokens, ends expired throttles, and sums up the leader's load.

use crate::admission::REPORTED_FOR;
use crate::calls::cluster::throttles::throttle_views;
use crate::calls::throttling::{SECOND, ThrottleMeters};
use crate::calls::volumes::adoption::PendingAttaches;
use crate::errors::api_error;
use crate::events::LeaderEvents;
use crate::nodes::erasing::ErasureWatch;
use crate::time::{Now, millis};
use crate::view::published::PublishedStates;
use crate::zone::Zone;
use ashlar_controlplane_core::admission::caller::CallerId;
use ashlar_controlplane_core::admission::token_budget::{CHANGES_PER_SECOND, TokenBudget};
use ashlar_controlplane_core::describe::events::{EventKind, ZoneEvent};
use ashlar_controlplane_core::region::remote_calls::CallClass;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::operation::OperationStage;
use ashlar_monitor::QueueAge;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::Time;
use std::ops::Bound;

/// Chunks among which the oldest rebuild is looked for.
const REBUILDS_SAMPLED: usize = 256;

/// What only the leader keeps.
#[derive(Debug, Default)]
pub(crate) struct LeaderLoad {
    /// Made at the first change, when the state has those of all earlier leaders.
    tokens: Option<TokenBudget>,
    last_slowed: Option<(Time, CallerId)>,
    next_expiry: Time,
    commits: QueueAge,
}

impl LeaderLoad {
    fn slowed(&self, now: Time) -> Option<&CallerId> {
        self.last_slowed
            .as_ref()
            .filter(|(at, _)| now.since(*at) < REPORTED_FOR)
            .map(|(_, caller)| caller)
    }

    pub(crate) fn check_token_budget(
        &mut self,
        zone: &Zone,
        leader_events: &mut LeaderEvents,
        watched: &mut PublishedStates,
        now: Now,
        call @ (caller, _): (&CallerId, CallClass),
        action: &ZoneAction,
    ) -> Result<(), ApiError> {
        let at_millis = zone.command_millis(now);

        let budget =
            self.tokens.get_or_insert_with(|| TokenBudget::new(now.time, at_millis, &zone.state));
        if budget.take(now.time, call, action, &zone.state) {
            return Ok(());
        }
        let text = format!(
            "caller {} has used its share of the zone's burst of changes, and is slowed towards \
             {CHANGES_PER_SECOND} a second",
            caller.0
        );
        let (error, is_news) =
            (api_error::throttled(&text).retry_after(SECOND), self.slowed(now.time).is_none());
        self.last_slowed = Some((now.time, caller.clone()));
        if is_news {
            leader_events.note_events(
                zone,
                watched,
                now,
                vec![ZoneEvent { kind: EventKind::CallerSlowed, node: None, volume: None, text }],
            );
        }
        Err(error)
    }

    /// Throttles expire by the zone's clock, which only commands advance. True if one was proposed.
    pub(crate) fn propose_throttle_expiry(&mut self, zone: &mut Zone, now: Now) -> bool {
        let at_millis = zone.command_millis(now);

        if now.time < self.next_expiry
            || !zone.state.throttle_records().any(|one| one.has_expired(at_millis))
        {
            return false;
        }
        self.next_expiry = now.time + SECOND / 2;
        zone.propose(now, ZoneAction::Throttle { token: None, clear: Vec::new(), set: None })
            .is_ok()
    }

    /// The load, except that of the queues, which are outside the member.
    pub(crate) fn summary(
        &mut self,
        zone: &Zone,
        erasing: &ErasureWatch,
        adoptions: &PendingAttaches,
        throttle_meters: &ThrottleMeters,
        now: Now,
    ) -> v1::ZoneLoad {
        let slowed = self.slowed(now.time);
        v1::ZoneLoad {
            classes: Vec::new(),
            client_tokens: zone.state.token_count() as u64,
            client_tokens_max: zone.state.tokens_for_volumes_max() as u64,
            slowed_caller: slowed.map(|caller| caller.0.to_string()).unwrap_or_default(),
            throttles: throttle_views(zone, throttle_meters, now),
            queues: self.queues(zone, erasing, adoptions, now),
        }
    }

    /// The work that waits at the leader.
    fn queues(
        &mut self,
        zone: &Zone,
        erasing: &ErasureWatch,
        adoptions: &PendingAttaches,
        now: Now,
    ) -> Vec<v1::QueueLoad> {
        let (at_millis, last, state) =
            (zone.command_millis(now), zone.raft.status().last, &zone.state);
        let Some(lead) = &zone.lead else { return Vec::new() };
        let commits = millis(self.commits.sample(now.time, last, zone.applied.0));

        let since =
            |oldest: Option<u64>| oldest.map_or(0, |oldest| at_millis.saturating_sub(oldest));
        let pending = || state.operations().filter(|one| one.stage() == OperationStage::Pending);
        let rebuilt = state.configs_unrestored(Bound::Unbounded).take(REBUILDS_SAMPLED);
        let rebuilds = rebuilt
            .map(|config| millis(now.time.since(lead.seen.unrestored_since(config.chunk))))
            .max();
        let queues = [
            ("commits", last.saturating_sub(zone.applied.0), commits),
            ("attaches", adoptions.calls().count() as u64, since(adoptions.oldest_millis(state))),
            ("rebuilds", state.count_unrestored().0 as u64, rebuilds.unwrap_or(0)),
            ("erasures", state.awaited_erasure_count() as u64, erasing.stalled_millis(now.time)),
            (
                "operations",
                pending().count() as u64,
                since(pending().map(|one| one.updated_millis).min()),
            ),
        ];
        queues
            .map(|(queue, depth, oldest_millis)| v1::QueueLoad {
                queue: queue.into(),
                depth,
                oldest_millis,
            })
            .into()
    }
}

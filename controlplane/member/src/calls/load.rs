//! Holds calls to the operator's throttles and to the budget of client tokens.
//!
//! This happens at the leader, so a rate holds for the whole zone. Only stale reads and snapshot calls are counted by
//! each member.

use super::cluster::remirror::millis;
use crate::admission::REPORTED_FOR;
use crate::errors::api_error;
use crate::leader::{PendingAttach, leading};
use crate::methods::{CallProperties, TargetZone};
use crate::{Member, Now, Request};
use ashlar_controlplane_core::admission::caller::CallerId;
use ashlar_controlplane_core::admission::token_budget::{CHANGES_PER_SECOND, TokenBudget};
use ashlar_controlplane_core::describe::events::{EventKind, ZoneEvent};
use ashlar_controlplane_core::region::remote_calls::CallClass;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::operation::OperationStage;
use ashlar_controlplane_core::state::throttle::ThrottleRecord;
use ashlar_monitor::QueueAge;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::{Time, ZoneId};
use std::ops::Bound;
use std::time::Duration;

/// The burst of a throttle, and the retry-after of a caller that is too fast.
const SECOND: Duration = Duration::from_secs(1);
/// The longest retry-after of a call that is stopped. The throttle may be cleared before it expires.
const STOPPED_RETRY_MAX: Duration = Duration::from_secs(30);

/// Chunks among which the oldest rebuild is looked for.
const REBUILDS_SAMPLED: usize = 256;

/// What a throttle has seen at this member.
#[derive(Debug, Default)]
pub(crate) struct ThrottleMeter {
    /// When its rate has paid for all calls so far.
    paid_at: Time,
    pub(crate) refused: u64,
}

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
}

/// What throttles know of a call.
#[derive(Debug)]
pub struct ThrottledCall {
    /// Its name in the API.
    pub name: &'static str,
    /// The class whose throttles apply.
    pub class: CallClass,
    /// Ids or names.
    pub volumes: Vec<String>,
}

/// Whether an attached client needs the call to follow a failover or to show that it runs, or an operator to learn of
/// throttles.
fn is_vital(request: &Request) -> bool {
    match request {
        Request::GetVolumeMap(map) => !map.token.is_empty(),
        Request::GetVolume(get) => get.attached_generation != 0,
        Request::GetHealth(health) => !health.with_status,
        other => matches!(
            other,
            Request::ListMembers(_) | Request::ReportRestore(_) | Request::ReportCertificate(_)
        ),
    }
}

/// Whether a throttle of `CreateVolume` also holds for this call, which creates a volume in another way.
fn stands_for_creation(throttle: &ThrottleRecord, call: &str) -> bool {
    throttle.api == "CreateVolume"
        && match call {
            "CreateLinkedClone" => true,
            // Their worker calls `CreateVolume` itself, which every throttle but that of a caller counts.
            "RestoreSnapshot" | "CloneVolume" => !throttle.caller.is_empty(),
            _ => false,
        }
}

impl Member {
    pub(crate) fn isolated_zones(&self) -> impl Iterator<Item = ZoneId> {
        self.state.throttle_records().filter_map(|throttle| throttle.to_zone.parse().ok())
    }

    /// Counts a call against all throttles that match it, unless one of them refuses it.
    pub(super) fn check_throttles(
        &mut self,
        now: Now,
        caller: &CallerId,
        request: &Request,
    ) -> Result<(), ApiError> {
        let CallProperties { name, class, target, .. } = request.properties();
        if class == CallClass::Operate
            || is_vital(request)
            || self.state.throttle_records().next().is_none()
        {
            return Ok(());
        }
        if class == CallClass::Change
            && self.isolated_zones().any(|zone| zone == self.zone() || zone == self.state.part_of())
        {
            return Err(api_error::zone_isolated(self.state.part_of()));
        }
        let volumes = match target {
            TargetZone::Volume { name, .. } => vec![name.to_owned()],
            _zone => Vec::new(),
        };
        self.check_throttles_of(now, caller, &ThrottledCall { name, class, volumes })
    }

    /// The same for a call that this member does not answer itself.
    ///
    /// # Errors
    /// A throttle refuses the call.
    pub fn check_throttles_of(
        &mut self,
        now: Now,
        caller: &CallerId,
        call: &ThrottledCall,
    ) -> Result<(), ApiError> {
        let ThrottledCall { name, class, volumes } = call;
        let volumes: Vec<_> =
            volumes.iter().filter_map(|name| Some(self.find(name).ok()?.id.to_string())).collect();
        let at_millis = self.command_millis(now);
        let is = |key: &str, value: &str| key.is_empty() || key == value;
        let matches = |throttle: &&ThrottleRecord| {
            is(&throttle.class, class.name())
                && (is(&throttle.api, name) || stands_for_creation(throttle, name))
                && (throttle.volume.is_empty() || volumes.contains(&throttle.volume))
                && (throttle.caller.is_empty() || caller.is(&throttle.caller))
                && !throttle.has_expired(at_millis)
        };
        let mut paid = Vec::new();
        for throttle in self.state.throttle_records().filter(matches) {
            let meter = self.throttle_meters.entry(throttle.id()).or_default();
            let interval =
                SECOND.checked_div(u32::try_from(throttle.per_second).unwrap_or(u32::MAX));
            let paid_at = interval.map(|interval| meter.paid_at.max(now.time) + interval);
            let Some(paid_at) = paid_at.filter(|at| *at <= now.time + SECOND) else {
                meter.refused += 1;
                return Err(refusal(throttle, at_millis));
            };
            paid.push((throttle.id(), paid_at));
        }
        for (id, paid_at) in paid {
            self.throttle_meters.entry(id).or_default().paid_at = paid_at;
        }
        Ok(())
    }

    pub(super) fn check_token_budget(
        &mut self,
        now: Now,
        call @ (caller, _): (&CallerId, CallClass),
        action: &ZoneAction,
    ) -> Result<(), ApiError> {
        let at_millis = self.command_millis(now);
        let load = &mut leading(&mut self.lead).load;
        let budget =
            load.tokens.get_or_insert_with(|| TokenBudget::new(now.time, at_millis, &self.state));
        if budget.take(now.time, call, action, &self.state) {
            return Ok(());
        }
        let text = format!(
            "caller {} has used its share of the zone's burst of changes, and is slowed towards \
             {CHANGES_PER_SECOND} a second",
            caller.0
        );
        let (error, is_news) =
            (api_error::throttled(&text).retry_after(SECOND), load.slowed(now.time).is_none());
        load.last_slowed = Some((now.time, caller.clone()));
        if is_news {
            self.note_events(
                now,
                vec![ZoneEvent { kind: EventKind::CallerSlowed, node: None, volume: None, text }],
            );
        }
        Err(error)
    }

    /// Throttles expire by the zone's clock, which only commands advance. True if one was proposed.
    pub(crate) fn propose_throttle_expiry(&mut self, now: Now) -> bool {
        let at_millis = self.command_millis(now);
        let load = &mut leading(&mut self.lead).load;
        if now.time < load.next_expiry
            || !self.state.throttle_records().any(|one| one.has_expired(at_millis))
        {
            return false;
        }
        load.next_expiry = now.time + SECOND / 2;
        self.propose(now, ZoneAction::Throttle { token: None, clear: Vec::new(), set: None })
            .is_ok()
    }

    /// The load, except that of the queues, which are outside the member.
    pub(crate) fn load(&mut self, now: Now) -> v1::ZoneLoad {
        let slowed = self.lead.as_ref().and_then(|lead| lead.load.slowed(now.time));
        v1::ZoneLoad {
            classes: Vec::new(),
            client_tokens: self.state.token_count() as u64,
            client_tokens_max: self.state.tokens_for_volumes_max() as u64,
            slowed_caller: slowed.map(|caller| caller.0.to_string()).unwrap_or_default(),
            throttles: self.throttle_views(now),
            queues: self.queues(now),
        }
    }

    /// The work that waits at the leader.
    fn queues(&mut self, now: Now) -> Vec<v1::QueueLoad> {
        let (at_millis, last, state) =
            (self.command_millis(now), self.raft.status().last, &self.state);
        let Some(lead) = &mut self.lead else { return Vec::new() };
        let commits = millis(lead.load.commits.sample(now.time, last, self.applied.0));
        let attached = |waiting: &PendingAttach| {
            Some(state.volume(waiting.volume)?.attachment.as_ref()?.since_millis)
        };
        let since =
            |oldest: Option<u64>| oldest.map_or(0, |oldest| at_millis.saturating_sub(oldest));
        let pending = || state.operations().filter(|one| one.stage() == OperationStage::Pending);
        let rebuilt = state.configs_unrestored(Bound::Unbounded).take(REBUILDS_SAMPLED);
        let rebuilds = rebuilt
            .map(|config| millis(now.time.since(lead.seen.unrestored_since(config.chunk))))
            .max();
        let queues = [
            ("commits", last.saturating_sub(self.applied.0), commits),
            (
                "attaches",
                lead.attachments.len() as u64,
                since(lead.attachments.iter().filter_map(attached).min()),
            ),
            ("rebuilds", state.count_unrestored().0 as u64, rebuilds.unwrap_or(0)),
            (
                "erasures",
                state.awaited_erasure_count() as u64,
                lead.erasing.stalled_millis(now.time),
            ),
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

fn refusal(throttle: &ThrottleRecord, at_millis: u64) -> ApiError {
    let left =
        throttle.expires_millis.checked_sub(at_millis).map_or(Duration::MAX, Duration::from_millis);
    let wait = if throttle.per_second == 0 { left.min(STOPPED_RETRY_MAX) } else { SECOND };
    api_error::throttled(&super::cluster::throttles::sentence(throttle))
        .with("throttle", throttle.id())
        .retry_after(wait)
}
